"""A broker's configuration: defaults, static settings and dynamic overrides."""

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

from kavka.config import checks, conflicts, kafka_defaults, profiles
from kavka.config.broker_values import BrokerValues
from kavka.config.conflicts import Layers, Rejected
from kavka.config.option import LONG_MAX, ConfigError, Dynamic, UnknownOptionError, Value
from kavka.config.options import (
    BROKER_OPTIONS,
    DYNAMIC_ONLY_OPTIONS,
    base_name,
    option_of,
)

log = logging.getLogger("kavka.config")

type ChangeCallback = Callable[[frozenset[str]], None]

_DEFAULTS: Final[dict[str, Value]] = {
    option.name: option.default
    for option in (*BROKER_OPTIONS.values(), *DYNAMIC_ONLY_OPTIONS.values())
}

# A standalone broker has no other brokers to replicate to.
_STANDALONE_DEFAULTS: Final[dict[str, Value]] = {
    "broker.id": 1,
    "default.replication.factor": 1,
    "min.insync.replicas": 1,
    "offsets.topic.replication.factor": 1,
    "transaction.state.log.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    "share.coordinator.state.topic.min.isr": 1,
}

# Kafka's leaders use 1, and its controller may not say which replicas a reassignment is adding.
_FIXED_PROTOCOL_DEFAULTS: Final[dict[str, Value]] = {"min.insync.replicas": 1}

# Before Kafka 4, timestamps could be arbitrarily far in the future.
_PRE_4_DEFAULTS: Final[dict[str, Value]] = {"log.message.timestamp.after.max.ms": LONG_MAX}

# Consoles derive the release, and the features that they offer, from the protocol version.
_COMPATIBILITY_DEFAULTS: Final[dict[str, dict[str, Value]]] = {
    "2.3.0": {**_PRE_4_DEFAULTS, "inter.broker.protocol.version": "2.3-IV1"},
    "1.1.0": {**_PRE_4_DEFAULTS, "inter.broker.protocol.version": "1.1-IV0"},
}


