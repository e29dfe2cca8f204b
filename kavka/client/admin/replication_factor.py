"""Raising the replication factor of topics, and spreading their replicas, while they are in use."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import AsyncExitStack
from typing import Final, NamedTuple

from kavka.client.admin import reassignment
from kavka.client.admin.configs import Change, ConfigResource, alter_configs, describe_configs
from kavka.client.connection import ClusterClient
from kavka.client.errors import unwrap
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k03_metadata import MetadataRequest
from kavka.protocol.topics import SHARE_GROUP_STATE_TOPIC, TRANSACTION_STATE_TOPIC, TopicPartition
from kavka.wire_client import BrokerUnavailable

_MIN_ISR_SETTINGS: Final = {
    TRANSACTION_STATE_TOPIC: "transaction.state.log.min.isr",
    SHARE_GROUP_STATE_TOPIC: "share.coordinator.state.topic.min.isr",
}
_MIN_ISR: Final = "min.insync.replicas"
_POLL_SECONDS: Final = 0.5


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


async def expand(
    cluster: ClusterClient,
    expansion: Expansion,
    throttle: int | None,
    on_progress: Callable[[list[reassignment.Progress]], None],
) -> None:
    """Add the replicas, and wait until they are in sync. Raises KafkaError.

    On an error or a cancellation, unfinished partitions return to their previous replicas.
    """
    plan = expansion.plan
    async with AsyncExitStack() as cleanup:
        if throttle is not None:
            topics, brokers = {tp.topic for tp in plan}, list(await cluster.brokers())
            cleanup.push_async_callback(reassignment.clear_throttles, cluster, topics, brokers)
        cleanup.push_async_callback(_cancel_unfinished, cluster, plan)
        _raise_first((await reassignment.begin_reassignment(cluster, plan, throttle)).values())
        # Not left to the end, which this process may not reach. Until a partition's reassignment
        # completes, its leader caps the value at the previous number of replicas.
        changes = {topic: [change] for topic, change in expansion.raised.items()}
        _raise_first((await alter_configs(cluster, ConfigResource.TOPIC, changes)).values())
        while True:
            await asyncio.sleep(_POLL_SECONDS)
            statuses = await reassignment.progress(cluster, plan)
            if not any(each.moving for each in statuses):
                break
            on_progress(statuses)
    for each in statuses:
        if not set(each.target) <= set(each.replicas):
            raise KafkaError(
                ErrorCode.NO_REASSIGNMENT_IN_PROGRESS,
                f"The reassignment of {each.topic}-{each.partition} was cancelled",
            )


async def _cancel_unfinished(cluster: ClusterClient, plan: reassignment.Plan) -> None:
    if running := await reassignment.list_reassignments(cluster, plan):
        tps = [TopicPartition(each.topic, each.partition) for each in running]
        await reassignment.cancel_reassignment(cluster, tps)


def _raise_first(results: Iterable[KafkaError | None]) -> None:
    for error in filter(None, results):
        raise error
