"""Work on all groups is sliced, and clients see the same results as if it were done at once."""

from functools import partial
from random import Random
from types import SimpleNamespace

import pytest

from kavka.broker.coordination.journal import TransactionalProducer
from kavka.broker.groups.model import GroupState, LeavingMember
from kavka.broker.groups.offset_manager import CommitParams
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.broker.handlers import (
    k08_offset_commit,
    k16_list_groups,
    k28_txn_offset_commit,
    k69_consumer_group_describe,
)
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k28_txn_offset_commit as k28
from kavka.protocol.messages.k08_offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from kavka.protocol.messages.k16_list_groups import ListGroupsRequest
from kavka.protocol.messages.k69_consumer_group_describe import ConsumerGroupDescribeRequest
from kavka.protocol.topics import TopicPartition
from kavka.replication.metadata import TopicMetadata
from tests.support.work import counted_calls, finish
from tests.unit.broker.groups.consumer.harness import ConsumerHarness
from tests.unit.broker.groups.harness import DAY, T0, T1, Harness


@pytest.fixture
def tiny_slices(monkeypatch):
    monkeypatch.setattr("kavka.broker.coordination.work_queue.SLICE_COST", 1)
    monkeypatch.setattr("kavka.broker.groups.cleanup._ITEMS_PER_STEP", 1)


def with_offsets(groups, partitions=1):
    harness = Harness()
    value = CommittedOffset(1, commit_timestamp=harness.clock.wall_ms())
    offsets = {TopicPartition("t", index): value for index in range(partitions)}
    for number in range(groups):
        harness.start_commit(offsets, f"g{number}")
    return harness


def records_per_slice(harness, start):
    counts = []
    step = start
    while step is not None:
        before = harness.log.ends[0]
        step()
        counts.append(harness.log.ends[0] - before)
        step = harness.timers.pop_due()
    return counts


@pytest.mark.parametrize(("groups", "partitions"), [(1_200, 1), (1, 2_100)])
@pytest.mark.parametrize("cause", ["deletion", "expiry"])
def test_tombstones_are_written_in_slices(cause, groups, partitions):
    harness = with_offsets(groups, partitions)
    if cause == "expiry":
        start = partial(harness.clock.advance, 8 * DAY)
    else:
        deleted = [TopicPartition("t", index) for index in range(partitions)]
        start = partial(harness.groups.on_partitions_deleted, deleted)
    counts = records_per_slice(harness, start)
    markers = 1 if cause == "deletion" else 0
    assert sum(counts) == groups * partitions + markers
    assert max(counts) <= 1_000 + markers


def test_sessions_that_end_together_expire_in_slices():
    harness = Harness()
    for number in range(250):
        harness.stable(f"g{number}")
    counts = records_per_slice(harness, partial(harness.clock.advance, 11))
    assert sum(counts) == 250
    assert max(counts) <= 100


def test_stopping_finishes_a_topic_deletion(tiny_slices):
    harness = with_offsets(5)
    harness.groups.on_partitions_deleted([T0])
    harness.groups.stop()
    assert list(Harness(log=harness.log).groups.registry) == []


def test_next_coordinator_finishes_a_deletion_and_keeps_the_new_topics_offsets(tiny_slices):
    crashed = with_offsets(5, partitions=2)
    crashed.commit(7, TopicPartition("u", 0), "g4")
    crashed.groups.on_partitions_deleted([T0, T1])
    crashed.commit(2, group="g3")
    for _ in range(2):  # the marker outlives the purge
        successor = Harness(log=crashed.log)
        assert [successor.fetch(f"g{number}") for number in range(5)] == [-1, -1, -1, 2, -1]
        successor.timers.advance(0)
        kept = [value.offset for group in successor.groups.registry for _, value in group.offsets]
        assert sorted(kept) == [2, 7]


def test_interrupted_deletion_covers_an_open_transaction(tiny_slices):
    harness = with_offsets(3)
    commit = CommitParams(
        "g", "", None, -1, [(T1, CommittedOffset(5))], TransactionalProducer(7, 0)
    )
    harness.groups.offsets.commit(commit, lambda _: None)
    harness.groups.on_partitions_deleted([T0, T1])
    harness.reload()
    harness.groups.offsets.end_transaction(0, 7, True)
    assert harness.fetch("g", T1) == -1


