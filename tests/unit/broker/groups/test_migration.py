"""Online migration of a group from the classic to the consumer protocol, and back."""

import pytest

from kavka.broker.groups.classic.group import ClassicGroup
from kavka.broker.groups.consumer.assignors import AssignableTopic
from kavka.broker.groups.consumer.group import ConsumerGroup
from kavka.broker.groups.consumer.member import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    NO_PARTITIONS,
    STATIC_LEAVE_EPOCH,
    PartitionSet,
    TopicIdPartition,
)
from kavka.broker.groups.consumer.messages import HeartbeatParams, HeartbeatResult
from kavka.broker.groups.model import GroupState, JoinParams, JoinResult, LeavingMember, SyncResult
from kavka.broker.groups.settings import ConsumerGroupSettings
from kavka.protocol.errors import ErrorCode
from tests.unit.broker.groups.classic_payloads import assignment, partitions, subscription
from tests.unit.broker.groups.consumer.harness import (
    EVERYTHING,
    TOPIC_ID,
    ConsumerHarness,
    OneTopic,
)
from tests.unit.broker.groups.harness import PendingResponse


class ClassicConsumer:
    """A classic-protocol consumer that revokes partitions immediately."""

    def __init__(
        self, harness: ConsumerHarness, client_id: str, instance_id: str | None = None
    ) -> None:
        self.harness = harness
        self.client_id = client_id
        self.instance_id = instance_id
        self.member_id = ""
        self.generation = -1
        self.owned: list[int] = []

    def join(self) -> JoinResult | None:
        response = PendingResponse()
        join = JoinParams(
            member_id=self.member_id,
            instance_id=self.instance_id,
            client_id=self.client_id,
            client_host="/127.0.0.1",
            session_timeout_ms=10_000,
            rebalance_timeout_ms=60_000,
            protocol_type="consumer",
            protocols=(("range", subscription(*self.owned)), ("cooperative", b"\0")),
            needs_known_id=True,
        )
        self.harness.groups.join("g", join, response)
        if response.result is None:
            return None
        self.member_id, self.generation = response.joined.member_id, response.joined.generation
        if response.joined.error is ErrorCode.MEMBER_ID_REQUIRED:
            return self.join()
        return response.joined

    def sync(self, assignments: dict[str, bytes] | None = None) -> SyncResult:
        response = self.harness.sync(self.member_id, self.generation, "g", assignments)
        if response.synced.error is ErrorCode.NONE:
            self.owned = partitions(response.synced.assignment)
        return response.synced

    def beat(self) -> ErrorCode:
        who = self.member_id, self.instance_id, self.generation
        return self.harness.groups.heartbeat("g", *who)

    def follow(self) -> None:
        """Rejoin until a heartbeat no longer demands it."""
        while self.beat() is ErrorCode.REBALANCE_IN_PROGRESS:
            joined = self.join()
            assert joined is not None
            assert joined.error is ErrorCode.NONE
            self.sync()


def classic_group(harness: ConsumerHarness) -> tuple[ClassicConsumer, ClassicConsumer]:
    a, b = ClassicConsumer(harness, "a"), ClassicConsumer(harness, "b", "static-b")
    a.join()
    a.sync({a.member_id: assignment(0, 1, 2, 3)})
    b.join()
    a.join()
    b.generation = 2
    b.member_id = harness.groups.describe("g")[1].members[1].member_id
    a.sync({a.member_id: assignment(0, 1), b.member_id: assignment(2, 3)})
    b.sync()
    assert (a.owned, b.owned) == ([0, 1], [2, 3])
    return a, b


def group(harness: ConsumerHarness) -> ClassicGroup | ConsumerGroup:
    found = harness.groups.registry.find("g")
    assert found is not None
    return found


def slots(*numbers: int) -> PartitionSet:
    return frozenset(TopicIdPartition(TOPIC_ID, number) for number in numbers)


