"""A partition with followers: the high watermark, ISR changes and leader epochs."""

from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    invariant,
    precondition,
    rule,
)

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import Record, read_header, set_sync_flag
from kavka.protocol.records.budget import Slice
from kavka.protocol.records.legacy import build_message_set
from kavka.protocol.topics import GROUP_METADATA_TOPIC, NO_LEADER
from kavka.replication.partitions.isr import IsrChange, StoredState
from kavka.replication.partitions.partition import ACKS_ALL, NO_EPOCH, Partition
from kavka.storage.log.truncation import truncate_fully
from tests.support.logs import FaultyFileSystem, PartitionDir, append, batch, topic_config
from tests.support.partitions import LAG_MAX, ME, Case
from tests.support.scale import scaled
from tests.unit.storage.recovery_support import change as overwrite


def error_of(call, *arguments) -> ErrorCode:
    try:
        call(*arguments)
    except KafkaError as error:
        return error.code
    return ErrorCode.NONE


def test_the_high_watermark_follows_the_log_end_with_an_isr_of_one() -> None:
    case = Case(isr=(1,))
    case.append(3)
    assert case.high == 3


def test_the_high_watermark_is_the_lowest_fetch_offset_in_the_isr() -> None:
    case = Case()
    case.append(5)
    assert case.high == 0
    assert not case.fetch(2, 5)
    assert case.high == 0
    assert case.fetch(3, 2)
    assert case.high == 2
    assert case.fetch(3, 5)
    assert case.high == 5
    assert not case.fetch(3, 5)


def test_a_fetch_from_a_non_replica_gets_a_retriable_error() -> None:
    case = Case()
    with pytest.raises(KafkaError) as raised:
        case.partition.require_replica(9, 5)
    assert raised.value.code is ErrorCode.UNKNOWN_LEADER_EPOCH


def test_a_new_leader_forgets_its_followers_offsets() -> None:
    case = Case()
    case.append(3)
    case.fetch(2, 3)
    case.fetch(3, 3)
    case.partition.become_follower(2, 6)
    case.partition.assign([1, 2, 3], (1, 2, 3), 1, 1)
    case.partition.become_leader(7)
    case.append()
    case.fetch(2, 4)
    assert case.high == 3
    case.fetch(3, 4)
    assert case.high == 4


def test_an_epoch_bump_keeps_the_followers_offsets() -> None:
    case = Case()
    case.append(3)
    case.fetch(2, 3)
    case.partition.assign([1, 2, 3], (1, 2), 1, 1)
    case.partition.become_leader(6)
    assert case.high == 3


def test_isr_shrinks_when_a_follower_stops_fetching() -> None:
    case = Case()
    case.append()
    case.fetch(2, 1)
    case.clock.advance(LAG_MAX)
    assert case.partition.shrink_isr() is None
    case.fetch(2, 1)
    case.clock.advance(0.1)
    assert case.partition.shrink_isr() == IsrChange((1, 2), 5, 1, 0)


def test_a_silent_follower_with_every_record_stays_in_the_isr() -> None:
    case = Case()
    case.append()
    case.fetch(2, 1)
    case.fetch(3, 1)
    case.clock.advance(100)
    assert case.partition.shrink_isr() is None


def test_a_follower_that_is_always_one_fetch_behind_stays_in_the_isr() -> None:
    """Under load it is enough to reach the leader's log end as of the previous fetch."""
    case = Case(isr=(1, 2))
    for number in range(100):
        case.append()
        case.fetch(2, number)
        case.clock.advance(1)
        assert case.partition.shrink_isr() is None


def test_isr_shrinks_when_a_follower_falls_steadily_behind() -> None:
    case = Case(isr=(1, 2))
    for number in range(30):
        case.append(2)
        case.fetch(2, number)
        case.clock.advance(1)
    assert case.partition.shrink_isr() is not None


def test_the_high_watermark_waits_for_a_follower_during_a_pending_shrink() -> None:
    case = Case()
    case.append()
    case.fetch(2, 1)
    case.clock.advance(LAG_MAX + 1)
    case.fetch(2, 1)
    change = case.partition.shrink_isr()
    assert change is not None
    assert not case.partition.advance_high_watermark()
    assert case.partition.shrink_isr() is None, "one change at a time"
    assert case.partition.isr_written(change, 4)
    assert case.partition.isr.members == [1, 2]
    assert case.partition.isr.partition_epoch == 4
    assert case.partition.advance_high_watermark()
    assert case.high == 1


