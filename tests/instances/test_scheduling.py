"""Operations scheduled for the maintenance window."""

from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from kavka.management.instances.instance import PendingOperation
from kavka.management.instances.scheduling import (
    begin_planned,
    in_maintenance_window,
    with_operation_started,
)
from kavka.management.instances.states import Operation, State
from tests.instances.samples import instance


@pytest.mark.parametrize(
    ("window", "inside", "outside"),
    [
        (("02:00", "06:00"), ("02:00", "05:59"), ("01:59", "06:00")),
        (("22:00", "02:00"), ("22:00", "23:59", "00:00", "01:59"), ("02:00", "21:59")),
    ],
)
def test_a_maintenance_window_may_span_midnight(
    window: tuple[str, str], inside: tuple[str, ...], outside: tuple[str, ...]
) -> None:
    found = replace(instance(State.RUNNING), maintain_begin=window[0], maintain_end=window[1])
    for texts, expected in ((inside, True), (outside, False)):
        for text in texts:
            moment = datetime.strptime(text, "%H:%M").replace(tzinfo=UTC)
            assert in_maintenance_window(found, moment) == expected, text


def test_a_scheduled_operation_starts_only_if_the_state_allows_it() -> None:
    work = PendingOperation(operation=Operation.RESTART, person="me", began_ms=1)
    ready = begin_planned(replace(instance(State.RUNNING), planned=work))
    assert (ready.state, ready.planned) == (State.RESTARTING, None)
    assert ready.work is not None
    frozen = begin_planned(replace(instance(State.FROZEN), planned=work))
    assert (frozen.state, frozen.planned, frozen.work) == (State.FROZEN, None, None)
    assert "FROZEN" in (frozen.past[0].error or "")


@pytest.mark.parametrize("operation", [Operation.FREEZE, Operation.EXTEND])
def test_scheduled_and_running_operations_do_not_interfere(operation: Operation) -> None:
    plan = PendingOperation(operation=Operation.RESTART, person="me", began_ms=1)
    busy = with_operation_started(
        replace(instance(State.RUNNING), planned=plan), replace(plan, operation=operation)
    )
    assert busy.planned == plan
    assert begin_planned(busy) == busy
