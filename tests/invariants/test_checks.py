"""Each invariant holds for a healthy state, and fails once that state is spoiled."""

from operator import attrgetter
from types import SimpleNamespace

import pytest

from kavka.broker.groups.consumer.group import ConsumerGroup
from kavka.broker.groups.consumer.member import ConsumerMember
from kavka.broker.groups.model import GroupState
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.broker.groups.share.state import ShareGroupData
from kavka.broker.share.state.model import AVAILABLE, SharePartitionKey, ShareState, StateBatch
from kavka.broker.share.state.stored import StatePartition, StoredState
from kavka.broker.transactions.loading import TransactionPartition
from kavka.broker.transactions.model import TransactionImage, TransactionState
from kavka.broker.transactions.transaction import Transaction
from kavka.protocol.records.share_state import encode_key_fields
from kavka.replication.partitions.partition import Partition
from tests.invariants.coordinators import check_coordinator
from tests.invariants.logs import check_log
from tests.invariants.partitions import check_partition
from tests.support.logs import TP, PartitionDir, append
from tests.support.partitions import Case
from tests.unit.broker.groups.harness import Harness


def cases(*rows):
    return pytest.mark.parametrize(("path", "value", "message"), rows, ids=[row[2] for row in rows])


def assert_detected(check, subject, path, value, message, **parts):
    """Set the attribute at ``path``, which starts with ``it`` or the name of one of ``parts``."""
    check(subject)
    owner, _, name = path.rpartition(".")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(attrgetter(owner)(SimpleNamespace(it=subject, **parts)), name, value)
        with pytest.raises(AssertionError, match=message):
            check(subject)


@cases(
    ("it.deleted_before", 1, "'deleted_before': 1"),
    ("it.log_start_offset", 1, "'log_start_offset': 1"),
    ("it.high_watermark", 5, "'high_watermark': 5"),
    ("it.recovery_point", 5, "recovery point"),
    ("it.segments.last.base_offset", 0, "segments are out of order"),
    ("it.segments.first.next_base", None, "are linked to"),
    ("it.files.active", None, "active segment"),
    ("it.segments.size", 1, "the size is 1"),
    ("it.segments.first.base_offset", 1, "starts before its first segment"),
    ("it.log_end_offset", 2, "ends before its last segment"),
    ("it.leader_epochs._epochs", [1, 1], "epochs are out of order"),
    ("it.leader_epochs.latest_epoch", 0, "latest epoch"),
    ("it.leader_epochs._starts", [0, 5], "starts past the log end"),
    ("it.producers.end_offset", 3, "producer state ends"),
    ("producer.txn_first_offset", 4, "producer is ahead"),
    ("it.producers._ongoing", {}, "open transactions"),
    ("it.producers._unreplicated", [(0, 4)], "unreplicated markers"),
    ("it.producers.first_unstable_offset", None, "first unstable offset"),
)
def test_a_log_and_its_producers(tmp_path, path, value, message):
    log = PartitionDir(str(tmp_path)).open()
    append(log, "a", "b")
    log.roll()
    producer = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0}
    append(log, "c", "d", epoch=1, transactional=True, **producer)
    assert_detected(check_log, log, path, value, message, producer=log.producers.get(7))
    log.abandon()


@cases(
    ("it.deleted", True, "its role"),
    ("cls.durable_end", 4, "out of range"),
    ("cls.durable_end", 3, "ignores a sync flag"),
    ("cls.flush_due", False, "flush that is not due"),
    ("it.leader_epoch", 6, "its log is in epoch"),
    ("it.epoch_start_offset", 4, "starts past the log end"),
    ("it.isr.members", [2], "leader is not in the ISR"),
    ("it.isr.eligible", (2,), "overlaps the ISR"),
    ("it.remotes", {}, "does not track"),
    ("it.isr.eligible", (3,), "high watermark waits for"),
    ("it.under_min_isr", True, "under_min_isr"),
)
def test_a_leader(path, value, message):
    partition = Case(isr=(1, 2), end=3).partition
    partition.sync_end = 2
    assert_detected(check_partition, partition, path, value, message, cls=Partition)