def test_a_pending_expansion_counts_for_the_high_watermark_but_not_min_isr() -> None:
    case = Case(isr=(1, 2), min_isr=3)
    assert case.partition.should_join_isr(3) is False, "it has not fetched yet"
    case.fetch(3, 0)
    assert case.partition.should_join_isr(3)
    change = case.partition.expand_isr(3)
    assert change == IsrChange((1, 2, 3), 5, 1, 0)
    with pytest.raises(KafkaError) as raised:
        case.append()
    assert raised.value.code is ErrorCode.NOT_ENOUGH_REPLICAS
    case.append(acks=1)
    case.clock.advance(LAG_MAX + 1)
    case.fetch(2, 1)
    assert case.high == 0
    case.partition.isr_written(change, 1)
    case.append()
    for follower in (2, 3):
        case.fetch(follower, 2)
    assert case.high == 2


@pytest.mark.parametrize("leader", [ME, 3, -1])
def test_a_change_stays_pending_if_the_store_has_a_later_leader_epoch(leader: int) -> None:
    """An earlier attempt may have succeeded, and broker 3 may have been elected because of it."""
    case = Case(isr=(1,))
    case.fetch(3, 0)
    change = case.partition.expand_isr(3)
    case.partition.isr_rejected(change, StoredState(leader, 6, (3,), 8), 5.0)
    case.append(2)
    case.clock.advance(2 * LAG_MAX)
    assert case.partition.shrink_isr() is None
    case.partition.advance_high_watermark()
    assert case.high == 0
    case.partition.assign([1, 2, 3], (1,), 2, 9)
    case.partition.become_leader(7)
    assert case.high == 2


def test_a_rejected_change_keeps_the_old_isr_and_backs_off() -> None:
    case = Case(isr=(1, 2))
    case.fetch(3, 0)
    change = case.partition.expand_isr(3)
    case.partition.isr_rejected(change, None, 5.0)
    assert case.partition.isr.members == [1, 2]
    assert case.partition.isr.partition_epoch == 0
    assert not case.partition.should_join_isr(3)
    case.clock.advance(5)
    assert case.partition.should_join_isr(3)


def test_a_stored_state_of_the_same_epoch_is_adopted_after_a_rejection() -> None:
    """Otherwise a version bump by another writer would block ISR changes forever."""
    case = Case(isr=(1, 2))
    case.fetch(3, 0)
    change = case.partition.expand_isr(3)
    case.partition.isr_rejected(change, StoredState(ME, 5, (1,), 8), 5.0)
    assert case.partition.isr.members == [1]
    case.clock.advance(5)
    assert case.partition.expand_isr(3) == IsrChange((1, 3), 5, 1, 8)


def test_a_change_superseded_by_the_controller_is_not_committed() -> None:
    case = Case(isr=(1, 2))
    case.fetch(3, 0)
    change = case.partition.expand_isr(3)
    case.partition.assign([1, 2, 3], (1,), 2, 9)
    case.partition.become_leader(6)
    assert not case.partition.isr_written(change, 1)
    assert case.partition.isr.members == [1]


def test_isr_expansion_requires_the_high_watermark_and_the_epoch_start() -> None:
    case = Case(isr=(1, 2), end=10, high=4)
    case.fetch(3, 5)
    assert not case.partition.should_join_isr(3), "the leader began at 10"
    case.fetch(3, 10)
    assert case.partition.should_join_isr(3)
    case.append(2)
    case.fetch(2, 12)
    case.clock.advance(LAG_MAX + 1)
    case.partition.advance_high_watermark()
    assert case.high == 12
    assert not case.partition.should_join_isr(3)


def test_the_high_watermark_waits_for_a_caught_up_follower_outside_the_isr() -> None:
    case = Case(isr=(1,))
    case.append(3)
    case.fetch(2, 3)
    case.append()
    assert case.high == 3
    case.clock.advance(LAG_MAX + 1)
    assert case.partition.advance_high_watermark()
    assert case.high == 4


