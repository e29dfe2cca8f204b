"""A watchdog that logs where the event loop is blocked (``event.loop.pause.log.ms``).

A slow callback on the loop delays all clients. The watchdog thread pings the loop regularly. If the
loop does not respond within the threshold, the thread captures the loop's stack, and logs it once
the loop resumes. Each ping costs the loop about 30 µs, so the watchdog is off by default.
"""

import asyncio
import os
import re
import time
from threading import Event, Thread, get_ident
from typing import IO, TYPE_CHECKING, Final

from kavka.runtime import platform
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig

log = get_logger("kavka.loop")

SETTING: Final = "event.loop.pause.log.ms"
_FRAMES_MAX: Final = 6  # number of innermost stack frames to log
_RESTART_SECONDS: Final = 5.0
_CALL: Final = r'File "(.*)", line (\d+) in (.*)'


class LoopWatchdog:
    """The watchdog of one event loop. It must be created in the loop's thread."""

    def __init__(self, config: "BrokerConfig", loop: asyncio.AbstractEventLoop) -> None:
        self._config = config
        self._loop = loop
        self._owner = get_ident()
        self._end: Event | None = None  # stops the current watchdog thread
        config.on_change({SETTING}, lambda _: self.adjust())
        self.adjust()

    def adjust(self) -> None:
        """Start, restart or stop the watchdog thread to match the setting."""
        self.stop()
        bound = self._config.get_int(SETTING) / 1000
        if bound > 0:
            self._end = end = Event()
            Thread(target=self._run, args=(bound, end), name="kavka-watch", daemon=True).start()

    def stop(self) -> None:
        """Stop the watchdog thread."""
        if self._end is not None:
            self._end.set()
            self._end = None

    def _run(self, bound: float, end: Event) -> None:
        while True:
            try:
                from tempfile import TemporaryFile  # imported late: the watchdog is rarely enabled

                with TemporaryFile() as file:
                    return self._watch(bound, end, file)
            except Exception:  # such as a full disk, or no free file descriptor
                log.exception("The event loop watchdog failed and will restart")
            if end.wait(_RESTART_SECONDS):
                return None

    def _watch(self, bound: float, end: Event, file: IO[bytes]) -> None:
        cpu_time = platform.thread_cpu_clock(self._owner)
        while not end.wait(bound / 2):
            alive = Event()
            pinged_at, cpu_before = time.monotonic(), cpu_time()
            try:
                self._loop.call_soon_threadsafe(alive.set)
            except RuntimeError:  # the loop is closed
                return
            if alive.wait(bound):
                continue
            place = _stack_of(self._owner, file)
            while not alive.wait(bound):
                if end.is_set():
                    return
            log.warning(
                "Event loop was blocked, delaying all clients ms=%d cpu_ms=%d at=%s",
                (time.monotonic() - pinged_at) * 1000,
                (cpu_time() - cpu_before) * 1000,
                place,
            )


def _stack_of(thread: int, file: IO[bytes]) -> str:
    """Return a thread's stack, innermost first: ``segment.py:12:trim < log.py:34:roll < …``.

    The stack is captured with ``faulthandler``, which writes all frames to the temporary ``file``
    at once. Walking the frames in Python would be unsafe, because the thread could keep running and
    free the frames during the walk.
    """
    import faulthandler

    file.seek(0)
    file.truncate()
    faulthandler.dump_traceback(file)
    file.seek(0)
    stacks = file.read().decode(errors="replace")
    # The heading goes on with the thread's name.
    own = re.search(rf"(?m)^Thread 0x0*{thread:x} .*\n((?:  .*\n)*)", stacks)
    calls = re.findall(_CALL, own[1]) if own else []
    return " < ".join(
        f"{os.path.basename(name)}:{line}:{call}" for name, line, call in calls[:_FRAMES_MAX]
    )
