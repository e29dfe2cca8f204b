"""Operations that a test runs inside its brokers: topics, records, offsets and cleanup.

The operations use no client connection, so authentication, injected faults and cut network links do
not affect them. Each operation starts on the event loop of ``brokers[0]``. Work that involves
another broker runs on that broker's event loop.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import (
    GROUP_METADATA_TOPIC,
    SHARE_GROUP_STATE_TOPIC,
    TRANSACTION_STATE_TOPIC,
)
from kavka.runtime.clock import real_monotonic
from kavka.testing.records import EncodedRecord, Record

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.groups.share.group import ShareGroup
    from kavka.config.group import GroupConfig
    from kavka.replication.partitions.partition import Partition


TIMEOUT_MS: Final = 30_000
_SETTLE_SECONDS: Final = 5.0
_POLL_SECONDS: Final = 0.002
_READ_BYTES: Final = 1 << 20
_BATCH_RECORDS: Final = 1_000
_MARKER_PRODUCER_ID: Final = 2**62  # no broker hands it out


class GroupOffset(NamedTuple):
    """A group's progress in one partition.

    ``committed`` is the committed offset, or None before the first commit. For a share group,
    ``committed`` is the start offset.
    """

    topic: str
    partition: int
    committed: int | None
    lag: int


class Seeder(Protocol):
    """The part that chaos takes in :func:`seed`."""

    async def prepare(self, topic: str) -> None: ...

    async def append(
        self, leader: "Broker", topic: str, partition: int, records: Sequence[EncodedRecord], /
    ) -> None: ...


class _Position(NamedTuple):
    offset: int
    completed: int = 0  # records above ``offset`` that a share group has acknowledged or archived


# -- topics and records -------------------------------------------------------------------------


async def create_topic(
    brokers: Sequence["Broker"],
    name: str,
    partitions: int,
    replication_factor: int,
    configs: Mapping[str, str],
) -> None:
    """Create a topic and wait until all brokers know its leaders. Raises KafkaError."""
    from kavka.replication.controller.operations import NewTopic

    topic = NewTopic(name, partitions, replication_factor, configs=dict(configs))
    (created,) = await brokers[0].controller.create_topics([topic], timeout_ms=TIMEOUT_MS)
    if created.error is not None:
        raise created.error
    await _wait_for_leaders(brokers, name, created.partitions)


async def add_partitions(brokers: Sequence["Broker"], topic: str, count: int) -> None:
    """Add partitions and wait until all brokers know their leaders. Raises KafkaError."""
    from kavka.replication.controller.operations import NewPartitions

    if type(count) is not int or count < 1:
        raise ValueError(f"count must be an integer of at least 1, not {count!r}")
    new = NewPartitions(topic, len(_partitions(brokers, topic)) + count)
    outcomes = await brokers[0].controller.create_partitions([new], timeout_ms=TIMEOUT_MS)
    if (error := outcomes[topic]) is not None:
        raise error
    await _wait_for_leaders(brokers, topic, new.total)


async def _wait_for_leaders(brokers: Sequence["Broker"], topic: str, partitions: int) -> None:
    for broker in brokers:
        has_leaders = partial(broker.metadata.has_leaders, topic, range(partitions))
        await run_on(broker, broker.metadata.wait_until(has_leaders, TIMEOUT_MS / 1000))


async def delete_records(
    brokers: Sequence["Broker"], topic: str, before: int | None, partition: int | None
) -> None:
    """Advance the log start offset of one partition, or of all. Raises KafkaError."""
    if before is not None and (type(before) is not int or before < 0):
        raise ValueError(f"before must be an integer of at least 0, not {before!r}")
    leaders = [
        (leader, leader.replicas.partition(topic, index))
        for index in (_partitions(brokers, topic) if partition is None else [partition])
        for leader in [await _settled_leader(brokers, topic, index, 0)]
    ]
    if short := [each.index for _, each in leaders if each.high_watermark < (before or 0)]:
        problem = f"partition {short[0]} of {topic!r} ends before offset {before}"
        raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, problem)
    for leader, replica in leaders:
        await run_on(leader, _delete_records(leader, replica, -1 if before is None else before))


async def _delete_records(leader: "Broker", replica: "Partition", before: int) -> None:
    start, saved = replica.delete_records_before(before), asyncio.Event()
    leader.purgatory.notify(replica)
    leader.logs.checkpoint_start(replica.log, saved.set)
    await wait_until(
        lambda: saved.is_set() and replica.low_watermark(leader.metadata.brokers) >= start
    )


async def add_marker(brokers: Sequence["Broker"], topic: str, partition: int) -> None:
    """Append a transaction marker and wait until it is replicated. Raises KafkaError."""
    leader = await find_leader(brokers, topic, partition)
    end = await call_on(leader, partial(append_marker, leader, topic, partition))
    await run_on(leader, _replicated(leader, topic, partition, end))


def append_marker(leader: "Broker", topic: str, partition: int) -> int:
    """Append the commit marker of a transaction without records, and return the end offset."""
    from kavka.protocol.records.control import ControlType, EndTxnMarker, build_end_txn_marker

    marker = build_end_txn_marker(
        EndTxnMarker(ControlType.COMMIT, 0),
        producer_id=_MARKER_PRODUCER_ID,
        producer_epoch=0,
        timestamp=leader.clock.wall_ms(),
    )
    return leader.replicas.append_internal(topic, partition, bytearray(marker)).last_offset + 1


async def seed(
    brokers: Sequence["Broker"],
    topics: Mapping[str, Sequence[EncodedRecord]],
    chaos: Seeder | None = None,
) -> None:
    """Append records, creating their topics if necessary. Raises KafkaError."""
    from kavka.client.partitioner import Partitioner

    metadata = brokers[0].metadata
    for topic, records in topics.items():
        if topic not in metadata.topics:
            try:
                await create_topic(brokers, topic, -1, -1, {})
            except KafkaError as error:
                if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:  # a client was faster
                    raise
                await wait_until(partial(_has_topic, brokers[0], topic))
        if chaos is not None:
            await chaos.prepare(topic)
        partition_of = Partitioner(_partitions(brokers, topic)).partition_of
        by_partition: defaultdict[int, list[EncodedRecord]] = defaultdict(list)
        for record in records:
            partition = partition_of(record.key) if record.partition is None else record.partition
            by_partition[partition].append(record)
        for partition, assigned in by_partition.items():
            for start in range(0, len(assigned), _BATCH_RECORDS):
                leader = await find_leader(brokers, topic, partition)
                batch = assigned[start : start + _BATCH_RECORDS]
                write = append if chaos is None else chaos.append
                await run_on(leader, write(leader, topic, partition, batch))


async def records(brokers: Sequence["Broker"], topic: str) -> list[Record]:
    """Return the records that a ``read_committed`` consumer would see. Raises KafkaError."""
    partitions = _partitions(brokers, topic)
    deadline = await _settle_transactions(brokers)
    found: list[Record] = []
    for partition in partitions:
        leader = await _settled_leader(brokers, topic, partition, deadline)
        found += await run_on(leader, _read_all(leader, topic, partition))
    return found


async def append(
    broker: "Broker", topic: str, partition: int, records: Sequence[EncodedRecord]
) -> None:
    """Append one batch on its leader, and wait until it is replicated. Raises KafkaError."""
    from kavka.protocol.records.batch import build_batch
    from kavka.protocol.records.record import Record as StoredRecord

    now_ms = broker.clock.wall_ms()
    batch = build_batch(
        [
            StoredRecord(
                offset,
                now_ms if each.timestamp is None else each.timestamp,
                each.key,
                each.value,
                each.headers,
            )
            for offset, each in enumerate(records)
        ],
        base_offset=0,
    )
    info = broker.replicas.append_internal(topic, partition, bytearray(batch))
    await _replicated(broker, topic, partition, info.last_offset + 1)


async def _replicated(broker: "Broker", topic: str, partition: int, end: int) -> None:
    replicated: asyncio.Future[ErrorCode] = broker.loop.create_future()
    broker.replicas.when_replicated(topic, partition, end, TIMEOUT_MS, replicated.set_result)
    code = await replicated
    if code is not ErrorCode.NONE:
        raise KafkaError(code)


async def _read_all(broker: "Broker", topic: str, partition: int) -> list[Record]:
    return list(read(broker, topic, partition, 0))


def read(broker: "Broker", topic: str, partition: int, offset: int) -> Iterator[Record]:
    """Yield the committed records from ``offset`` up to the last stable offset."""
    from kavka.client.consumer.batches import split_batches
    from kavka.protocol.messages.k01_fetch import AbortedTransaction, PartitionData
    from kavka.storage.log.queries import aborted_transactions

    log = broker.replicas.partition(topic, partition).log
    offset = max(offset, log.log_start_offset)
    while offset < log.last_stable_offset:
        chunk = log.read(offset, _READ_BYTES, log.last_stable_offset)
        data = PartitionData(
            records=chunk.view(),
            aborted_transactions=[
                AbortedTransaction(producer_id=each.producer_id, first_offset=each.first_offset)
                for each in aborted_transactions(log, offset, chunk)
            ],
        )
        fetched = split_batches(data, offset, committed=True)
        for each in (record for batch in fetched.batches for record in batch.records()[0]):
            yield Record(partition, each.offset, each.timestamp, each.key, each.value, each.headers)
        if fetched.next_offset <= offset:  # retention is deleting the rest
            break
        offset = fetched.next_offset


# -- consumer groups ----------------------------------------------------------------------------


async def configure_group(
    brokers: Sequence["Broker"], group: str, configs: Mapping[str, str]
) -> None:
    """Replace a group's configs and wait until all brokers use them. Raises KafkaError."""
    from kavka.broker.config_changes import ConfigResourceType

    first = brokers[0]
    await first.config_admin.replace(ConfigResourceType.GROUP, group, configs, validate_only=False)
    expected = first.group_configs.get(group)
    for broker in brokers[1:]:
        await run_on(broker, wait_until(partial(_has_group_config, broker, group, expected)))