def test_min_isr_is_checked_before_and_after_an_append() -> None:
    case = Case(min_isr=2)
    case.append()
    case.fetch(2, 1)
    case.fetch(3, 1)
    case.append()
    case.clock.advance(LAG_MAX + 1)
    change = case.partition.shrink_isr()
    assert change is not None and change.isr == (1,)
    case.partition.require_min_isr_after_append()
    case.partition.isr_written(change, 1)
    with pytest.raises(KafkaError) as raised:
        case.partition.require_min_isr_after_append()
    assert raised.value.code is ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND
    with pytest.raises(KafkaError) as raised:
        case.append()
    assert raised.value.code is ErrorCode.NOT_ENOUGH_REPLICAS
    case.append(acks=1)


def test_with_synchronous_flush_the_high_watermark_waits_for_the_leaders_flush() -> None:
    case = Case(flush_messages=1)
    case.append(3)
    for follower in (2, 3):
        case.fetch(follower, 3)
    assert case.high == 0
    case.log.recovery_point = 2
    case.partition.advance_high_watermark()
    assert case.high == 2


def test_a_follower_adopts_the_leaders_high_watermark_up_to_its_log_end() -> None:
    case = Case(end=3)
    case.partition.become_follower(2, 6)
    assert case.partition.follow_high_watermark(9)
    assert case.high == 3
    assert not case.partition.follow_high_watermark(2)
    assert case.high == 3


def test_a_new_leader_is_settled_when_the_high_watermark_reaches_its_epoch() -> None:
    case = Case(end=10, high=4)
    assert not case.partition.is_settled
    case.fetch(2, 10)
    case.fetch(3, 10)
    assert case.partition.is_settled


def test_older_and_newer_client_leader_epochs_are_rejected() -> None:
    case = Case()
    for epoch, code in ((4, ErrorCode.FENCED_LEADER_EPOCH), (6, ErrorCode.UNKNOWN_LEADER_EPOCH)):
        with pytest.raises(KafkaError) as raised:
            case.partition.require_leader(epoch)
        assert raised.value.code is code
    case.partition.require_leader(5)
    case.partition.become_follower(2, 6)
    with pytest.raises(KafkaError) as raised:
        case.partition.require_leader(6)
    assert raised.value.code is ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_isr_shrinks_when_a_follower_fetches_below_the_high_watermark() -> None:
    """The follower has lost records, so it must not be elected."""
    case = Case()
    case.append(3)
    for follower in (2, 3):
        case.fetch(follower, 3)
    assert not case.partition.has_lost_records(2)
    case.fetch(2, 1)
    assert case.partition.has_lost_records(2)
    assert case.partition.remove_from_isr(2) == IsrChange((1, 3), 5, 1, 0)
    assert case.partition.remove_from_isr(3) is None, "one change at a time"


def test_only_a_newer_state_of_the_current_epoch_is_adopted() -> None:
    case = Case()
    assert not case.partition.adopt(StoredState(ME, 5, (1, 2), 0))
    assert not case.partition.adopt(StoredState(ME, 6, (1, 2), 4))
    assert not case.partition.adopt(StoredState(2, 5, (1, 2), 4))
    assert case.partition.adopt(StoredState(ME, 5, (1, 2), 4))
    assert (case.partition.isr.members, case.partition.isr.partition_epoch) == ([1, 2], 4)


def test_below_min_isr_the_high_watermark_stops_and_removed_replicas_join_the_elr() -> None:
    case = Case(isr=(1, 2), min_isr=2)
    case.append(3)
    case.fetch(2, 3)
    assert case.log.high_watermark == 3
    case.append(acks=1)
    case.clock.advance(LAG_MAX + 1)
    change = case.partition.shrink_isr()
    assert change == IsrChange((1,), 5, 1, 0, (2,))
    assert case.partition.isr_written(change, 1)
    case.append(acks=1)
    assert not case.partition.advance_high_watermark()
    case.fetch(3, 5)
    change = case.partition.expand_isr(3)
    assert change == IsrChange((1, 3), 5, 1, 1)  # back at min ISR, so the ELR is cleared
    assert not case.partition.advance_high_watermark()
    assert case.partition.isr_written(change, 2)
    assert case.partition.advance_high_watermark()
    assert case.log.high_watermark == 5


def test_a_replica_that_lost_records_leaves_the_elr() -> None:
    case = Case(isr=(1,), min_isr=2, end=5, high=5)
    case.partition.assign([1, 2, 3], (1,), 1, 0, (2, 3))
    case.partition.become_leader(6)
    case.fetch(2, 4)
    assert case.partition.has_lost_records(2)
    assert case.partition.remove_from_isr(2) == IsrChange((1,), 6, 1, 0, (3,))


