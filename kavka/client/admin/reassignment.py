"""Partition reassignment: plan, review, start, monitor and cancel."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from kavka.client.admin import disk_space
from kavka.client.admin.broker_rules import describe_gaps
from kavka.client.admin.brokers import describe_cluster, find_machines, log_directories
from kavka.client.admin.log_dirs import TopicPartitionReplica
from kavka.client.admin.placement import ReplicaPlacer
from kavka.client.admin.synchronous import describe_switches
from kavka.client.admin.throttles import (
    RATES,
    Moves,
    brokers_of,
    clear_throttles,
    clear_where_reachable,
    throttle_moves,
)
from kavka.client.admin.topics import describe_topics
from kavka.client.connection import ClusterClient
from kavka.client.errors import error_or_none, raise_on_error, unwrap
from kavka.placement.disk_layout import ReplicaMove
from kavka.placement.move_planner import FIRST_WAVE, Forecast, Schedule, forecast
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k45_alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from kavka.protocol.messages.k46_list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    ListPartitionReassignmentsTopics,
)
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

Plan = Mapping[TopicPartition, Sequence[int]]
"""Target replicas of each partition, preferred leader first."""

Directories = Mapping[TopicPartitionReplica, str]
"""Target log directories, for the replicas whose directory the user has chosen."""

_WAIT_MS: Final = 20_000
_MOVES_PER_REQUEST: Final = 500  # so that a plan of any size starts within the timeouts

_STALE_METADATA_RETRIES: Final = 20
_STALE_METADATA_BACKOFF: Final = 0.1


class Reassignment(msgspec.Struct, frozen=True):
    """Reassignment in progress."""

    topic: str
    partition: int
    replicas: list[int]  # both old and new replicas
    adding: list[int]
    removing: list[int]


class Move(msgspec.Struct, frozen=True):
    """The replicas of one partition before and after a planned reassignment."""

    topic: str
    partition: int
    before: list[int]
    after: list[int]
    bytes: int  # data to copy, summed over the new replicas


class Review(msgspec.Struct, frozen=True):
    """A preview of a reassignment plan: the partitions that move, the bytes and the duration.

    If ``shortage`` is set, the plan does not fit on the disks, and starts only if it is forced.
    """

    moves: list[Move]  # omits unchanged partitions
    bytes: int
    seconds: float | None  # minimum duration at the requested throttle
    disks: list[disk_space.DiskForecast] = []
    waves: int = 1
    warnings: list[str] = []
    shortage: str | None = None

    @property
    def brokers(self) -> set[int]:
        """Brokers that host a moved partition before or after the reassignment."""
        return {broker for move in self.moves for broker in (*move.before, *move.after)}


class Progress(msgspec.Struct, frozen=True):
    """Reassignment progress of one partition."""

    topic: str
    partition: int
    replicas: list[int]  # current replicas
    target: list[int]
    moving: bool
    copied: int = 0  # bytes on the new replicas
    total: int = 0  # bytes that the new replicas need

    @property
    def completed(self) -> bool:
        """Whether the partition has reached its target replicas."""
        return not self.moving and self.replicas == self.target


async def current_replicas(
    cluster: ClusterClient, topics: Iterable[str]
) -> dict[TopicPartition, list[int]]:
    """Return the replicas of the topics' partitions. Raises KafkaError for an unknown topic."""
    described = await describe_topics(cluster, topics)
    return {
        TopicPartition(name, each.index): each.replicas
        for name in described
        for each in unwrap(described, name).partitions
    }


async def generate_plan(
    cluster: ClusterClient,
    topics: Iterable[str],
    brokers: Iterable[int] | None = None,
    *,
    replication_factor: int | None = None,
    rack_aware: bool = True,
) -> dict[TopicPartition, list[int]]:
    """Return a plan that balances topics over brokers while moving as few replicas as possible.

    ``brokers`` defaults to all live brokers. Raises KafkaError.
    """
    current = await current_replicas(cluster, topics)
    alive = {each.id: each for each in (await describe_cluster(cluster)).brokers if each.alive}
    targets = sorted(alive) if brokers is None else list(dict.fromkeys(brokers))
    for broker in targets:
        if broker not in alive:
            raise KafkaError(
                ErrorCode.BROKER_NOT_AVAILABLE, tr("Unknown broker id %(broker)s", broker=broker)
            )
    racks = {broker: alive[broker].rack if rack_aware else None for broker in targets}
    by_topic: defaultdict[str, dict[int, list[int]]] = defaultdict(dict)
    for tp, replicas in current.items():
        by_topic[tp.topic][tp.partition] = replicas
    placer = ReplicaPlacer(racks, await find_machines(cluster, [alive[each] for each in targets]))
    plan: dict[TopicPartition, list[int]] = {}
    for topic, partitions in by_topic.items():
        try:
            placed = placer.place(partitions, replication_factor)
        except ValueError as error:
            raise KafkaError(
                ErrorCode.INVALID_REPLICATION_FACTOR,
                tr("Topic %(name)s: %(reason)s", name=topic, reason=error),
            ) from None
        plan |= {TopicPartition(topic, index): chosen for index, chosen in placed.items()}
    return plan


