"""A static member's restart causes a rebalance only if the assignment no longer fits."""

import pytest

from kavka.broker.groups.consumer.member import LEAVE_EPOCH, STATIC_LEAVE_EPOCH
from kavka.broker.groups.consumer.messages import HeartbeatParams
from kavka.broker.groups.model import GroupState, JoinParams
from kavka.broker.groups.settings import ConsumerGroupSettings
from tests.unit.broker.groups.classic_payloads import assignment, subscription
from tests.unit.broker.groups.consumer.harness import EVERYTHING, ConsumerHarness
from tests.unit.broker.groups.harness import PendingResponse

WHOLE, PART = assignment(0, 1, 2, 3), assignment(0, 1)


@pytest.mark.parametrize(
    ("protocol", "assigned", "restarted", "rebalances"),
    [
        ("range", WHOLE, subscription(), False),
        ("range", WHOLE, subscription(topic="other"), True),
        ("range", PART, subscription(), True),
        ("range", b"?", subscription(), False),
        ("custom", PART, subscription(), False),
        ("custom", PART, subscription(topic="other"), True),
    ],
    ids=["same", "topics", "orphans", "malformed", "custom", "custom topics"],
)
def test_classic_member_restarts(protocol, assigned, restarted, rebalances):
    harness = ConsumerHarness(random_id=iter("12").__next__)

    def join(metadata):
        response = PendingResponse()
        params = JoinParams("", "i", "c", "/h", 10_000, 10_000, "consumer", ((protocol, metadata),))
        harness.groups.join("g", params, response)
        return response.joined

    first = join(subscription(0, 1))
    harness.sync(first.member_id, first.generation, "g", {first.member_id: assigned})
    assert join(restarted).generation == first.generation + rebalances


def restart(harness, before, after):
    first = harness.join_consumer("a", instance_id="i", **before)
    harness.beat(HeartbeatParams("a", STATIC_LEAVE_EPOCH, "i"))
    second = harness.join_consumer("b", instance_id="i", **after)
    return second.epoch > first.epoch, second.assigned


@pytest.mark.parametrize(
    ("before", "after", "rebalances"),
    [(None, "range", True), ("range", None, True), (None, "uniform", False)],
)
def test_another_assignor_takes_effect(before, after, rebalances):
    harness = ConsumerHarness()
    assert restart(harness, {"assignor": before}, {"assignor": after}) == (rebalances, EVERYTHING)
    assert harness.group.assignor() == (after or "uniform")


def test_a_dropped_regex_is_not_inherited():
    by_regex, by_name = {"topics": frozenset(), "regex": "t+"}, {"topics": frozenset("u")}
    assert restart(ConsumerHarness(), by_regex, by_name) == (True, frozenset())


def test_a_restart_succeeds_in_a_full_group():
    harness = ConsumerHarness(consumer_settings=ConsumerGroupSettings(max_size=1))
    assert restart(harness, {}, {}) == (False, EVERYTHING)


def test_a_changed_instance_id_frees_the_old_one():
    harness = ConsumerHarness()
    harness.join_consumer("a", instance_id="old")
    harness.join_consumer("a", instance_id="new")
    harness.join_consumer("b", instance_id="old")
    assert harness.group.data.instances == {"new": "a", "old": "b"}


def test_an_empty_group_has_no_assignment_pending():
    harness = ConsumerHarness()
    harness.join_consumer("a", instance_id="i")
    harness.beat(HeartbeatParams("a", LEAVE_EPOCH, "i"))
    assert harness.group.state is GroupState.EMPTY
    assert harness.group.data.target_epoch == harness.group.data.epoch