def test_the_elr_is_kept_below_min_isr_and_cleared_once_the_minimum_is_lowered() -> None:
    case = Case(isr=(1,), min_isr=2)
    case.partition.assign([1, 2, 3], (1,), 1, 0, (2,))
    case.partition.become_leader(6)
    assert case.partition.shrink_isr() is None
    case.log.config.min_insync_replicas = 1
    case.partition.config_changed()
    case.append()
    assert case.high == 0, "broker 2 can still be elected"
    change = case.partition.shrink_isr()
    assert change == IsrChange((1,), 6, 1, 0, ())
    case.partition.isr_written(change, 1)
    case.partition.advance_high_watermark()
    assert case.high == 1


def test_a_follower_that_lost_all_records_leaves_the_isr_only_once() -> None:
    case = Case(end=3, high=3)
    assert not case.partition.has_lost_records(2), "it has not fetched yet"
    case.fetch(2, 0)
    assert case.partition.has_lost_records(2)
    case.partition.isr_written(case.partition.remove_from_isr(2), 1)
    assert not case.partition.has_lost_records(2)


def test_a_member_of_the_isr_is_not_added_again() -> None:
    case = Case()
    case.fetch(2, 0)
    assert not case.partition.should_join_isr(2)


def test_a_follower_outside_the_isr_does_not_carry_the_high_watermark_past_a_member() -> None:
    case = Case(isr=(1, 2))
    case.append(5)
    case.fetch(3, 5)
    case.fetch(2, 2)
    assert case.high == 2


def test_the_high_watermark_does_not_wait_for_a_follower_that_starts_over() -> None:
    case = Case(isr=(1,))
    case.append(3)
    case.fetch(2, 3)
    case.fetch(2, 0)
    case.append()
    assert case.high == 4


def test_a_follower_that_repeats_its_first_fetch_stays_in_the_isr() -> None:
    case = Case(isr=(1, 2))
    case.fetch(2, 0)
    case.append()
    case.fetch(2, 0)
    assert case.partition.shrink_isr() is None


def test_a_follower_whose_durable_end_falls_stays_in_the_isr() -> None:
    case = Case()
    case.append(3)
    case.fetch(2, 3)
    case.fetch(2, 2)
    assert case.partition.shrink_isr() is None


def test_the_high_watermark_stops_waiting_for_a_follower_whose_addition_was_rejected() -> None:
    case = Case(isr=(1,))
    case.fetch(3, 0)
    case.partition.isr_rejected(case.partition.expand_isr(3), None, 5.0)
    case.clock.advance(LAG_MAX + 1)
    case.append()
    assert case.high == 1


def test_a_leader_is_new_to_producers_after_an_election_but_not_after_an_epoch_bump() -> None:
    case = Case()
    case.partition.become_leader(6)
    assert case.partition.assumed_refusals is None
    case.partition.become_follower(2, 7)
    case.partition.become_leader(8)
    assert case.partition.assumed_refusals.expires_at > case.clock.monotonic()


def test_a_broker_without_a_replica_neither_joins_nor_leaves_the_isr() -> None:
    partition = Case().partition
    assert not partition.should_join_isr(9)
    assert not partition.has_lost_records(9)


def test_a_follower_on_broker_zero_reads_past_the_high_watermark() -> None:
    assert Case(end=5, high=3).partition.fetch_bound(0, 0) == 5


@pytest.mark.parametrize("flush_messages", [0, 1])
def test_a_write_with_acks_one_waits_for_the_leaders_flush_alone(flush_messages) -> None:
    case = Case(flush_messages=flush_messages)
    case.append(acks=1)
    assert case.partition.flush_due
    assert not case.partition.acknowledged(1, 1)
    case.log.recovery_point = 1
    assert not case.partition.flush_due
    assert case.partition.acknowledged(1, 1)
    assert not case.partition.acknowledged(ACKS_ALL, 1)


def test_a_waiting_write_does_not_fail_while_an_expansion_restores_min_isr() -> None:
    case = Case(isr=(1,), min_isr=2)
    check = case.partition.require_min_isr_after_append
    assert error_of(check) is ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND
    case.fetch(2, 0)
    case.partition.expand_isr(2)
    assert error_of(check) is ErrorCode.NONE