async def review_plan(
    cluster: ClusterClient,
    plan: Plan,
    throttle: int | None = None,
    *,
    directories: Directories | None = None,
    in_waves: bool = True,
) -> Review:
    """Preview a reassignment plan: which partitions would move, and the time and space needed.

    ``throttle`` is in bytes per second per broker. Raises KafkaError for an unknown partition or
    broker.
    """
    planned, found = await _forecast(cluster, plan, directories or {}, in_waves)
    moves = []
    received: defaultdict[int, int] = defaultdict(int)
    for tp, size, before, after, _ in planned:
        if before == list(after):
            continue
        new = [broker for broker in after if broker not in before]
        for broker in new:
            received[broker] += size
        moves.append(Move(tp.topic, tp.partition, list(before), list(after), size * len(new)))
    reporting = {broker for disk in found.disks for broker in disk.brokers}
    gaps = await describe_gaps(cluster, planned, reporting)
    switches = await describe_switches(cluster, planned)
    return Review(
        moves=moves,
        bytes=sum(move.bytes for move in moves),
        seconds=max(received.values(), default=0) / throttle if throttle else None,
        disks=disk_space.describe_disks(found),
        waves=len(found.waves),
        warnings=gaps + switches + disk_space.describe_risks(found),
        shortage=disk_space.describe_shortage(found),
    )


async def make_room(
    cluster: ClusterClient,
    plan: Plan,
    *,
    force: bool,
    directories: Directories | None = None,
    in_waves: bool = True,
    earlier: Schedule = FIRST_WAVE,
) -> tuple[Forecast, Directories]:
    """Free the space of deleted replicas if a plan needs it, and return the plan's waves.

    The second result has the log directories of new replicas, as the user or the planner chose.
    Raises KafkaError, which is NoRoom for a plan that does not fit and is not forced.
    """
    moves, found = await _forecast(cluster, plan, directories or {}, in_waves, earlier)
    shortage = disk_space.describe_shortage(found)
    if shortage is not None and not force:
        raise disk_space.NoRoom(shortage)
    await disk_space.capacity_reports(cluster, found.brokers_to_clean, remove_deleted=True)
    chosen = {TopicPartitionReplica(*replica): path for replica, path in found.directories.items()}
    for move in moves:
        for broker in move.directories.keys() - move.before:
            chosen[TopicPartitionReplica(broker, move.tp)] = move.directories[broker]
    return found, chosen


async def _forecast(
    cluster: ClusterClient,
    plan: Plan,
    directories: Directories,
    in_waves: bool,
    earlier: Schedule = FIRST_WAVE,
) -> tuple[list[ReplicaMove], Forecast]:
    current = await _validate_plan(cluster, plan)
    active: dict[TopicPartition, Reassignment] = {}
    with suppress(KafkaError, BrokerUnavailable):  # a review needs no controller
        for each in await list_reassignments(cluster):
            active[TopicPartition(each.topic, each.partition)] = each
    sizes: defaultdict[TopicPartition, int] = defaultdict(int)
    for (_, tp), size in (await _sizes(cluster, {*plan, *active})).items():
        sizes[tp] = max(sizes[tp], size)
    unmeasured = plan.keys() - sizes.keys()  # no broker has reported a replica
    paths: defaultdict[TopicPartition, dict[int, str]] = defaultdict(dict)
    for replica, path in directories.items():
        paths[replica.tp][replica.broker] = path
    moves = [ReplicaMove(tp, sizes[tp], current[tp], plan[tp], paths[tp]) for tp in sorted(plan)]
    running = []
    for tp, each in active.items():
        continued = set(each.adding).intersection(plan.get(tp, each.adding))
        running.append(ReplicaMove(tp, sizes[tp], (), continued))
    reports = await disk_space.capacity_reports(cluster, await cluster.brokers())
    # Thousands of partitions on nearly full disks take seconds.
    found = await asyncio.to_thread(
        forecast, reports, moves, running, in_waves=in_waves, earlier=earlier
    )
    unknown = {node for tp in unmeasured for node in plan[tp] if node not in current[tp]}
    return moves, found._replace(unknown=sorted(unknown.union(found.unknown)))