def test_deletion_of_many_topics_survives_an_interrupted_load():
    harness = with_offsets(1, partitions=2)
    harness.in_thread = True
    harness.reload()
    longest_names = [TopicPartition(f"{number:0249}", 0) for number in range(1_100)]
    harness.groups.on_partitions_deleted([*longest_names, T0])
    successor = Harness(log=harness.log)
    assert (successor.fetch("g0", T0), successor.fetch("g0", T1)) == (-1, 1)


def test_client_cannot_write_a_deletion_marker():
    harness = with_offsets(1)
    harness.commit(1, T1, "__deleted_topics")
    harness.delete_groups("__deleted_topics")
    harness.reload()
    assert harness.fetch("g0") == 1


@pytest.mark.parametrize(("topic_id", "offset"), [(None, -1), (b"new", -1), (b"old", 5)])
def test_commit_is_dropped_if_its_topic_is_deleted_between_slices(topic_id, offset):
    harness = Harness()
    metadata = SimpleNamespace(
        topics={"t": TopicMetadata("t", b"old", {})}, has_partition=lambda *_: True
    )
    broker = SimpleNamespace(
        groups=harness.groups, authorizer=None, metadata=metadata, clock=harness.clock
    )
    partitions = [OffsetCommitRequestPartition(partition_index=0, committed_offset=5)]
    topics = [OffsetCommitRequestTopic(name="t", partitions=partitions)]
    body = OffsetCommitRequest(group_id="g", topics=topics)
    steps = k08_offset_commit.handle(broker, SimpleNamespace(version=8), body)
    next(steps)
    metadata.topics = {"t": TopicMetadata("t", topic_id, {})} if topic_id else {}
    finish(steps)
    assert harness.fetch() == offset


@pytest.mark.parametrize("topic_id", [b"new", b"old"])
def test_transactional_commit_is_dropped_if_its_topic_is_deleted_meanwhile(topic_id, monkeypatch):
    harness = Harness()
    metadata = SimpleNamespace(
        topics={"t": TopicMetadata("t", b"old", {})}, has_partition=lambda *_: True
    )
    broker = SimpleNamespace(
        groups=harness.groups, authorizer=None, metadata=metadata, clock=harness.clock
    )

    def verify(broker, version, body, callback):
        metadata.topics = {"t": TopicMetadata("t", topic_id, {})}
        callback(ErrorCode.NONE)

    monkeypatch.setattr(k28_txn_offset_commit, "_verify_transaction", verify)
    partitions = [k28.TxnOffsetCommitRequestPartition(partition_index=0, committed_offset=5)]
    topics = [k28.TxnOffsetCommitRequestTopic(name="t", partitions=partitions)]
    body = k28.TxnOffsetCommitRequest(group_id="g", producer_id=7, topics=topics)
    k28_txn_offset_commit.handle(broker, SimpleNamespace(version=4), body)
    is_stored = harness.groups.registry.find("g") is not None
    assert is_stored == (topic_id == b"old")


def test_nothing_is_written_after_the_coordinator_has_moved(tiny_slices):
    harness = with_offsets(5)
    harness.groups.on_partitions_deleted([T0])
    assert not any(records_per_slice(harness, partial(harness.groups.on_resigned, 0)))


def test_deleted_offsets_of_a_large_group_are_hidden_while_writes_fail():
    harness = with_offsets(1, 1_100)
    harness.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
    harness.groups.on_partitions_deleted([TopicPartition("t", index) for index in range(1_100)])
    harness.timers.advance(2)
    assert harness.fetch("g0") == -1
    harness.log.append_error = None
    harness.timers.advance(2)
    assert list(Harness(log=harness.log).groups.registry) == []


def test_offset_committed_during_expiry_is_kept(tiny_slices):
    harness = with_offsets(3)
    harness.clock.advance(8 * DAY)
    harness.groups.cleanup.expire()
    harness.commit(2, group="g2")
    harness.timers.advance(0)
    assert [harness.fetch(f"g{number}") for number in range(3)] == [-1, -1, 2]