def test_a_follower():
    partition = Case().partition
    remotes = partition.remotes
    partition.become_follower(2, 6)
    assert_detected(check_partition, partition, "it.remotes", remotes, "a follower tracks")


def test_the_high_watermark_of_a_follower_may_pass_its_durable_end():
    partition = Case(end=3, flush_messages=1).partition
    partition.become_follower(2, 6)
    partition.follow_high_watermark(3)
    assert partition.high_watermark > partition.durable_end
    check_partition(partition)


HOLDER = ConsumerMember("a", epoch=1, assigned=frozenset({TP}))
REVOKER = ConsumerMember("b", epoch=1, revoking=frozenset({TP}))


@cases(
    ("it._in_transactions", {}, "would miss the offsets"),
    ("it.share_partitions", 1, "counts 1 share partitions"),
    ("classic.members.leader_id", "gone", "not a member"),
    ("classic._rebalancer.state", GroupState.EMPTY, "Empty, but has members"),
    ("classic.members._members", {}, "Stable without members"),
    ("classic.members._static_ids", {"i": "gone"}, "classic lists the static members"),
    ("classic.members._support", {}, "miscounts"),
    ("consumer.instances", {"i": "gone"}, "consumer lists the static members"),
    ("consumer.members", {"a": HOLDER, "b": REVOKER}, "two members"),
    ("consumer.holders", {}, "lists the holders"),
    ("consumer.target_epoch", 0, "ahead of the assignment"),
    ("share.target_epoch", 9, "ahead of the group"),
)
def test_the_group_coordinator(path, value, message):
    harness = Harness()
    harness.stable("classic")
    groups = harness.groups
    owned = groups.registry.partition(0)
    classic = owned.groups["classic"]
    classic.offsets.put_transactional(7, TP, CommittedOffset(1), 0)
    owned.note_transaction(7, "classic")
    consumer = ConsumerGroup("consumer", groups.consumers.settings, groups.registry.now())
    consumer.data.members["a"] = HOLDER
    consumer.data.holders[TP] = "a"
    groups.registry.put(consumer)
    share = ShareGroupData()
    owned.share_groups["share"] = SimpleNamespace(data=share)
    parts = {"classic": classic, "consumer": consumer.data, "share": share}
    assert_detected(check_coordinator, owned, path, value, message, **parts)


ONGOING = TransactionImage(7, 0, 1000, TransactionState.ONGOING, frozenset({TP}), 0)


@cases(
    ("it.is_replicated", False, "not replicated"),
    ("first.current", ONGOING._replace(producer_id=8), "share the producer id"),
    ("first.current", ONGOING._replace(state=TransactionState.EMPTY), "has partitions"),
    ("it.transactions.unfinished", {}, "unfinished transactions"),
)
def test_the_transaction_coordinator(path, value, message):
    owned = TransactionPartition(0, 0)
    owned.is_replicated = True
    first = Transaction("first", ONGOING)
    owned.transactions.put(first)
    owned.transactions.put(Transaction("second", ONGOING._replace(producer_id=8)))
    assert_detected(check_coordinator, owned, path, value, message, first=first)


BATCH = StateBatch(2, 4, AVAILABLE, 1)


@cases(
    ("stored.key_fields", b"", "another key"),
    ("stored.start_offset", 3, "offsets below 3"),
    ("stored.batches", [BATCH, BATCH], "offsets below 5"),
    ("stored.batches", [BATCH._replace(state=1)], "never stored"),
)
def test_the_share_coordinator(path, value, message):
    owned = StatePartition(0, 0)
    key = SharePartitionKey("g", bytes(16), 0)
    stored = StoredState(encode_key_fields(*key), ShareState(0, 0, 2, 0, [BATCH]), 0, 0)
    owned.states[key] = stored
    assert_detected(check_coordinator, owned, path, value, message, stored=stored)
