"""The choice of topics, replicas and leaders from the brokers' disks."""

import pytest

from kavka.broker.cluster.recovery.plan import EPOCH_GAP, StoredTopic, plan_recovery
from kavka.broker.cluster.recovery.survey import Copy, Epoch, Survey
from kavka.replication.znodes import StateNode, TopicNode, encode_uuid

OLD, NEW, NO_ID = b"o" * 16, b"n" * 16, bytes(16)


def copy(broker_id: int, end: int, *epochs: tuple[int, ...], **fields) -> Copy:
    latest = epochs[-1][0] if epochs else -1
    history = tuple(Epoch(*each) for each in epochs)
    made = Copy(broker_id, "t", 0, encode_uuid(OLD), 0, 0, end, end, latest, history)
    return made._replace(**fields)


def plan(
    *copies: Copy,
    stored=None,
    ahead=(1, 2, 3),
    brokers=(1, 2, 3),
    count=1,
    behind=(),
    rejected=(),
    **state,
):
    surveys = [
        Survey(id_, "cluster", count, -1, tuple(each for each in copies if each.broker_id == id_))
        for id_ in brokers
    ]
    assert [Survey.decode(each.encode()) for each in surveys] == surveys
    states = {0: StateNode(-1, 2, (), 1)._replace(**state)}
    topics = {"t": StoredTopic(TopicNode(OLD, stored), states)} if stored else {}
    return plan_recovery(surveys, topics, ahead, behind, rejected)


@pytest.mark.parametrize(
    ("copies", "isr", "diverged"),
    [
        ([copy(1, 10, (0, 0)), copy(2, 30, (0, 0), (1, 10)), copy(3, 0)], (2,), []),
        ([copy(1, 50, (0, 0)), copy(2, 30, (0, 0), (1, 10))], (2,), [1]),
        ([copy(1, 10, (0, 0), latest_epoch=7), copy(2, 30, (0, 0))], (2,), []),
        ([copy(1, 30, (0, 0)), copy(2, 30, (0, 20), start=20)], (1, 2), []),
        ([copy(1, 10, (0, 0)), copy(2, 30, (4, 20), start=20)], (2,), []),
        ([copy(1, 11, (1, 0), latest_epoch=3), copy(2, 11, (1, 0), (2, 10))], (1,), [2]),
        ([copy(1, 30), copy(2, 20)], (1,), []),
    ],
    ids=["lag", "old tail", "empty epoch", "retention", "far behind", "led again", "no epochs"],
)
def test_the_log_with_every_acknowledged_record_leads(copies, isr, diverged) -> None:
    result = plan(*copies)
    (partition,) = result.topics["t"].partitions
    assert partition.isr == isr
    assert partition.leader_epoch == max(0, *(each.latest_epoch for each in copies)) + EPOCH_GAP
    assert [each.broker_id for each in result.diverged] == diverged


def test_a_partition_without_records_since_the_last_recovery_gets_a_later_epoch_too() -> None:
    idle, busy = copy(1, 10, (2, 0)), copy(1, 10, (2 + EPOCH_GAP, 0), topic="busy")
    (partition,) = plan(idle, busy).topics["t"].partitions
    assert partition.leader_epoch == 2 + 2 * EPOCH_GAP


def test_two_leaders_with_the_same_epoch_conflict() -> None:
    result = plan(copy(1, 40, (0, 0), (1, 10, 9)), copy(2, 30, (0, 0), (1, 10, 5)), ahead=(2,))
    assert result.topics["t"].partitions[0].isr == (2,)
    assert [each.broker_id for each in result.diverged] == [1]