def test_the_high_watermark_waits_for_a_follower_that_an_adopted_state_adds() -> None:
    case = Case(isr=(1,))
    assert case.partition.adopt(StoredState(ME, 5, (1, 2), 4))
    case.append()
    assert case.high == 0
    case.fetch(2, 1)
    assert case.high == 1


def test_the_high_watermark_does_not_wait_for_a_follower_that_an_adopted_state_omits() -> None:
    case = Case(isr=(1, 2))
    case.fetch(2, 0)
    assert case.partition.adopt(StoredState(ME, 5, (1,), 4))
    case.append()
    assert case.high == 1


def test_no_stored_state_is_adopted_while_a_change_is_being_written() -> None:
    case = Case(isr=(1, 2))
    case.fetch(3, 0)
    case.partition.expand_isr(3)
    assert not case.partition.adopt(StoredState(ME, 5, (1,), 4))
    assert case.partition.isr.members == [1, 2]


@pytest.mark.parametrize(
    ("epoch", "code"), [(5, ErrorCode.FENCED_LEADER_EPOCH), (7, ErrorCode.UNKNOWN_LEADER_EPOCH)]
)
def test_a_follower_checks_the_clients_leader_epoch_first(epoch, code) -> None:
    partition = Case().partition
    partition.become_follower(2, 6)
    assert error_of(partition.require_leader, epoch) is code
    assert error_of(partition.require_follower, epoch) is code


@pytest.mark.parametrize("epoch", [NO_EPOCH, 6])
def test_a_follower_serves_consumers_only_while_it_has_a_leader_and_a_replica(epoch) -> None:
    partition = Case().partition
    partition.become_follower(0, 6)
    assert error_of(partition.require_follower, epoch) is ErrorCode.NONE
    partition.become_follower(NO_LEADER, 6)
    assert error_of(partition.require_follower, epoch) is ErrorCode.NOT_LEADER_OR_FOLLOWER
    partition.become_follower(0, 6)
    partition.mark_deleted(elsewhere=True)
    assert error_of(partition.require_follower, epoch) is ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_a_stopped_replica_proposes_no_isr() -> None:
    case = Case()
    case.append()
    case.clock.advance(LAG_MAX + 1)
    case.partition.mark_deleted(elsewhere=True)
    assert case.partition.shrink_isr() is None


def test_an_elected_replica_keeps_a_log_that_was_to_be_replaced() -> None:
    partition = Case().partition
    partition.become_follower(2, 6)
    partition.repair.begin_replacement(0)
    partition.become_leader(7)
    assert not partition.repair.is_outdated


@pytest.mark.parametrize("offset", [-2, 4])
def test_records_are_deleted_only_up_to_a_valid_offset(offset) -> None:
    case = Case(end=5, high=3)
    assert error_of(case.partition.delete_records_before, offset) is ErrorCode.OFFSET_OUT_OF_RANGE
    assert case.log.log_start_offset == 0


def test_a_deletion_before_offset_zero_succeeds() -> None:
    assert Case(end=5, high=3).partition.delete_records_before(0) == 0


class Store:
    """A model of the state znode, with conditional writes."""

    def __init__(self) -> None:
        self.isr: tuple[int, ...] = (1, 2, 3)
        self.version = 0
        self.unseen_epoch = False  # the controller started an epoch that the leader has not seen

    def write(self, change: IsrChange) -> int | None:
        if change.partition_epoch != self.version:
            return None
        self.version += 1
        self.isr = change.isr
        return self.version


