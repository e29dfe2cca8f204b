"""A group is judged by its commits, wherever the observation falls between them."""

import math
from dataclasses import dataclass

import pytest

from kavka.client.admin.groups import Group, GroupLag, Member, PartitionLag, TopicAssignment
from kavka.client.diagnostics.group import explain
from kavka.client.diagnostics.group_observation import GroupObservation
from kavka.client.diagnostics.group_progress import STALL_SECONDS, Sample, measure
from kavka.protocol.topics import TopicPartition

TP = TopicPartition("t", 0)
RATE = 100
NOW = 1000


@dataclass
class Application:
    """The consumer of a partition that gets RATE records a second from ``input_from`` on."""

    interval: float = 5
    speed: float = 1
    stops_at: float = math.inf
    input_from: float = 0
    input_until: float = math.inf
    rebalanced_at: float = -math.inf
    is_member: bool = True
    repeats_commits: bool = False
    has_commit_times: bool = True
    has_old_timestamps: bool = False

    def end(self, at: float) -> int:
        return int(RATE * max(min(at, self.input_until) - self.input_from, 0))

    def sample(self, at: float) -> Sample:
        tick = at // self.interval * self.interval
        commit = min(tick, self.stops_at)
        offset = int(self.speed * self.end(commit - 0.3))
        member = Member("m", None, "app", "/host", ["t"], [TopicAssignment("t", [0])])
        members = [member] if self.is_member else []
        group = Group("g", "Stable" if members else "Empty", "Classic", "", "", 1, members, 0, 0)
        end = self.end(at)
        row = PartitionLag("t", 0, offset, None, end, end - offset, "m" if members else None)
        times = {TP: tick if self.repeats_commits else commit} if self.has_commit_times else {}
        return Sample(at, GroupLag(group, [row]), times, self.rebalanced_at)

    def failures(self, start: float, seconds: int = 6) -> str:
        samples = [self.sample(start + each) for each in range(seconds + 1)]
        recent = -1 if self.has_old_timestamps else self.end(start + seconds - STALL_SECONDS)
        progress = measure(samples, {TP: recent}, {})
        found = GroupObservation(samples[0].lag, samples[-1].lag, seconds, progress)
        return "".join(str(each) for each in explain(found) if each.good is False)


@pytest.mark.parametrize("interval", [0.1, 5, 30, 60])
@pytest.mark.parametrize("is_member", [True, False])
@pytest.mark.parametrize(
    "evidence", [{}, {"has_commit_times": False}, {"has_old_timestamps": True}]
)
def test_a_consumer_that_keeps_up_is_never_blamed(interval, is_member, evidence) -> None:
    application = Application(interval, is_member=is_member, **evidence)
    assert not any(application.failures(NOW + phase * 1.7) for phase in range(36))
    assert not application.failures(NOW, 120)


@pytest.mark.parametrize(
    "application",
    [
        pytest.param(Application(stops_at=0, input_from=NOW - 20), id="input after a pause"),
        pytest.param(Application(stops_at=500, rebalanced_at=NOW - 20), id="just restarted"),
    ],
)
def test_an_old_commit_alone_is_no_fault(application) -> None:
    assert not application.failures(NOW)


@pytest.mark.parametrize(
    ("application", "seconds", "words"),
    [
        (Application(speed=0.5), 6, "the lag is growing"),
        (Application(speed=0.5, is_member=False), 6, "the lag is growing"),
        (Application(30, speed=0.5, has_commit_times=False), 120, "the lag is growing"),
        (Application(stops_at=900), 6, "may be blocked"),
        (Application(stops_at=0), 6, "may be blocked"),
        (Application(stops_at=900, repeats_commits=True), 6, "may be blocked"),
        (Application(stops_at=990, has_commit_times=False), 120, "may be blocked"),
        (Application(stops_at=900, is_member=False), 6, "Start the consumers"),
        (Application(stops_at=998, rebalanced_at=999, is_member=False), 6, "Start the consumers"),
    ],
)
def test_a_slow_stuck_or_stopped_consumer_is_named(application, seconds, words) -> None:
    assert all(words in application.failures(NOW + phase, seconds) for phase in range(5))


def test_progress_from_offset_0_counts() -> None:
    application = Application(input_from=NOW)
    [pace] = measure([application.sample(NOW), application.sample(NOW + 5)], {}, {}).paces
    assert (pace.consumed, pace.produced) == (pytest.approx(RATE, rel=0.1), RATE)


def test_a_group_at_offset_0_is_judged_by_the_age_of_its_commit() -> None:
    application = Application(speed=0, stops_at=NOW, input_until=10, is_member=False)
    assert not application.failures(NOW + 10)
    assert "Start the consumers" in application.failures(NOW + STALL_SECONDS)


def test_a_commit_within_the_last_sample_is_no_repeated_commit() -> None:
    application = Application(interval=50, has_old_timestamps=True)
    samples = [application.sample(NOW - before) for before in (6, 3, 0.1)]
    samples[-1].committed_at = {TP: NOW}
    assert not measure(samples, {TP: -1}, {}).stalled
