"""The state of one replica's repair, with every rule that changes it. No I/O."""

from typing import Final

from kavka.replication.partitions.isr import NEVER

_NO_TRANSACTIONS: Final = frozenset[int]()
_NOTHING_LACKING: Final = frozenset[tuple[int, int]]()


class RepairState:
    """The repair that a replica needs, and how it is going. Other modules only report events."""

    __slots__ = (
        "_failure",
        "_is_first_copy",
        "_is_hopeless",
        "_lacking",
        "_missing_markers",
        "_replace_from",
        "_served_at",
        "_sought_markers",
    )

    def __init__(self) -> None:
        self._replace_from: int | None = None
        self._is_first_copy = False
        # Transactions are named by their first offsets. If one is still open after the log was
        # replaced for it, no replica has its marker.
        self._missing_markers = _NO_TRANSACTIONS
        self._sought_markers = _NO_TRANSACTIONS
        self._failure = ""
        self._is_hopeless = False
        self._lacking = _NOTHING_LACKING  # broker ids and offsets
        self._served_at = NEVER

    @property
    def replace_from(self) -> int | None:
        """The offset at which the copy starts, if the log is outdated."""
        return self._replace_from

    @property
    def is_outdated(self) -> bool:
        """Whether the log must be replaced with a peer's."""
        return self._replace_from is not None

    @property
    def is_copying(self) -> bool:
        """Whether the replica is copying a whole log, and that is not known to fail."""
        return (self._is_first_copy or self.is_outdated) and not self._failure

    @property
    def lacks_markers(self) -> bool:
        """Whether the log has open transactions that only a replacement can end."""
        return bool(self._missing_markers)

    @property
    def failure(self) -> str:
        """The reason why the log has not been repaired or replaced in good time, or nothing."""
        return self._failure

    @property
    def is_hopeless(self) -> bool:
        """Whether every other replica lacks the damaged batches too."""
        return self._is_hopeless

    @property
    def served_at(self) -> float:
        """The monotonic time at which another replica last read from this one for a repair."""
        return self._served_at

    def is_lacking(self, broker_id: int, offset: int) -> bool:
        """Return whether another replica has told this repair that it lacks the batch there."""
        return (broker_id, offset) in self._lacking

    def note_lacking(self, broker_id: int, offset: int) -> None:
        """Record another replica's answer that its batch at ``offset`` is damaged or deleted."""
        self._lacking |= {(broker_id, offset)}

    def note_missing_markers(self, transactions: frozenset[int]) -> None:
        """Record the transactions that the leader has ended, but that would stay open here."""
        self._missing_markers = transactions - self._sought_markers

    def begin_first_copy(self) -> None:
        """Record that the log is empty, while the leader has committed records."""
        self._is_first_copy = True

    def note_caught_up(self) -> None:
        """Record that the log has all committed records."""
        self._is_first_copy = False

    def begin_replacement(self, start: int) -> None:
        """Record that the leader's log cannot continue this one."""
        self._replace_from = start

    def cancel_replacement(self) -> None:
        """Keep the log, because this replica leads now, or a new leader's log continues it."""
        self._replace_from = None

    def complete_replacement(self, *, is_from_leader: bool) -> None:
        """Record that a peer's log has replaced this one."""
        self._replace_from = None
        if is_from_leader:
            self._sought_markers |= self._missing_markers
        self._missing_markers = _NO_TRANSACTIONS

    def note_failure(self, reason: str, *, is_hopeless: bool) -> None:
        """Record why the repair is overdue."""
        self._failure = reason
        self._is_hopeless = is_hopeless

    def clear_failure(self) -> None:
        """Record that the replica no longer needs a repair."""
        self._failure = ""
        self._is_hopeless = False
        self._lacking = _NOTHING_LACKING

    def note_served(self, now: float) -> None:
        """Record a read for another replica's repair."""
        self._served_at = now
