"""A way for a thread to pause while an event loop is blocked."""

import asyncio
import contextlib
from threading import Event

from kavka.runtime.clock import real_monotonic


class LoopProgress:
    """One thread's view of whether an event loop still runs its callbacks."""

    def __init__(self, loop: asyncio.AbstractEventLoop, tolerance_seconds: float) -> None:
        self._loop = loop
        self._tolerance = tolerance_seconds
        self._pinged_at = float("-inf")
        self._responded = Event()
        self._responded.set()

    def wait(self) -> None:
        """Wait until the loop has responded to the previous ping, and ping it again. *Blocks.*

        Return at once if that ping is more recent than the tolerance.
        """
        if real_monotonic() - self._pinged_at < self._tolerance:
            return
        while not (self._loop.is_closed() or self._responded.is_set()):
            self._responded.wait(self._tolerance)
        self._responded.clear()
        self._pinged_at = real_monotonic()
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._responded.set)