def visible_offsets(harness, group):
    fetch = harness.groups.offsets.fetch
    return fetch(group, None), fetch(group, [T0, T1], require_stable=True)


@pytest.mark.parametrize("seed", range(10))
def test_sliced_deletion_looks_like_immediate_deletion(seed, tiny_slices):
    rng = Random(seed)
    sliced = Harness()
    immediate = Harness()
    groups = "abcde"
    for offset in range(150):
        action = rng.choice(["commit", "commit", "replicate", "end", "delete", "slice"])
        partition = rng.choice([T0, T1])
        producer = rng.choice([None, TransactionalProducer(7, 0)])
        offsets = [(partition, CommittedOffset(offset))]
        commit = CommitParams(rng.choice(groups), "", None, -1, offsets, producer)
        succeeds = rng.random() < 0.6
        for harness in (sliced, immediate):
            harness.log.replicates = False
            if action == "commit":
                harness.groups.offsets.commit(commit, lambda _: None)
            elif action == "replicate":
                harness.log.replicate(ErrorCode.NONE if succeeds else ErrorCode.REQUEST_TIMED_OUT)
            elif action == "end":
                harness.groups.offsets.end_transaction(0, 7, succeeds)
        if action == "delete":
            sliced.groups.on_partitions_deleted([partition])
            for group in immediate.groups.registry:
                group.offsets.remove(partition)
        elif action == "slice" and (step := sliced.timers.pop_due()):
            step()
        for group in groups:
            assert visible_offsets(sliced, group) == visible_offsets(immediate, group)
    sliced.timers.advance(5)
    assert not sliced.groups.registry.partition(0).deletions
    for group in groups:
        assert visible_offsets(sliced, group) == visible_offsets(immediate, group)


def test_recounting_members_skips_empty_groups(monkeypatch):
    monkeypatch.setattr("kavka.config.limits.GROUP_MEMBERS_BYTES_MAX", 1)

    def work(groups):
        harness = with_offsets(groups)
        with counted_calls() as calls:
            harness.groups.admits_member(["t"])
        return calls.total

    assert work(50) == work(5)


def test_recounting_members_finds_every_group_with_members():
    rng = Random(1)
    harness = ConsumerHarness(random_id=lambda: str(rng.random()))
    registry = harness.groups.registry
    actions = [
        lambda: harness.join(rng.choice("abc"), version=rng.choice([3, 4])),
        lambda: harness.stable(str(rng.random())),
        lambda: harness.join_consumer(rng.choice("xy")),
        lambda: harness.leave("g", [LeavingMember("x")]),
        lambda: harness.timers.advance(rng.choice([1, 8, 50])),
    ]
    for number in range(300):
        rng.choice(actions)()
        if number % 50 == 0:
            harness.reload()
        with_members = {each for each in registry if each.state is not GroupState.EMPTY}
        assert with_members <= set(registry.with_deadlines())


def test_description_is_a_snapshot_that_is_built_member_by_member():
    harness = ConsumerHarness()
    for member_id in "abc":
        harness.join_consumer(member_id)
    metadata = SimpleNamespace(topic_name=lambda _: "t")
    broker = SimpleNamespace(groups=harness.groups, authorizer=None, metadata=metadata)
    body = ConsumerGroupDescribeRequest(group_ids=["g"])
    steps = k69_consumer_group_describe.handle(broker, None, body)
    for member_id in "cb":
        next(steps)
        harness.leave("g", [LeavingMember(member_id)])
    assert [member.member_id for member in finish(steps).groups[0].members] == ["a", "b", "c"]


def test_listing_yields_for_groups_that_the_filter_omits():
    broker = SimpleNamespace(groups=with_offsets(20).groups, authorizer=None)
    steps = k16_list_groups.handle(broker, None, ListGroupsRequest(states_filter=["Stable"]))
    assert len(list(steps)) == 20


