"""Connection limits per broker, listener and IP address (Kafka's ``ConnectionQuotas``).

When the broker or a listener exceeds ``max.connections`` or ``max.connection.creation.rate``, the
listener stops accepting and new clients wait in the backlog. A connection is rejected (closed,
counted and logged) if it violates an IP allow/deny rule, a per-address limit, or the connection
limit of the instance's flavour (its size).

The inter-broker listener is *protected* if clients have other listeners, which means that it keeps
accepting regardless of the broker-wide limits. When its connections take the broker above
``max.connections``, the least recently used client connections are closed.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.config.flavours import Flavour, flavour_of
from kavka.replication.partitions.rate import DEFAULT_SAMPLE_SECONDS, DEFAULT_SAMPLES, Rate
from kavka.runtime import platform
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.config.source_rules import SourceRules
    from kavka.runtime.clock import Clock

log = get_logger("kavka.network")

UNLIMITED: Final = 2**31 - 1
WINDOWS_CONNECTIONS_MAX: Final = 480
"""The connection limit on Windows, where the event loop fails with more than 512 sockets."""

MAX_CONNECTIONS: Final = "max.connections"
CREATION_RATE: Final = "max.connection.creation.rate"
PER_IP: Final = "max.connections.per.ip"


class RateWindow(NamedTuple):
    """The window of a rate: ``quota.window.num`` samples of ``quota.window.size.seconds`` each."""

    samples: int
    seconds: float


DEFAULT_RATE_WINDOW: Final = RateWindow(DEFAULT_SAMPLES, DEFAULT_SAMPLE_SECONDS)


class AdmissionLimits(NamedTuple):
    """The settings that decide whether a connection is admitted."""

    maximum: int = UNLIMITED
    per_ip: int = UNLIMITED
    loopback_exempt: bool = False
    """Whether loopback addresses are exempt from ``per_ip``."""
    overrides: Mapping[str, int] = {}
    """Limits that replace ``per_ip``, by address."""
    by_listener: Mapping[str, int] = {}
    protected: str | None = None
    """The listener that is exempt from the broker-wide limits.

    This is the inter-broker listener, or None if clients have no other listener to use.
    """
    rate: int = UNLIMITED
    """The limit on new connections per second, summed over the broker's listeners.

    The inter-broker listener is not counted if clients have another listener to use.
    """
    rates: Mapping[str, int] = {}
    """New connections per second, by listener."""
    flavour: Flavour | None = None
    sources: "Mapping[str, SourceRules]" = MappingProxyType({})
    """Allowed and denied addresses, for the listeners that have such rules."""


class Rejection(NamedTuple):
    """The reason why a connection is not admitted."""

    reason: str
    close_delay: float = 0.0
    """Seconds to wait before closing the socket. The delay slows the client's reconnects."""


