"""Runs load generators in separate processes, so that they do not disturb a measurement."""

import gc
import os
import pickle
import signal
import traceback
from collections.abc import Callable


class Background[T]:
    """A forked process that computes one value, or runs until it is stopped."""

    def __init__(self, work: Callable[[], T]) -> None:
        gc.collect()  # a child that collected a librdkafka client would crash without its threads
        reading, writing = os.pipe()
        self.pid = os.fork()
        if self.pid == 0:
            os.close(reading)
            status = 1
            try:
                with os.fdopen(writing, "wb") as pipe:
                    pickle.dump(work(), pipe)
                status = 0
            except BaseException:  # the child must never return into the parent's code
                traceback.print_exc()
            finally:
                os._exit(status)
        os.close(writing)
        self._pipe = os.fdopen(reading, "rb")

    def result(self) -> T:
        """Wait for the process and return its value."""
        with self._pipe:
            data = self._pipe.read()
        _, status = os.waitpid(self.pid, 0)
        assert status == 0, f"a load generator failed with wait status {status}"
        value: T = pickle.loads(data)
        return value

    def stop(self) -> None:
        """Kill the process."""
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)
        self._pipe.close()