def reloaded(before, *indexes):
    """Return a coordinator of two partitions, which has loaded ``indexes`` from another's log."""
    harness = Harness(partitions=2)
    for index in (0, 1):
        harness.groups.on_resigned(index)
    vars(harness.log).update(vars(before.log))
    for index in indexes:
        harness.groups.on_elected(index, 2)
    return harness


def with_strays(partitions=2):
    harness = reloaded(with_offsets(8, partitions), 0)  # written when the topic had one partition
    assert harness.groups.registry.partition(0).strays
    return harness


def partitions_with_offsets(harness):
    return [harness.groups.registry.find(f"g{n}").offsets.partitions() for n in range(8)]


def test_a_stray_group_does_not_move_the_offset_of_a_deleted_topic():
    harness = with_strays()
    harness.groups.on_partitions_deleted([T0])
    harness.groups.on_elected(1, 2)
    assert partitions_with_offsets(harness) == [{T1}] * 8


def test_a_deletion_reaches_a_partition_that_has_only_stray_groups():
    before, two_partitions = Harness(), Harness(partitions=2).groups.registry
    group_id = next(name for name in "ab" if two_partitions.partition_of(name) == 1)
    for partition in (T0, T1):
        before.commit(1, partition, group_id)
    harness = reloaded(before, 0)
    harness.groups.on_partitions_deleted([T0])
    harness.groups.on_elected(1, 2)
    assert (harness.fetch(group_id, T0), harness.fetch(group_id, T1)) == (-1, 1)


def test_stray_groups_that_lost_all_offsets_are_dropped():
    harness = with_strays(partitions=1)
    harness.groups.on_partitions_deleted([T0])
    harness.groups.on_elected(1, 2)
    assert not harness.groups.registry.partition(0).strays


@pytest.mark.parametrize("moves_first", [False, True])
def test_a_stray_groups_failed_tombstone_is_written_again(moves_first):
    harness = with_strays()
    harness.log.append_error = ErrorCode.NOT_ENOUGH_REPLICAS
    harness.groups.on_partitions_deleted([T0])
    harness.log.append_error = None
    if moves_first:
        harness.groups.on_elected(1, 2)
    harness.timers.advance(5)
    assert partitions_with_offsets(reloaded(harness, 0, 1)) == [{T1}] * 8


def test_a_stray_group_whose_move_timed_out_is_purged():
    harness = with_strays()
    harness.log.replicates = False
    harness.groups.on_elected(1, 2)
    harness.log.replicate(ErrorCode.REQUEST_TIMED_OUT)
    harness.log.replicates = True
    harness.groups.on_partitions_deleted([T0])
    assert partitions_with_offsets(reloaded(harness, 0, 1)) == [{T1}] * 8


def test_a_group_deleted_after_a_slow_move_stays_deleted():
    harness = with_strays()
    strays = harness.groups.registry.partition(0).strays
    group_id = next(iter(strays))
    harness.log.replicates = False
    harness.groups.on_elected(1, 2)
    for _ in range(2):
        harness.log.replicate(ErrorCode.REQUEST_TIMED_OUT)
        assert group_id in strays
    harness.log.replicates = True
    harness.log.replicate()
    harness.delete_groups(group_id)
    assert reloaded(harness, 0, 1).fetch(group_id) == -1


def test_a_slow_move_keeps_the_original_if_the_target_is_given_up():
    harness = with_strays()
    strays = harness.groups.registry.partition(0).strays
    group_id = next(iter(strays))
    harness.log.replicates = False
    harness.groups.on_elected(1, 2)
    harness.groups.on_resigned(1)
    harness.log.replicate(ErrorCode.REQUEST_TIMED_OUT)
    harness.log.replicate()  # another leader may have truncated the copy by now
    assert group_id in strays


def test_a_repeated_move_does_not_revive_a_deleted_group():
    harness = with_strays()
    strays = harness.groups.registry.partition(0).strays
    group_id = next(iter(strays))
    harness.log.replicates = False
    harness.groups.on_elected(1, 2)
    harness.log.replicate(ErrorCode.REQUEST_TIMED_OUT)
    harness.log.replicates = True
    harness.delete_groups(group_id)
    harness.groups.on_elected(2, 2)
    assert harness.fetch(group_id) == -1
    assert not strays
