"""IP allow and deny lists for listeners: ``source.allow``, ``source.deny``, ``source.rule.sets``.

The rules are compiled when the settings change and evaluated for every accepted connection. This
module is imported only if one of the settings is used.
"""

import re
import socket
from bisect import bisect_right
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Network, IPv6Network, collapse_addresses, ip_network
from typing import Final, NamedTuple

from kavka.config.broker_values import BrokerValues
from kavka.config.limits import SOURCE_RULE_SETS_MAX
from kavka.config.option import ConfigError
from kavka.config.options import base_name

ALLOW: Final = "source.allow"
DENY: Final = "source.deny"
SETS: Final = "source.rule.sets"

type Network = IPv4Network | IPv6Network

_SET_NAME: Final = re.compile(r"[A-Za-z0-9._-]+")


class Networks:
    """A set of IPv4 and IPv6 networks with a fast membership test."""

    __slots__ = ("_v4", "_v6")

    def __init__(self, networks: Iterable[Network]) -> None:
        v4, v6 = [], []
        for network in networks:
            if isinstance(network, IPv4Network):
                v4.append(network)
            else:
                v6.append(network)
        self._v4 = _Ranges(collapse_addresses(v4))
        self._v6 = _Ranges(collapse_addresses(v6))

    def __contains__(self, ip: str) -> bool:
        if ":" in ip:
            address = socket.inet_pton(socket.AF_INET6, ip.partition("%")[0])
            return int.from_bytes(address) in self._v6
        return int.from_bytes(socket.inet_pton(socket.AF_INET, ip)) in self._v4

    @property
    def everything(self) -> bool:
        """Whether the set contains every address."""
        return self._v4.covers_all(32) and self._v6.covers_all(128)

    @property
    def nothing(self) -> bool:
        """Whether the set is empty."""
        return self._v4.empty and self._v6.empty


class _Ranges:
    """Sorted, disjoint ranges of addresses as integers."""

    __slots__ = ("_firsts", "_lasts")

    def __init__(self, networks: Iterable[IPv4Network] | Iterable[IPv6Network]) -> None:
        ordered = sorted((int(n.network_address), int(n.broadcast_address)) for n in networks)
        self._firsts = [first for first, _ in ordered]
        self._lasts = [last for _, last in ordered]

    def __contains__(self, number: int) -> bool:
        index = bisect_right(self._firsts, number) - 1
        return index >= 0 and number <= self._lasts[index]

    def covers_all(self, bits: int) -> bool:
        return self._firsts == [0] and self._lasts == [(1 << bits) - 1]

    @property
    def empty(self) -> bool:
        return not self._firsts


class SourceRules(NamedTuple):
    """The compiled allow and deny lists of one listener."""

    allow: Networks
    deny: Networks
    of_brokers: bool
    """Whether this is the inter-broker listener, on which other brokers bypass the rules."""

    def rejecting_rule(self, ip: str) -> str | None:
        """Return the setting that rejects ``ip``, or None if the address is allowed."""
        if ip in self.deny:
            return DENY
        return None if ip in self.allow else ALLOW


class SourceDecision(NamedTuple):
    """Whether an address is allowed, and the rule that decided it."""

    allowed: bool
    rule: str


def rules_of(config: BrokerValues, listener: str, *, of_brokers: bool) -> SourceRules | None:
    """Compile a listener's IP allow and deny lists. Return None if the lists allow every address.

    ``of_brokers`` is True for the inter-broker listener. Unless it is the only listener, it uses
    only the lists that are set with its listener prefix. The broker-wide lists are meant for
    clients, and could lock out a broker that connects from an address other than its advertised
    address.

    Raises ConfigError for an invalid address, or for a named address set that is undefined or
    contains itself.
    """
    sets = parse_sets(config.get_str(SETS))

    def networks(key: str) -> Networks:
        return Networks(_expand(key, entries_of(config, listener, key, of_brokers), sets))

    rules = SourceRules(networks(ALLOW), networks(DENY), of_brokers)
    return None if rules.allow.everything and rules.deny.nothing else rules