async def group_offsets(
    brokers: Sequence["Broker"],
    group: str,
    topic: str | None,
    last_topics: Callable[[], Iterable[str]] = tuple,
) -> list[GroupOffset]:
    """Return a group's progress in each partition of ``topic``. Raises KafkaError.

    Without ``topic``, use all topics that the group subscribes to or has committed offsets for.
    ``last_topics`` returns the subscription to assume while the group has none.
    """
    deadline = await _settle_transactions(brokers)
    metadata = brokers[0].metadata
    positions: dict[tuple[str, int], _Position] = {}
    topics: set[str] = set()
    if GROUP_METADATA_TOPIC in metadata.topics:
        coordinator = await group_coordinator(brokers, group)
        positions, topics = await run_on(coordinator, _group_state(coordinator, group))
        topics = {name for name, _ in positions}.union(topics or last_topics())
    found = []
    for name in sorted(topics & metadata.topics.keys()) if topic is None else [topic]:
        for partition in _partitions(brokers, name):
            position = positions.get((name, partition))
            leader = await _settled_leader(brokers, name, partition, deadline)
            lag = await run_on(leader, _lag(leader, name, partition, position or _Position(0)))
            offset = None if position is None else position.offset
            found.append(GroupOffset(name, partition, offset, lag))
    return found