def upgraded() -> tuple[ConsumerHarness, ClassicConsumer, ClassicConsumer, HeartbeatResult]:
    harness = ConsumerHarness()
    a, b = classic_group(harness)
    assert harness.commit(7, member_id=a.member_id, generation=2) is ErrorCode.NONE
    return harness, a, b, harness.join_consumer("new")


def settle(harness: ConsumerHarness, *others: ClassicConsumer) -> PartitionSet:
    """Run all members until the group is stable; return the partitions of member ``new``."""
    epoch, owned = harness.group.data.members["new"].epoch, NO_PARTITIONS
    for _ in range(6):
        outcome = harness.beat(HeartbeatParams("new", epoch, owned=owned))
        assert outcome is not None
        assert outcome.reply is not None, outcome
        epoch, owned = outcome.reply.epoch, outcome.reply.assigned or owned
        for other in others:
            other.follow()
    return owned


def test_first_consumer_protocol_member_upgrades_the_group() -> None:
    harness, a, b, reply = upgraded()
    assert reply == HeartbeatResult("new", 3, NO_PARTITIONS), (
        "the others have not revoked anything yet"
    )
    assert a.beat() is ErrorCode.REBALANCE_IN_PROGRESS
    new = settle(harness, a, b)
    assert sorted([*a.owned, *b.owned, *(slot.partition for slot in new)]) == [0, 1, 2, 3]
    assert harness.group.state is GroupState.STABLE
    assert harness.fetch() == 7
    assert harness.commit(8, member_id=a.member_id, generation=a.generation) is ErrorCode.NONE
    assert harness.commit(8, member_id=a.member_id, generation=1) is ErrorCode.ILLEGAL_GENERATION
    reasons = [event.reason for event in harness.groups.rebalances("g")[1]]
    assert reasons[-1] == "protocol switched to consumer: member joined"
    again = ConsumerHarness(harness.log)
    assert again.group.data.members == harness.group.data.members
    assert again.fetch() == 8
    assert [*harness.groups.list_groups()[1]] == [("g", "consumer", "Stable", "consumer")]


def test_waiting_members_rejoin_after_the_upgrade() -> None:
    harness = ConsumerHarness()
    a, b = classic_group(harness)
    b.member_id = ""
    waits = harness.join(member_id=a.member_id, metadata=subscription())
    harness.join_consumer("new")
    assert waits.joined[:4] == (ErrorCode.NONE, a.member_id, 2, "consumer")
    assert a.sync().error is ErrorCode.REBALANCE_IN_PROGRESS
    joined = a.join()
    assert joined is not None
    assert joined[:5] == (ErrorCode.NONE, a.member_id, 3, "consumer", "range")
    assert (joined.leader, joined.members) == ("", ()), "the coordinator assigns"


def test_upgrade_during_a_rebalance_hands_out_no_partition_that_is_still_owned() -> None:
    harness = ConsumerHarness()
    a, b = classic_group(harness)
    a.join()
    b.join()
    assert group(harness).state is GroupState.COMPLETING
    assert harness.join_consumer("new").assigned == NO_PARTITIONS


def test_upgrade_by_a_static_member_finishes_the_pending_rebalance() -> None:
    harness = ConsumerHarness()
    a, _ = classic_group(harness)
    harness.leave("g", [LeavingMember(a.member_id)])
    assert harness.join_consumer("b-new", instance_id="static-b").assigned == EVERYTHING


def test_group_is_downgraded_when_the_last_consumer_protocol_member_leaves() -> None:
    harness, a, b, _ = upgraded()
    settle(harness, a, b)
    harness.beat(HeartbeatParams("new", LEAVE_EPOCH))
    assert isinstance(group(harness), ClassicGroup)
    assert a.beat() is ErrorCode.REBALANCE_IN_PROGRESS
    assert a.join() is None, "the join waits for the other member"
    joined = b.join()
    assert joined is not None
    assert joined.error is ErrorCode.NONE
    assert harness.groups.describe("g")[1].state is GroupState.COMPLETING
    assert harness.fetch() == 7
    reasons = [event.reason for event in harness.groups.rebalances("g")[1]]
    assert reasons[-1] == "protocol switched to classic: member left"
    again = ConsumerHarness(harness.log)
    assert {m.member_id for m in again.groups.describe("g")[1].members} == {
        a.member_id,
        b.member_id,
    }


