"""Coordinator loading gives the result of a full replay, but decodes only the live records."""

import asyncio
import errno
import random
from collections.abc import Iterator

import pytest

from kavka.broker.groups import records
from kavka.broker.groups.consumer.messages import HeartbeatParams
from kavka.broker.groups.loading import GroupReplay
from kavka.broker.groups.offsets.committed import CommittedOffset, GroupOffsets
from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.batch import build_batch, iter_records, read_header
from kavka.protocol.records.control import (
    ControlType,
    EndTxnMarker,
    build_end_txn_marker,
    read_end_txn_marker,
)
from kavka.protocol.records.record import Record
from kavka.protocol.topics import TopicPartition
from tests.support.scale import scaled
from tests.unit.broker.groups.consumer.harness import ConsumerHarness
from tests.unit.broker.groups.harness import T0, Harness, MemoryLog, View

LOADING = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
# Long names and metadata take varints of two bytes.
GROUPS = ("g", "h" * 70)
PARTITIONS = [TopicPartition("t", index) for index in range(3)]
PRODUCERS = (7, 8, 9)


def commit_record(group, partition, offset, metadata=""):
    value = CommittedOffset(offset, metadata=metadata)
    return records.offset_key(group, partition), records.offset_value(value)


def append_marker(log, producer_id, kind):
    marker = build_end_txn_marker(
        EndTxnMarker(kind, 0), producer_id=producer_id, producer_epoch=0, timestamp=0
    )
    return log.append(0, bytearray(marker))


def random_history(rng: random.Random) -> list[bytes]:
    """Return batches of plain commits, transactional commits, tombstones and markers."""
    log = MemoryLog()
    for _ in range(rng.randint(1, 40)):
        written = [
            commit_record(
                group=rng.choice(GROUPS),
                partition=rng.choice(PARTITIONS),
                offset=rng.randrange(10**6),
                metadata="m" * rng.choice((0, 0, 100)),
            )
            for _ in range(70 if rng.random() < 0.02 else rng.randint(1, 3))
        ]
        kind = rng.choice(("plain", "transactional", "transactional", "marker", "tombstone"))
        if kind == "plain" and rng.random() < 0.2:
            # As the cleaner leaves a batch: gaps, and long negative timestamp deltas.
            thinned = [Record(2 * n + 1, 5, *each) for n, each in enumerate(written)]
            log.append(0, bytearray(build_batch(thinned, base_offset=0, delete_horizon=10**12)))
        elif kind == "plain":
            log.append_records(0, written, codec=rng.choice((0, 0, 1)))
        elif kind == "transactional":
            log.append_records(0, written, producer_id=rng.choice(PRODUCERS))
        elif kind == "tombstone":
            log.append_records(0, [(written[0][0], None)])
        else:
            append_marker(log, rng.choice(PRODUCERS), rng.choice(list(ControlType)))
    return log.batches[0]


def full_replay(batches: list[bytes]) -> dict[str, GroupOffsets]:
    """Apply every record in order, as the coordinator that wrote them did."""
    groups = {group: GroupOffsets() for group in GROUPS}
    for batch in batches:
        header = read_header(batch)
        if header.is_control:
            committed = read_end_txn_marker(batch, 0, header).type is ControlType.COMMIT
            for offsets in groups.values():
                offsets.end_transaction(header.producer_id, committed)
            continue
        for record in iter_records(batch, 0, header, 1 << 20):
            group, partition = records.read_key(record.key)
            if record.value is None:
                groups[group].remove(partition)
            elif header.is_transactional:
                value = records.read_offset(record.value)
                groups[group].put_transactional(header.producer_id, partition, value, record.offset)
            else:
                groups[group].put(partition, records.read_offset(record.value), record.offset)
    return groups


def outlook(offsets: GroupOffsets) -> Iterator[object]:
    """Yield what clients see now, and after each open transaction has committed."""
    for producer_id in PRODUCERS:
        yield dict(offsets), offsets.open_producers, [*map(offsets.is_unstable, PARTITIONS)]
        offsets.end_transaction(producer_id, True)
    yield dict(offsets)


@pytest.mark.parametrize("decodes_in_between", [False, True])
def test_loaded_offsets_match_a_full_replay(decodes_in_between: bool) -> None:
    for seed in range(scaled(200)):
        rng = random.Random(seed)
        batches = random_history(rng)
        replay = GroupReplay()
        for batch in batches:
            replay.feed(memoryview(batch))
            if decodes_in_between and rng.random() < 0.3:
                replay.decode(rng.randint(1, 4))
        for group, expected in full_replay(batches).items():
            loaded = replay.groups[group].offsets if group in replay.groups else GroupOffsets()
            assert [*outlook(loaded)] == [*outlook(expected)], seed
        assert not replay.unknown_records