async def group_coordinator(brokers: Sequence["Broker"], group: str) -> "Broker":
    """Return a group's coordinator once it has loaded its groups. Raises KafkaError."""
    index = brokers[0].groups.registry.partition_of(group)
    coordinator = await find_leader(brokers, GROUP_METADATA_TOPIC, index)

    def status() -> ErrorCode:
        return coordinator.groups.registry.status(group, may_be_empty=True)

    final = (ErrorCode.NONE, ErrorCode.INVALID_GROUP_ID)
    await run_on(coordinator, wait_until(lambda: status() in final))
    if (error := await call_on(coordinator, status)) is not ErrorCode.NONE:
        raise KafkaError(error)
    return coordinator


async def _group_state(
    coordinator: "Broker", group_id: str
) -> tuple[dict[tuple[str, int], _Position], set[str]]:
    """Return a group's position in each partition, and the topics that it reads."""
    registry = coordinator.groups.registry
    if (share_group := registry.find_share(group_id)) is not None:
        return await _share_group_state(coordinator, share_group)
    group = registry.find(group_id)
    if group is None:
        return {}, set()
    committed = {
        (each.topic, each.partition): _Position(value.offset) for each, value in group.offsets
    }
    return committed, set(group.subscribed_topics() or ())


async def _share_group_state(
    coordinator: "Broker", group: "ShareGroup"
) -> tuple[dict[tuple[str, int], _Position], set[str]]:
    from kavka.broker.share.state.model import UNKNOWN, SharePartitionKey

    partitions = group.data.partitions
    topics = {topic for member in group.data.members.values() for topic in member.topics}
    keys = [SharePartitionKey(group.group_id, *each) for each in partitions.initialized]
    positions = {}
    for key, state in (await coordinator.share_persister.read_summaries(keys)).items():
        topic = coordinator.metadata.topic_name(key.topic_id)
        if topic is None:  # deleted
            continue
        if isinstance(state, KafkaError):
            raise state
        topics.add(topic)
        if state.start_offset != UNKNOWN:
            completed = max(state.delivery_complete_count, 0)
            positions[topic, key.partition] = _Position(state.start_offset, completed)
    return positions, topics