def test_group_is_downgraded_when_the_last_consumer_protocol_member_times_out() -> None:
    harness, a, b, _ = upgraded()
    for _ in range(9):
        a.follow()
        b.follow()
        harness.timers.advance(5)
    assert isinstance(group(harness), ClassicGroup)
    assert a.beat() is b.beat() is ErrorCode.REBALANCE_IN_PROGRESS


def test_a_static_member_changes_its_protocol_and_keeps_its_partitions() -> None:
    harness = ConsumerHarness()
    a, b = classic_group(harness)
    reply = harness.join_consumer("b-new", instance_id="static-b")
    assert reply == HeartbeatResult("b-new", 2, slots(2, 3))
    assert a.beat() is ErrorCode.NONE, "there is no rebalance"
    assert b.beat() is ErrorCode.FENCED_INSTANCE_ID
    harness.beat(HeartbeatParams("b-new", STATIC_LEAVE_EPOCH, "static-b"))
    back = ClassicConsumer(harness, "b", "static-b")
    joined = back.join()
    assert joined is not None
    assert joined.error is ErrorCode.NONE
    assert isinstance(group(harness), ClassicGroup)
    assert partitions(group(harness).members[back.member_id].assignment) == [2, 3]
    assert a.beat() is back.sync().error is ErrorCode.REBALANCE_IN_PROGRESS, "to elect a leader"


@pytest.mark.parametrize("coordinator_changes", [False, True])
def test_partitions_in_transit_during_a_downgrade_get_an_owner(coordinator_changes: bool) -> None:
    harness = ConsumerHarness()
    harness.join_consumer("old", instance_id="static")
    harness.beat(HeartbeatParams("old", STATIC_LEAVE_EPOCH, "static"))
    waiting, back = ClassicConsumer(harness, "a"), ClassicConsumer(harness, "b", "static")
    waiting.join()
    assert waiting.sync().error is ErrorCode.NONE
    assert waiting.owned == []
    back.join()
    if coordinator_changes:
        harness.reload()
    assert isinstance(group(harness), ClassicGroup)
    assert waiting.beat() is back.beat() is ErrorCode.REBALANCE_IN_PROGRESS
    reasons = [event.reason for event in harness.groups.rebalances("g")[1]]
    assert reasons[-1].startswith("protocol switched to classic")


def test_upgrade_hands_out_no_partition_that_a_cooperative_member_is_revoking() -> None:
    harness = ConsumerHarness()
    a = ClassicConsumer(harness, "a")
    a.owned = [0, 1, 2, 3]
    a.join()
    a.sync({a.member_id: assignment(0, 1)})
    assert harness.join_consumer("new").assigned == NO_PARTITIONS


def test_classic_members_of_a_consumer_group_rejoin_when_a_topic_changes() -> None:
    topics = OneTopic()
    settings = ConsumerGroupSettings(may_downgrade=False)
    harness = ConsumerHarness(topics=topics, consumer_settings=settings)
    harness.join_consumer("new")
    a = ClassicConsumer(harness, "a")
    a.join()
    harness.beat(HeartbeatParams("new", LEAVE_EPOCH))
    a.follow()
    topics.version, topics.find = 2, lambda _: {"t": AssignableTopic(TOPIC_ID, 5)}
    a.follow()
    assert a.owned == [0, 1, 2, 3, 4]