class LeaderMachine(RuleBasedStateMachine):
    """Invariant: every member of the stored ISR has all records below the high watermark.

    Any of them can therefore be elected.
    """

    def __init__(self) -> None:
        super().__init__()
        self.case = Case()
        self.partition = self.case.partition
        self.store = Store()
        self.held = {2: 0, 3: 0}  # the followers' fetch offsets
        self.shown = 0
        self.in_flight: list[tuple[IsrChange, Any]] = []  # change, and the store's response

    @rule(count=st.integers(1, 3))
    def append(self, count: int) -> None:
        self.case.append(count, acks=1)

    @rule(broker=st.sampled_from([2, 3]), step=st.integers(0, 4))
    def fetch(self, broker: int, step: int) -> None:
        offset = min(self.held[broker] + step, self.case.log.log_end_offset)
        self.held[broker] = offset
        self.case.fetch(broker, offset)
        if self.partition.should_join_isr(broker):
            self._write(self.partition.expand_isr(broker))

    @rule(seconds=st.sampled_from([0.5, 4.0, 11.0]))
    def time_passes(self, seconds: float) -> None:
        self.case.clock.advance(seconds)

    @rule()
    def look_for_lagging(self) -> None:
        change = self.partition.shrink_isr()
        if change is not None:
            self._write(change)
        self.partition.advance_high_watermark()

    def _write(self, change: IsrChange) -> None:
        self.in_flight.append((change, None))

    @precondition(lambda self: self.in_flight)
    @rule()
    def store_acts(self) -> None:
        change, response = self.in_flight[0]
        if response is None:
            self.in_flight[0] = (change, (self.store.write(change),))

    @precondition(lambda self: self.in_flight and self.in_flight[0][1] is not None)
    @rule()
    def response_arrives(self) -> None:
        change, (version,) = self.in_flight.pop(0)
        if version is not None:
            self.partition.isr_written(change, version)
        else:
            epoch = self.partition.leader_epoch + self.store.unseen_epoch
            found = StoredState(ME, epoch, self.store.isr, self.store.version)
            self.partition.isr_rejected(change, found, 1.0)
        self.partition.advance_high_watermark()

    @precondition(lambda self: self.in_flight and self.in_flight[0][1] is not None)
    @rule(overtaken=st.booleans())
    def response_is_lost(self, overtaken: bool) -> None:
        """Resend the write, which is rejected if the first attempt succeeded."""
        self.store.version += overtaken
        self.store.unseen_epoch |= overtaken
        self.in_flight[0] = (self.in_flight[0][0], None)

    @rule()
    def another_writer_bumps_the_version(self) -> None:
        self.store.version += 1

    @rule()
    def controller_begins_an_epoch(self) -> None:
        self.store.version += 1
        self.store.unseen_epoch = False
        self.in_flight.clear()
        self.partition.assign([1, 2, 3], self.store.isr, 1, self.store.version)
        self.partition.become_leader(self.partition.leader_epoch + 1)

    @invariant()
    def members_in_the_store_have_all_below_the_high_watermark(self) -> None:
        for broker in self.store.isr:
            if broker != ME:
                assert self.held[broker] >= self.partition.high_watermark

    @invariant()
    def high_watermark_never_goes_back(self) -> None:
        assert self.shown <= self.partition.high_watermark <= self.case.log.log_end_offset
        self.shown = self.partition.high_watermark


TestLeader = LeaderMachine.TestCase
TestLeader.settings = settings(deadline=None, max_examples=scaled(60), stateful_step_count=60)


# -- the fast path for idle partitions ------------------------------------------------------


def test_idle_fetches_keep_a_follower_in_the_isr() -> None:
    case = Case()
    case.append(2)
    case.fetch(2, 2)
    case.fetch(3, 2)
    case.clock.advance(5 * LAG_MAX)  # no appends, and both followers keep fetching
    assert case.partition.is_at_rest(2, 2, 0, case.clock.monotonic())
    assert case.partition.is_at_rest(3, 2, 0, case.clock.monotonic())
    case.append()
    assert case.partition.shrink_isr() is None
    case.clock.advance(LAG_MAX + 1)  # now they stop fetching
    change = case.partition.shrink_isr()
    assert change is not None and change.isr == (1,)


def test_rechecking_a_delayed_fetch_does_not_count_as_a_new_fetch() -> None:
    case = Case()
    case.append(2)
    case.fetch(2, 2)
    case.fetch(3, 2)
    case.clock.advance(LAG_MAX + 1)
    assert case.partition.is_at_rest(2, 2, 0, None)
    assert case.partition.is_at_rest(3, 2, 0, case.clock.monotonic())
    case.append()
    change = case.partition.shrink_isr()
    assert change is not None and change.isr == (1, 3)


@pytest.mark.parametrize(
    "change",
    [
        lambda case: case.append(),
        lambda case: case.partition.become_follower(2, 6),
        lambda case: setattr(case.partition, "deleted", True),
        lambda case: setattr(case.log, "offline", "gone"),
        lambda case: case.partition.assign([1, 2, 3], (1, 3), 1, 1),
        lambda case: case.partition.assign([1, 3], (1, 3), 1, 1) or case.partition.become_leader(6),
    ],
    ids=["append", "follower", "deleted", "offline", "out of sync", "no replica"],
)
def test_any_partition_change_disables_the_idle_fast_path(change: Any) -> None:
    case = Case()
    case.append(2)
    case.fetch(2, 2)
    assert case.partition.is_at_rest(2, 2, 0, None)
    change(case)
    assert not case.partition.is_at_rest(2, 2, 0, case.clock.monotonic())


