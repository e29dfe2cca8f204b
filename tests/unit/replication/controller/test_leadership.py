"""The elector's guards against outdated states and reports, which whole clusters seldom reach."""

import asyncio
from collections.abc import Iterable

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k04_leader_and_isr import (
    LeaderAndIsrPartitionError,
    LeaderAndIsrPartitionState,
    LeaderAndIsrRequest,
    LeaderAndIsrResponse,
    LeaderAndIsrTopicError,
    LeaderAndIsrTopicState,
)
from kavka.protocol.topics import NO_LEADER, TopicPartition
from kavka.replication.controller.active import Decision
from kavka.replication.controller.context import (
    ControllerContext,
    ControllerPartition,
    ControllerTopic,
    LiveBroker,
)
from kavka.replication.controller.elections import UNKNOWN_END, LogEnd, may_recover
from kavka.replication.controller.leadership import LeaderElector
from kavka.replication.controller.operations import ElectionType, Outcome
from kavka.replication.controller.request_batch import RequestBatch
from kavka.replication.znodes import StateNode
from kavka.runtime.clock import SystemClock
from tests.unit.replication.harness import registration

TP = TopicPartition("orders", 0)
TOPIC_ID = b"1" * 16
BROKER_EPOCH, LEADER_EPOCH = 10, 5
EMPTY = LogEnd(-1, 0)


def state(leader: int, isr: tuple[int, ...], **fields: object) -> StateNode:
    return StateNode(leader, LEADER_EPOCH, isr, controller_epoch=1)._replace(**fields)


class OnePartition:
    """A controller without a store, for one partition on the brokers 1, 2 and 3.

    ``stored`` is a newer state, which the controller finds only when it decides.
    """

    def __init__(self, known: StateNode, live: Iterable[int], *, unclean: bool = False) -> None:
        self.partition = ControllerPartition((1, 2, 3))
        self.partition.state = known
        self.stored: StateNode | None = None
        self.cluster = ControllerContext()
        self.cluster.brokers = {n: LiveBroker(n, BROKER_EPOCH, registration(n)) for n in live}
        self.cluster.topics[TP.topic] = ControllerTopic(TP.topic, TOPIC_ID, 0)
        self.cluster.topics[TP.topic].partitions[0] = self.partition
        self.unclean_elections = 0
        self.clock = SystemClock()
        self._unclean = unclean
        self.batch = RequestBatch(self.cluster, 1, 1, "PLAINTEXT")
        self.elector = LeaderElector(self)

    async def unclean_topics(self, topics: set[str]) -> set[str]:
        return topics if self._unclean else set()

    async def decide(
        self, partitions: Iterable[TopicPartition], decision: Decision, before_writing
    ) -> dict[TopicPartition, Outcome]:
        if not list(partitions):
            return {}
        self.partition.state, self.stored = self.stored or self.partition.state, None
        try:
            choice = decision(TP, self.partition)
        except KafkaError as error:
            return {TP: error}
        await before_writing()
        if choice is not None:
            self.partition.state = state(choice.leader, choice.isr, leader_epoch=LEADER_EPOCH + 1)
        return {TP: None}

    def report(
        self, broker_id: int, end: LogEnd, error: int = 0, topic_id: bytes = TOPIC_ID
    ) -> list[TopicPartition]:
        """Deliver a broker's response to a LeaderAndIsr request that names no leader."""
        leaderless = LeaderAndIsrPartitionState(leader=NO_LEADER, leader_epoch=LEADER_EPOCH)
        topic = LeaderAndIsrTopicState(
            topic_name=TP.topic, topic_id=topic_id, partition_states=[leaderless]
        )
        result = LeaderAndIsrPartitionError(
            error_code=error, log_end_epoch=end.epoch, log_end_offset=end.offset
        )
        return self.elector.log_ends.note(
            broker_id,
            LeaderAndIsrRequest(broker_epoch=BROKER_EPOCH, topic_states=[topic]),
            LeaderAndIsrResponse(
                topics=[LeaderAndIsrTopicError(topic_id=topic_id, partition_errors=[result])]
            ),
        )

    def recover(self) -> int:
        """Run the election for partitions without a complete replica, and return the leader."""
        asyncio.run(self.elector.recover([TP], self.batch))
        return self.partition.leader

    def elect(self, election: ElectionType) -> ErrorCode:
        error = asyncio.run(self.elector.elect(election, [TP], self.batch))[TP]
        return ErrorCode.NONE if error is None else error.code


