"""The times at which a replica wrote its batches, as a few marks of time and offset.

A record's timestamp is the client's data, and says nothing about when its producer was active. The
marks say that by the broker's clock, at no cost for each append or producer.

A mark is a lower bound: the batches from its offset on were written at or after its time. So it
never keeps a producer longer than true timestamps would, and a lost mark cannot keep one forever.
"""

from typing import Final, NamedTuple

from kavka.protocol.records.record import INT64_MAX

MARKS_PER_EXPIRATION: Final = 16
"""The number of marks within ``producer.id.expiration.ms``.

A batch's time is known to within this fraction of the expiration time.
"""


class _Mark(NamedTuple):
    time_ms: int
    offset: int


class WriteTimes:
    """The marks of one log."""

    __slots__ = ("_marks",)

    def __init__(self) -> None:
        self._marks: list[_Mark] = []

    def mark(self, time_ms: int, offset: int) -> None:
        """Note that the log ended at ``offset`` at that time. Add the marks in order of offset."""
        # An earlier mark with a later time is from before the clock was set back.
        earlier = [
            _Mark(min(each.time_ms, time_ms), each.offset)
            for each in self._marks
            if each.offset < offset
        ]
        self._marks = [*earlier, _Mark(time_ms, offset)]

    def first_offset_after(self, time_ms: int) -> int:
        """Return the offset from which all batches are known to be written after ``time_ms``."""
        later = (each.offset for each in self._marks if each.time_ms > time_ms)
        return min(later, default=INT64_MAX)

    def forget_until(self, time_ms: int) -> None:
        """Drop the marks up to ``time_ms``."""
        self._marks = [each for each in self._marks if each.time_ms > time_ms]

    def forget_below(self, offset: int) -> None:
        """Forget when the batches below ``offset`` were written."""
        self._marks = [_Mark(each.time_ms, max(each.offset, offset)) for each in self._marks]

    def truncate_to(self, offset: int) -> None:
        """Apply a truncation, after which the offsets from ``offset`` are written again."""
        self._marks = [_Mark(each.time_ms, min(each.offset, offset)) for each in self._marks]

    def __len__(self) -> int:
        return len(self._marks)
