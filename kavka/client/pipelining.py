"""Pipelining of requests, and the amount of work that one round trip carries.

One item per round trip is slow on a long link. Everything at once times out on a narrow link or a
slow broker, and holds up the connection's other requests. So the amount follows the measured time.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import Final

LARGE_RESPONSES_MAX: Final = 16
"""The limit on concurrent calls whose responses can each take a megabyte."""

_GROWTH_MAX: Final = 4
_CALLS_MIN: Final = 8
_CALLS_MAX: Final = 100
_CALLS_SECONDS: Final = 5.0  # a call can take several round trips
_TRANSFER_SECONDS: Final = 2.0


class Window:
    """The number of bytes or calls per step. It starts small, and aims at steps of ``seconds``."""

    def __init__(self, smallest: int, largest: int, seconds: float = _TRANSFER_SECONDS) -> None:
        self._smallest = min(smallest, largest)
        self._largest = largest
        self._seconds = seconds
        self.size = self._smallest

    def adapt(self, elapsed: float) -> None:
        """Resize the window after a step that filled it and took ``elapsed`` seconds."""
        factor = self._seconds / max(elapsed, self._seconds / _GROWTH_MAX)
        self.size = max(self._smallest, min(int(self.size * factor), self._largest))


async def pipelined[T, R](
    call: Callable[[T], Awaitable[R]], items: Iterable[T], at_most: int = _CALLS_MAX
) -> AsyncIterator[tuple[T, R]]:
    """Yield each item with the result of ``call(item)``, in order, making several calls at once.

    An error is raised in its item's place. The calls that were started with it have ended by then,
    and no more follow. Changes that must stop at the first failure therefore need a plain loop.
    """
    now = asyncio.get_running_loop().time
    window = Window(_CALLS_MIN, at_most, _CALLS_SECONDS)
    remaining = iter(items)
    while step := list(islice(remaining, window.size)):
        started = now()
        calls = [asyncio.ensure_future(call(item)) for item in step]
        await asyncio.gather(*calls, return_exceptions=True)
        window.adapt(now() - started)
        for item, ended in zip(step, calls, strict=True):
            yield item, ended.result()


async def read_in_pages[T, R](
    read: Callable[[list[T]], Awaitable[Mapping[T, R]]], keys: Sequence[T], page_size: int
) -> dict[T, R]:
    """Call ``read`` for pipelined pages of ``keys``, and merge the results in order."""
    pages = (list(keys[at : at + page_size]) for at in range(0, len(keys), page_size))
    results: dict[T, R] = {}
    async for _, found in pipelined(read, pages, LARGE_RESPONSES_MAX):
        results.update(found)
    return results
