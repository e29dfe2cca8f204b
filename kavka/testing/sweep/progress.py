"""The estimate of the time that a sweep still needs."""

from typing import Final

from kavka.runtime.clock import real_monotonic

_MINUTE: Final = 60
_HOUR: Final = 3600


class Progress:
    """The steps of a sweep that are done, such as runs or tests."""

    def __init__(self, total: int, jobs: int = 1) -> None:
        self.done = 0
        self.total = total
        self._jobs = jobs
        self._start = real_monotonic()

    def step(self) -> str:
        """Count a step, and describe the remaining time, or return "" if it is short."""
        self.done += 1
        steps = max(self.done, self._jobs)  # the first steps of all jobs end together
        seconds_per_step = (real_monotonic() - self._start) / steps
        return time_left(seconds_per_step * (self.total - self.done))


def time_left(seconds: float) -> str:
    """Describe a remaining time, or return "" if it is less than a minute."""
    if seconds < _MINUTE:
        return ""
    if seconds < 2 * _HOUR:
        return f"about {seconds / _MINUTE:.0f} min left"
    return f"about {seconds / _HOUR:.1f} h left"
