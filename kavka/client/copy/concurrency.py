"""The means to work on many partitions at once, in few round trips and with bounded memory."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

_WORKERS: Final = 100
_BUDGET_BYTES: Final = 8 << 20


async def for_each[T](items: Collection[T], work: Callable[[T], Awaitable[None]]) -> None:
    """Call ``work`` for all items, many at a time. An error cancels the other calls."""
    remaining = iter(items)

    async def worker() -> None:
        for item in remaining:
            await work(item)

    try:
        async with asyncio.TaskGroup() as workers:
            for _ in range(min(len(items), _WORKERS)):
                workers.create_task(worker())
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


def settle[T](future: "asyncio.Future[T]", result: T | Exception) -> None:
    """Complete a future with a value or an error, unless its caller has been cancelled."""
    if future.done():
        return
    if isinstance(result, Exception):
        future.set_exception(result)
    else:
        future.set_result(result)


class ReadBudget:
    """The memory for the records that are being read from one side, or are still in use.

    A task that keeps a read across an ``await`` holds its size, and meanwhile must not read from
    the same side again. Only the source's reads are kept, so tasks cannot wait for each other.
    """

    def __init__(self) -> None:
        self.limit = _BUDGET_BYTES
        self._used = 0
        self._turn = asyncio.Lock()
        self._freed = asyncio.Event()

    async def wait_for(self, size: int) -> None:
        """Wait until ``size`` more bytes fit. Any size fits into an unused budget."""
        async with self._turn:
            while self._used and self._used + size > self.limit:
                self._freed.clear()
                await self._freed.wait()

    @contextmanager
    def holding(self, size: int) -> Iterator[None]:
        """Count ``size`` bytes during the block."""
        self._used += size
        try:
            yield
        finally:
            self._used -= size
            self._freed.set()


class Batcher[K, T, V]:
    """A function for many keys, which concurrent tasks call together. It runs once at a time."""

    def __init__(self, function: Callable[[dict[K, T]], Awaitable[Mapping[K, V]]]) -> None:
        self._function = function
        self._waiting: dict[asyncio.Future[Mapping[K, V]], Mapping[K, T]] = {}
        self._running: asyncio.Task[None] | None = None

    async def __call__(self, arguments: Mapping[K, T]) -> dict[K, V]:
        """Return the results for some keys. Callers that share a key must agree on its argument."""
        future: asyncio.Future[Mapping[K, V]] = asyncio.get_running_loop().create_future()
        self._waiting[future] = arguments
        if self._running is None or self._running.done():
            self._running = asyncio.create_task(self._run())
        try:
            results = await future
        finally:
            self._waiting.pop(future, None)
        return {key: results[key] for key in arguments}

    async def _run(self) -> None:
        while self._waiting:
            calls, self._waiting = self._waiting, {}
            arguments = {key: value for each in calls.values() for key, value in each.items()}
            outcome: Mapping[K, V] | Exception
            try:
                outcome = await self._function(arguments)
            except Exception as error:
                outcome = error
            for future in calls:
                settle(future, outcome)
