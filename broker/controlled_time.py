"""A clock that tests can advance, for a broker that runs with real threads and sockets.

Example::

    clock = ControlledClock()
    with EmbeddedBroker(world=World(clock, new_event_loop=clock.new_event_loop)) as broker:
        ...
        clock.advance(hours=72)  # records, sessions and transactions are now 72 hours older

Between calls to ``advance`` the clock runs at normal speed, so clients work as usual.
"""

import asyncio
import math
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import Context
from datetime import timedelta
from typing import Final
from weakref import WeakSet

from kavka.runtime.clock import SystemClock
from kavka.runtime.executor import DaemonExecutor, complete

# The current iteration may have checked its timers already; the next one certainly has not.
_ITERATIONS: Final = 2
_WORKERS_MAX: Final = 8
_TIMESTAMP_MS_MAX: Final = 1 << 62  # leaves room to add a timeout
_LOOP_TIMEOUT_SECONDS: Final = 10.0  # a loop that is shutting down may never respond


def total_seconds(
    seconds: float | timedelta = 0.0, minutes: float = 0.0, hours: float = 0.0, days: float = 0.0
) -> float:
    """Return the sum of the arguments in seconds. Raises ValueError if negative or infinite."""
    if isinstance(seconds, timedelta):
        seconds = seconds.total_seconds()
    total = seconds + 60 * (minutes + 60 * (hours + 24 * days))
    if not 0 <= total < math.inf:
        raise ValueError(f"the clock can only move forward by a finite time, not by {total} s")
    return total


class ControlledClock:
    """The system clock plus an offset that tests increase. Several brokers can share one."""

    def __init__(self) -> None:
        self._system = SystemClock()
        self._wall_offset = 0.0
        self._monotonic_offset = 0.0
        self._loops: WeakSet[ControlledLoop] = WeakSet()

    def wall_ms(self) -> int:
        """Return milliseconds since the epoch."""
        return self._system.wall_ms() + round(self._wall_offset * 1000)

    def monotonic(self) -> float:
        """Return seconds on the clock that timers use."""
        return self._system.monotonic() + self._monotonic_offset

    def advance(
        self,
        seconds: float | timedelta = 0.0,
        *,
        minutes: float = 0.0,
        hours: float = 0.0,
        days: float = 0.0,
    ) -> None:
        """Move the clock forward by the sum of the arguments.

        Every timer that has become due fires once, even if the timer is periodic. The call returns
        when all brokers that use this clock have fired their timers, so any later request is
        handled at the new time.

        Raises:
            ValueError: If the sum is negative, or too large for 64-bit timestamps.
        """
        seconds = total_seconds(seconds, minutes, hours, days)
        if self.wall_ms() + seconds * 1000 > _TIMESTAMP_MS_MAX:
            raise ValueError(f"{seconds} s would move the clock too far for 64-bit timestamps")
        self._wall_offset += seconds
        self._advance_timers(seconds)

    def _advance_timers(self, seconds: float) -> None:
        self._monotonic_offset += seconds
        current = asyncio._get_running_loop()
        waiting = []
        for loop in list(self._loops):
            if loop.is_running() and loop is not current and not loop.paused:
                done = threading.Event()
                loop.call_soon_threadsafe(_set_after, loop, _ITERATIONS, done)
                waiting.append(done)
        for done in waiting:
            done.wait(_LOOP_TIMEOUT_SECONDS)

    def new_event_loop(self) -> asyncio.AbstractEventLoop:
        """Create an event loop whose timers follow this clock."""
        return self.register(ControlledLoop(self))

    def register(self, loop: "ControlledLoop") -> "ControlledLoop":
        """Make :meth:`advance` wait for the timers of ``loop``, and return the loop."""
        self._loops.add(loop)
        return loop


class ControlledLoop(asyncio.SelectorEventLoop):
    """An event loop that reads its time from a :class:`ControlledClock`.

    It creates its own threads and sockets. asyncio would use the classes that a test has patched;
    see :mod:`kavka.runtime.unpatched`.
    """

    def __init__(self, clock: ControlledClock) -> None:
        self._time = clock.monotonic
        self._workers = DaemonExecutor("kavka-worker", _WORKERS_MAX)
        self.paused = False
        """True while a test blocks this loop. Other threads must not wait for a blocked loop."""
        self.has_deferred_work = False
        """Set by a timer without a delay, with which sliced work schedules its next slice."""
        super().__init__()

    def time(self) -> float:
        return self._time()

    def call_later[*Ts](
        self,
        delay: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        if delay == 0:
            self.has_deferred_work = True
        return super().call_later(delay, callback, *args, context=context)

    def run_in_executor[*Ts, T](
        self, executor: object, func: Callable[[*Ts], T], *args: *Ts
    ) -> asyncio.Future[T]:
        """Call ``func`` in one of this loop's threads, whichever ``executor`` is given."""
        return asyncio.wrap_future(self._workers.submit(func, *args), loop=self)

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        stopped: Future[None] = Future()
        job = (stopped, self._workers.shutdown)
        threading.Thread(target=complete, args=job, daemon=True).start()
        await asyncio.wrap_future(stopped)

    def _make_self_pipe(self) -> None:
        self._ssock, self._csock = socket.socketpair()
        self._ssock.setblocking(False)
        self._csock.setblocking(False)
        self._internal_fds = 1
        self._add_reader(self._ssock.fileno(), self._read_from_self)  # type: ignore[attr-defined]


def _set_after(loop: ControlledLoop, iterations: int, done: threading.Event) -> None:
    """Set the event ``done`` after ``loop`` has run ``iterations`` more iterations.

    Each iteration runs the timers that are due, so the event shows that those timers have fired.
    The count starts again while their work continues in slices.
    """
    if loop.has_deferred_work:
        loop.has_deferred_work = False
        iterations = _ITERATIONS
    if iterations:
        loop.call_soon(_set_after, loop, iterations - 1, done)
    else:
        done.set()
