"""Protection of data against a wall clock that jumps ahead.

Code that deletes anything because of its age reads the time from :func:`expiry_time_ms`. Timestamps
and the validity of credentials still follow the wall clock.
"""

import threading
from collections.abc import Callable
from typing import Final

from kavka.runtime import platform
from kavka.runtime.clock import Clock, SystemClock, real_monotonic, real_wall_ms
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.clock")

TOLERANCE_MS: Final = 5 * 60_000  # covers NTP steps and short pauses of a virtual machine
HOLD_DAYS: Final = 7
"""The time after which a jump that nobody has undone is accepted.

The jump may have corrected a slow clock, and an endless hold would then fill the disk. After this
time, whatever the slow clock stamped has reached the default retention anyway.
"""


def _uptime() -> float:
    return platform.uptime(fallback=real_monotonic)


class GuardedClock(SystemClock):
    """The system clock, with a record of the forward jumps that elapsed time does not explain.

    A date that freezegun or time-machine has changed is not a jump.
    """

    def __init__(
        self, wall_ms: Callable[[], int] = real_wall_ms, uptime: Callable[[], float] = _uptime
    ) -> None:
        self._wall_ms = wall_ms
        self._uptime = uptime
        self._lock = threading.Lock()
        self._boot_ms = wall_ms() - round(uptime() * 1000)  # changes only if the wall clock is set
        self._jump_ms = 0
        self._holds: list[tuple[float, int]] = []  # the end of the hold, and the size of the jump

    def jump_ms(self) -> int:
        """Return how far the wall clock has jumped ahead, or 0 if it is trusted."""
        with self._lock:
            now = self._uptime()
            boot_ms = self._wall_ms() - round(now * 1000)
            step_ms, self._boot_ms = boot_ms - self._boot_ms, boot_ms
            if step_ms > TOLERANCE_MS:
                self._jump_ms += step_ms
                self._holds.append((now + HOLD_DAYS * 86_400, step_ms))
                log.error(
                    "The system clock jumped ahead. Deletion by age ignores the jump for %d days. "
                    "Correct the clock, or restart the broker if the new time is right seconds=%d",
                    HOLD_DAYS,
                    round(step_ms / 1000),
                )
            elif self._jump_ms:
                # Each jump has its own hold, or a machine that sleeps every night never catches up.
                held = len(self._holds)
                self._holds = [hold for hold in self._holds if now < hold[0]]
                self._jump_ms += step_ms
                if len(self._holds) < held:
                    self._jump_ms = min(self._jump_ms, sum(size for _, size in self._holds))
                if self._jump_ms <= TOLERANCE_MS:
                    self._jump_ms, self._holds = 0, []
                    log.warning("Deletion by age follows the system clock again")
            return self._jump_ms


def jump_ms(clock: Clock) -> int:
    """Return how far ``clock`` has jumped ahead. A clock that a test controls is always trusted."""
    return clock.jump_ms() if isinstance(clock, GuardedClock) else 0


def expiry_time_ms(clock: Clock) -> int:
    """Return the time for deletion by age: the wall clock without its unexplained jumps."""
    before_ms = clock.wall_ms()
    ahead_ms = jump_ms(clock)
    return min(before_ms, clock.wall_ms()) - ahead_ms  # the clock may be set between the readings