# -- elections by log ends ------------------------------------------------------------------


def test_logs_are_compared_only_after_the_last_complete_replica_reported_a_loss() -> None:
    ends = dict.fromkeys((1, 2, 3), LogEnd(1, 10))
    assert not may_recover((1, 2, 3), state(NO_LEADER, (4,)), ends)


def test_a_last_replica_that_still_has_records_does_not_wait_for_the_others() -> None:
    lost = state(NO_LEADER, (), last_known=(1,))
    assert may_recover((1, 2, 3), lost, {1: LogEnd(1, 10)})
    assert not may_recover((1, 2, 3), lost, {1: EMPTY, 2: LogEnd(1, 10)})


def test_an_automatic_unclean_election_does_not_pick_an_older_copy_that_is_empty() -> None:
    emptied = state(NO_LEADER, (), last_known=(1,), wiped=True, outdated=True)
    controller = OnePartition(emptied, [1], unclean=True)
    controller.report(1, EMPTY)
    assert controller.recover() == NO_LEADER


def test_a_replica_that_reports_no_log_end_may_hold_the_records_of_a_wiped_one() -> None:
    wiped = state(NO_LEADER, (), last_known=(1,), wiped=True)
    assert not may_recover((1, 2), wiped, {1: UNKNOWN_END, 2: UNKNOWN_END})


def test_an_eligible_replica_is_elected_before_a_longer_log() -> None:
    controller = OnePartition(state(NO_LEADER, (1,), eligible=(2,)), [2, 3], unclean=True)
    controller.report(2, LogEnd(1, 10))
    controller.report(3, LogEnd(2, 20))
    assert controller.recover() == 2
    assert controller.unclean_elections == 0


def test_an_unclean_election_waits_for_all_reports_and_is_counted() -> None:
    controller = OnePartition(state(NO_LEADER, (1,)), [2, 3], unclean=True)
    controller.report(2, LogEnd(1, 10))
    assert controller.recover() == NO_LEADER
    assert controller.elector.log_ends.request([TP], controller.batch) == {3}
    controller.report(3, LogEnd(1, 20))
    assert controller.recover() == 3
    assert controller.unclean_elections == 1


def test_a_single_live_replica_reports_too_because_the_loss_begins_at_its_log_end() -> None:
    controller = OnePartition(state(NO_LEADER, (1,)), [2], unclean=True)
    assert controller.recover() == NO_LEADER
    controller.report(2, UNKNOWN_END)  # as Kafka does
    assert controller.recover() == 2


def test_a_requested_unclean_election_succeeds_although_no_replica_has_reported() -> None:
    controller = OnePartition(state(NO_LEADER, (1,)), [2, 3])
    assert controller.elect(ElectionType.UNCLEAN) == ErrorCode.NONE
    assert controller.partition.leader == 2


def test_an_unclean_election_keeps_a_leader_that_was_elected_meanwhile() -> None:
    controller = OnePartition(state(NO_LEADER, (1,)), [2, 3], unclean=True)
    controller.stored = state(3, (2, 3))
    assert controller.recover() == 3


def test_the_log_of_a_broker_that_has_died_since_its_report_is_not_elected() -> None:
    controller = OnePartition(state(NO_LEADER, (1,)), [2, 3], unclean=True)
    controller.report(2, LogEnd(1, 10))
    controller.report(3, LogEnd(1, 20))
    del controller.cluster.brokers[3]
    assert controller.recover() == 2


def test_only_a_new_report_about_an_open_log_of_the_same_topic_counts() -> None:
    controller, end = OnePartition(state(NO_LEADER, (1,)), [2]), LogEnd(1, 10)
    assert not controller.report(2, end, error=ErrorCode.KAFKA_STORAGE_ERROR)
    assert not controller.report(2, end, topic_id=b"2" * 16)
    assert controller.elector.log_ends.of(TP) == {2: None}
    assert controller.report(2, end) == [TP]
    assert not controller.report(2, end)
    assert controller.elector.log_ends.of(TP) == {2: end}
    controller.cluster.forget(TP.topic)
    assert not controller.report(2, LogEnd(1, 20))


