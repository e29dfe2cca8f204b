"""ListConfigResources (74): list the resources that can have configs (KIP-1142).

Versions:

* v0: Lists client metrics subscriptions only.
* v1: The client selects the resource types.

Kavka has no client metrics subscriptions (KIP-714), so their list is always empty.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from kavka.broker.config_changes import ConfigResourceType
from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import CLUSTER_NAME, Operation, Resource, is_allowed
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k74_list_config_resources import (
    ConfigResource,
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


_TYPES: Final = (  # in the order of Kafka's response
    ConfigResourceType.GROUP,
    ConfigResourceType.CLIENT_METRICS,
    ConfigResourceType.BROKER_LOGGER,
    ConfigResourceType.BROKER,
    ConfigResourceType.TOPIC,
)


def handle(
    broker: "Broker", request: "Request", body: ListConfigResourcesRequest
) -> SlicedWork[ListConfigResourcesResponse]:
    """List the resources of the requested types, or of all types if none is given."""
    if not is_allowed(broker, request, Operation.DESCRIBE_CONFIGS, Resource.CLUSTER, CLUSTER_NAME):
        return ListConfigResourcesResponse(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    supported = _TYPES if request.version >= 1 else (ConfigResourceType.CLIENT_METRICS,)
    requested = set(body.resource_types or supported)
    if not requested.issubset(supported):
        return ListConfigResourcesResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
    resources = []
    for kind in supported:
        if kind in requested:
            for name in list(_names(broker, request, kind)):
                resources.append(ConfigResource(resource_name=name, resource_type=kind))
                yield
    return ListConfigResourcesResponse(config_resources=resources)


def _names(broker: "Broker", request: "Request", kind: ConfigResourceType) -> Iterable[str]:
    match kind:
        case ConfigResourceType.GROUP:
            return broker.config_describer.configured_groups()
        case ConfigResourceType.TOPIC:
            return broker.metadata.topics
        case ConfigResourceType.BROKER | ConfigResourceType.BROKER_LOGGER:
            brokers = broker.metadata.brokers.values()
            return [str(each.id) for each in brokers if each.endpoint(request.listener)]
        case _:
            return ()
