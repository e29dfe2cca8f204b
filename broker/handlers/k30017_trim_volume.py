"""TrimVolume (private API): list or delete this broker's oldest segments on a shared volume.

A broker whose volume is full sends this request. It must come through the inter-broker listener,
from a principal that has ClusterAction.
"""

from typing import TYPE_CHECKING

from kavka.broker.cluster.neighbours import context_switches
from kavka.broker.console_host.trust import is_from_cluster
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30017_trim_volume import TrimVolumeRequest, TrimVolumeResponse

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request


async def handle(
    broker: "Broker", request: "Request", body: TrimVolumeRequest
) -> TrimVolumeResponse:
    if not is_from_cluster(broker, request):
        raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    response = await broker.capacity.trimmer.serve(body, broker.capacity.rules)
    response.context_switches = await context_switches()
    return response


def error_response(code: ErrorCode, body: TrimVolumeRequest) -> TrimVolumeResponse:
    return TrimVolumeResponse(error_code=code)
