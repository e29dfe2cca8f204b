"""The rebalance history: the reasons that an operator sees, and the size limits."""

from kavka.broker.groups.consumer.member import LEAVE_EPOCH
from kavka.broker.groups.consumer.messages import HeartbeatParams
from kavka.broker.groups.model import LeavingMember
from kavka.broker.groups.rebalance_history import KEPT_PER_GROUP, RebalanceEvent, RebalanceHistory
from kavka.protocol.errors import ErrorCode
from tests.unit.broker.groups.consumer.harness import ConsumerHarness
from tests.unit.broker.groups.harness import Harness


def reasons(harness: Harness, group: str = "g") -> list[tuple[int, str, str]]:
    error, rebalances = harness.groups.rebalances(group)
    assert error is ErrorCode.NONE
    return [(event.generation, event.reason, event.client_id) for event in rebalances]


def subscription(topic: str) -> bytes:
    return b"\0\0\0\0\0\1" + len(topic).to_bytes(2, "big") + topic.encode() + b"\xff" * 4


def test_rebalance_reasons_of_a_classic_group() -> None:
    harness = Harness()
    member_id = harness.stable(metadata=subscription("t"))
    harness.join(member_id=member_id, metadata=subscription("t"))
    harness.join(member_id=member_id, metadata=subscription("u"))
    harness.join(client_id="other", metadata=subscription("t"))
    harness.join(member_id=member_id, metadata=subscription("u"))
    harness.timers.advance(11)  # no heartbeats
    assert reasons(harness) == [
        (0, "member joined", "c"),
        (1, "leader rejoined", "c"),
        (2, "topics changed (a member changed its subscription)", "c"),
        (3, "member joined", "other"),
        (4, "heartbeats stopped for 10000 ms", "c"),
    ]
    _, rebalances = harness.groups.rebalances("g")
    assert rebalances[0] == RebalanceEvent(
        wall_ms=rebalances[0].wall_ms,
        generation=0,
        reason="member joined",
        member_id=member_id,
        client_id="c",
        client_host="/127.0.0.1",
    )
    assert harness.delete_groups("g") == {"g": ErrorCode.NONE}
    assert reasons(harness) == []


def test_leave_reason_is_recorded() -> None:
    harness = Harness()
    member_id = harness.stable()
    harness.leave("g", [LeavingMember(member_id, None, "the consumer is being closed")])
    assert reasons(harness)[1] == (1, "member left: the consumer is being closed", "c")


def test_rebalance_reasons_of_a_consumer_group() -> None:
    harness = ConsumerHarness()
    harness.join_consumer("a", client_id="A")
    harness.join_consumer("b", client_id="B")
    harness.beat(HeartbeatParams("a", 2, client_id="A", topics=frozenset({"t", "u"})))
    harness.beat(HeartbeatParams("a", LEAVE_EPOCH))
    harness.timers.advance(46)
    assert reasons(harness) == [
        (1, "member joined", "A"),
        (2, "member joined", "B"),
        (3, "topics changed (a member changed its subscription)", "A"),
        (4, "member left", "A"),
        (5, "heartbeats stopped for 45000 ms", "B"),
    ]


def awaited(harness: Harness) -> list[str]:
    return [member.client_id for member in harness.groups.awaited("g")]


def test_awaited_members_of_a_classic_group() -> None:
    harness = Harness()
    assert awaited(harness) == []
    member_id = harness.stable()
    assert awaited(harness) == []
    harness.join(client_id="other")
    assert awaited(harness) == ["c"]
    harness.join(member_id=member_id)
    assert awaited(harness) == ["c", "other"], "both have yet to fetch their assignment"


def test_awaited_members_of_a_consumer_group() -> None:
    harness = ConsumerHarness()
    harness.join_consumer("a", client_id="A")
    assert awaited(harness) == []
    harness.join_consumer("b", client_id="B")
    harness.beat(HeartbeatParams("a", 2, client_id="A"))  # the response demands a revocation
    assert awaited(harness) == ["A"]


def test_history_size_is_bounded() -> None:
    history = RebalanceHistory(max_total=KEPT_PER_GROUP + 2)
    history.add("quiet", RebalanceEvent(0, 0, "first"))
    history.add("quiet", RebalanceEvent(0, 1, "second"))
    for generation in range(KEPT_PER_GROUP + 5):
        history.add("busy", RebalanceEvent(0, generation, "r" * 1_000))
    busy = history.of("busy")
    assert [event.generation for event in busy] == [*range(5, KEPT_PER_GROUP + 5)]
    assert len(busy[0].reason) < 1_000, "texts come from clients"
    assert len(history.of("quiet")) == 2
    history.add("third", RebalanceEvent(0, 0, "one more"))
    assert [event.reason for event in history.of("quiet")] == ["second"]
    history.forget("busy")
    history.add("third", RebalanceEvent(0, 1, "and more"))
    assert len(history.of("quiet")) == 1