async def _lag(leader: "Broker", topic: str, partition: int, position: _Position) -> int:
    committed = position.offset
    log = leader.replicas.partition(topic, partition).log
    # Consumers never receive transaction markers or aborted records, and may not commit past them.
    unread = next(read(leader, topic, partition, committed), None)
    first_unread = max(committed, log.last_stable_offset) if unread is None else unread.offset
    return max(log.high_watermark - max(first_unread, committed + position.completed), 0)


# -- cleanup ------------------------------------------------------------------------------------


async def delete_expired(brokers: Sequence["Broker"]) -> None:
    """Run the retention check on all brokers."""
    for broker in brokers:
        await run_on(broker, broker.logs.maintenance.check_retention())


async def lift_admin_fences(brokers: Sequence["Broker"]) -> bool:
    """Let open connections make admin writes. Return False if a broker has yet to register."""
    for broker in brokers:
        fence = broker.dispatcher.admin_fence
        if fence is not None and not await run_on(broker, fence.lift()):
            return False
    return True


async def delete_all_topics(brokers: Sequence["Broker"]) -> None:
    """Delete all topics, including the internal ones that store groups and transactions."""
    broker = brokers[0]
    while names := list(broker.metadata.topics):  # a creation may have been in progress
        if not broker.config.get_bool("delete.topic.enable"):
            raise ValueError("reset() deletes all topics, which requires delete.topic.enable=true")
        if SHARE_GROUP_STATE_TOPIC in names and len(names) > 1:
            # Last, because deleting a topic also deletes its share state, and that would create
            # the state topic again.
            names.remove(SHARE_GROUP_STATE_TOPIC)
            if GROUP_METADATA_TOPIC in names:
                names = [GROUP_METADATA_TOPIC]
        outcomes = await broker.controller.delete_topics(names, timeout_ms=TIMEOUT_MS)
        for error in outcomes.values():
            if error is not None and error.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                raise error
        if not any(error is None for error in outcomes.values()):
            return


async def delete_group_configs(brokers: Sequence["Broker"]) -> None:
    """Remove the configs of all groups."""
    groups = {name for broker in brokers for name in broker.config_describer.configured_groups()}
    for group in groups:
        await configure_group(brokers, group, {})


async def close_share_sessions(brokers: Sequence["Broker"]) -> None:
    """End all share sessions. A consumer that is still running opens a new one."""

    async def close(broker: "Broker") -> None:
        for session in broker.share_partitions.sessions:
            broker.share_partitions.sessions.close(session)

    for broker in brokers:
        if broker.share_partitions_if_used is not None:
            await run_on(broker, close(broker))


