"""The start and end of instance operations, which run at once or in the maintenance window."""

import time
from datetime import datetime
from typing import Final

from msgspec.structs import replace

from kavka.management.instances.errors import InvalidInstanceState
from kavka.management.instances.instance import (
    HISTORY_MAX,
    FinishedOperation,
    Instance,
    PendingOperation,
)
from kavka.management.instances.states import TRANSITIONS, Operation, check
from kavka.runtime.texts import tr

_MS: Final = 1000


def now_ms() -> int:
    """Return the Unix time in ms, the unit of all stored timestamps."""
    return int(time.time() * _MS)


def require_idle(now: Instance, operation: Operation) -> None:
    """Raise InvalidInstanceState unless the operation can start now."""
    check(operation, now.name, now.state)
    if now.work is not None:
        raise InvalidInstanceState(
            tr(
                "%(name)s is busy: %(operation)s is still in progress",
                name=now.name,
                operation=now.work.operation,
            )
        )


def with_operation_started(now: Instance, work: PendingOperation) -> Instance:
    """Return a copy of the instance in which the operation ``work`` is in progress.

    Raises InvalidInstanceState.
    """
    require_idle(now, work.operation)
    state = TRANSITIONS[work.operation].during
    assert state is not None, work.operation
    return replace(now, work=work, failed=None, state=state, error=None)


def with_operation_finished(now: Instance, work: PendingOperation, error: str | None) -> Instance:
    """Return a copy of the instance in which the operation ``work`` is recorded as finished.

    The ``state`` field is not updated; the caller must set it.
    """
    past = FinishedOperation(
        operation=work.operation,
        person=work.person,
        began_ms=work.began_ms,
        ended_ms=now_ms(),
        error=error,
    )
    return replace(now, work=None, error=error, past=[past, *now.past][:HISTORY_MAX])


def in_maintenance_window(instance: Instance, moment: datetime) -> bool:
    """Return whether a UTC time is in the maintenance window, which may span midnight."""
    begin, end, now = instance.maintain_begin, instance.maintain_end, f"{moment:%H:%M}"
    return begin <= now < end if begin < end else now >= begin or now < end


def begin_planned(now: Instance) -> Instance:
    """Return a copy of the instance in which the scheduled operation has started.

    If the instance's state no longer allows the operation, the copy records the operation as failed
    instead.
    """
    if now.planned is None or now.work is not None:  # cancelled, or another one is running
        return now
    work = replace(now.planned, began_ms=now_ms())
    now = replace(now, planned=None)
    try:
        return with_operation_started(now, work)
    except InvalidInstanceState as error:
        return replace(with_operation_finished(now, work, str(error)), error=now.error)