async def _validate_plan(cluster: ClusterClient, plan: Plan) -> dict[TopicPartition, list[int]]:
    """Validate a plan and return the current replicas of its topics. Raises KafkaError."""
    alive = await cluster.with_retries(cluster.brokers)
    for tp, replicas in plan.items():
        if not replicas or len(set(replicas)) != len(replicas):
            raise KafkaError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                tr(
                    "Partition %(partition)s requires a non-empty replica list without "
                    "duplicates, not %(replicas)s",
                    partition=tp,
                    replicas=list(replicas),
                ),
            )
        for broker in replicas:
            if broker not in alive:
                raise KafkaError(
                    ErrorCode.BROKER_NOT_AVAILABLE,
                    tr(
                        "Unknown broker id %(broker)s for partition %(partition)s",
                        broker=broker,
                        partition=tp,
                    ),
                )
    current = await current_replicas(cluster, dict.fromkeys(tp.topic for tp in plan))
    missing = [tp for tp in plan if tp not in current]
    if missing:
        raise KafkaError(
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
            tr("Unable to find partition: %(partitions)s", partitions=", ".join(map(str, missing))),
        )
    return current


async def _sizes(
    cluster: ClusterClient, tps: Iterable[TopicPartition]
) -> dict[tuple[int, TopicPartition], int]:
    """Return each replica's size in bytes, skipping brokers that fail."""
    topics: defaultdict[str, list[int]] = defaultdict(list)
    for tp in tps:
        topics[tp.topic].append(tp.partition)
    return {
        (broker, TopicPartition(replica.topic, replica.partition)): replica.size
        for broker, found in (await log_directories(cluster, topics=topics)).items()
        if not isinstance(found, KafkaError)
        for directory in found
        for replica in directory.replicas
        if not replica.is_future
    }


async def list_reassignments(
    cluster: ClusterClient, tps: Iterable[TopicPartition] | None = None
) -> list[Reassignment]:
    """Return the reassignments in progress."""
    topics = None
    if tps is not None:
        by_topic: defaultdict[str, list[int]] = defaultdict(list)
        for tp in tps:
            by_topic[tp.topic].append(tp.partition)
        topics = [
            ListPartitionReassignmentsTopics(name=t, partition_indexes=p)
            for t, p in by_topic.items()
        ]

    async def attempt() -> ListPartitionReassignmentsResponse:
        request = ListPartitionReassignmentsRequest(topics=topics, timeout_ms=_WAIT_MS)
        response = await cluster.send_to_controller(request, ListPartitionReassignmentsResponse)
        raise_on_error(response.error_code, response.error_message)
        return response

    response = await cluster.with_retries(attempt)
    found = [
        Reassignment(
            topic.name,
            each.partition_index,
            each.replicas,
            each.adding_replicas,
            each.removing_replicas,
        )
        for topic in response.topics
        for each in topic.partitions
    ]
    return sorted(found, key=lambda each: (each.topic, each.partition))


async def begin_reassignment(
    cluster: ClusterClient, plan: Plan, throttle: int | None = None, *, keep_factor: bool = False
) -> dict[TopicPartition, KafkaError | None]:
    """Start a reassignment. Return an error for each partition, or None if its move has started.

    ``throttle`` is in bytes per second per broker. The caller must remove the throttle afterwards
    with :func:`release_throttles`. If the plan names an unknown partition or broker, KafkaError is
    raised and nothing is changed. With ``keep_factor``, a change of the replication factor fails.
    """
    current = await _validate_plan(cluster, plan)
    if throttle is None:
        return await submit(cluster, plan, keep_factor)
    running = await list_reassignments(cluster)
    moves = copies_of(plan, current, running)
    await throttle_moves(cluster, moves, throttle)
    results = await submit(cluster, plan, keep_factor)
    if not running and all(results.values()):  # every partition failed
        await release_throttles(cluster, {tp.topic for tp in plan}, brokers_of(moves))
    return results


def copies_of(plan: Plan, current: Plan, running: Iterable[Reassignment]) -> Moves:
    """Return the sources and destinations of a plan and of the ``running`` reassignments."""
    moves = {}
    for each in running:
        adding = set(each.adding)
        moves[TopicPartition(each.topic, each.partition)] = set(each.replicas) - adding, adding
    for tp, after in plan.items():
        sources = moves[tp][0] if tp in moves else set(current.get(tp, ()))
        moves[tp] = sources, set(after) - sources
    return moves


class Throttled(NamedTuple):
    """The topics and brokers that have a throttle."""

    topics: list[str]
    brokers: list[int]


async def release_throttles(
    cluster: ClusterClient,
    topics: Iterable[str],
    brokers: Iterable[int],
    on_unreachable: Callable[[int], None] | None = None,
) -> Throttled:
    """Remove the replication throttles that no move needs, and return those that stay.

    The moves of all tools share a broker's rates. A rate that stays slows only the
    replicas that a topic lists. Raises KafkaError.

    ``on_unreachable`` gets each broker that keeps its rates because it is down or unreachable.
    Without it, a registered broker that is unreachable is an error.
    """
    copying = {each.topic for each in await list_reassignments(cluster) if each.adding}
    named = set(topics)
    if on_unreachable is not None and not copying:
        await clear_where_reachable(cluster, named, brokers, on_unreachable)
        return Throttled([], [])
    running = sorted(set(await cluster.brokers()).intersection(brokers))
    await clear_throttles(cluster, named - copying, () if copying else running, RATES)
    return Throttled(sorted(named & copying), running if copying else [])


