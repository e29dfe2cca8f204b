"""The ordered segments of a log. Kafka's ``LogSegments``."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import overload

from kavka.storage.integrity.survey import Damage
from kavka.storage.log.segment import Segment


class Segments(Sequence[Segment]):
    """The segments of a log, in order of base offset.

    A loaded log has at least one segment, and the last is the active segment. ``size`` is the total
    bytes of records in all segments. Code that appends to a segment must also update ``size``.
    """

    __slots__ = ("_bases", "_on_damage", "_segments", "size")

    def __init__(self, segments: Iterable[Segment]) -> None:
        self._segments = sorted(segments, key=lambda segment: segment.base_offset)
        self._bases = [segment.base_offset for segment in self._segments]
        self.size = 0
        self.recount()
        self.watch(None)

    def watch(self, on_damage: Callable[[str, Damage], None] | None) -> None:
        """Set the callback for damage that is found in any segment, now or later."""
        self._on_damage = on_damage
        self._link(0, len(self))

    def _link(self, start: int, end: int) -> None:
        for index in range(max(start, 0), end):
            segment = self._segments[index]
            segment.next_base = self._bases[index + 1] if index + 1 < len(self) else None
            segment.on_damage = self._on_damage

    def recount(self) -> None:
        """Recompute ``size``."""
        self.size = sum(segment.size for segment in self._segments)

    @overload
    def __getitem__(self, index: int) -> Segment: ...
    @overload
    def __getitem__(self, index: slice) -> list[Segment]: ...
    def __getitem__(self, index: int | slice) -> Segment | list[Segment]:
        return self._segments[index]

    def __len__(self) -> int:
        return len(self._segments)

    def __iter__(self) -> Iterator[Segment]:
        return iter(self._segments)

    @property
    def first(self) -> Segment:
        return self._segments[0]

    @property
    def first_on_disk(self) -> int:
        """The log start offset implied by the segment file names; 0 if there is no file yet."""
        first = self._segments[0]
        return first.base_offset if first.exists else 0

    @property
    def last(self) -> Segment:
        return self._segments[-1]

    def floor(self, offset: int) -> Segment:
        """Return the segment whose offset range includes ``offset``.

        If ``offset`` is below all segments, return the first segment.
        """
        return self._segments[max(0, bisect_right(self._bases, offset) - 1)]

    def after(self, segment: Segment) -> Segment | None:
        """Return the next segment, or None."""
        index = bisect_right(self._bases, segment.base_offset)
        return self._segments[index] if index < len(self._segments) else None

    def before(self, segment: Segment) -> Segment:
        """Return the segment before ``segment``, or ``segment`` itself if it is the first."""
        return self._segments[max(0, bisect_left(self._bases, segment.base_offset) - 1)]

    def reaching(self, offset: int) -> list[Segment]:
        """Return the segments that may contain records at or past ``offset``."""
        return self._segments[max(0, bisect_right(self._bases, offset) - 1) :]

    def add(self, segment: Segment) -> None:
        """Append a new segment."""
        assert not self._bases or segment.base_offset > self._bases[-1]
        self._splice(len(self), len(self), segment)

    def remove_first(self) -> None:
        """Remove the oldest segment."""
        self._splice(0, 1)

    def position_of(self, run: Sequence[Segment]) -> int | None:
        """Return the index in this sequence at which a run of consecutive segments starts.

        Returns None if any segment of ``run`` is missing, or if the segments are not consecutive.
        """
        start = bisect_left(self._bases, run[0].base_offset)
        return start if self._segments[start : start + len(run)] == list(run) else None

    def replace(self, run: Sequence[Segment], new: Segment) -> None:
        """Replace the consecutive segments ``run`` with ``new``, the result of compacting them."""
        start = self.position_of(run)
        assert start is not None
        assert new.base_offset == run[0].base_offset
        self._splice(start, start + len(run), new)

    def remove_from(self, offset: int) -> None:
        """Remove all segments that start at or past ``offset``."""
        self._splice(bisect_left(self._bases, offset), len(self))

    def _splice(self, start: int, end: int, *new: Segment) -> None:
        """Replace the segments from index ``start`` up to ``end`` with ``new``."""
        for segment in self._segments[start:end]:
            self.size -= segment.size
            segment.on_damage = None  # a task may still read it after its file is deleted
        self._segments[start:end] = new
        self._bases[start:end] = [segment.base_offset for segment in new]
        self.size += sum(segment.size for segment in new)
        self._link(start - 1, start + len(new))
