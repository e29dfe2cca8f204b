"""Quota usage per client or address, with expiry of idle entries."""

from collections.abc import Callable, Hashable
from typing import Final

from kavka.replication.partitions.rate import Rate

EXPIRE_SECONDS: Final = 3600.0
"""The idle time after which an entry expires, as for Kafka's sensors."""

EARLY_EXPIRY_ENTRIES: Final = 20_000
"""The number of usage entries at which idle entries start to expire sooner.

An entry then expires after one idle quota window, instead of after an hour. This bounds memory even
if clients keep using new client ids and addresses.
"""

_SWEEP_SECONDS: Final = 60.0
_EARLY_SWEEP_SECONDS: Final = 1.0
_SWEPT_PER_STEP: Final = 25_000


class QuotaWindow:
    """The sampling window of rates: ``quota.window.num`` and ``quota.window.size.seconds``."""

    __slots__ = ("samples", "seconds")

    def __init__(self, samples: int, seconds: float) -> None:
        self.samples = samples
        self.seconds = seconds  # length of one sample

    @property
    def whole(self) -> float:
        """The length of the whole window in seconds."""
        return self.samples * self.seconds

    @property
    def burst(self) -> float:
        """The shortest time that a rate is averaged over, in seconds.

        A client can therefore use this many seconds' worth of its quota in one burst.
        """
        return max(self.samples - 1, 1) * self.seconds

    def rate(self, now: float) -> Rate:
        return Rate(self.samples, self.seconds, now)


class QuotaUsage[C]:  # C is the counter type: a rate or a token bucket
    """The usage counter of the clients that share one quota, and when the counter was last used."""

    __slots__ = ("counter", "last_used")

    def __init__(self, counter: C, now: float) -> None:
        self.counter = counter
        self.last_used = now


class UsageTable[K: Hashable, C]:
    """Usage by key. Entries are created on first use and expire when idle."""

    def __init__(self, make: Callable[[float], C], window: QuotaWindow) -> None:
        """Create an empty table. ``make`` takes the current time and returns a new counter."""
        self._make = make
        self._window_seconds = window.whole
        self._entries: dict[K, QuotaUsage[C]] = {}
        self._swept = 0.0
        self._unswept: list[K] = []  # the keys that the current sweep has yet to check
        self.generation = 0
        """The number of times that expired entries have been removed from the table.

        When this number changes, callers must drop the entries that they have cached.
        """

    def __len__(self) -> int:
        return len(self._entries)

    def find(self, key: K, now: float) -> QuotaUsage[C]:
        usage = self._entries.get(key)
        if usage is None:
            self._sweep(now)
            usage = self._entries[key] = QuotaUsage(self._make(now), now)
        usage.last_used = now
        return usage

    def _sweep(self, now: float) -> None:
        """Remove idle entries, if that is due. A large table takes several calls."""
        is_large = len(self._entries) >= EARLY_EXPIRY_ENTRIES
        if not self._unswept:
            if now - self._swept < (_EARLY_SWEEP_SECONDS if is_large else _SWEEP_SECONDS):
                return
            self._swept = now
            self._unswept = [*self._entries]
        keys = self._unswept[-_SWEPT_PER_STEP:]
        del self._unswept[-_SWEPT_PER_STEP:]
        max_idle = self._window_seconds if is_large else EXPIRE_SECONDS
        idle = [key for key in keys if now - self._entries[key].last_used >= max_idle]
        for key in idle:
            del self._entries[key]
        if idle:
            self.generation += 1