def test_loaded_consumer_groups_match_the_previous_coordinator() -> None:
    for seed in range(40):
        rng = random.Random(seed)
        harness = ConsumerHarness()
        harness.join_consumer("a")
        for _ in range(30):
            member_id = rng.choice("abcd")
            member = harness.group.data.members.get(member_id)
            if member is None:
                instance_id = rng.choice((None, f"instance-{member_id}"))
                harness.join_consumer(member_id, instance_id=instance_id)
            elif rng.random() < 0.3:
                harness.beat(HeartbeatParams(member_id, -1))  # leaves
            else:
                harness.beat(HeartbeatParams(member_id, member.epoch, owned=member.assigned))
            if not harness.group.data.members:
                harness.groups.cleanup.delete_groups(["g"], lambda _: None)
                assert harness.groups.registry.find("g") is None
                harness.join_consumer("a")
        live, loaded = harness.group.data, ConsumerHarness(harness.log).group.data
        for name in ("epoch", "target_epoch", "members", "instances", "targets", "holders"):
            assert getattr(loaded, name) == getattr(live, name), (seed, name)


def test_only_the_last_commit_of_a_partition_is_decoded(monkeypatch: pytest.MonkeyPatch) -> None:
    log = MemoryLog()
    log.batches_a_read = 10
    for offset in range(100):
        log.append_records(0, [commit_record("g", each, offset) for each in PARTITIONS])
    decoded = []
    read_offset = records.read_offset
    monkeypatch.setattr(
        records, "read_offset", lambda data: decoded.append(data) or read_offset(data)
    )
    assert Harness(log=log).fetch() == 99
    assert len(decoded) == len(PARTITIONS)


def test_a_small_partition_is_served_before_large_ones_in_one_thread() -> None:
    harness = Harness(partitions=3)
    group_in = {harness.groups.registry.partition_of(name): name for name in "abc"}
    for offset in range(50):
        harness.commit(offset, group=group_in[0])
        harness.commit(offset, group=group_in[1])
    harness.commit(7, group=group_in[2])
    harness.log.batches_a_read = 1
    harness.in_thread = True
    for index in range(3):
        harness.reload(index)
    for _ in range(3):
        assert len(harness.threads) == 1
        harness.run_threads()
    assert [harness.fetch(group_in[index]) for index in range(3)] == [LOADING, LOADING, 7]
    while harness.threads:
        harness.run_threads()
    assert [harness.fetch(group_in[index]) for index in range(3)] == [49, 49, 7]


def test_a_damaged_partition_does_not_stop_the_others() -> None:
    harness = Harness(partitions=2)
    group_in = {harness.groups.registry.partition_of(name): name for name in "ab"}
    for name in "ab":
        harness.commit(1, group=name)
    harness.log.batches[0][0] = harness.log.batches[0][0][:-1] + b"\xff"
    harness.in_thread = True
    harness.reload(0)
    harness.reload(1)
    harness.run_threads(2)
    assert harness.fetch(group_in[0]) is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert harness.fetch(group_in[1]) == 1


def test_a_marker_is_synced_if_the_offsets_that_it_ends_could_not_be_loaded() -> None:
    """They may belong to a synced topic."""
    harness = Harness()
    harness.log.append_records(0, [commit_record("g", T0, 5)], producer_id=7)
    harness.reload()
    assert not harness.groups.offsets.is_synced(0, 7)
    harness.log.batches[0][0] = harness.log.batches[0][0][:-1] + b"\xff"
    harness.reload()
    assert harness.fetch() is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert harness.groups.offsets.is_synced(0, 7)


def test_marker_appended_during_decoding_is_applied() -> None:
    harness = Harness()
    log = harness.log
    log.append_records(0, [commit_record("g", T0, 5)], producer_id=7)
    log.append_records(0, [commit_record("g", TopicPartition("u", n), 1) for n in range(2_500)])
    harness.in_thread = True
    harness.reload()
    harness.run_threads(2)
    assert harness.fetch() is LOADING
    append_marker(log, 7, ControlType.COMMIT)
    while harness.threads:
        harness.run_threads()
    assert harness.fetch() == 5
    assert len(harness.groups.registry.find("g").offsets) == 2_501


def raise_io_error(view: View) -> memoryview:
    raise OSError(errno.EIO, "a failed disk")


@pytest.mark.parametrize("end", ["loaded", "resigned", "unreadable", "offline"])
def test_the_wait_for_loading_ends_however_the_loading_does(end: str, monkeypatch) -> None:
    harness = Harness()
    harness.commit(1)
    harness.in_thread = True
    harness.reload()

    async def finish_loading() -> None:
        loaded = asyncio.create_task(harness.groups.loaded())
        await asyncio.sleep(0)  # lets the task begin to wait
        assert not loaded.done()
        if end == "resigned":
            harness.groups.on_resigned(0)
        elif end == "unreadable":
            monkeypatch.setattr(View, "view", raise_io_error)
        elif end == "offline":
            harness.log.read_error = ErrorCode.KAFKA_STORAGE_ERROR
        harness.run_threads()
        await asyncio.sleep(0)  # lets the task end
        assert loaded.done()

    asyncio.run(finish_loading())
    if end in ("unreadable", "offline"):
        assert harness.fetch() is ErrorCode.COORDINATOR_NOT_AVAILABLE
        assert harness.log.read_error is ErrorCode.KAFKA_STORAGE_ERROR
