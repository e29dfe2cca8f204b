"""The settings that throttle moves (KIP-73): a rate on each broker, and replicas on each topic."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import Final

from kavka.client.admin.configs import (
    Change,
    ConfigResource,
    Operation,
    alter_configs,
    describe_configs,
)
from kavka.client.connection import ClusterClient
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerUnavailable

RATES: Final = ("leader.replication.throttled.rate", "follower.replication.throttled.rate")
DIRECTORY_RATE: Final = "replica.alter.log.dirs.io.max.bytes.per.second"
REPLICAS: Final = (
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
)

Moves = Mapping[TopicPartition, tuple[Collection[int], Collection[int]]]
"""Source and destination brokers of each partition."""


async def throttle_moves(cluster: ClusterClient, moves: Moves, rate: int) -> None:
    """Limit the replication traffic of the moving partitions.

    ``rate`` is in bytes per second per broker. Raises KafkaError.
    """
    await throttle_replicas(cluster, moves)
    await set_rates(cluster, brokers_of(moves), rate)


def brokers_of(moves: Moves) -> set[int]:
    """Return the sources and destinations of all moves."""
    return {broker for sources, targets in moves.values() for broker in (*sources, *targets)}


async def throttle_replicas(cluster: ClusterClient, moves: Moves) -> None:
    """Make the replicas of ``moves`` the throttled ones of their topics. Raises KafkaError."""
    topics: dict[str, tuple[set[str], set[str]]] = {}
    for tp, (sources, targets) in moves.items():
        leaders, followers = topics.setdefault(tp.topic, (set(), set()))
        if not targets:  # nothing is copied, but its followers' traffic would use up the rate
            continue
        leaders.update(f"{tp.partition}:{broker}" for broker in sources)
        followers.update(f"{tp.partition}:{broker}" for broker in targets)
    changes = {
        topic: [
            Change(name, ",".join(sorted(replicas)))
            for name, replicas in zip(REPLICAS, both, strict=True)
        ]
        for topic, both in topics.items()
    }
    await _alter(cluster, ConfigResource.TOPIC, changes)


async def set_rates(
    cluster: ClusterClient, brokers: Iterable[int], rate: int, names: Iterable[str] = RATES
) -> None:
    """Set rates, in bytes per second, on the ``brokers`` that are running. Raises KafkaError."""
    running = set(await cluster.brokers()).intersection(brokers)
    await _alter_brokers(cluster, running, [Change(name, str(rate)) for name in names])


async def without_rates(cluster: ClusterClient, brokers: Iterable[int]) -> list[int]:
    """Return those of ``brokers`` that are known to have no replication rate."""
    described = await describe_configs(
        cluster, ConfigResource.BROKER, map(str, brokers), only=list(RATES)
    )
    return [
        int(broker)
        for broker, settings in described.items()
        if not isinstance(settings, KafkaError)
        if not any(each.source == "DYNAMIC_BROKER_CONFIG" for each in settings)
    ]


async def clear_throttles(
    cluster: ClusterClient,
    topics: Iterable[str],
    brokers: Iterable[int],
    names: Iterable[str] = (*RATES, DIRECTORY_RATE),
) -> None:
    """Remove the topics' throttled replicas and the brokers' rates. Raises KafkaError."""
    rates = [Change(name, operation=Operation.DELETE) for name in names]
    replicas = [Change(name, operation=Operation.DELETE) for name in REPLICAS]
    await _finish_all(
        _alter(cluster, ConfigResource.TOPIC, dict.fromkeys(topics, replicas)),
        _alter_brokers(cluster, brokers, rates),
    )


async def clear_where_reachable(
    cluster: ClusterClient,
    topics: Iterable[str],
    brokers: Iterable[int],
    on_unreachable: Callable[[int], None],
) -> None:
    """Remove the replication throttles, and report each broker that is down or unreachable.

    Only a broker itself can change its rates. Raises KafkaError.
    """

    async def clear_rates(broker: int) -> None:
        try:
            await clear_throttles(cluster, (), [broker], RATES)
        except BrokerUnavailable:
            on_unreachable(broker)
        except KafkaError as error:
            if error.code is not ErrorCode.BROKER_NOT_AVAILABLE:
                raise
            on_unreachable(broker)

    await _finish_all(clear_throttles(cluster, topics, ()), *map(clear_rates, sorted(brokers)))


async def _alter_brokers(
    cluster: ClusterClient, brokers: Iterable[int], changes: list[Change]
) -> None:
    kind = ConfigResource.BROKER
    await _finish_all(*(_alter(cluster, kind, {str(each): changes}) for each in sorted(brokers)))


async def _finish_all(*steps: Awaitable[None]) -> None:
    """Run all steps before raising an error, so that a broker that is down stops no other."""
    for error in await asyncio.gather(*steps, return_exceptions=True):
        if error is not None:
            raise error


async def _alter(
    cluster: ClusterClient, kind: ConfigResource, changes: Mapping[str, list[Change]]
) -> None:
    for error in filter(None, (await alter_configs(cluster, kind, changes)).values()):
        if error.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:  # a deleted topic moves nothing
            raise error