def entries_of(config: BrokerValues, listener: str, key: str, of_brokers: bool) -> tuple[str, ...]:
    """Return the entries of a listener's allow or deny list, with ``@name`` sets not yet expanded.

    ``key`` is ``source.allow`` or ``source.deny``. ``of_brokers`` is True for the inter-broker
    listener.
    """
    entries = config.listener_value(listener, key)
    prefixed_only = of_brokers and len(config.listeners) > 1
    if prefixed_only and not config.is_set_for_listener(listener, key):
        entries = config.defaults[key]
    assert isinstance(entries, tuple)
    return entries


def evaluate(config: BrokerValues, listener: str, ip: str, *, of_brokers: bool) -> SourceDecision:
    """Evaluate a listener's rules for one address and report the entry that matched."""
    sets = parse_sets(config.get_str(SETS))
    for key in (DENY, ALLOW):
        prefixed = config.is_set_for_listener(listener, key)
        name = f"listener.name.{listener.lower()}.{key}" if prefixed else key
        for entry in entries_of(config, listener, key, of_brokers):
            if ip in Networks(_expand(key, [entry], sets)):
                return SourceDecision(key == ALLOW, f"{name} has {entry}")
    return SourceDecision(False, f"{name} has nothing with this address")


def parse_sets(text: str) -> dict[str, frozenset[Network]]:
    """Parse ``source.rule.sets`` into networks by set name, expanding nested sets.

    Raises ConfigError.
    """
    definitions: dict[str, list[str]] = {}
    for part in text.split(";"):
        if not part.strip():
            continue
        name, equals, entries = part.partition("=")
        name = name.strip()
        if not equals or not _SET_NAME.fullmatch(name):
            raise ConfigError(
                SETS,
                f"Invalid set {part.strip()} in {SETS}: write it as name=address, "
                "and separate several addresses with spaces",
            )
        if name in definitions:
            raise ConfigError(SETS, f"The set {name} is defined twice in {SETS}")
        definitions[name] = entries.replace(",", " ").split()
    if len(definitions) > SOURCE_RULE_SETS_MAX:
        raise ConfigError(SETS, f"{SETS} may have at most {SOURCE_RULE_SETS_MAX} sets")
    sets: dict[str, frozenset[Network]] = {}

    def resolve(name: str, parents: tuple[str, ...]) -> None:
        if name in parents:
            raise ConfigError(SETS, f"The set {name} in {SETS} contains itself")
        if name in sets or name not in definitions:
            return
        for entry in definitions[name]:
            if entry.startswith("@"):
                resolve(entry[1:], (*parents, name))
        sets[name] = frozenset(_expand(SETS, definitions[name], sets))

    for name in definitions:
        resolve(name, ())
    return sets


def _expand(
    key: str, entries: Iterable[str], sets: Mapping[str, Iterable[Network]]
) -> list[Network]:
    found: list[Network] = []
    for entry in entries:
        if entry.startswith("@"):
            if entry[1:] not in sets:
                raise ConfigError(key, f"{key} uses the set {entry}, which {SETS} does not define")
            found.extend(sets[entry[1:]])
            continue
        try:
            found.append(ip_network(entry, strict=False))
        except ValueError:
            raise ConfigError(
                key,
                f"Invalid address {entry} in {key}: write a network such as 10.0.0.0/8, an "
                "address, or @name for a set",
            ) from None
    return found


def check(config: BrokerValues) -> None:
    """Raise ConfigError for the first invalid rule on any listener."""
    sets = parse_sets(config.get_str(SETS))
    for name, value in config.explicit_values():
        if (base_name(name) or name) in (ALLOW, DENY) and isinstance(value, tuple):
            _expand(name, value, sets)