def test_the_replicas_of_a_partition_that_has_a_leader_are_not_asked_for_their_logs() -> None:
    controller = OnePartition(state(1, (1, 2)), [1, 2])
    assert not controller.elector.log_ends.request([TP], controller.batch)


# -- reassignments --------------------------------------------------------------------------


def complete_move_from_3(controller: OnePartition) -> bool:
    controller.partition.removing = (3,)
    return TP in asyncio.run(controller.elector.complete_reassignments([TP], controller.batch))


def test_a_reassignment_waits_if_a_target_has_just_left_the_isr() -> None:
    controller = OnePartition(state(3, (1, 2, 3)), [1, 2, 3])
    controller.stored = shrunk = state(3, (1, 3))
    assert not complete_move_from_3(controller)
    assert controller.partition.state == shrunk


def test_a_reassignment_waits_if_no_target_can_lead() -> None:
    controller = OnePartition(state(3, (1, 2, 3)), [1, 2, 3])
    controller.cluster.shutting_down = {1, 2}
    assert not complete_move_from_3(controller)
    assert controller.partition.leader == 3


def test_a_reassignment_replaces_a_leader_that_is_down() -> None:
    controller = OnePartition(state(1, (1, 2, 3)), [2, 3])
    assert complete_move_from_3(controller)
    assert controller.partition.leader == 2


def test_a_removed_replica_that_has_rejoined_the_isr_leaves_it_again() -> None:
    controller = OnePartition(state(1, (1, 2, 4)), [1, 2, 4])
    asyncio.run(controller.elector.remove_from_isr({TP: 4}, controller.batch))
    assert controller.partition.isr == (1, 2)


def test_dropping_a_replica_that_never_caught_up_changes_no_state() -> None:
    controller = OnePartition(known := state(NO_LEADER, (), last_known=(1,)), [2, 3])
    asyncio.run(controller.elector.drop_replicas({TP: {3}}, {TP: 2}, controller.batch))
    assert controller.partition.state == known


@pytest.mark.parametrize(("eligible", "is_dropped"), [((3,), False), ((2, 3), True)])
def test_eligible_replicas_count_as_complete_when_one_is_dropped(eligible, is_dropped) -> None:
    controller = OnePartition(state(1, (1,), eligible=eligible), [1])
    outcomes = asyncio.run(controller.elector.drop_replicas({TP: {3}}, {TP: 2}, controller.batch))
    assert (outcomes[TP] is None) == is_dropped


# -- other elections ------------------------------------------------------------------------


def test_an_eligible_replica_stays_eligible_while_it_is_offline() -> None:
    controller = OnePartition(known := state(1, (1,), eligible=(2,)), [1])
    asyncio.run(controller.elector.remove_from_isr({TP: 2}, controller.batch))
    assert controller.partition.state == known


def test_a_preferred_leader_that_is_down_is_reported_as_not_available() -> None:
    controller = OnePartition(state(1, (1,)), [2, 3])
    assert controller.elect(ElectionType.PREFERRED) == ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE


@pytest.mark.parametrize("election", ElectionType)
def test_a_topic_that_is_being_deleted_gets_no_leader(election: ElectionType) -> None:
    controller = OnePartition(state(NO_LEADER, (1,)), [1, 2, 3])
    controller.cluster.deleting.add(TP.topic)
    assert controller.elect(election) == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_a_shutdown_keeps_a_leader_that_was_elected_meanwhile() -> None:
    controller = OnePartition(state(1, (1, 2, 3)), [1, 2, 3])
    controller.cluster.shutting_down = {1}
    controller.stored = state(3, (1, 2, 3))
    asyncio.run(controller.elector.move_leaders_from(1, [TP], controller.batch))
    assert controller.partition.leader == 3


def test_electing_a_replica_that_has_just_joined_the_isr_is_not_unclean() -> None:
    controller = OnePartition(state(1, (1, 3)), [1, 2, 3])
    controller.stored = state(1, (1, 2, 3))
    controller.cluster.shutting_down.add(1)
    reported: list[TopicPartition] = []

    async def report(partitions):
        reported.extend(partitions)

    controller.elector.on_unclean_election = report
    asyncio.run(controller.elector.move_leaders_from(1, [TP], controller.batch))
    assert controller.partition.leader == 2
    assert (controller.unclean_elections, reported) == (0, [])
