"""A cache of open segment files, which bounds the number of file descriptors.

A segment opens its file on first use and registers here. Above the limit, a segment that was not
used recently is closed, chosen by the clock (second-chance) algorithm. Responses that are being
sent hold their own reference to the file, so eviction never interrupts them.

The kernel can forget the write error of a closed file. A segment that is evicted with unsynced
writes therefore *pins* its file, which takes no descriptor, until a flush has synced it.

A log has dozens of rolled segments, which are seldom read twice. Once they are synced, only the
few that were opened last stay open, so that the descriptors follow the number of partitions.
"""

from collections import OrderedDict
from threading import Lock
from typing import Final, Protocol

from kavka.runtime import platform

_MIN_OPEN: Final = 64
_MAX_OPEN: Final = 16_384
ROLLED_OPEN_MAX: Final = 128


class ClosableSegment(Protocol):
    """An entry of the cache: a segment, or a test double."""

    in_use: bool  # set by the segment whenever it uses its file

    def close_file(self) -> None:
        """Close the file and its mapping. They are reopened on demand."""

    @property
    def is_open(self) -> bool:
        """Whether the file is open."""


class RolledSegment(ClosableSegment, Protocol):
    """An entry of the cache that was rolled and synced."""

    def drop_file(self) -> bool:
        """Let go of the file unless the segment is written again; return whether it did."""


def descriptor_budget() -> int:
    """Return the maximum number of open segments: a quarter of the process's descriptor limit.

    An active segment holds two descriptors, for its file and its memory mapping. Segments therefore
    use at most half of the limit, which leaves the other half for network connections.
    """
    limit = platform.open_file_limit()
    if limit is None:
        return _MAX_OPEN
    return max(_MIN_OPEN, min(_MAX_OPEN, limit // 4))


class OpenFiles:
    """The segments with open files, across all logs of a broker.

    This class has a lock, because several threads load logs at startup. The lock is taken only to
    register or remove a segment.
    """

    __slots__ = ("_lock", "_ring", "_rolled", "has_evicted", "limit")

    def __init__(self, limit: int | None = None) -> None:
        self.limit = descriptor_budget() if limit is None else limit
        self._ring: OrderedDict[ClosableSegment, None] = OrderedDict()
        self._rolled: OrderedDict[RolledSegment, None] = OrderedDict()
        self._lock = Lock()
        self.has_evicted = False  # log maintenance then flushes the closed files, and clears this

    def opened(self, segment: ClosableSegment) -> None:
        """Register a segment that has opened its file, evicting others if the cache is full."""
        with self._lock:
            ring = self._ring
            if segment in ring:
                return
            # Two rounds are enough, because the first one clears every ``in_use`` flag.
            for _ in range(2 * len(ring)):
                if len(ring) < self.limit:
                    break
                candidate, _none = ring.popitem(last=False)
                if candidate.in_use and candidate.is_open:
                    candidate.in_use = False
                    ring[candidate] = None
                elif candidate.is_open:
                    self.has_evicted = True
                    candidate.close_file()
            ring[segment] = None

    def rolled(self, segment: RolledSegment) -> None:
        """Register an open segment as rolled and synced, and close the oldest of too many."""
        with self._lock:
            self._rolled[segment] = None
            if len(self._rolled) > ROLLED_OPEN_MAX:
                oldest, _none = self._rolled.popitem(last=False)
                if oldest.drop_file():
                    self._ring.pop(oldest, None)

    def closed(self, segment: RolledSegment) -> None:
        """Remove a segment that has been released."""
        with self._lock:
            self._ring.pop(segment, None)
            self._rolled.pop(segment, None)

    def __len__(self) -> int:
        return len(self._ring)
