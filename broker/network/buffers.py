"""Memory pool for requests that do not fit the shared receive buffer (Kafka's ``MemoryPool``).

Buffers are anonymous memory maps in power-of-two sizes, whose pages use no memory until they are
written. A request frame therefore counts against the pool's budget only as its bytes arrive, so a
client that announces 100 MB but sends ten bytes blocks no other client. Released buffers are
cached, because the page faults of a fresh buffer cost more than receiving data into it.
"""

import mmap
from collections import deque
from collections.abc import Callable
from typing import Final

from kavka.config.limits import RECEIVE_BUFFER_BYTES

# Also the smallest buffer size. It must cover all that the shared buffer can hold of a frame.
_FIRST_GRANT_BYTES: Final = RECEIVE_BUFFER_BYTES


class Allocation:
    """A buffer for one request frame of ``size`` bytes.

    ``granted`` is the number of bytes that may be received into the buffer so far. The pool raises
    that number as the request arrives.
    """

    __slots__ = ("buffer", "granted", "size")

    def __init__(self, buffer: mmap.mmap, size: int, granted: int) -> None:
        self.buffer = buffer
        self.size = size
        self.granted = granted


class BufferPool:
    """An allocator that limits the total memory of the large requests being received or handled.

    ``budget`` is the most bytes that those requests may fill together. ``cache_limit`` is the most
    bytes of unused buffers that are kept for reuse. The oldest incomplete request may exceed the
    budget, because otherwise all requests could wait for each other's memory forever.
    """

    def __init__(self, budget: int, cache_limit: int) -> None:
        self._budget = budget
        self._cache_limit = cache_limit
        self._cache: dict[int, list[mmap.mmap]] = {}  # by capacity
        self._incomplete: dict[Allocation, None] = {}  # oldest first
        self._waiters: deque[Callable[[], None]] = deque()
        self.granted_bytes = 0
        self.cached_bytes = 0

    @property
    def contended(self) -> bool:
        """Whether a connection is waiting for memory."""
        return bool(self._waiters)

    def allocate(self, size: int) -> Allocation | None:
        """Return a buffer for a frame of ``size`` bytes, or None if the budget is exhausted."""
        capacity = max(_FIRST_GRANT_BYTES, 1 << (size - 1).bit_length())
        cached = self._cache.get(capacity)
        if cached and self._within_budget(size):
            self.cached_bytes -= capacity
            allocation = Allocation(cached.pop(), size, size)  # its pages are resident already
        else:
            first = min(size, _FIRST_GRANT_BYTES)
            if self._incomplete and not self._within_budget(first):
                return None
            allocation = Allocation(mmap.mmap(-1, capacity), size, first)
        self._incomplete[allocation] = None
        self.granted_bytes += allocation.granted
        return allocation

    def extend(self, allocation: Allocation) -> bool:
        """Double the number of bytes that ``allocation`` may fill, up to its frame's size.

        Return False, and change nothing, if the pool's memory budget is exhausted.
        """
        more = min(allocation.granted, allocation.size - allocation.granted)
        if allocation is not next(iter(self._incomplete)) and not self._within_budget(more):
            return False
        allocation.granted += more
        self.granted_bytes += more
        return True

    def release(self, allocation: Allocation) -> None:
        """Free an allocation and cache its buffer. No view of the buffer may be used afterwards."""
        capacity = len(allocation.buffer)
        if self.cached_bytes + capacity <= self._cache_limit:
            self._cache.setdefault(capacity, []).append(allocation.buffer)
            self.cached_bytes += capacity
        self.discard(allocation)

    def mark_complete(self, allocation: Allocation) -> None:
        """Record that a frame has fully arrived, and that a request handler keeps its buffer.

        Call :meth:`release` or :meth:`discard` when the handler has finished with the buffer.
        """
        del self._incomplete[allocation]
        self._wake()

    def discard(self, allocation: Allocation) -> None:
        """Return an allocation's bytes to the pool's budget, without caching its buffer for reuse.

        Use this method instead of :meth:`release` when memoryviews of the buffer may still exist.
        """
        self._incomplete.pop(allocation, None)
        self.granted_bytes -= allocation.granted
        assert self.granted_bytes >= 0
        self._wake()

    def call_when_freed(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` once, as soon as an allocation that failed might succeed."""
        self._waiters.append(callback)

    def trim(self) -> None:
        """Drop half of the cached buffers. Called periodically, to free memory after a burst."""
        for capacity, cached in list(self._cache.items()):
            surplus = (len(cached) + 1) // 2
            del cached[:surplus]
            self.cached_bytes -= capacity * surplus
            if not cached:
                del self._cache[capacity]

    def _within_budget(self, more: int) -> bool:
        return self.granted_bytes + more <= self._budget

    def _wake(self) -> None:
        waiters, self._waiters = self._waiters, deque()
        for callback in waiters:
            callback()