class Admission:
    """Counts connections and enforces :class:`AdmissionLimits`. Owned by the event loop."""

    def __init__(
        self, limits: AdmissionLimits, clock: "Clock", window: RateWindow = DEFAULT_RATE_WINDOW
    ) -> None:
        self.total = 0
        self.by_listener: Counter[str] = Counter()
        self.rejected: Counter[str] = Counter()  # by listener
        self.share_divisor: Callable[[], float] = lambda: 1
        """Returns the number by which this broker divides the instance's connection limit."""
        self.is_broker: Callable[[str], bool] = lambda ip: False
        """Returns whether an address belongs to a broker of the cluster."""
        self.rate: Callable[[str], float] | None = None
        """The check of the per-address connection rate quota (KIP-612).

        The function records a new connection from the given address. It returns 0 to admit the
        connection, or else the seconds to wait before closing it.
        """
        self.on_excess: Callable[[int], None] = lambda excess: None
        """Closes the given number of client connections."""
        self._limits = limits
        self._clock = clock
        self._window = window
        self._accept_rates: dict[str | None, Rate] = {}  # by listener; None is the whole broker
        self._by_ip: dict[str, int] = {}
        self._waiters: list[Callable[[], None]] = []

    @property
    def protected(self) -> str | None:
        """The inter-broker listener if it is exempt from the broker-wide limits, else None.

        The inter-broker listener is exempt when clients have other listeners to use.
        """
        return self._limits.protected

    @property
    def limits(self) -> AdmissionLimits:
        """The limits in effect."""
        return self._limits

    def set_limits(self, limits: AdmissionLimits) -> None:
        """Apply new limits. Only ``max.connections`` affects connections that are already open."""
        self._limits = limits
        self._close_excess()
        self._wake()

    # -- limits that make clients wait ----------------------------------------------------

    def limit_reached(self, listener: str) -> str | None:
        """Describe the connection limit that keeps ``listener`` from accepting, or return None."""
        limits = self._limits
        if self.total >= limits.maximum and listener != limits.protected:
            return f"the broker has reached {MAX_CONNECTIONS}={limits.maximum}"
        maximum = limits.by_listener.get(listener, UNLIMITED)
        if self.by_listener[listener] >= maximum:
            return f"the listener has reached {MAX_CONNECTIONS}={maximum}"
        return None

    def exhaustion(self, listener: str) -> str | None:
        """Describe the limit that keeps every new client from ``listener``, or return None."""
        if 0 in (self._limits.maximum, self._limits.by_listener.get(listener)):
            return None  # an operator has closed the listener
        rejection = self._check_flavour(listener)
        return self.limit_reached(listener) if rejection is None else rejection.reason

    def call_when_freed(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` once, when a connection closes or the limits change."""
        self._waiters.append(callback)

    def record_accept(self, listener: str) -> float:
        """Count an admitted connection against the connection creation rate limits (KIP-612).

        Return the seconds for which the listener must stop accepting, or 0 if no limit is exceeded.
        """
        limits = self._limits
        longest = 0.0
        for name, quota in ((listener, limits.rates.get(listener)), (None, limits.rate)):
            if quota is None or quota == UNLIMITED or (not name and listener == limits.protected):
                continue
            now = self._clock.monotonic()
            rate = self._accept_rates.get(name)
            if rate is None:
                rate = self._accept_rates[name] = Rate(*self._window, now)
            rate.record(1, now)
            longest = max(longest, rate.excess(quota, now))
        return min(longest, self._window.seconds)

    def _wake(self) -> None:
        if self._waiters:
            waiters, self._waiters = self._waiters, []
            for callback in waiters:
                callback()

    # -- limits that reject connections ---------------------------------------------------

    def admit(self, listener: str, ip: str) -> Rejection | None:
        """Admit a new connection from ``ip`` and return None, or return why it is rejected."""
        rejection = (
            self._check_source(listener, ip)
            or self._check_rate(ip)
            or self._check_flavour(listener)
            or self._check_per_ip(ip)
        )
        if rejection is not None:
            self.rejected[listener] += 1
            return rejection
        self._by_ip[ip] = self._by_ip.get(ip, 0) + 1
        self.by_listener[listener] += 1
        self.total += 1
        self._close_excess()
        return None

    def release(self, listener: str, ip: str) -> None:
        """Record that an admitted connection has closed."""
        self.total -= 1
        self.by_listener[listener] -= 1
        count = self._by_ip[ip] - 1
        if count:
            self._by_ip[ip] = count
        else:
            del self._by_ip[ip]
        self._wake()

    def _check_source(self, listener: str, ip: str) -> Rejection | None:
        rules = self._limits.sources.get(listener)
        if rules is None:
            return None
        rule = rules.rejecting_rule(ip)
        if rule is None or (rules.of_brokers and self.is_broker(ip)):
            return None
        from kavka.audit.log import (
            audit_rejected_connection,  # most brokers have no source rules
        )

        audit_rejected_connection(ip, listener, rule)
        return Rejection(f"the address is denied by {rule}")

    def _check_rate(self, ip: str) -> Rejection | None:
        if self.rate is not None and (delay := self.rate(ip)) > 0:
            return Rejection("the address has exceeded its connection_creation_rate quota", delay)
        return None

    def _check_flavour(self, listener: str) -> Rejection | None:
        flavour = self._limits.flavour
        if flavour is None or listener == self._limits.protected:
            return None
        share = flavour.connections_of(self.share_divisor())
        if self._client_connections() < share:
            return None
        return Rejection(
            f"the broker has reached {share} connections, its share of the "
            f"{flavour.connections} that flavour {flavour.name} allows"
        )

    def _check_per_ip(self, ip: str) -> Rejection | None:
        limits = self._limits
        exempt = limits.loopback_exempt and (ip.startswith("127.") or ip == "::1")
        limit = limits.overrides.get(ip, UNLIMITED if exempt else limits.per_ip)
        if self._by_ip.get(ip, 0) < limit:
            return None
        return Rejection(f"the address has reached {PER_IP}={limit}")

    def _client_connections(self) -> int:
        protected = self._limits.protected
        return self.total - (0 if protected is None else self.by_listener[protected])

    def _close_excess(self) -> None:
        excess = min(self.total - self._limits.maximum, self._client_connections())
        if excess > 0:
            self.on_excess(excess)


def limits_of(config: "BrokerConfig", listeners: Iterable[str]) -> AdmissionLimits:
    """Return the limits that ``config`` sets for the named listeners. Raises ConfigError.

    The ``overrides`` are left to :mod:`.host_limits`, because they may need DNS.
    """
    names = list(listeners)
    # A standalone broker has no inter-broker traffic, so all its listeners are for clients.
    inter_broker = None if config.embedded else config.inter_broker_listener
    protected = inter_broker if inter_broker in names and len(names) > 1 else None

    def by_listener(key: str) -> dict[str, int]:
        return {
            name: value
            for name in names
            if config.is_set_for_listener(name, key)
            and isinstance(value := config.listener_value(name, key), int)
        }

    maximum = config.get_int(MAX_CONNECTIONS)
    return AdmissionLimits(
        maximum=min(maximum, WINDOWS_CONNECTIONS_MAX) if platform.WINDOWS else maximum,
        per_ip=config.get_int(PER_IP),
        loopback_exempt=is_loopback_exempt(config),
        by_listener=by_listener(MAX_CONNECTIONS),
        protected=protected,
        rate=config.get_int(CREATION_RATE),
        rates=by_listener(CREATION_RATE),
        flavour=flavour_of(config),
        sources=_source_rules(config, names, inter_broker),
    )


def is_loopback_exempt(config: "BrokerConfig") -> bool:
    """Return whether loopback clients are exempt from ``max.connections.per.ip``.

    They are exempt by default, because all clients on a developer's machine share one address, and
    a Java consumer opens about three connections. They are not exempt if the limit is set
    explicitly. Nor are they exempt if the broker has a flavour (an instance size) or a ``profile``
    other than ``default``, because such a broker promises to enforce the limit.
    """
    return (
        not config.is_set(PER_IP)
        and flavour_of(config) is None
        and config.get_str("profile") == "default"
    )


def _source_rules(
    config: "BrokerConfig", listeners: Iterable[str], inter_broker: str | None
) -> "dict[str, SourceRules]":
    if not config.has_source_rules:
        return {}
    from kavka.config import source_rules as sources  # most brokers have no source rules

    rules = {
        name: sources.rules_of(config, name, of_brokers=name == inter_broker) for name in listeners
    }
    return {name: each for name, each in rules.items() if each is not None}
