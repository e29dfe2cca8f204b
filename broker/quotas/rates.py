"""Rate limiters for byte rates, connection rates (KIP-612) and controller mutations (KIP-599).

Byte rates use a smoother version of Kafka's rule. Kafka allows a whole window's worth of bytes (ten
seconds by default) in one burst, then nothing until that sample expires, so the rate seen over ten
seconds depends on when the measurement starts. With ``quota.burst.seconds``, a client is throttled
as soon as it is that many seconds ahead of its limit, until it has caught up. Kafka's window rule
applies too, and the longer throttle time wins.
"""

import socket
from typing import Final

from kavka.broker.quotas.usage import QuotaWindow, UsageTable
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication.partitions.rate import Rate
from kavka.replication.znodes import DEFAULT_ENTITY
from kavka.runtime.clock import Clock

_THROTTLE_RESOLUTION: Final = 0.001  # seconds; throttle times are sent in milliseconds


class ByteRate:
    """The byte rate of the clients that share one quota.

    Limits are in bytes per second, and throttle times are in seconds.
    """

    __slots__ = ("_ahead", "_at", "_burst", "_rate")

    def __init__(self, window: QuotaWindow, burst: float | None, now: float) -> None:
        """Start with no usage.

        ``burst`` is how many seconds' worth of its quota a client may use at once. With None, only
        Kafka's quota window limits bursts.
        """
        self._rate: Rate = window.rate(now)
        self._burst = burst
        self._ahead = 0.0  # bytes transferred ahead of the limit's schedule
        self._at = now

    def headroom(self, limit: float, now: float) -> float:
        """Return a number of bytes that can be transferred now without throttling."""
        headroom = self._rate.headroom(limit, now)
        if self._burst is None:
            return headroom
        ahead = self._ahead - limit * (now - self._at)
        burst = limit * self._burst - (ahead if ahead > 0.0 else 0.0)
        return burst if burst < headroom else headroom  # min() and max() are slow for a hot path

    def record(self, size: float, limit: float, now: float) -> None:
        """Record transferred bytes."""
        ahead = self._ahead - limit * (now - self._at) if limit > 0.0 else self._ahead
        self._ahead = ahead + size if ahead > 0.0 else size
        self._at = now
        self._rate.record(size, now)

    def count(self, size: float, limit: float, now: float) -> float:
        """Record transferred bytes and return the throttle time."""
        self.record(size, limit, now)
        wait = self._rate.excess(limit, now)
        if self._burst is not None and limit > 0.0 and self._ahead > limit * self._burst:
            return max(wait, self._ahead / limit - self._burst)
        return wait

    def try_count(self, size: float, limit: float, now: float) -> tuple[bool, float]:
        """Record ``size`` bytes if the quota allows them, and return ``(allowed, throttle time)``.

        A transfer that exceeds the limit is still allowed if the client has no recent traffic.
        Without this exception, a transfer that is larger than the whole quota could never happen.
        """
        if size < self.headroom(limit, now):
            self.record(size, limit, now)
            return True, 0.0
        self.record(0.0, limit, now)  # catches up with the schedule
        if self._burst is None:
            idle = not self._rate.total(now)
        else:
            idle = self._ahead <= limit * _THROTTLE_RESOLUTION
        owed = self._wait_for_idle(limit, now)
        wait = self.count(size, limit, now)
        if wait <= 0:
            return True, 0.0
        if idle:
            return True, max(wait, self._wait_for_idle(limit, now))
        self._ahead -= size
        self._rate.record(-size, now)
        return False, min(wait, owed) if owed > 0 else wait

    def _wait_for_idle(self, limit: float, now: float) -> float:
        """Return the seconds until earlier traffic no longer counts against the quota.

        The result is 0 if no ``burst`` is configured.
        """
        if self._burst is None or limit <= 0:
            return 0.0
        return max(self._ahead / limit, self._rate.excess(limit, now))


def canonical(address: str) -> str | None:
    """Return an IP address in the form that sockets report, or None if it is invalid."""
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            return socket.inet_ntop(family, socket.inet_pton(family, address))
        except OSError, ValueError:
            continue
    return None


class ConnectionRates:
    """The ``connection_creation_rate`` quotas and usage by address, checked for each new socket."""

    def __init__(self, window: QuotaWindow, clock: Clock) -> None:
        self._window = window
        self._clock = clock
        self._limits: dict[str, float] = {}
        self._default: float | None = None
        self._rates: UsageTable[str, Rate] = UsageTable(window.rate, window)

    def set(self, address: str, limit: float | None) -> None:
        """Set or remove an address's limit. ``<default>`` stands for all other addresses."""
        if address == DEFAULT_ENTITY:
            self._default = limit
            return
        address = canonical(address) or address
        if limit is None:
            self._limits.pop(address, None)
        else:
            self._limits[address] = limit

    @property
    def has_limits(self) -> bool:
        return bool(self._limits) or self._default is not None

    def admit(self, address: str) -> float:
        """Admit and count a new connection, unless its address has exceeded its rate quota.

        Return 0 if the connection is admitted, or else the seconds to wait before closing it.
        """
        limit = self._limits.get(address, self._default)
        if limit is None:
            return 0.0
        now = self._clock.monotonic()
        rate = self._rates.find(address, now).counter
        rate.record(1, now)
        excess = rate.excess(limit, now)
        if excess > 0:
            rate.record(-1, now)
        return min(excess, self._window.seconds)


EXCEEDED: Final = "The throttling quota has been exceeded."


class TokenBucket:
    """The controller mutation quota: a token bucket with the capacity of one quota window."""

    __slots__ = ("_at", "_tokens", "_window")

    def __init__(self, window: QuotaWindow, now: float) -> None:
        self._window = window
        self._tokens = float("inf")  # full at any rate
        self._at = now

    def take(self, permits: float, rate: float, now: float) -> None:
        """Take ``permits`` tokens from the bucket, whose balance may become negative."""
        self._tokens = self._refilled(rate, now) - permits
        self._at = now

    def debt(self, rate: float, now: float) -> float:
        """Return the seconds until the token balance is back at zero; 0 if it is not negative."""
        tokens = self._refilled(rate, now)
        if tokens >= 0:
            return 0.0
        return -tokens / rate if rate > 0 else self._window.whole

    def _refilled(self, rate: float, now: float) -> float:
        rate = max(rate, 0.0)
        burst = rate * self._window.whole
        return min(self._tokens + rate * (now - self._at), burst)


def exceeded() -> KafkaError:
    """Return the THROTTLING_QUOTA_EXCEEDED error."""
    return KafkaError(ErrorCode.THROTTLING_QUOTA_EXCEEDED, EXCEEDED)
