"""The signals that stop a server, and the rule for a second one.

At a reboot, every process of a login session gets SIGTERM and SIGHUP. A parent such as ``sudo``
passes on the SIGTERM that it got too. All of that is one request, and must not force the exit.
"""

import asyncio
import logging
import signal
import time
from collections.abc import Callable
from typing import Final

from kavka.runtime import platform
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.server")

DUPLICATE_SECONDS: Final = 1.0
"""The time after a SIGTERM in which another one counts as the same request."""


class StopSignals:
    """The handler of a server process's stop signals. Create it on the main thread's event loop."""

    def __init__(
        self, stop: Callable[[], None], force: Callable[[int], None] = platform.end_by_signal
    ) -> None:
        """Call ``stop`` for the first signal of each kind, and ``force`` for a repeated one.

        SIGHUP never forces. ``force`` runs in a signal handler, even if the event loop is blocked.
        """
        self._stop = stop
        self._force = force
        self._received_at: dict[signal.Signals, float] = {}
        for number in platform.server_stop_signals():
            platform.add_signal_handler(asyncio.get_running_loop(), number, self._on_first, number)

    def end_if_hung_up(self) -> None:
        """End the process by SIGHUP if that was its only stop signal. Call it after a clean stop.

        A service manager then restarts the service (``RestartForceExitStatus=SIGHUP``).
        """
        if self._received_at and self._received_at.keys().isdisjoint(platform.STOP_SIGNALS):
            logging.shutdown()
            platform.end_by_signal(platform.SIGHUP)

    def _on_first(self, number: signal.Signals) -> None:
        if number in self._received_at:
            return
        self._received_at[number] = time.monotonic()
        if number in platform.STOP_SIGNALS:
            signal.signal(number, self._on_repeat)
        log.info("Received a stop signal signal=%s", number.name)
        self._stop()

    def _on_repeat(self, number: int, _: object) -> None:
        elapsed = time.monotonic() - self._received_at[signal.Signals(number)]
        is_duplicate = number == signal.SIGTERM and elapsed < DUPLICATE_SECONDS
        if not is_duplicate:
            self._force(number)
