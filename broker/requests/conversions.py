"""The choice of where records are decompressed and converted: on the event loop or in a thread.

A trip to a thread costs several times as much as a small batch. Small jobs therefore run on the
event loop, within one budget per iteration, and the other jobs of a request share a trip.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from time import sleep
from typing import Final

from kavka.config.limits import CONCURRENT_CONVERSIONS_MAX
from kavka.protocol.records.budget import Budget, OverBudget, Slice

INLINE_BYTES_MAX: Final = 192 * 1024  # per iteration of the event loop; about 2 ms
TRIP_SECONDS: Final = 0.02  # after which other requests get the thread

# Codecs release the GIL too briefly for the event loop to take it, and each release restarts the
# interpreter's switch interval. A thread with many jobs therefore sleeps between them.
_SLICE_SECONDS: Final = 0.0005
_SLEEP_SECONDS: Final = 0.00001


class Conversions:
    """The budget of a broker's event loop for conversions, and the threads for the rest.

    Few run at the same time, because each may decompress a whole batch into memory.
    """

    def __init__(self) -> None:
        self._slots = asyncio.Semaphore(CONCURRENT_CONVERSIONS_MAX)
        self._in_threads = 0
        self._budget: Budget | None = None  # None until this iteration spends some of it

    def new_slice(self) -> Slice:
        """Return a request's own budget for parsing the batches that need no conversion."""
        return Slice(self._in_threads > 0)

    def try_inline[*Arguments, T](
        self, convert: Callable[[*Arguments, Budget], T], *arguments: *Arguments
    ) -> T | None:
        """Call ``convert`` with the arguments and the budget. Return None if it needs a thread."""
        try:
            return self.with_budget(convert, *arguments)
        except OverBudget:
            return None

    def with_budget[*Arguments, T](
        self, work: Callable[[*Arguments, Budget], T], *arguments: *Arguments
    ) -> T:
        """Call ``work`` with the arguments and what is left of this iteration's budget."""
        if self._in_threads:
            # Each call of a codec would hand the GIL to the thread, and wait for it.
            return work(*arguments, Budget(0))
        if self._budget is not None:
            return work(*arguments, self._budget)
        budget = Budget(INLINE_BYTES_MAX)
        try:
            return work(*arguments, budget)
        finally:
            if budget.left < INLINE_BYTES_MAX:  # work that is free does not cost a callback
                self._budget = budget
                asyncio.get_running_loop().call_soon(self._end_iteration)

    def _end_iteration(self) -> None:
        self._budget = None

    async def run[T](self, convert: Callable[[], T]) -> T:
        """Wait for a free slot, call ``convert`` in a thread, and return its result."""
        async with self._slots:
            self._in_threads += 1
            try:
                return await asyncio.get_running_loop().run_in_executor(None, convert)
            finally:
                self._in_threads -= 1


async def share_trips[T](
    run: Callable[[Callable[[], None]], Awaitable[None]],
    jobs: Iterable[Callable[[], T]],
    now: Callable[[], float],
) -> list[T]:
    """Call the jobs in order, in a thread of ``run``, and return their results.

    One trip does all jobs, unless they take more than ``TRIP_SECONDS``.
    """
    waiting = deque(jobs)
    results: list[T] = []

    def trip() -> None:
        began = slice_began = now()
        while True:
            results.append(waiting.popleft()())
            ended = now()
            if not waiting or ended - began >= TRIP_SECONDS:
                return
            if ended - slice_began >= _SLICE_SECONDS:
                sleep(_SLEEP_SECONDS)
                slice_began = now()

    while waiting:
        await run(trip)
    return results
