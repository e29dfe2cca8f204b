"""The instance's bandwidth limit, shared fairly between connections.

Inbound and outbound traffic each have their own limit. Public listeners have a second pair of
limits, and their traffic counts against both pairs.

Each limit is a token bucket that can go into debt. Traffic is never rejected, but while the bucket
is in debt, a connection is throttled after each of its requests. If every connection waited until
the debt was repaid, all would get the same number of requests, which would favour those with large
requests. So the throttle time is the time to repay the debt, multiplied by the ratio of this
request's size to the mean request size. The mean is weighted by bytes, so that small requests
barely affect it. At equilibrium each connection gets ``rate * mean / debt`` bytes per second,
whatever its request size, and a connection that needs less is not slowed down.
"""

from collections.abc import Callable, Collection, Hashable
from math import exp, inf
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection


BURST_SECONDS: Final = 0.25
"""The burst allowed after an idle period: this many seconds of traffic at the full rate."""

_MEMORY_SECONDS: Final = 5.0  # time constant of the moving mean request size
_FLOWS_MAX: Final = 10_000  # at this many flows, those that are no longer throttled are dropped


class _Flow:
    """The state of a connection that is throttled, or was recently."""

    __slots__ = ("due", "taken")

    def __init__(self) -> None:
        self.due = 0.0  # when its throttling ends
        self.taken = 0.0  # bytes since its throttling last ended, treated as one request


class Bandwidth:
    """A limit in bytes per second for one direction. Times are monotonic seconds."""

    __slots__ = ("_at", "_bytes", "_debt", "_flows", "_squares", "rate")

    def __init__(self, rate: float, now: float) -> None:
        assert rate > 0
        self.rate = rate  # may be changed; the debt is kept
        self._debt = -rate * BURST_SECONDS  # bytes; negative while there is headroom
        self._at = now
        self._bytes = self._squares = 0.0  # decaying sums; _squares / _bytes is the mean size
        self._flows: dict[Hashable, _Flow] = {}

    def headroom(self, now: float) -> float:
        """Return how many bytes can pass now without throttling; negative when over the limit."""
        return min(self.rate * (now - self._at) - self._debt, self.rate * BURST_SECONDS)

    def take(self, key: Hashable, size: int, now: float) -> float:
        """Record ``size`` bytes for the connection ``key``; return its throttle time in seconds."""
        if size <= 0:
            return 0.0
        self._debt = debt = size - self.headroom(now)
        elapsed = now - self._at
        self._at = now
        rate = self.rate
        flow = self._flows.get(key)
        before = 0.0 if flow is None or flow.due <= now else flow.taken
        taken = before + size
        fading = exp(-elapsed / _MEMORY_SECONDS)
        self._bytes = self._bytes * fading + size
        self._squares = self._squares * fading + (taken * taken - before * before)
        if debt <= 0:
            return 0.0
        if flow is None:
            flow = self._new_flow(key, now)
        flow.taken = taken
        flow.due = max(flow.due, now + debt / rate * (taken * self._bytes / self._squares))
        return flow.due - now

    def _new_flow(self, key: Hashable, now: float) -> _Flow:
        if len(self._flows) >= _FLOWS_MAX:
            self._flows = {key: flow for key, flow in self._flows.items() if flow.due > now}
        flow = self._flows[key] = _Flow()
        return flow


_REFRESH_SECONDS: Final = 1.0  # the rates depend on the live brokers and their replicas


class _Duplex:
    """An optional bandwidth limit that applies to each direction separately."""

    __slots__ = ("_egress", "_ingress", "_limited")

    def __init__(self) -> None:
        self._ingress = Bandwidth(1.0, 0.0)
        self._egress = Bandwidth(1.0, 0.0)
        self._limited = False

    def set_rate(self, rate: float | None, now: float) -> None:
        if rate is None:
            self._limited = False
        elif self._limited:
            self._ingress.rate = self._egress.rate = rate
        else:
            self._limited = True
            self._ingress, self._egress = Bandwidth(rate, now), Bandwidth(rate, now)

    def headroom(self, now: float) -> float:
        return self._ingress.headroom(now) if self._limited else inf

    def take(self, key: int, received: int, sent: int, now: float) -> float:
        if not self._limited:
            return 0.0
        return max(self._ingress.take(key, received, now), self._egress.take(key, sent, now))


class InstanceBandwidth:
    """The bandwidth limits on all client traffic and on the traffic of public listeners.

    The function ``rates`` returns these two limits in bytes per second, with None for no limit.
    Each limit applies to inbound and outbound traffic separately.
    """

    __slots__ = ("_all", "_public", "_public_listeners", "_rates", "_refreshed_at")

    def __init__(
        self,
        rates: Callable[[], tuple[float | None, float | None]],
        public_listeners: Collection[str],
    ) -> None:
        self._rates = rates
        self._public_listeners = frozenset(public_listeners)
        self._all = _Duplex()
        self._public = _Duplex()
        self._refreshed_at: float | None = None

    def headroom(self, connection: "Connection", now: float) -> float:
        """Return the bytes that a connection can send without being throttled."""
        self._refresh_rates(now)
        headroom = self._all.headroom(now)
        if connection.endpoint.name in self._public_listeners:
            return min(headroom, self._public.headroom(now))
        return headroom

    def take(self, connection: "Connection", received: int, sent: int, now: float) -> float:
        """Record the bytes of a request and its response; return the seconds to throttle."""
        self._refresh_rates(now)
        key = id(connection)  # ids can be reused, but a reference would keep it alive
        wait = self._all.take(key, received, sent, now)
        if connection.endpoint.name in self._public_listeners:
            wait = max(wait, self._public.take(key, received, sent, now))
        return wait

    def _refresh_rates(self, now: float) -> None:
        if self._refreshed_at is None or now - self._refreshed_at >= _REFRESH_SECONDS:
            self._refreshed_at = now
            rate, public_rate = self._rates()
            self._all.set_rate(rate, now)
            self._public.set_rate(public_rate, now)
