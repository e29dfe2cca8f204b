"""ApiVersions (18): list the APIs and versions that this broker supports.

A request in an unsupported version gets a v0 response with UNSUPPORTED_VERSION and the version
range of ApiVersions itself, so that the client can retry (KIP-511).

Versions:

* v0: Returns an error code and the version range of each API.
* v1: The response has ``throttle_time_ms``.
* v2: Has the same fields as v1.
* v3: Uses the flexible encoding. Adds the client's software name and version, and feature levels
  (KIP-584).
* v4: The supported range of a feature may begin at level 0.
* v5: A client that expects another cluster or node at this address gets REBOOTSTRAP_REQUIRED
  (KIP-1242).
"""

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from kavka.broker.network import lanes
from kavka.broker.requests.apis import console_versions, without_topic_ids
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode
from kavka.protocol.keys import CONSOLE_CLIENT_ID, LOGIN_CLIENT_ID
from kavka.protocol.messages.k18_api_versions import (
    ApiVersion,
    ApiVersionsRequest,
    ApiVersionsResponse,
    FinalizedFeatureKey,
    SupportedFeatureKey,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request

KEY: Final = 18
_NAMED_SINCE: Final = 3
_LOWEST_0_SINCE: Final = 4
_NO_NODE: Final = -1
_SOFTWARE: Final = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?")


def handle_raw(broker: "Broker", request: "Request") -> bytes | ApiVersionsResponse:
    """Return the supported APIs. This requires neither authentication nor authorization."""
    version = request.version
    if version >= _NAMED_SINCE:
        body = codec.decode(ApiVersionsRequest, request.body, version)
        name, release = body.client_software_name, body.client_software_version
        if not (_SOFTWARE.fullmatch(name) and _SOFTWARE.fullmatch(release)):
            return ApiVersionsResponse(error_code=ErrorCode.INVALID_REQUEST)
        if (body.cluster_id is None) != (body.node_id == _NO_NODE):
            return ApiVersionsResponse(error_code=ErrorCode.INVALID_REQUEST)
        own = broker.cluster_id, broker.node_id
        if body.cluster_id is not None and (body.cluster_id, body.node_id) != own:
            return ApiVersionsResponse(error_code=ErrorCode.REBOOTSTRAP_REQUIRED)
        request.connection.client_software = f"{name} {release}"
    if request.client_id.isdigit():  # another broker's heartbeat
        request.connection.lane = lanes.CLUSTER
    is_console = request.client_id in (CONSOLE_CLIENT_ID, LOGIN_CLIENT_ID)
    offered = console_versions(broker.config) if is_console else broker.offered_versions
    if broker.metadata.lacks_topic_ids:
        return _encode_response(broker, without_topic_ids(offered), version)
    if is_console:
        return _encode_response(broker, offered, version)
    # Cached, because every connection starts with this request and this response never changes.
    encoded = broker.api_versions_bodies.get(version)
    if encoded is None:
        encoded = _encode_response(broker, offered, version)
        broker.api_versions_bodies[version] = encoded
    return encoded


def _encode_response(
    broker: "Broker", offered: Mapping[int, tuple[int, int]], version: int
) -> bytes:
    api_keys = [
        ApiVersion(api_key=key, min_version=low, max_version=high)
        for key, (low, high) in offered.items()
    ]
    response = ApiVersionsResponse(api_keys=api_keys)
    lowest = 0 if version >= _LOWEST_0_SINCE else 1
    for name, level in broker.features.items():
        response.finalized_features_epoch = 0
        response.supported_features.append(
            SupportedFeatureKey(name=name, min_version=lowest, max_version=level)
        )
        response.finalized_features.append(
            FinalizedFeatureKey(name=name, max_version_level=level, min_version_level=level)
        )
    return codec.encode(response, version)


def unsupported_version(low: int, high: int) -> ApiVersionsResponse:
    """Build the v0 response to a request whose version is outside ``low`` to ``high``."""
    return ApiVersionsResponse(
        error_code=ErrorCode.UNSUPPORTED_VERSION,
        api_keys=[ApiVersion(api_key=KEY, min_version=low, max_version=high)],
    )
