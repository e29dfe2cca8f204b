"""The signals that stop a server, and the rule for a second one.

At a reboot, every process of a login session gets SIGTERM and SIGHUP. SIGHUP therefore never
forces the exit, and supervisors stop their brokers with it.
"""

import asyncio
import logging
import signal
from collections.abc import Callable

from kavka.runtime import platform
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.server")


class StopSignals:
    """The handler of a server process's stop signals. Create it on the main thread's event loop."""

    def __init__(self, stop: Callable[[], None], force: Callable[[], None] | None = None) -> None:
        """Call ``stop`` for each signal, and ``force`` for a second one. SIGHUP does not count.

        Without ``force``, a repeated signal has its default effect, which needs no event loop.
        """
        self._stop = stop
        self._force = force
        self._loop = asyncio.get_running_loop()
        self._is_hung_up = False
        self._is_told_to_stop = False
        for number in platform.server_stop_signals():
            platform.add_signal_handler(self._loop, number, self._on_signal, number)

    def end_if_hung_up(self) -> None:
        """End the process by SIGHUP if that was its only stop signal. Call it after a clean stop.

        A service manager then restarts the service (``RestartForceExitStatus=SIGHUP``).
        """
        if self._is_hung_up and not self._is_told_to_stop:
            logging.shutdown()
            platform.end_by_signal(platform.SIGHUP)

    def _on_signal(self, number: signal.Signals) -> None:
        log.info("Received a stop signal signal=%s", number.name)
        self._stop()
        if number not in platform.STOP_SIGNALS:
            self._is_hung_up = True
            return
        if self._force is None:
            platform.remove_signal_handler(self._loop, number)
        elif self._is_told_to_stop:
            self._force()
        self._is_told_to_stop = True
