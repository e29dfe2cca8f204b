"""Deletion and expiration of groups and offsets."""

import pytest

from kavka.broker.groups import records
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.batch import read_header
from kavka.protocol.topics import TopicPartition
from tests.unit.broker.groups.harness import DAY, T0, T1, Harness, subscription


def tombstones(harness: Harness, since: int = 0) -> list[object]:
    return [
        records.read_key(record.key)
        for record in harness.log.records(0)[since:]
        if record.value is None and record.key is not None
    ]


# -- deleting groups --------------------------------------------------------------------------


def test_only_empty_groups_are_deleted() -> None:
    harness = Harness()
    running = harness.stable("running")
    harness.commit(1, group="simple")
    harness.commit(2, T1, group="simple")
    assert harness.delete_groups("running", "simple", "unknown", "simple") == {
        "running": ErrorCode.NON_EMPTY_GROUP,
        "unknown": ErrorCode.GROUP_ID_NOT_FOUND,
        "simple": ErrorCode.NONE,
    }
    # A group that never had a generation has no record to delete.
    assert set(tombstones(harness)) == {
        records.OffsetKey("simple", T0),
        records.OffsetKey("simple", T1),
    }
    assert harness.fetch("simple") == -1
    assert harness.groups.registry.find("simple") is None

    harness.commit(5, group="running", member_id=running, generation=1)
    harness.timers.advance(11)
    written = len(harness.log.records(0))
    assert harness.delete_groups("running") == {"running": ErrorCode.NONE}
    assert tombstones(harness, written) == [
        records.OffsetKey("running", T0),
        records.GroupKey("running"),
    ]
    again = Harness(log=harness.log)
    assert list(again.groups.registry) == []