@pytest.mark.parametrize(("offset", "start"), [(1, 0), (3, 0), (2, 1)])
def test_changed_follower_offsets_disable_the_idle_fast_path(offset: int, start: int) -> None:
    case = Case()
    case.append(2)
    case.fetch(2, 2)
    assert not case.partition.is_at_rest(2, offset, start, case.clock.monotonic())


def test_the_fetch_with_which_a_follower_catches_up_is_not_idle() -> None:
    case = Case()
    case.fetch(2, 0)
    case.append(2)
    assert not case.partition.is_at_rest(2, 2, 0, case.clock.monotonic())


def test_min_isr_is_capped_at_the_replication_factor() -> None:
    case = Case(isr=(1,), min_isr=2)
    case.partition.assign([ME], (ME,), 2, 0)
    case.partition.become_leader(6)
    case.append()
    assert case.high == 1


def test_a_leader_that_missed_an_epoch_forgets_its_followers_offsets() -> None:
    case = Case()
    case.append(3)
    case.fetch(2, 3)  # it truncates these records while broker 3 leads in epoch 6
    case.partition.assign([1, 2, 3], (1, 2), 1, 2)
    case.partition.become_leader(7)
    assert case.high == 0
    case.fetch(2, 3)
    assert case.high == 3


# -- on a real log --------------------------------------------------------------------------


def leader_on_disk(path, replicas=(ME,), topic="orders", **settings) -> Partition:
    home = PartitionDir(str(path / f"{topic}-0"), **settings)
    partition = Partition(topic, bytes(16), 0, ME, home.open(), home.clock)
    partition.assign(replicas, replicas, 1, 0)
    partition.become_leader(5)
    return partition


def follow(partition: Partition, isr, eligible=()) -> None:
    partition.assign([1, 2, 3], isr, 1, 1, eligible)
    partition.become_follower(2, partition.leader_epoch + 1)


def write(partition: Partition, *, has_flag: bool) -> memoryview:
    _, records = batch("v")
    if has_flag:
        set_sync_flag(records)
    partition.append_as_leader([(read_header(records), records)], ACKS_ALL)
    return records


def finish_flush(partition: Partition, job) -> None:
    job.run()
    partition.log.finish_flush(job)
    partition.note_flush()
    partition.advance_high_watermark()


def test_a_leader_that_switches_to_a_copy_of_its_log_knows_its_own_epoch(tmp_path) -> None:
    partition = leader_on_disk(tmp_path)
    copy = PartitionDir(str(tmp_path / "copy")).open()
    append(copy, "v", epoch=4)
    partition.switch_log(copy)
    assert copy.end_offset_for_epoch(5) == (5, 1)


def test_the_rules_for_records_follow_the_topics_config(tmp_path) -> None:
    partition = leader_on_disk(tmp_path)
    header, records = batch("v" * 200)
    assert partition.append_rules.try_fast_path(records, header.max_timestamp, 9, Slice())
    partition.log.update_config(topic_config(max_message_bytes=100))
    assert not partition.append_rules.try_fast_path(records, header.max_timestamp, 9, Slice())


@pytest.mark.parametrize("has_flag", [False, True], ids=["flush.messages", "sync flag"])
def test_the_only_replica_acknowledges_a_synced_write_after_its_own_flush(tmp_path, has_flag):
    settings = {} if has_flag else {"flush_messages": 1}
    partition = leader_on_disk(tmp_path, topic=GROUP_METADATA_TOPIC, **settings)
    write(partition, has_flag=has_flag)
    earlier_flush = partition.log.begin_flush()
    write(partition, has_flag=has_flag)
    assert partition.high_watermark == 0
    finish_flush(partition, earlier_flush)
    assert partition.high_watermark == 1
    assert partition.flush_due
    finish_flush(partition, partition.log.begin_flush())
    assert partition.high_watermark == 2
    assert not partition.flush_due


@pytest.mark.parametrize(("topic", "has_flag"), [("orders", True), (GROUP_METADATA_TOPIC, False)])
def test_only_the_brokers_own_sync_flag_requires_a_flush(tmp_path, topic, has_flag) -> None:
    partition = leader_on_disk(tmp_path, topic=topic)
    partition.note_sync_flags(write(partition, has_flag=has_flag))
    assert not partition.flush_due
    assert partition.high_watermark == 1


