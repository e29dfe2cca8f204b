"""Repeated requests to leave a consumer group or a share group.

The retry of a leave that timed out finds no member, which its client takes for success. A failover
could still bring the member back, and its partitions would idle until its session timeout.
"""

from collections.abc import Callable
from typing import Final

from kavka.broker.coordination.journal import Journal
from kavka.broker.groups.consumer.messages import HeartbeatOutcome
from kavka.broker.groups.registry import GroupRegistry
from kavka.protocol.errors import ErrorCode

_ABSENT: Final = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.GROUP_ID_NOT_FOUND)


def confirming_absence(
    registry: GroupRegistry,
    journal: Journal,
    group_id: str,
    done: Callable[[HeartbeatOutcome], None],
) -> Callable[[HeartbeatOutcome], None]:
    """Wrap ``done``, so that it hears of a missing member only once the log is replicated."""

    def confirm(outcome: HeartbeatOutcome) -> None:
        def respond(error: ErrorCode) -> None:
            done(HeartbeatOutcome(error) if error else outcome)

        if outcome.error in _ABSENT:
            journal.confirm(registry.partition_of(group_id), respond)
        else:
            done(outcome)

    return confirm