async def delete_dynamic_settings(brokers: Sequence["Broker"]) -> None:
    """Remove the per-broker and cluster-wide settings that clients have made."""
    from kavka.broker.config_changes import ConfigResourceType

    async def clear(broker: "Broker", name: str) -> None:
        await broker.config_admin.replace(ConfigResourceType.BROKER, name, {}, validate_only=False)

    for broker in brokers:
        if broker.config.dynamic_broker:
            await run_on(broker, clear(broker, str(broker.node_id)))
    if any(broker.config.dynamic_default for broker in brokers):
        await clear(brokers[0], "")
        await wait_until(lambda: not any(broker.config.dynamic_default for broker in brokers))


# -- finding leaders and waiting for them -------------------------------------------------------


def _partitions(brokers: Sequence["Broker"], topic: str) -> list[int]:
    known = brokers[0].metadata.topics.get(topic)
    if known is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"topic {topic!r} does not exist")
    return sorted(known.partitions)


async def find_leader(brokers: Sequence["Broker"], topic: str, partition: int) -> "Broker":
    """Return a partition's leader, waiting for an election if necessary."""
    metadata = brokers[0].metadata
    running = {broker.node_id: broker for broker in brokers}

    def is_decided() -> bool:
        state = metadata.partition(topic, partition)
        return state is None or state.leader in running

    await metadata.wait_until(is_decided, TIMEOUT_MS / 1000)
    state = metadata.partition(topic, partition)
    if state is None:
        raise KafkaError(
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"topic {topic!r} has no partition {partition}"
        )
    if state.leader not in running:
        raise KafkaError(
            ErrorCode.LEADER_NOT_AVAILABLE, f"partition {partition} of {topic!r} has no leader"
        )
    leader = running[state.leader]  # it may learn of its election later than the first broker
    await run_on(leader, wait_until(partial(_is_leader, leader, topic, partition)))
    return leader


async def _settle_transactions(brokers: Sequence["Broker"]) -> float:
    """Wait until the markers of all ended transactions have been written, or until a deadline.

    Return the deadline, so that the caller can use it for its own waits.

    The wait is needed because a commit is acknowledged before its markers are written. The deadline
    is needed because the markers may never arrive if the test has cut links between brokers. In
    that case the transaction's records stay invisible to the test, as they are to consumers.
    """
    deadline = real_monotonic() + _SETTLE_SECONDS
    for broker in brokers:
        await run_on(broker, wait_until(partial(_has_written_markers, broker), deadline))
    return deadline


async def _settled_leader(
    brokers: Sequence["Broker"], topic: str, partition: int, deadline: float
) -> "Broker":
    """Return a partition's leader, after waiting for the leader's high watermark to catch up.

    The high watermark can lag behind just after an election. The wait ends at ``deadline``.
    """
    leader = await find_leader(brokers, topic, partition)
    await run_on(
        leader, wait_until(lambda: leader.replicas.partition(topic, partition).is_settled, deadline)
    )
    return leader


def _has_topic(broker: "Broker", topic: str) -> bool:
    return topic in broker.metadata.topics


def _has_group_config(broker: "Broker", group: str, expected: "GroupConfig") -> bool:
    return broker.group_configs.get(group) == expected


def _is_leader(broker: "Broker", topic: str, partition: int) -> bool:
    replica = broker.replicas.find(topic, partition)
    return replica is not None and replica.is_leader


def _has_written_markers(broker: "Broker") -> bool:
    if TRANSACTION_STATE_TOPIC not in broker.metadata.topics:
        return True
    ending = broker.transactions.list_transactions(("PrepareCommit", "PrepareAbort"), (), -1)
    return not ending.transactions


async def wait_until(condition: Callable[[], bool], deadline: float | None = None) -> None:
    """Poll until ``condition`` is true, or give up silently at ``deadline`` (real time)."""
    deadline = deadline or real_monotonic() + _SETTLE_SECONDS
    while not condition() and real_monotonic() < deadline:
        await asyncio.sleep(_POLL_SECONDS)


async def run_on[T](broker: "Broker", work: Coroutine[Any, Any, T]) -> T:
    """Run ``work`` on a broker's own event loop."""
    if broker.loop is asyncio.get_running_loop():
        return await work
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, broker.loop))


async def call_on[T](broker: "Broker", function: Callable[[], T]) -> T:
    """Call ``function`` on a broker's own event loop."""

    async def call() -> T:
        return function()

    return await run_on(broker, call())
