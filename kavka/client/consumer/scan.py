"""Incremental forward and backward scans of one partition.

A Fetch request can only read forward. A backward scan therefore fetches a window of offsets just
below the offsets already fetched, and reverses the window's batches. A window is extended to the
start of its first batch, so that no batch is decoded twice. Each window is sized to fit into one
fetch. It keeps growing across offsets without records, because compaction can leave very long gaps.
If a window turns out to hold too much data, the scan discards it undecoded and tries a smaller one.
"""

import math
from abc import ABC, abstractmethod
from collections import deque
from typing import Final, NamedTuple

from kavka.client.consumer.batches import Batch, Fetched
from kavka.client.consumer.fetcher import FETCH_BYTES, room_for_batch, whole_batches
from kavka.client.consumer.found import FoundRecord
from kavka.protocol.topics import TopicPartition

_WINDOW: Final = 100  # offsets
_GROWTH_MAX: Final = 16
_WINDOW_VARIATION: Final = 1.05  # a fetch that ends before its window does needs a second one


class Scan(ABC):
    """A search through the offsets of one partition from ``low`` up to, not including, ``high``.

    Offsets pass through three stages: they are fetched into ``batches``, the caller decodes those
    and puts the matches into ``found``, and then takes the matches from there.
    """

    def __init__(self, tp: TopicPartition, low: int, high: int) -> None:
        self.tp = tp
        self.low = low  # low and high enclose the offsets that are not in ``batches`` yet
        self.high = high
        self.position = low  # offset of the next fetch
        self.batches: deque[Batch] = deque()
        self.found: deque[FoundRecord] = deque()
        self.found_in: list[Batch] = []  # the batches that were decoded to fill ``found``
        self.unreadable: list[int] = []  # offsets of the records that could not be judged
        self._batch_bytes = 0  # the likely size of the batch at ``position``

    @property
    def can_fetch(self) -> bool:
        """Whether offsets remain to be fetched."""
        return self.low < self.high

    @property
    def has_room(self) -> bool:
        """Whether ``batches`` holds the data of at most one fetch."""
        return not self.batches or self.batches[0].data is self.batches[-1].data

    @property
    def undecoded(self) -> int:
        """The number of offsets that ``batches`` spans."""
        if not self.batches:
            return 0
        first, last = self.batches[0], self.batches[-1]
        return max(first.stop, last.stop) - min(first.start, last.start)

    @property
    def done(self) -> bool:
        """Whether all offsets have been read and the caller has taken all matching records."""
        return not (self.found or self.batches or self.low < self.high)

    @property
    @abstractmethod
    def next(self) -> int:
        """The offset from which the search continues when the next page of results is requested."""

    @property
    @abstractmethod
    def ahead(self) -> range:
        """The offsets from :attr:`next` to the end of the scan."""

    @property
    def remaining(self) -> int:
        """The number of offsets in :attr:`ahead`."""
        return len(self.ahead)

    def fetch_size(self, limit: int) -> int:
        """Return the size for the next fetch: at most ``limit``, unless one batch is larger."""
        one_batch = min(room_for_batch(self._batch_bytes), FETCH_BYTES)  # its length may be corrupt
        return max(whole_batches(limit, self._batch_bytes), one_batch)

    def rewind(self) -> None:
        """Return the offsets from :attr:`next` on to ``batches``, for the next page to decode."""
        parts = [batch.within(self.ahead) for batch in self.found_in]
        self.batches.extendleft(part for part in reversed(parts) if part is not None)
        self.found.clear()
        self.found_in = []
        self.unreadable = []

    @abstractmethod
    def continued_as(self, fresh: "Scan") -> "Scan":
        """Return this scan, set to cover the offsets of ``fresh``, or ``fresh`` if it cannot."""

    @abstractmethod
    def add(self, fetched: Fetched, fetch_bytes: int) -> None:
        """Add the result of a fetch from :attr:`position` up to :attr:`high`.

        ``fetch_bytes`` is the size limit of the next fetch.
        """

    @abstractmethod
    def abort(self) -> None:
        """Stop fetching, after an error in the partition."""


class ForwardScan(Scan):
    """Ascending scan."""

    @property
    def next(self) -> int:
        if self.found:
            return self.found[0].offset
        return self.batches[0].start if self.batches else self.low

    @property
    def ahead(self) -> range:
        return range(self.next, self.high)

    def continued_as(self, fresh: Scan) -> Scan:
        has_lost_offsets = self.next < fresh.low or fresh.high < self.high
        if has_lost_offsets:
            return fresh
        self.high = fresh.high
        return self

    def add(self, fetched: Fetched, fetch_bytes: int) -> None:
        self._batch_bytes = fetched.next_batch_bytes
        self.batches += fetched.batches
        self.low = self.position = fetched.next_offset

    def abort(self) -> None:
        self.low = self.high


class _Average(NamedTuple):
    """The extent of an average batch."""

    offsets: float  # with the unused ones around it
    size: float


class BackwardScan(Scan):
    """Descending scan."""

    def __init__(self, tp: TopicPartition, low: int, high: int) -> None:
        super().__init__(tp, low, high)
        self._average: _Average | None = None  # in the window of the last fetch
        self._begin(_WINDOW)

    def _begin(self, window: int) -> None:
        self._start = self.position = max(self.low, self.high - max(window, 1))
        self._pending: list[Batch] = []
        self._bytes = 0

    @property
    def next(self) -> int:
        if self.found:
            return self.found[0].offset + 1
        return self.batches[0].stop if self.batches else self.high

    @property
    def ahead(self) -> range:
        return range(self.low, self.next)

    def fetch_size(self, limit: int) -> int:
        size = super().fetch_size(limit)
        if self._average is None or not self.can_fetch:
            return size
        # A broker reads on beyond the window, into the batches that the scan already has.
        count = math.ceil((self.high - self.position) / self._average.offsets)
        return min(size, int(count * self._average.size * _WINDOW_VARIATION))

    def continued_as(self, fresh: Scan) -> Scan:
        has_same_offsets = self.low == fresh.low and self.next <= fresh.high
        return self if has_same_offsets else fresh

    def add(self, fetched: Fetched, fetch_bytes: int) -> None:
        self._pending += fetched.batches
        self._bytes += sum(each.size for each in fetched.batches)
        self.position = fetched.next_offset
        self._average = self._average_batch()
        is_inside_window = self.position < self.high
        if is_inside_window:
            self._batch_bytes = fetched.next_batch_bytes
        elif self._pending:
            self._batch_bytes = self._pending[0].size
        window = self.high - self._start
        if not is_inside_window:
            if self._pending:
                first = self._pending[0]
                first.start = max(self.low, first.base)
                self._start = min(self._start, first.start)
            self.batches += reversed(self._pending)
            window, self.high = self.high - self._start, self._start
            # Leave room for a window that has more bytes per offset than this one.
            self._begin(int(window * min(_GROWTH_MAX, 0.8 * fetch_bytes / max(self._bytes, 1))))
        elif self._bytes > 2 * fetch_bytes and window > 1:
            self._begin(min(window // 4, self.high - self.position))

    def _average_batch(self) -> _Average | None:
        if not self._pending:
            return None
        offsets = self.position - min(self._start, self._pending[0].base)
        return _Average(offsets / len(self._pending), self._bytes / len(self._pending))

    def abort(self) -> None:
        self.high = self.low