async def cancel_reassignment(
    cluster: ClusterClient, tps: Iterable[TopicPartition]
) -> dict[TopicPartition, KafkaError | None]:
    """Cancel reassignments, which restores the partitions' original replicas."""
    # In one request, so that the controller cancels all of them even if the response is late.
    return await _submit_part(cluster, dict.fromkeys(tps), keep_factor=False)


async def submit(
    cluster: ClusterClient,
    plan: Mapping[TopicPartition, Sequence[int] | None],
    keep_factor: bool = False,
) -> dict[TopicPartition, KafkaError | None]:
    """Send target replicas, or None to cancel, and return each partition's error or None."""
    moves = list(plan.items())
    results: dict[TopicPartition, KafkaError | None] = {}
    for start in range(0, len(moves), _MOVES_PER_REQUEST):
        part = dict(moves[start : start + _MOVES_PER_REQUEST])
        results |= await _submit_part(cluster, part, keep_factor)
    return results


def may_have_started(plan: Plan, error: BaseException) -> bool:
    """Return whether moves of a plan may run although :func:`submit` has raised ``error``."""
    is_refusal = isinstance(error, KafkaError) and error.code is not ErrorCode.REQUEST_TIMED_OUT
    return len(plan) > _MOVES_PER_REQUEST or not is_refusal


async def _submit_part(
    cluster: ClusterClient, plan: Mapping[TopicPartition, Sequence[int] | None], keep_factor: bool
) -> dict[TopicPartition, KafkaError | None]:
    topics: defaultdict[str, list[ReassignablePartition]] = defaultdict(list)
    for tp, replicas in plan.items():
        partition = ReassignablePartition(
            partition_index=tp.partition, replicas=None if replicas is None else list(replicas)
        )
        topics[tp.topic].append(partition)
    request = AlterPartitionReassignmentsRequest(
        topics=[ReassignableTopic(name=t, partitions=p) for t, p in topics.items()],
        timeout_ms=_WAIT_MS,
        allow_replication_factor_change=not keep_factor,
    )

    async def attempt() -> AlterPartitionReassignmentsResponse:
        response = await cluster.send_to_controller(
            request, AlterPartitionReassignmentsResponse, min_version=1 if keep_factor else 0
        )
        raise_on_error(response.error_code, response.error_message)
        return response

    response = await cluster.with_retries(attempt)
    return {
        TopicPartition(topic.name, each.partition_index): error_or_none(
            each.error_code, each.error_message
        )
        for topic in response.responses
        for each in topic.partitions
    }


async def progress(cluster: ClusterClient, plan: Plan) -> list[Progress]:
    """Return the reassignment progress of each partition in a plan.

    A partition that has been deleted is reported with an empty list of replicas.
    """
    for _ in range(_STALE_METADATA_RETRIES):
        found = await _progress(cluster, plan)
        # With KRaft, any broker stands in for the controller and may still list the old replicas.
        if not any(not each.moving and set(each.target) < set(each.replicas) for each in found):
            break
        await asyncio.sleep(_STALE_METADATA_BACKOFF)
    return found


async def _progress(cluster: ClusterClient, plan: Plan) -> list[Progress]:
    running = {
        TopicPartition(each.topic, each.partition): each
        for each in await list_reassignments(cluster)
    }
    # Other brokers may not know yet of a reassignment that the controller no longer lists.
    described = await describe_topics(cluster, (tp.topic for tp in plan), from_controller=True)
    current = {
        TopicPartition(name, each.index): each.replicas
        for name, topic in described.items()
        if not isinstance(topic, KafkaError)
        for each in topic.partitions
    }
    moving = [tp for tp in plan if tp in running]
    sizes = await _sizes(cluster, moving) if moving else {}
    found = []
    for tp, target in sorted(plan.items()):
        move = running.get(tp)
        copied = total = 0
        if move is not None:
            old = [sizes.get((each, tp), 0) for each in move.replicas if each not in move.adding]
            new = [sizes.get((each, tp), 0) for each in move.adding]
            total = max(old, default=0) * len(new)
            copied = min(sum(new), total)
        replicas = move.replicas if move is not None else current.get(tp, [])
        found.append(
            Progress(
                topic=tp.topic,
                partition=tp.partition,
                replicas=replicas,
                target=list(target),
                moving=move is not None,
                copied=copied,
                total=total,
            )
        )
    return found
