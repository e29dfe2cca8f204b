"""The running and finished operations of all instances on this host."""

import re
from datetime import datetime
from typing import Final, NamedTuple

from kavka.management.instances.home import JOURNAL, Home
from kavka.management.instances.instance import HISTORY_MAX
from kavka.management.instances.states import Operation

_DELETION: Final = re.compile(rf"^(\S+) (.+) (\S+) {Operation.DELETE}$", re.MULTILINE)


class OperationRecord(NamedTuple):
    """An operation on the instance with the ID ``instance``. Times are Unix timestamps in ms."""

    instance: str
    operation: Operation
    person: str
    began_ms: int
    ended_ms: int | None = None  # None while the operation runs
    error: str | None = None


def operations_of(home: Home) -> list[OperationRecord]:
    """Return the recent operations on all instances, including deleted ones. *Blocks*."""
    found = []
    instances = home.all()
    for instance in instances:
        if (work := instance.work) is not None:
            found.append(OperationRecord(instance.id, work.operation, work.person, work.began_ms))
        found += (
            OperationRecord(instance.id, e.operation, e.person, e.began_ms, e.ended_ms, e.error)
            for e in instance.past
        )
    created = {each.id: each.created_ms for each in instances}
    # Skip the journal entry if the instance still exists, because the loop above has already
    # reported that deletion. Journal times are rounded down to seconds, hence the 999 ms.
    deleted = [e for e in _deletions(home) if e.began_ms + 999 < created.get(e.instance, 1 << 63)]
    return found + deleted[-HISTORY_MAX:]


def _deletions(home: Home) -> list[OperationRecord]:
    """Return the instance deletions that are logged in the journal file in ``home``.

    The journal's times are rounded down to whole seconds.
    """
    try:
        text = (home.path / JOURNAL).read_text("utf-8", "replace")
    except FileNotFoundError:
        return []
    found = []
    for time, user, instance in _DELETION.findall(text):
        ms = int(datetime.fromisoformat(time).timestamp()) * 1000
        found.append(OperationRecord(instance, Operation.DELETE, user.strip('"'), ms, ms))
    return found