@pytest.mark.parametrize(
    ("ahead", "count", "chosen"),
    [((), 1, 2), ((3,), 1, 2), ((1,), 1, 1), ((1, 2), 1, 1), ((), 0, 1)],
    ids=["none", "a lagging one", "the other", "both", "kafka"],
)
@pytest.mark.parametrize("field", ["isr", "eligible", "last_known"])
def test_only_a_broker_that_is_ahead_overrules_the_stored_isr(ahead, count, chosen, field) -> None:
    copies = copy(1, 40, (0, 0), (2, 10)), copy(2, 30, (0, 0), (1, 10)), copy(3, 10, (0, 0))
    result = plan(*copies, stored={0: [1, 2, 3]}, ahead=ahead, count=count, **{field: (2,)})
    assert result.topics["t"].partitions[0].isr == (chosen,)


def test_a_stored_isr_member_does_not_win_with_an_older_copy_of_its_disk() -> None:
    copies = copy(1, 40, (0, 0), (2, 10)), copy(2, 30, (0, 0), (1, 10))
    result = plan(*copies, stored={0: [1, 2]}, isr=(2,), ahead=(), behind=(2,))
    assert result.topics["t"].partitions[0].isr == (1,)


def test_a_stored_isr_member_does_not_win_with_uncommitted_records() -> None:
    copies = copy(1, 40, (0, 0), (2, 10)), copy(2, 30, (0, 0), high_watermark=10)
    result = plan(*copies, stored={0: [1, 2]}, isr=(2,), ahead=())
    assert result.topics["t"].partitions[0].isr == (1,)


@pytest.mark.parametrize(
    ("epoch", "ahead", "count", "chosen"),
    [(1, (), 1, OLD), (3, (), 1, NEW), (1, (1,), 1, NEW), (1, (), 0, NEW)],
    ids=["rejected earlier", "recreated", "ahead", "kafka"],
)
def test_a_newer_topic_replaces_the_stored_one_only_with_evidence(epoch, ahead, count, chosen):
    newer = copy(1, 5, (epoch, 0), topic_id=encode_uuid(NEW), created_ms=2)
    older = copy(2, 9, (0, 0), created_ms=1)
    result = plan(newer, older, stored={0: [1, 2]}, ahead=ahead, count=count)
    assert result.topics["t"].topic_id == chosen


def test_the_stored_topic_does_not_decide_between_brokers_that_are_ahead() -> None:
    without_epochs = copy(1, 5, topic_id=encode_uuid(NEW), created_ms=2)  # an old message format
    result = plan(without_epochs, copy(2, 9, (0, 0), created_ms=1), stored={0: [1, 2]})
    assert result.topics["t"].topic_id == NEW


@pytest.mark.parametrize("ahead", [(), (1,)], ids=["after a rejoin", "after an interrupted run"])
def test_a_rejected_log_does_not_replace_the_topic(ahead) -> None:
    rival = copy(1, 5, (3, 0), topic_id=encode_uuid(NEW), created_ms=2)
    chosen = copy(2, 9, (0, 0), created_ms=1)
    result = plan(rival, chosen, stored={0: [1, 2]}, ahead=ahead, rejected=[rival])
    assert (result.topics["t"].topic_id, result.diverged) == (OLD, [rival])


def test_the_logs_of_an_earlier_topic_add_no_replicas_or_partitions() -> None:
    result = plan(
        copy(1, 5, (0, 0), topic_id=encode_uuid(NEW), created_ms=2),
        copy(3, 90, (4, 0), created_ms=1),
        copy(3, 0, topic_id=encode_uuid(NO_ID), partition=1),
        stored={0: [3, 1], 1: [3, 1]},
        ahead=(1, 2),
    )
    topic = result.topics["t"]
    assert (topic.topic_id, [each.replicas for each in topic.partitions]) == (NEW, [(1,)])
    assert len(result.diverged) == 2


def test_a_topic_without_logs_is_dropped_unless_a_missing_broker_may_have_them() -> None:
    assert plan(stored={0: [1, 2]}).dropped == ["t"]
    (partition,) = plan(stored={0: [1, 4]}).topics["t"].partitions
    assert (partition.replicas, partition.isr) == ((1, 4), (4,))