def test_deletion_response_waits_for_replication() -> None:
    harness = Harness(partitions=3)
    names = ["a", "b", "c", "d"]
    for name in names:
        harness.commit(1, group=name)
    harness.log.replicates = False
    results: list[dict[str, ErrorCode]] = []
    harness.groups.cleanup.delete_groups(names, results.append)
    partitions = {harness.groups.registry.partition_of(name) for name in names}
    assert len(harness.log.waiting) == len(partitions) > 1
    harness.log.replicate(number=1)
    assert results == []
    harness.log.replicate(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    (only,) = results
    assert set(only) == set(names)
    assert sorted(set(only.values())) == [ErrorCode.NONE, ErrorCode.NOT_COORDINATOR]


def test_a_deletion_that_cannot_be_written_deletes_nothing() -> None:
    harness = Harness()
    harness.commit(1)
    harness.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
    assert harness.delete_groups("g") == {"g": ErrorCode.COORDINATOR_NOT_AVAILABLE}
    assert harness.fetch() == 1


def test_in_flight_commit_is_deleted_with_its_group() -> None:
    harness = Harness()
    harness.log.replicates = False
    waiting = harness.start_commit({T0: CommittedOffset(1)})
    results: list[dict[str, ErrorCode]] = []
    harness.groups.cleanup.delete_groups(["g"], results.append)
    harness.log.replicate()
    assert waiting == [{T0: ErrorCode.NONE}]
    assert results == [{"g": ErrorCode.NONE}]
    assert harness.fetch() == -1
    assert Harness(log=harness.log).fetch() == -1


def test_very_many_offsets_are_deleted_in_several_batches() -> None:
    harness = Harness()
    offsets = {TopicPartition("t", n): CommittedOffset(n) for n in range(2_500)}
    harness.start_commit(offsets)
    assert harness.delete_groups("g") == {"g": ErrorCode.NONE}
    sizes = [read_header(batch).records_count for batch in harness.log.batches[0]]
    assert sizes == [2_500, 1_000, 1_000, 500]
    assert list(Harness(log=harness.log).groups.registry) == []


# -- deleting offsets -------------------------------------------------------------------------


def test_a_group_outlives_its_last_offset_until_the_next_check() -> None:
    harness = Harness()
    harness.commit(1)
    harness.commit(2, T1)
    other = TopicPartition("other", 0)
    assert harness.delete_offsets("g", T0, other) == (
        ErrorCode.NONE,
        {T0: ErrorCode.NONE, other: ErrorCode.NONE},
    )
    assert (harness.fetch(), harness.fetch(partition=T1)) == (-1, 2)
    assert tombstones(harness) == [records.OffsetKey("g", T0)]
    assert harness.delete_offsets("g", T1)[0] is ErrorCode.NONE
    assert harness.groups.describe("g")[1].state == "Empty"
    harness.timers.advance(601)
    assert harness.delete_offsets("g", T1) == (ErrorCode.GROUP_ID_NOT_FOUND, {})


def test_offsets_of_subscribed_topics_are_kept() -> None:
    harness = Harness()
    member_id = harness.stable(metadata=subscription("t", "u"))
    old = TopicPartition("old", 0)
    for partition in (T0, old):
        harness.commit(1, partition, member_id=member_id, generation=1)
    assert harness.delete_offsets("g", T0, old) == (
        ErrorCode.NONE,
        {T0: ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC, old: ErrorCode.NONE},
    )
    assert (harness.fetch(), harness.fetch(partition=old)) == (1, -1)


def test_the_next_coordinator_knows_the_members_of_a_group_that_deleted_an_offset() -> None:
    harness = Harness()
    member_id = harness.stable(metadata=subscription("t"))
    old = TopicPartition("old", 0)
    harness.commit(1, old, member_id=member_id, generation=1)
    assert harness.delete_offsets("g", old) == (ErrorCode.NONE, {old: ErrorCode.NONE})
    harness.reload()
    assert harness.commit(2, member_id=member_id, generation=1) is ErrorCode.NONE


def test_malformed_subscription_keeps_all_offsets() -> None:
    harness = Harness()
    member_id = harness.stable(metadata=b"\x00")
    harness.commit(1, member_id=member_id, generation=1)
    assert harness.delete_offsets("g", T0)[1] == {T0: ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC}


def test_offsets_of_active_non_consumer_groups_are_kept() -> None:
    harness = Harness()
    joined = harness.join(protocol_type="connect").joined
    harness.sync(joined.member_id, 1)
    assert harness.delete_offsets("g", T0) == (ErrorCode.NON_EMPTY_GROUP, {})


def test_offsets_of_deleted_topics_are_removed() -> None:
    harness = Harness(partitions=3)
    gone = TopicPartition("gone", 0)
    names = ["a", "b", "c", "d"]
    for name in names:
        harness.commit(1, gone, group=name)
        harness.commit(2, T0, group=name)
    harness.groups.cleanup.forget_partitions([gone, TopicPartition("gone", 1)])
    assert {harness.fetch(name, gone) for name in names} == {-1}
    assert {harness.fetch(name) for name in names} == {2}
    again = Harness(log=harness.log, partitions=3)
    assert {again.fetch(name, gone) for name in names} == {-1}


def test_a_new_topics_offset_stays_if_it_is_the_first_record_after_the_deletion() -> None:
    harness = Harness()
    harness.commit(1)
    harness.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS  # no tombstone, and no marker
    harness.groups.on_partitions_deleted([T0])
    harness.log.append_error = None
    harness.commit(2, group="new")
    assert (harness.fetch(), harness.fetch("new")) == (-1, 2)
    harness.timers.advance(5)
    again = Harness(log=harness.log)
    assert (again.fetch(), again.fetch("new")) == (-1, 2)


# -- offset expiration (KIP-211) --------------------------------------------------------------


def test_offsets_of_standalone_consumers_expire_seven_days_after_their_commit() -> None:
    harness = Harness()
    harness.commit(1)
    harness.timers.advance(3 * DAY)
    harness.commit(2, T1)
    harness.timers.advance(4 * DAY - 1)
    assert (harness.fetch(), harness.fetch(partition=T1)) == (1, 2)
    harness.timers.advance(601)
    assert (harness.fetch(), harness.fetch(partition=T1)) == (-1, 2)
    assert tombstones(harness) == [records.OffsetKey("g", T0)]
    harness.timers.advance(3 * DAY)
    assert harness.groups.registry.find("g") is None
    assert list(Harness(log=harness.log).groups.registry) == []


def test_offsets_of_a_group_expire_seven_days_after_its_last_member_left() -> None:
    harness = Harness()
    member_id = harness.stable(metadata=subscription("t"))
    harness.commit(1, member_id=member_id, generation=1)
    for _ in range(10 * 24 * 60):
        harness.clock.advance(60)
        harness.groups.heartbeat("g", member_id, None, 1)
    harness.groups.cleanup.expire()
    assert harness.fetch() == 1
    harness.timers.advance(11)  # the session expires
    assert harness.groups.describe("g")[1].state == "Empty"
    harness.timers.advance(7 * DAY - 700)
    assert harness.fetch() == 1
    reloaded = Harness(log=harness.log)
    reloaded.clock.advance((harness.clock.wall_ms() - reloaded.clock.wall_ms()) / 1000)
    reloaded.groups.cleanup.expire()
    assert reloaded.fetch() == 1
    for broker in (harness, reloaded):
        broker.timers.advance(1_300)
        assert broker.groups.registry.find("g") is None
    assert tombstones(harness)[:2] == [records.OffsetKey("g", T0), records.GroupKey("g")]


def test_offsets_of_unsubscribed_topics_expire_in_an_active_group() -> None:
    harness = Harness()
    member_id = harness.stable(metadata=subscription("t"))
    old = TopicPartition("old", 0)
    harness.commit(1, member_id=member_id, generation=1)
    harness.commit(2, old, member_id=member_id, generation=1)
    harness.clock.advance(8 * DAY)
    harness.groups.cleanup.expire()
    assert (harness.fetch(), harness.fetch(partition=old)) == (1, -1)


@pytest.mark.parametrize("protocol_type", ["connect", "consumer"])
def test_a_running_group_whose_topics_are_unknown_keeps_its_offsets(protocol_type: str) -> None:
    harness = Harness()
    joined = harness.join(protocol_type=protocol_type).joined
    harness.sync(joined.member_id, 1)
    harness.commit(1, member_id=joined.member_id, generation=1)
    harness.clock.advance(8 * DAY)
    harness.groups.cleanup.expire()
    assert harness.fetch() == 1


def test_a_rebalancing_group_keeps_its_offsets() -> None:
    harness = Harness()
    member_id = harness.stable(metadata=subscription("u"))
    harness.commit(1, member_id=member_id, generation=1)
    harness.join()
    harness.clock.advance(8 * DAY)
    harness.groups.cleanup.expire()
    assert harness.fetch() == 1


def test_client_supplied_retention_counts_from_the_commit() -> None:
    harness = Harness()
    now = harness.clock.wall_ms()
    harness.start_commit({T0: CommittedOffset(1, -1, "", now, now + 1_000)})
    harness.start_commit({T1: CommittedOffset(2, -1, "", now, now + 10**12)})
    harness.clock.advance(0.999)
    harness.groups.cleanup.expire()
    assert harness.fetch() == 1
    harness.clock.advance(8 * DAY)
    harness.groups.cleanup.expire()
    assert (harness.fetch(), harness.fetch(partition=T1)) == (-1, 2)


def test_offset_with_an_in_flight_commit_does_not_expire() -> None:
    harness = Harness()
    harness.commit(1)
    harness.clock.advance(8 * DAY)
    harness.log.replicates = False
    waiting = harness.start_commit({T0: CommittedOffset(2, commit_timestamp=0)})
    harness.groups.cleanup.expire()
    harness.log.replicate()
    assert waiting == [{T0: ErrorCode.NONE}]
    assert harness.fetch() == 2


def test_failed_expiration_is_retried() -> None:
    harness = Harness()
    harness.commit(1)
    harness.clock.advance(8 * DAY)
    harness.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
    harness.groups.cleanup.expire()
    assert harness.fetch() == 1
    harness.log.append_error = None
    harness.timers.advance(601)
    assert harness.fetch() == -1


def test_group_with_only_an_unused_pending_member_id_is_deleted() -> None:
    harness = Harness()
    harness.join(version=4)
    harness.groups.cleanup.expire()
    assert harness.groups.registry.find("g") is not None
    harness.timers.advance(601)
    assert harness.groups.registry.find("g") is None
    assert harness.log.records(0) == []


def test_expiration_continues_after_leadership_was_lost() -> None:
    harness = Harness(partitions=2)
    harness.commit(1, group="a")
    harness.commit(1, group="b")
    lost = harness.groups.registry.partition_of("a")
    assert lost != harness.groups.registry.partition_of("b")
    harness.groups.on_resigned(lost)
    harness.timers.advance(8 * DAY)
    assert harness.fetch("a") is ErrorCode.NOT_COORDINATOR
    assert harness.fetch("b") == -1
