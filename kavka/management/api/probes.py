"""``/livez`` and ``/readyz``: health checks for Kubernetes, load balancers and scripts.

They check the local brokers (``brokers.per.machine``), not the cluster. They require no login
unless ``management.probes.open`` is false, so their responses must not reveal topic names.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

import msgspec

from kavka.config.siblings import broker_ids
from kavka.management.http.routes import Call, get
from kavka.management.problems import Problem
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import (
    LATEST,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.messages.k03_metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.management.http.state import AppState

_TIMEOUT_SECONDS: Final = 5.0  # timeout for the broker's response
_BATCH_SIZE: Final = 200  # partitions per request, so that a probe does not delay other clients
# A topic may be deleted while the probe runs.
# The machine's other brokers see the inter-broker principal, which need not have access to topics.
_HEALTHY_CODES: Final = (
    ErrorCode.NONE,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.TOPIC_AUTHORIZATION_FAILED,
)
# A new leader has no latest offset until enough followers have fetched. Old versions of ListOffsets
# report that as LEADER_NOT_AVAILABLE.
_AWAITING_FOLLOWERS: Final = (ErrorCode.OFFSET_NOT_AVAILABLE, ErrorCode.LEADER_NOT_AVAILABLE)

_Partition = tuple[str, int]


class Liveness(msgspec.Struct):
    """Successful liveness check."""

    status: str = "ok"


@get("/livez", needs_login=False)
async def live(call: Call) -> Liveness:
    """Check liveness: returns 200 while the broker responds to requests."""
    _check_access(call)
    if len(broker_ids(call.app.config, call.app.broker_id)) > 1:
        return Liveness()  # the supervisor restarts a broker that dies or hangs
    try:
        await _metadata(call.app, [])
    except BrokerUnavailable as error:
        raise Problem(503, "NOT_ALIVE", str(error)) from None
    return Liveness()


class Readiness(msgspec.Struct):
    """Successful readiness check."""

    partitions_led: int
    status: str = "ok"


@get("/readyz", needs_login=False)
async def ready(call: Call) -> Readiness:
    """Check readiness: returns 200 while the broker serves every partition that it leads."""
    return await _readiness(call, _HEALTHY_CODES)


async def _readiness(call: Call, healthy: Collection[int]) -> Readiness:
    _check_access(call)
    app = call.app
    total = 0
    try:
        metadata = await _metadata(app, None)
        for node in broker_ids(app.config, app.broker_id):
            if node != app.broker_id:
                await _require_serving(app, node, metadata)
            led, failed = _led_partitions(metadata, node), 0
            for start in range(0, len(led), _BATCH_SIZE):
                batch = led[start : start + _BATCH_SIZE]
                failed += await _count_unavailable(app, batch, healthy, node)
            if failed:
                text = f"{failed} of {len(led)} partitions led by {_name(app, node)}"
                raise Problem(503, "NOT_READY", f"{text} are unavailable")
            total += len(led)
    except (BrokerUnavailable, KafkaError) as error:
        raise Problem(503, "NOT_READY", str(error)) from None
    return Readiness(total)


@get("/readyz/in-sync", needs_login=False)
async def in_sync(call: Call) -> Readiness:
    """Check readiness, and that the broker is in the ISR of its partitions that have a leader."""
    # In a cold start, the followers may not be started until this broker is ready.
    readiness = await _readiness(call, (*_HEALTHY_CODES, *_AWAITING_FOLLOWERS))
    try:
        metadata = await _metadata(call.app, None)
    except BrokerUnavailable as error:
        raise Problem(503, "NOT_READY", str(error)) from None
    for node in broker_ids(call.app.config, call.app.broker_id):
        if lagging := _count_out_of_sync(metadata, node):
            text = f"{lagging} replicas of {_name(call.app, node)} are not in the ISR"
            raise Problem(503, "NOT_READY", text)
    return readiness


def _check_access(call: Call) -> None:
    if call.optional_user is None and not call.app.config.get_bool("management.probes.open"):
        raise Problem(
            401, "NOT_LOGGED_IN", tr("Authentication required: log in or send an API token")
        )


def _name(app: "AppState", node: int) -> str:
    return "this broker" if node == app.broker_id else f"broker {node}"


async def _metadata(
    app: "AppState", topics: "list[MetadataRequestTopic] | None", node: int | None = None
) -> MetadataResponse:
    """Return the metadata of ``topics`` (None for all), by default from the console's broker."""
    return await app.brokers.send(
        MetadataRequest(topics=topics), MetadataResponse, node, timeout=_TIMEOUT_SECONDS
    )


async def _require_serving(app: "AppState", node: int, metadata: MetadataResponse) -> None:
    """Raise BrokerUnavailable unless another broker is registered and responds."""
    if all(each.node_id != node for each in metadata.brokers):
        raise BrokerUnavailable(f"Broker {node} is down")
    await _metadata(app, [], node)


def _led_partitions(response: MetadataResponse, node: int) -> list[_Partition]:
    return [
        (str(topic.name), partition.partition_index)
        for topic in response.topics
        for partition in topic.partitions
        if partition.leader_id == node
    ]


def _count_out_of_sync(response: MetadataResponse, node: int) -> int:
    """Return the number of a broker's replicas that have a leader and are outside the ISR."""
    return sum(
        node in partition.replica_nodes and node not in partition.isr_nodes
        for topic in response.topics
        for partition in topic.partitions
        # In a cold start, the only eligible leader may not be started until this broker is ready.
        if partition.leader_id >= 0
    )


async def _count_unavailable(
    app: "AppState",
    partitions: list[_Partition],
    healthy: Collection[int] = _HEALTHY_CODES,
    node: int | None = None,
) -> int:
    """Return the number of partitions for which ListOffsets fails."""
    topics: dict[str, list[ListOffsetsPartition]] = {}
    for topic, index in partitions:
        partition_request = ListOffsetsPartition(partition_index=index, timestamp=LATEST)
        topics.setdefault(topic, []).append(partition_request)
    request = ListOffsetsRequest(
        replica_id=-1,
        topics=[ListOffsetsTopic(name=name, partitions=each) for name, each in topics.items()],
    )
    response = await app.brokers.send(request, ListOffsetsResponse, node, timeout=_TIMEOUT_SECONDS)
    return sum(
        partition.error_code not in healthy
        for each in response.topics
        for partition in each.partitions
    )
