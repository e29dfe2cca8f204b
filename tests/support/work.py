"""Helpers for work that runs in steps, and for measuring work without a clock."""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import contextmanager


def finish[T](
    work: Generator[object, None, T], after_step: Callable[[], object] = lambda: None
) -> T:
    """Run ``work`` to its end, and return its result."""
    while True:
        try:
            next(work)
        except StopIteration as finished:
            return finished.value
        after_step()


class Calls:
    """The function calls of this thread: in total, and the most between two pauses."""

    def __init__(self) -> None:
        self.total = 0
        self.longest = 0
        self._at_pause = 0

    def pause(self) -> None:
        self.longest = max(self.longest, self.total - self._at_pause)
        self._at_pause = self.total

    def on_event(self, frame: object, event: str, argument: object) -> None:
        self.total += event in ("call", "c_call")


@contextmanager
def counted_calls() -> Iterator[Calls]:
    """Count the function calls in a block."""
    calls = Calls()
    previous = sys.getprofile()
    sys.setprofile(calls.on_event)
    try:
        yield calls
    finally:
        sys.setprofile(previous)
        calls.pause()


async def calls_on_loop(work: Awaitable[object]) -> Calls:
    """Count the calls of ``work``. Each iteration of the event loop is a pause."""
    task = asyncio.ensure_future(work)
    with counted_calls() as calls:
        while not task.done():
            await asyncio.sleep(0)
            calls.pause()
    task.result()
    return calls
