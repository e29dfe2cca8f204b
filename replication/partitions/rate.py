"""Rates over a sliding window of samples, as Kafka measures them for quotas.

The window has ``*quota.window.num`` samples of ``*quota.window.size.seconds`` each. A sample starts
with the first event after the previous sample ended, and expires ``num * size`` after its start.
The rate is the sum of all samples divided by the time since the oldest one started. That time
counts as at least ``num - 1`` full samples, so the first events after an idle period do not look
like a burst (Kafka's ``Rate`` and ``SampledStat``).
"""

from collections import deque
from typing import Final

DEFAULT_SAMPLES: Final = 11
DEFAULT_SAMPLE_SECONDS: Final = 1.0


class Rate:
    """One measured rate. Times are monotonic seconds and must not decrease."""

    __slots__ = (
        "_current",
        "_older",
        "_older_sum",
        "_sample",
        "_sample_start",
        "_samples",
        "_shortest",
        "last_used",
    )

    def __init__(
        self,
        samples: int = DEFAULT_SAMPLES,
        sample_seconds: float = DEFAULT_SAMPLE_SECONDS,
        now: float = 0.0,
    ) -> None:
        assert samples >= 1 and sample_seconds > 0
        self._samples = samples
        self._sample = sample_seconds
        self._shortest = (samples - 1) * sample_seconds  # no window is shorter
        self._sample_start = now
        self._current = 0.0  # the sum of the current sample
        self._older: deque[tuple[float, float]] = deque()  # (start, sum), oldest first
        self._older_sum = 0.0
        self.last_used = now  # time of the last event

    def record(self, amount: float, now: float) -> None:
        """Record an event of size ``amount``. A negative amount undoes an earlier event."""
        self.last_used = now
        if now - self._sample_start >= self._sample:
            self._roll(now)
        self._current += amount

    def total(self, now: float) -> float:
        """Return the sum of all unexpired samples."""
        if now - self._sample_start >= self._sample * self._samples:
            self._roll(now)
        elif self._older:
            self._forget(now)
        return self._older_sum + self._current

    def window(self, now: float) -> float:
        """Return the length in seconds of the period over which :meth:`total` sums.

        Call :meth:`total` first, because it drops the expired samples.
        """
        elapsed = now - (self._older[0][0] if self._older else self._sample_start)
        missing = self._samples - 1 - int(elapsed / self._sample)
        if missing > 0:
            elapsed += missing * self._sample
        return elapsed or self._sample  # zero if the only sample has just started

    def value(self, now: float) -> float:
        """Return the rate per second."""
        return self.total(now) / self.window(now)

    def headroom(self, bound: float, now: float) -> float:
        """Return an amount that can be recorded now without the rate exceeding ``bound``.

        Far below the bound, the result is a cheap underestimate.
        """
        used = self._older_sum + self._current
        left = bound * self._shortest - used
        if left > used:
            return left
        used = self.total(now)
        return bound * self.window(now) - used

    def excess(self, bound: float, now: float) -> float:
        """Return how many seconds to throttle so that the rate falls to ``bound``; 0 if not above.

        The formula is Kafka's: ``(rate - bound) / bound * window``. If ``bound`` is 0, the result
        is the length of the whole measuring window.
        """
        if self._older_sum + self._current < bound * self._shortest:
            return 0.0
        total = self.total(now)
        if total <= 0:
            return 0.0
        if bound <= 0:
            return self._samples * self._sample
        return max(total / bound - self.window(now), 0.0)

    def _roll(self, now: float) -> None:
        """Begin a new sample."""
        if now - self._sample_start < self._sample * self._samples:
            self._older.append((self._sample_start, self._current))
            self._older_sum += self._current
            self._forget(now)
        else:
            self._older.clear()
            self._older_sum = 0.0
        self._sample_start = now
        self._current = 0.0

    def _forget(self, now: float) -> None:
        older = self._older
        expired = now - self._sample * self._samples
        if older and older[0][0] <= expired:
            while older and older[0][0] <= expired:
                older.popleft()
            # Recompute rather than subtract, so that rounding errors do not accumulate.
            self._older_sum = sum(held for _, held in older)
