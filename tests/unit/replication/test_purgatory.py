"""The purgatory, checked against a simple model of deadlines and keys."""

from collections.abc import Callable, Hashable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.replication.partitions.purgatory import TICK_SECONDS, DelayedOperation, Purgatory
from kavka.runtime.clock import ManualClock
from tests.support.scale import scaled


class FakeLoop:
    """An event loop stub that runs due callbacks on demand."""

    def __init__(self, clock: ManualClock) -> None:
        self.clock = clock
        self.soon: list[Callable[[], object]] = []
        self.later: list[FakeTimer] = []

    def call_soon(self, callback: Callable[[], object]) -> None:
        self.soon.append(callback)

    def call_later(self, delay: float, callback: Callable[[], object]) -> "FakeTimer":
        timer = FakeTimer(self.clock.monotonic() + delay, callback)
        self.later.append(timer)
        return timer

    def turn(self) -> None:
        soon, self.soon = self.soon, []
        for callback in soon:
            callback()

    def advance(self, seconds: float) -> None:
        self.clock.advance(seconds)
        while due := [t for t in self.later if not t.cancelled and t.at <= self.clock.monotonic()]:
            for timer in due:
                self.later.remove(timer)
                timer.callback()


class FakeTimer:
    def __init__(self, at: float, callback: Callable[[], object]) -> None:
        self.at = at
        self.callback = callback
        self.cancelled = False

    def cancel(self) -> None:
        self.cancelled = True


class Recorder(DelayedOperation):
    __slots__ = ("outcome", "ready")

    def __init__(self) -> None:
        super().__init__()
        self.outcome = ""
        self.ready = False

    def try_complete(self, key: Hashable) -> bool:
        if self.ready:
            self.outcome = "completed"
        return self.ready

    def expire(self) -> None:
        assert not self.outcome
        self.outcome = "expired"


def make_purgatory() -> tuple[Purgatory, FakeLoop]:
    clock = ManualClock()
    loop = FakeLoop(clock)
    return Purgatory(clock, loop), loop


def test_many_notifications_cause_one_check_per_loop_iteration() -> None:
    purgatory, loop = make_purgatory()
    operation = Recorder()
    purgatory.park(operation, ["a", "b"], 10)
    for _ in range(100):
        purgatory.notify("a")
        purgatory.notify("b")
    assert len(loop.soon) == 1
    operation.ready = True
    loop.turn()
    assert operation.outcome == "completed"
    assert len(purgatory) == 0


def test_notifying_an_unwatched_key_schedules_nothing() -> None:
    purgatory, loop = make_purgatory()
    purgatory.notify("a")
    assert loop.soon == []


def test_expiry_is_never_early_and_at_most_a_tick_late() -> None:
    purgatory, loop = make_purgatory()
    operation = Recorder()
    purgatory.park(operation, ["a"], 0.5)
    loop.advance(0.499)
    assert operation.outcome == ""
    loop.advance(0.001 + 2 * TICK_SECONDS)
    assert operation.outcome == "expired"


def test_a_removed_operation_is_never_completed() -> None:
    purgatory, loop = make_purgatory()
    operation = Recorder()
    purgatory.park(operation, ["a"], 0.5)
    purgatory.leave(operation)
    operation.ready = True
    purgatory.notify("a")
    loop.turn()
    loop.advance(1)
    assert operation.outcome == ""
    assert not operation.parked


def test_empty_deadline_buckets_do_not_accumulate() -> None:
    purgatory, loop = make_purgatory()
    stays = Recorder()
    purgatory.park(stays, ["a", "b"], 5000.0)
    for hour in range(20_000):
        operation = Recorder()
        purgatory.park(operation, ["a"], 3600.0 * hour)
        purgatory.leave(operation)
        assert len(purgatory._buckets) == len(purgatory._ticks) < 2000
    assert (len(purgatory), purgatory.watched) == (1, 2)
    loop.advance(5001.0)
    assert stays.outcome == "expired"
    assert purgatory.watched == 0


def test_shutdown_expires_every_operation() -> None:
    purgatory, _ = make_purgatory()
    operations = [Recorder() for _ in range(5)]
    for seconds, operation in enumerate(operations, 1):
        purgatory.park(operation, ["a"], seconds)
    purgatory.expire_all()
    assert [w.outcome for w in operations] == ["expired"] * 5
    assert len(purgatory) == 0


@settings(max_examples=scaled(200), deadline=None)
@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("park"), st.integers(0, 3), st.integers(1, 40)),
            st.tuples(st.just("ready"), st.integers(0, 20), st.just(0)),
            st.tuples(st.just("notify"), st.integers(0, 3), st.just(0)),
            st.tuples(st.just("turn"), st.just(0), st.just(0)),
            st.tuples(st.just("advance"), st.integers(1, 30), st.just(0)),
        ),
        max_size=60,
    )
)
def test_every_operation_completes_exactly_once(steps: list[tuple[str, int, int]]) -> None:
    purgatory, loop = make_purgatory()
    operations: list[tuple[Recorder, float]] = []
    for action, number, ticks in steps:
        if action == "park":
            operation = Recorder()
            timeout = ticks * TICK_SECONDS
            purgatory.park(operation, [number, number + 1], timeout)
            operations.append((operation, loop.clock.monotonic() + timeout))
        elif action == "ready" and operations:
            operations[number % len(operations)][0].ready = True
        elif action == "notify":
            purgatory.notify(number)
        elif action == "turn":
            loop.turn()
        elif action == "advance":
            loop.advance(number * TICK_SECONDS)
        now = loop.clock.monotonic()
        for operation, deadline in operations:
            if deadline + 2 * TICK_SECONDS < now:
                assert operation.outcome
            if operation.outcome == "expired":
                assert deadline <= now + 1e-9
        assert len(purgatory) == sum(1 for w, _ in operations if not w.outcome)
    loop.advance(1000)
    assert all(w.outcome for w, _ in operations)
    assert len(purgatory) == 0


class Failing(DelayedOperation):
    def try_complete(self, key: Hashable) -> bool:
        raise ValueError("checked")

    def expire(self) -> None:
        raise ValueError("expired")


def test_a_failing_operation_is_reported_and_does_not_block_others() -> None:
    purgatory, loop = make_purgatory()
    woken, expired, later = Recorder(), Recorder(), Recorder()
    for operation in (Failing(), woken, expired):
        purgatory.park(operation, ["a"], 1)
    purgatory.park(later, ["a"], 5)
    woken.ready = True
    purgatory.notify("a")
    loop.turn()
    assert woken.outcome == "completed"
    with pytest.raises(ValueError, match="checked"):
        loop.turn()
    loop.advance(2)
    assert expired.outcome == "expired"
    with pytest.raises(ValueError, match="expired"):
        loop.turn()
    loop.advance(4)
    assert later.outcome == "expired"
    assert len(purgatory) == 0


def test_an_event_between_the_callers_check_and_parking_is_not_lost() -> None:
    purgatory, loop = make_purgatory()
    earlier, operation = Recorder(), Recorder()
    purgatory.park(earlier, ["b"], 10)
    loop.turn()
    earlier.ready = operation.ready = True
    purgatory.park(operation, ["a", "b"], 10)
    loop.turn()
    assert (operation.outcome, earlier.outcome) == ("completed", "")
    assert len(purgatory) == 1
