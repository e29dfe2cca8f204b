"""Clocks that not every system has."""

import contextlib
import time
from collections.abc import Callable


def uptime(fallback: Callable[[], float]) -> float:
    """Return seconds on a monotonic clock that keeps running while the machine is suspended."""
    # On macOS, CLOCK_MONOTONIC counts sleep, but time.monotonic does not use that clock.
    clock_id = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
    if clock_id is not None:
        with contextlib.suppress(OSError):
            return time.clock_gettime(clock_id)
    return fallback()
