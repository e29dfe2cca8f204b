"""The effective values of a broker's settings, and the values that are derived from them."""

from collections.abc import Iterator
from typing import Final

from kavka.config import listener_scope
from kavka.config.listeners import MANAGEMENT, Endpoint, parse_endpoints, parse_protocol_map
from kavka.config.option import Value, invalid
from kavka.config.options import base_name, synonyms_of

_SOURCE_RULES: Final = frozenset({"source.allow", "source.deny", "source.rule.sets"})

_MS_PER_MINUTE: Final = 60_000
_MS_PER_HOUR: Final = 3_600_000


class BrokerValues:
    """The read-only part of ``BrokerConfig``: typed access to settings by their Kafka names.

    The rules that validate a configuration read it through this class. The layers keep the original
    strings for DescribeConfigs, and the getters return parsed values.
    """

    __slots__ = ("_values", "closing", "defaults", "dynamic_broker", "dynamic_default", "static")

    static: dict[str, str]
    dynamic_default: dict[str, str]
    dynamic_broker: dict[str, str]
    closing: dict[str, str]  # see closed_listeners.py
    defaults: dict[str, Value]
    _values: dict[str, Value]

    # -- getters ---------------------------------------------------------------------------

    def value(self, name: str) -> Value:
        """Return the effective value (a tuple for a LIST). Raises KeyError for an unknown name."""
        return self._values[name]

    def has_value(self, name: str) -> bool:
        """Return whether ``name`` can be looked up in this configuration.

        Every broker setting can be looked up. A name with a ``listener.name.<listener>.`` prefix
        can be looked up only if it has been set.
        """
        return name in self._values

    def get_int(self, name: str) -> int:
        """Return a non-null INT, SHORT or LONG setting."""
        value = self._values[name]
        assert type(value) is int, name
        return value

    def get_bool(self, name: str) -> bool:
        """Return a BOOLEAN setting."""
        value = self._values[name]
        assert type(value) is bool, name
        return value

    def get_float(self, name: str) -> float:
        """Return a DOUBLE setting."""
        value = self._values[name]
        assert type(value) is float, name
        return value

    def get_str(self, name: str) -> str:
        """Return a non-null string setting."""
        value = self._values[name]
        assert type(value) is str, name
        return value

    def get_optional_str(self, name: str) -> str | None:
        """Return a string setting, or None if it is unset."""
        value = self._values[name]
        assert value is None or type(value) is str, name
        return value

    def get_optional_int(self, name: str) -> int | None:
        """Return an integer setting, or None if it is unset."""
        value = self._values[name]
        assert value is None or type(value) is int, name
        return value

    def get_list(self, name: str) -> list[str]:
        """Return a LIST setting."""
        value = self._values[name]
        assert type(value) is tuple, name
        return list(value)

    def listener_value(self, listener: str, name: str, mechanism: str | None = None) -> Value:
        """Return the most specific value of ``name`` for a listener (KIP-103, KIP-86).

        The lookup order is ``listener.name.<listener>.<mechanism>.<name>`` if ``mechanism`` is
        given, then ``listener.name.<listener>.<name>``, then ``name``.
        """
        prefix = f"listener.name.{listener.lower()}."
        if mechanism is not None:
            specific = f"{prefix}{mechanism.lower()}.{name}"
            if specific in self._values:
                return self._values[specific]
        prefixed = prefix + name
        return self._values[prefixed if prefixed in self._values else name]

    def is_set_for_listener(self, listener: str, name: str) -> bool:
        """Return whether ``name`` is set under the listener's prefix."""
        return f"listener.name.{listener.lower()}.{name}" in self._values

    def why_unused(self, name: str) -> str | None:
        """Return why the setting ``name`` applies to no listener, as text for a warning.

        For example, its listener prefix can name a listener that does not exist. Returns None if
        the setting does apply.
        """
        return listener_scope.why_unused(name, self.listeners, self.listener_value)

    def explicit_values(self) -> Iterator[tuple[str, Value]]:
        """Yield the name and effective value of every setting that was set explicitly."""
        for name in {**self.static, **self.dynamic_default, **self.dynamic_broker, **self.closing}:
            if name in self._values:
                yield name, self._values[name]

    @property
    def has_source_rules(self) -> bool:
        """Whether any rule restricts the IP addresses of clients."""
        return any((base_name(name) or name) in _SOURCE_RULES for name, _ in self.explicit_values())

    @property
    def gives_anonymous_full_access(self) -> bool:
        """Whether a client without credentials can do everything that the console can."""
        return (
            not self.get_str("authorizer.class.name")
            and not self.listener_value(MANAGEMENT, "allowed.principals")
            and any(
                each.protocol == "PLAINTEXT"
                and not self.listener_value(each.name, "allowed.principals")
                for each in self.listeners
            )
        )

    def is_set(self, name: str) -> bool:
        """Return whether ``name`` was set explicitly, statically or dynamically."""
        return name in self.static or name in self.dynamic_default or name in self.dynamic_broker

    def effective_synonym(self, name: str) -> str:
        """Return the synonym that supplies the value of ``name``, e.g. ``log.retention.hours``."""
        return next((each for each in synonyms_of(name) if self._values[each] is not None), name)

    # -- derived values ----------------------------------------------------------------------

    @property
    def embedded(self) -> bool:
        """Whether the broker is standalone and uses the embedded metadata store."""
        return not self.get_optional_str("zookeeper.connect")

    @property
    def broker_id(self) -> int:
        """The configured broker ID, or -1 if it is to be generated through ZooKeeper."""
        broker_id = self.get_int("broker.id")
        return 1 if broker_id == -1 and self.embedded else broker_id

    @property
    def log_dirs(self) -> list[str]:
        """The data directories: ``log.dirs``, falling back to ``log.dir``."""
        text = self.get_optional_str("log.dirs")
        if text is None:
            text = self.get_str("log.dir")
        return list(dict.fromkeys(part.strip() for part in text.split(",") if part.strip()))

    @property
    def retention_ms(self) -> int:
        """``log.retention.ms``, falling back to minutes and then hours; -1 means forever."""
        retention = self.get_optional_int("log.retention.ms")
        if retention is None:
            minutes = self.get_optional_int("log.retention.minutes")
            if minutes is not None:
                retention = minutes * _MS_PER_MINUTE
            else:
                retention = self.get_int("log.retention.hours") * _MS_PER_HOUR
        return max(retention, -1)

    @property
    def roll_ms(self) -> int:
        """``log.roll.ms``, falling back to ``log.roll.hours``."""
        roll = self.get_optional_int("log.roll.ms")
        return self.get_int("log.roll.hours") * _MS_PER_HOUR if roll is None else roll

    @property
    def roll_jitter_ms(self) -> int:
        """``log.roll.jitter.ms``, falling back to ``log.roll.jitter.hours``."""
        jitter = self.get_optional_int("log.roll.jitter.ms")
        return self.get_int("log.roll.jitter.hours") * _MS_PER_HOUR if jitter is None else jitter

    @property
    def flush_interval_ms(self) -> int:
        """``log.flush.interval.ms``, falling back to ``log.flush.scheduler.interval.ms``."""
        interval = self.get_optional_int("log.flush.interval.ms")
        return self.get_int("log.flush.scheduler.interval.ms") if interval is None else interval

    def effective(self, name: str) -> Value:
        """Return the value of ``name``, falling back to its synonyms.

        For example, ``log.retention.ms`` falls back to the setting in minutes and then in hours.
        """
        match name:
            case "log.retention.ms":
                return self.retention_ms
            case "log.roll.ms":
                return self.roll_ms
            case "log.roll.jitter.ms":
                return self.roll_jitter_ms
            case "log.flush.interval.ms":
                return self.flush_interval_ms
            case _:
                return self._values[name]

    @property
    def zookeeper_connection_timeout_ms(self) -> int:
        """``zookeeper.connection.timeout.ms``, falling back to the session timeout."""
        timeout = self.get_optional_int("zookeeper.connection.timeout.ms")
        return self.get_int("zookeeper.session.timeout.ms") if timeout is None else timeout

    @property
    def security_protocols(self) -> dict[str, str]:
        """The security protocol of each listener name, including names that ``profile`` adds."""
        key = "listener.security.protocol.map"
        protocols = parse_protocol_map(self.get_str(key))
        if self.is_set(key) and self.get_str("profile") != "default":
            protocols = {**parse_protocol_map(str(self.defaults[key])), **protocols}
        return protocols

    @property
    def listeners(self) -> list[Endpoint]:
        """The addresses to bind: ``listeners``, or PLAINTEXT on ``host.name`` and ``port``."""
        text = self.get_optional_str("listeners")
        if text is None:
            host = self.get_str("host.name")
            return [Endpoint("PLAINTEXT", "PLAINTEXT", host, self.get_int("port"))]
        return parse_endpoints("listeners", text, self.security_protocols)

    @property
    def advertised_listeners(self) -> list[Endpoint]:
        """The addresses to advertise: ``advertised.listeners``, falling back to the listeners.

        An address can have an empty host or port 0. The caller must replace an empty host with this
        machine's name, and port 0 with the bound port. If a listener binds a wildcard address such
        as 0.0.0.0, its fallback address has an empty host. (Kafka would fail to start in that
        case.)
        """
        text = self.get_optional_str("advertised.listeners")
        if text is not None:
            return parse_endpoints("advertised.listeners", text, self.security_protocols)
        host = port = None
        if not self.is_set("listeners"):
            host = self.get_optional_str("advertised.host.name")
            if self.get_optional_str("listeners") is None:  # a profile has several ports
                port = self.get_optional_int("advertised.port")
        return [
            endpoint._replace(
                host=endpoint.routable_host if host is None else host,
                port=endpoint.port if port is None else port,
            )
            for endpoint in self.listeners
        ]

    @property
    def inter_broker_listener(self) -> str:
        """The name of the inter-broker listener."""
        name = self.get_optional_str("inter.broker.listener.name")
        return self.get_str("security.inter.broker.protocol") if name is None else name.upper()

    def is_for_brokers(self, listener: str) -> bool:
        """Return whether other brokers or the controller connect to ``listener``."""
        control_plane = (self.get_optional_str("control.plane.listener.name") or "").upper()
        return not self.embedded and listener in (self.inter_broker_listener, control_plane)

    @property
    def has_fixed_protocol(self) -> bool:
        """Whether ``inter.broker.protocol.version`` is set, so that peers may be Kafka brokers."""
        return self.is_set("inter.broker.protocol.version")

    @property
    def fixed_release(self) -> tuple[int, ...] | None:
        """The Kafka release in ``inter.broker.protocol.version``, or None if that is unset."""
        if not self.has_fixed_protocol:
            return None
        release = self.get_str("inter.broker.protocol.version").partition("-")[0]
        return tuple(map(int, release.split(".")))

    @property
    def max_connections_overrides(self) -> dict[str, int]:
        """The limits in ``max.connections.per.ip.overrides``, by host."""
        return _parse_connection_overrides(self.get_str("max.connections.per.ip.overrides"))


def _parse_connection_overrides(text: str) -> dict[str, int]:
    """Parse ``max.connections.per.ip.overrides`` into limits by host. Raises ConfigError."""
    key = "max.connections.per.ip.overrides"
    overrides: dict[str, int] = {}
    for entry in text.split(","):
        if not entry.strip():
            continue
        host, _, count = entry.strip().rpartition(":")
        if not host or not (count.isascii() and count.isdigit()):
            raise invalid(key, text, "it must be host:count pairs separated by commas")
        overrides[host] = int(count)
    return overrides