class BrokerConfig(BrokerValues):
    """A broker's validated settings, and their changes at runtime (Kafka's ``KafkaConfig``).

    The layers, from lowest to highest precedence: defaults, static settings (file, environment,
    command line), cluster-wide dynamic defaults, per-broker dynamic settings (KIP-226).

    The constructor raises ConfigError for an unknown name, an invalid value or a conflict.
    """

    __slots__ = ("_replaced", "_subscribers", "image_defaults", "rejected")

    def __init__(self, static: Mapping[str, str] | None = None) -> None:
        self.static = dict(static or {})
        self.image_defaults: frozenset[str] = frozenset()  # names in static that no user has set
        self.dynamic_default = {}
        self.dynamic_broker = {}
        self.closing = {}
        self.rejected: list[Rejected] = []  # the stored settings that are not in effect
        self.defaults = dict(_DEFAULTS)
        if kafka_defaults.are_selected(self.static):
            self.defaults.update(kafka_defaults.DEFAULTS)
        if not self.static.get("zookeeper.connect"):
            self.defaults.update(_STANDALONE_DEFAULTS)
        if self.has_fixed_protocol:
            self.defaults.update(_FIXED_PROTOCOL_DEFAULTS)
        compatibility = self.static.get("compatibility", "latest").strip()
        self.defaults.update(_COMPATIBILITY_DEFAULTS.get(compatibility, {}))
        self.defaults.update(profiles.defaults_of(self.static, self.defaults))
        self._subscribers: list[tuple[frozenset[str], ChangeCallback]] = []
        self._replaced: list[Callable[[], None]] = []
        self._values = self._parse_all({})
        checks.check(self)

    def _parse_all(self, dynamic: Mapping[str, Value]) -> dict[str, Value]:
        values = dict(self.defaults)
        for name, text in self.static.items():
            option = option_of(name)
            if option is None:
                raise UnknownOptionError(name, f"Unknown broker setting {name}")
            values[name] = option._replace(name=name).parse(text)
        values.update(dynamic)
        return values

    # -- dynamic layers ----------------------------------------------------------------------

    def on_change(self, names: Iterable[str], callback: ChangeCallback) -> None:
        """Register ``callback`` for changes to the effective value of any of ``names``.

        Each name also matches its per-listener forms. The callback receives the full names that
        changed, including any prefix.
        """
        self._subscribers.append((frozenset(names), callback))

    def on_replaced(self, callback: Callable[[], None]) -> None:
        """Register ``callback`` to run after every write of the dynamic settings.

        The callback runs even if the write changes no value.
        """
        self._replaced.append(callback)

    def set_dynamic_default(self, overrides: Mapping[str, str]) -> None:
        """Replace the cluster-wide dynamic defaults."""
        self.set_dynamic(Layers(overrides, self.dynamic_broker))

    def set_dynamic_broker(self, overrides: Mapping[str, str]) -> None:
        """Replace this broker's dynamic settings."""
        self.set_dynamic(Layers(self.dynamic_default, overrides))

    def with_dynamic(self, default: Mapping[str, str], broker: Mapping[str, str]) -> "BrokerConfig":
        """Return a copy of this configuration with different dynamic settings.

        ``default`` replaces the cluster-wide dynamic defaults, and ``broker`` replaces this
        broker's dynamic settings. Raises ConfigError if the resulting settings conflict with each
        other.
        """
        copy = object.__new__(BrokerConfig)
        copy.static, copy.defaults = self.static, self.defaults
        copy._subscribers, copy._replaced = [], []
        copy.dynamic_default, copy.dynamic_broker = dict(default), dict(broker)
        copy.closing = {}
        copy.rejected = []
        copy._values = copy._parse_all({**_parse_dynamic(default), **_parse_dynamic(broker)})
        checks.check(copy)
        return copy

    def set_dynamic(self, stored: Layers, unreadable: Iterable[Rejected] = ()) -> None:
        """Replace all dynamic settings. Those that cannot be applied are listed in ``rejected``.

        ``unreadable`` are further stored settings, which the caller could not decrypt.
        """
        previous = Layers(self.dynamic_default, self.dynamic_broker)
        applied, conflicting = conflicts.resolve(
            stored, previous, lambda layers: self.with_dynamic(*layers)
        )
        updated = self.with_dynamic(*applied)
        ignored = [*conflicting, *_invalid(False, stored.default), *_invalid(True, stored.broker)]
        for each in ignored:
            if each not in self.rejected:
                listed = ",".join(each.values)
                log.error("Ignored a dynamic setting names=%s reason=%s", listed, each.reason)
        self.rejected = [*ignored, *unreadable]
        self.closing = {}
        if self.rejected:
            from kavka.config.closed_listeners import closing_settings  # rarely needed

            self.closing = closing_settings(updated, self.rejected)
            updated._values.update(_parse_dynamic(self.closing))
        before, self._values = self._values, updated._values
        self.dynamic_default = updated.dynamic_default
        self.dynamic_broker = updated.dynamic_broker
        changed = frozenset(
            name
            for name in before.keys() | self._values.keys()
            if before.get(name) != self._values.get(name)
        )
        if changed:
            log.info("Applied changes to the dynamic settings names=%s", ",".join(sorted(changed)))
        for name in sorted(changed & (applied.default.keys() | applied.broker.keys())):
            if reason := self.why_unused(name):
                log.warning(
                    "Dynamic setting applies to no listener and is ignored name=%s reason=%s",
                    name,
                    reason,
                )
        for names, callback in self._subscribers:
            relevant = frozenset(n for n in changed if n in names or base_name(n) in names)
            if relevant:
                callback(relevant)
        for replaced in self._replaced:
            replaced()


def _parse_dynamic(overrides: Mapping[str, str]) -> dict[str, Value]:
    """Parse dynamic settings, skipping those that are unknown, read-only or invalid."""
    values: dict[str, Value] = {}
    for name, text in overrides.items():
        option = DYNAMIC_ONLY_OPTIONS.get(name) or option_of(name)
        if option is not None and option.dynamic is not Dynamic.READ_ONLY:
            with suppress(ConfigError):
                values[name] = option._replace(name=name).parse(text)
    return values


def _invalid(per_broker: bool, overrides: Mapping[str, str]) -> Iterator[Rejected]:
    """Yield the dynamic settings with invalid values, and log the read-only ones."""
    for name, text in overrides.items():
        option = DYNAMIC_ONLY_OPTIONS.get(name) or option_of(name)
        if option is None:
            continue  # unknown names are stored and described, but have no effect
        if option.dynamic is Dynamic.READ_ONLY:
            log.error("Ignored a dynamic value for a read-only setting name=%s", name)
            continue
        try:
            option._replace(name=name).parse(text)
        except ConfigError as error:
            yield Rejected(per_broker, {name: text}, error.message)
