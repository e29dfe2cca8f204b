"""The request to stop a helper process, made by a stop signal or by another thread."""

import signal
import threading
from contextlib import suppress

from kavka.runtime import platform


class StopRequest:
    """A flag that every stop signal sets. Create it in the main thread, and wait for it there.

    A ``threading.Event`` would deadlock if a signal handler set it while the interrupted code held
    the event's lock. Here a handler only releases a lock, which never blocks.
    """

    def __init__(self) -> None:
        self.is_set = False
        self._wakeup = threading.Lock()
        self._wakeup.acquire()
        for number in platform.server_stop_signals():
            signal.signal(number, lambda *_: self.set())

    def set(self) -> None:
        """Set the flag, from any thread or signal handler."""
        self.is_set = True
        with suppress(RuntimeError):  # an earlier request has released it
            self._wakeup.release()

    def wait(self, seconds: float) -> bool:
        """Wait until the flag is set, for at most ``seconds``. Return whether it is set."""
        if not self.is_set:
            self._wakeup.acquire(timeout=seconds)
        return self.is_set