def test_classic_members_must_rejoin_and_sync_in_time() -> None:
    harness, a, b, _ = upgraded()
    assert a.beat() is ErrorCode.REBALANCE_IN_PROGRESS
    for _ in range(13):
        harness.timers.advance(5)
        a.beat()
        b.follow()
        harness.beat(HeartbeatParams("new", harness.group.data.members["new"].epoch))
    assert a.member_id not in harness.group.data.members
    reasons = [event.reason for event in harness.groups.rebalances("g")[1]]
    assert reasons[-1] == "member did not rejoin within 60000 ms"


def test_leave_group_works_in_a_consumer_group() -> None:
    harness, a, b, _ = upgraded()
    settle(harness, a, b)
    leaves = [
        LeavingMember("", "static-b"),
        LeavingMember("x"),
        LeavingMember("x", "static-b"),
        LeavingMember("", "unknown"),
    ]
    unknown, fenced = ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_INSTANCE_ID
    assert harness.leave("g", leaves) == (
        ErrorCode.NONE,
        [ErrorCode.NONE, unknown, fenced, unknown],
    )
    assert harness.group.data.members.keys() == {a.member_id, "new"}
    assert harness.leave("g", [LeavingMember("new", None, "by an administrator")])[1] == [
        ErrorCode.NONE
    ]
    assert isinstance(group(harness), ClassicGroup)


@pytest.mark.parametrize(
    ("settings", "joined", "user_data"),
    [
        (ConsumerGroupSettings(may_upgrade=False), "range", None),
        (ConsumerGroupSettings(max_size=1), "range", None),
        (ConsumerGroupSettings(), "range", b"of an assignor of one's own"),
    ],
)
def test_rejected_upgrade_leaves_the_group_unchanged(
    settings: ConsumerGroupSettings,
    joined: str,
    user_data: bytes | None,
    caplog: pytest.LogCaptureFixture,
) -> None:
    harness = ConsumerHarness()
    harness.groups.consumers.settings = settings
    a, b = classic_group(harness)
    if user_data:
        a.join()
        assert b.join() is not None
        a.generation = 3
        a.sync({a.member_id: assignment(0, user_data=user_data)})
    before = len(harness.log.records(0))
    beat = HeartbeatParams(
        "c", JOIN_EPOCH, rebalance_timeout_ms=1, topics=frozenset("t"), owned=NO_PARTITIONS
    )
    outcome = harness.beat(beat)
    assert outcome is not None
    assert outcome.error is ErrorCode.GROUP_ID_NOT_FOUND
    assert outcome.message is not None
    assert outcome.message.startswith("Cannot upgrade classic group g to consumer group because")
    reason = outcome.message.partition(" because ")[2].removesuffix(".")
    assert f"rejected because {reason} group=g" in caplog.text
    assert len(harness.log.records(0)) == before
    assert a.beat() is ErrorCode.NONE


def test_group_is_not_downgraded_if_the_policy_forbids_it() -> None:
    harness = ConsumerHarness()
    harness.groups.consumers.settings = ConsumerGroupSettings(may_downgrade=False)
    a, b = classic_group(harness)
    harness.join_consumer("new")
    settle(harness, a, b)
    harness.beat(HeartbeatParams("new", LEAVE_EPOCH))
    a.follow()
    b.follow()
    assert isinstance(group(harness), ConsumerGroup)
    assert sorted(a.owned + b.owned) == [0, 1, 2, 3]
    assert slots(*a.owned, *b.owned) == EVERYTHING


def test_members_with_incompatible_protocols_are_rejected() -> None:
    harness, _, _, _ = upgraded()
    assert harness.join(protocol_type="connect").joined.error is (
        ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    )
    assert harness.join(metadata=b"?").joined.error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    assert harness.sync("new", 3).synced.error is ErrorCode.UNKNOWN_MEMBER_ID
    assert harness.groups.heartbeat("g", "new", None, 3) is ErrorCode.UNKNOWN_MEMBER_ID