def test_a_flushed_sync_flag_is_acknowledged_although_the_disk_is_full(tmp_path) -> None:
    fs = FaultyFileSystem()
    partition = leader_on_disk(tmp_path, topic=GROUP_METADATA_TOPIC, fs=fs)
    write(partition, has_flag=True)
    fs.full = True  # leaves no room for the leader epoch checkpoint
    assert error_of(partition.log.flush) is ErrorCode.KAFKA_STORAGE_ERROR
    partition.note_flush()
    partition.advance_high_watermark()
    assert partition.high_watermark == 1


def test_a_truncated_sync_flag_causes_no_endless_flushing(tmp_path) -> None:
    partition = leader_on_disk(tmp_path, topic=GROUP_METADATA_TOPIC)
    write(partition, has_flag=True)
    follow(partition, isr=(1, 2))
    truncate_fully(partition.log, 0)
    assert not partition.flush_due


def test_readers_do_not_wait_for_a_repair_that_has_failed() -> None:
    partition = Case().partition
    assert partition.awaits_repair
    partition.repair.note_failure("no replica has the records", is_hopeless=True)
    assert not partition.awaits_repair


def test_a_message_of_an_old_format_has_no_sync_flag(tmp_path) -> None:
    partition = leader_on_disk(tmp_path, topic=GROUP_METADATA_TOPIC)
    follow(partition, isr=(1, 2))
    messages = memoryview(build_message_set([Record(0, 0, b"key", b"value")], magic=1))
    partition.log.append_as_follower(messages)
    partition.note_sync_flags(messages)
    assert not partition.flush_due


@pytest.mark.parametrize(
    ("replicas", "is_damaged", "epoch", "code"),
    [
        ((1, 2), True, 1, ErrorCode.KAFKA_STORAGE_ERROR),
        ((1, 2), False, 1, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        ((1,), True, 1, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        ((1, 2), True, 0, ErrorCode.INVALID_PRODUCER_EPOCH),
    ],
    ids=["repairable", "intact", "only copy", "fenced"],
)
def test_a_sequence_gap_is_retriable_only_while_damage_awaits_its_repair(
    tmp_path, replicas, is_damaged, epoch, code
) -> None:
    partition = leader_on_disk(tmp_path, replicas)
    append(partition.log, "v" * 100, epoch=5, producer_id=7, producer_epoch=1, base_sequence=0)
    if is_damaged:
        segment = partition.log.segments.last
        overwrite(segment.path, 100, b"!")
        segment.verify(0)
    assert partition.log.is_damaged == is_damaged
    later = batch("v", producer_id=7, producer_epoch=epoch, base_sequence=2)
    assert error_of(partition.append_as_leader, [later], ACKS_ALL) is code


MEMBERSHIPS = pytest.mark.parametrize(
    ("isr", "eligible", "is_suspect"),
    [((1, 2), (), False), ((2,), (1,), False), ((2,), (), True)],
    ids=["in the ISR", "in the ELR", "in neither"],
)


@MEMBERSHIPS
def test_an_overcompacted_log_is_suspect_only_outside_the_isr_and_the_elr(
    tmp_path, isr, eligible, is_suspect
) -> None:
    partition = leader_on_disk(tmp_path)
    append(partition.log, "a", "b", epoch=5)
    follow(partition, isr, eligible)
    assert not partition.lacks_compacted_records
    partition.log.bounds.note_overcompacted(2)
    assert partition.lacks_compacted_records == is_suspect


@MEMBERSHIPS
def test_an_emptied_log_is_suspect_outside_the_isr_and_the_elr_until_it_is_reconciled(
    tmp_path, isr, eligible, is_suspect
) -> None:
    partition = leader_on_disk(tmp_path)
    follow(partition, isr, eligible)
    assert not partition.may_lack_reused_offsets, "it has never had records"
    truncate_fully(partition.log, 10)
    assert partition.may_lack_reused_offsets == is_suspect
    partition.reconciled_epoch = partition.leader_epoch
    assert not partition.may_lack_reused_offsets
    append(partition.log, "v", epoch=partition.leader_epoch)
    follow(partition, isr, eligible)
    assert not partition.may_lack_reused_offsets, "its record has a leader epoch"
