"""Raising the replication factor of topics, and spreading their replicas, while they are in use."""

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from kavka.client.admin import reassignment
from kavka.client.admin.configs import Change, ConfigResource, alter_configs, describe_configs
from kavka.client.admin.waves import raise_first
from kavka.client.connection import ClusterClient
from kavka.client.errors import unwrap
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k03_metadata import MetadataRequest
from kavka.protocol.topics import SHARE_GROUP_STATE_TOPIC, TRANSACTION_STATE_TOPIC
from kavka.wire_client import BrokerUnavailable

_MIN_ISR_SETTINGS: Final = {
    TRANSACTION_STATE_TOPIC: "transaction.state.log.min.isr",
    SHARE_GROUP_STATE_TOPIC: "share.coordinator.state.topic.min.isr",
}
_MIN_ISR: Final = "min.insync.replicas"


class Expansion(NamedTuple):
    """A reassignment that adds replicas, and the changes of ``min.insync.replicas`` by topic."""

    plan: reassignment.Plan
    raised: dict[str, Change]  # internal topics that were created with a lower value than today's


async def configured_values(
    cluster: ClusterClient, broker: int, settings: Mapping[str, str]
) -> dict[str, int]:
    """Return a broker's value of the setting that ``settings`` names for each topic."""
    names = sorted(set(settings.values()))
    described = await describe_configs(cluster, ConfigResource.BROKER, [str(broker)], only=names)
    values = {each.name: each.value for each in unwrap(described, str(broker))}
    return {topic: int(text) for topic, name in settings.items() if (text := values.get(name))}


async def _require_settled(cluster: ClusterClient, current: reassignment.Plan) -> None:
    """Raise KafkaError if a reassignment is in progress, or one of these replicas is down."""
    if await reassignment.list_reassignments(cluster):
        raise KafkaError(
            ErrorCode.REASSIGNMENT_IN_PROGRESS,
            "A reassignment is in progress. Wait until kavka reassign --list shows none",
        )
    alive = await cluster.with_retries(cluster.brokers)
    for tp, replicas in current.items():
        if down := set(replicas).difference(alive):
            raise KafkaError(
                ErrorCode.BROKER_NOT_AVAILABLE,
                f"Broker {min(down)} has a replica of {tp} and is down. Start it first",
            )


async def plan_spread(cluster: ClusterClient, topics: Collection[str]) -> reassignment.Plan:
    """Plan the moves that spread topics evenly over all running brokers. Raises KafkaError."""
    current = await reassignment.current_replicas(cluster, topics)
    await _require_settled(cluster, current)
    # A broker that cannot name its machine would be taken for another one.
    for broker in list(await cluster.brokers()):
        try:
            await cluster.version(MetadataRequest, broker)
        except BrokerUnavailable as error:
            reason = f"Broker {broker} cannot be reached: {error}"
            raise KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, reason) from None
    plan = await reassignment.generate_plan(cluster, topics)
    return {tp: replicas for tp, replicas in plan.items() if replicas != current.get(tp)}


async def plan_expansion(cluster: ClusterClient, topics: Collection[str], factor: int) -> Expansion:
    """Plan ``factor`` replicas for each partition that has fewer. Raises KafkaError."""
    current = await reassignment.current_replicas(cluster, topics)
    short = {tp: replicas for tp, replicas in current.items() if len(replicas) < factor}
    await _require_settled(cluster, short)
    alive = await cluster.with_retries(cluster.brokers)
    names = sorted({tp.topic for tp in short})
    plan = await reassignment.generate_plan(cluster, names, replication_factor=factor)
    internal = [name for name in names if name in _MIN_ISR_SETTINGS]
    described = await describe_configs(cluster, ConfigResource.TOPIC, internal, only=[_MIN_ISR])
    configured = await configured_values(cluster, min(alive), _MIN_ISR_SETTINGS)
    raised = {}
    for topic in internal:
        (setting,) = unwrap(described, topic)
        if int(setting.value or 1) < configured.get(topic, 0) < factor:
            raised[topic] = Change(_MIN_ISR, str(configured[topic]))
    return Expansion({tp: plan[tp] for tp in short}, raised)


async def raise_min_isr(
    cluster: ClusterClient,
    expansion: Expansion,
    started: reassignment.Plan,
    waiting: reassignment.Plan,
) -> None:
    """Raise ``min.insync.replicas`` of the topics whose last wave has started. Raises KafkaError.

    This is not left to the end, which the process may not reach. Until a partition's reassignment
    completes, its leader caps the value at the previous number of replicas.
    """
    topics = {tp.topic for tp in started} - {tp.topic for tp in waiting}
    changes = {topic: [change] for topic, change in expansion.raised.items() if topic in topics}
    raise_first((await alter_configs(cluster, ConfigResource.TOPIC, changes)).values())
