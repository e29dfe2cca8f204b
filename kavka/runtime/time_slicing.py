"""Helpers that run long work on the event loop in short slices, so that other work can run too."""

import asyncio
import heapq
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Generator,
    Iterable,
    Iterator,
    Sequence,
)
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

type SlicedWork[T] = Generator[None, None, T]
"""Long work written as a generator, so that it can be paused to let the event loop run.

The generator yields wherever a pause is allowed, and returns the result of the work.
"""

SLICE_SECONDS: Final = 0.0005
"""The time for which long work may run before it is paused to let the event loop run.

The work can take longer, because it can be paused only where it yields.
"""

_UNTIMED: Final = 5  # steps at the start of a slice that run without reading the clock
_SORTED_PER_STEP: Final = 500

_PAUSE_PER_STEP: Final = 10  # so long work keeps about a tenth of the time
_SHORT_SECONDS: Final = 0.05  # enough for most console pages
_PRIORITY_SECONDS: Final = 1.0  # work that takes longer is probably waiting, and needs no CPU

_with_priority: dict[object, float] = {}  # start times, the newest last
_own_priority: ContextVar[object] = ContextVar("own_priority", default=None)


async def iterate_in_slices[T](items: Iterable[T], at_once: int = 20) -> AsyncIterator[T]:
    """Iterate over a snapshot of ``items``, yielding to the event loop every ``at_once`` items."""
    for number, item in enumerate([*items]):
        if number and number % at_once == 0:
            await asyncio.sleep(0)
        yield item


async def iterate_timed[T](
    items: Iterable[T], now: Callable[[], float], slices: int = 1
) -> AsyncIterator[T]:
    """Iterate over ``items``, yielding to the event loop every ``SLICE_SECONDS`` of ``now``.

    Use this if the work per item varies. Pass a copy of a collection that may change meanwhile.
    Work that must keep up with the clients can take several ``slices`` at a time.
    """
    seconds = slices * SLICE_SECONDS
    end = now() + seconds
    for item in items:
        yield item
        if now() >= end:
            await asyncio.sleep(0)
            end = now() + seconds


async def gather_in_batches[T, R](
    call: Callable[[T], Awaitable[R]], items: Sequence[T], at_once: int = 100
) -> list[R | BaseException]:
    """Await ``call(item)`` for all items, and return the results or errors in order.

    At most ``at_once`` calls run concurrently. A plain ``asyncio.gather`` would start all calls in
    one iteration of the event loop, and block the loop for 100 ms with a thousand topics.
    """
    results: list[R | BaseException] = []
    for start in range(0, len(items), at_once):
        batch = items[start : start + at_once]
        results += await asyncio.gather(*map(call, batch), return_exceptions=True)
    return results


async def map_in_batches[T, R](
    call: Callable[[T], Awaitable[R]], items: Sequence[T], at_once: int = 100
) -> list[R]:
    """Work like :func:`gather_in_batches`, but raise the first error and start no further batch."""
    results: list[R] = []
    for start in range(0, len(items), at_once):
        results += await asyncio.gather(*map(call, items[start : start + at_once]))
    return results


async def iterate_results[T, R](
    call: Callable[[T], Awaitable[R]], items: Sequence[T], at_once: int = 100
) -> AsyncIterator[tuple[T, R]]:
    """Work like :func:`map_in_batches`, but yield each item with its result, batch by batch."""
    for start in range(0, len(items), at_once):
        batch = items[start : start + at_once]
        for pair in zip(batch, await asyncio.gather(*map(call, batch)), strict=True):
            yield pair


def sort_in_slices[Ordered: tuple[Any, ...]](
    items: Sequence[Ordered],
) -> SlicedWork[Iterator[Ordered]]:
    """Return an iterator over ``items`` in ascending order, each step of which is short."""
    runs = []
    for start in range(0, len(items), _SORTED_PER_STEP):
        runs.append(sorted(items[start : start + _SORTED_PER_STEP]))
        yield
    return iter(heapq.merge(*runs))


def run_slice[T](
    work: SlicedWork[T], now: Callable[[], float], untimed: int = _UNTIMED
) -> StopIteration | None:
    """Advance the generator ``work`` until it finishes or has run for ``SLICE_SECONDS``.

    Return None if the generator has not finished. Otherwise return its StopIteration, whose
    ``value`` is the result. ``now`` is the clock. If that clock stands still, as in simulations,
    the generator always runs to its end. The first ``untimed`` steps do not count.
    """
    try:
        for _ in range(untimed):  # most work ends here; reading the clock would cost as much
            next(work)
        end = now() + SLICE_SECONDS
        while True:
            next(work)
            if now() >= end:
                return None
    except StopIteration as finished:
        # The traceback would form a reference cycle that keeps the caller's frame and the result
        # alive until the next garbage collection.
        return finished.with_traceback(None)


@contextmanager
def priority() -> Iterator[None]:
    """Mark work that somebody waits for, such as a page, so that long work gives way to it."""
    own = object()
    _with_priority[own] = asyncio.get_running_loop().time()
    token = _own_priority.set(own)
    try:
        yield
    finally:
        _own_priority.reset(token)
        _with_priority.pop(own, None)


async def give_way(worked: float) -> None:
    """Let other tasks run after a step of long work that took ``worked`` seconds.

    Yielding once is not enough while work with priority is under way: a page takes many iterations
    of the event loop, and each would include a step. The caller then pauses in proportion to its
    step, so it still advances. If it has priority itself, it keeps that only for a short time.
    """
    now, own = asyncio.get_running_loop().time(), _own_priority.get()
    if own in _with_priority and now - _with_priority[own] > _SHORT_SECONDS:
        del _with_priority[own]
    newest = next(reversed(_with_priority.values()), None)
    pauses = own not in _with_priority and newest is not None and now - newest < _PRIORITY_SECONDS
    await asyncio.sleep(min(worked * _PAUSE_PER_STEP, _SHORT_SECONDS) if pauses else 0)
