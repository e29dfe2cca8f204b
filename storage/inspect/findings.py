"""The findings of ``kavka check``. Each is printed as one line."""

from collections.abc import Callable
from typing import NamedTuple


class Finding(NamedTuple):
    """A problem or an informational note that ``kavka check`` reports.

    A problem is anything that would make a broker fail, lose records, or repair a directory that
    was shut down cleanly. Notes are not included in the count of problems.
    """

    file: str  # relative to the log directory
    offset: int | None  # of the record or batch, if any
    what: str
    problem: bool = True
    lost: range = range(0)  # the offsets of the records that it costs

    def __str__(self) -> str:
        where = self.file if self.offset is None else f"{self.file} offset {self.offset}"
        return f"{where}: {self.what}"


class CheckReport:
    """The totals of a check. Each finding is passed to a callback as it is reported."""

    __slots__ = (
        "_on_finding",
        "batches",
        "bytes",
        "has_lost_records",
        "partitions",
        "problems",
        "segments",
    )

    def __init__(self, on_finding: Callable[[Finding], None]) -> None:
        self._on_finding = on_finding
        self.partitions = 0
        self.segments = 0
        self.batches = 0
        self.bytes = 0
        self.problems = 0
        self.has_lost_records = False  # some are damaged or missing

    def problem(self, file: str, offset: int | None, what: str, lost: range = range(0)) -> None:
        """Report a problem."""
        self.problems += 1
        self._on_finding(Finding(file, offset, what, True, lost))

    def loss(self, file: str, offset: int, what: str, lost: range) -> None:
        """Report damaged or missing records."""
        self.has_lost_records = True
        self.problem(file, offset, what, lost)

    def note(self, file: str, offset: int | None, what: str, lost: range = range(0)) -> None:
        """Report an informational note."""
        self._on_finding(Finding(file, offset, what, False, lost))
