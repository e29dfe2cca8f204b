"""The rule that a container never serves without a security setting that it was given.

Whatever sees settings and does not apply them, such as a file that is not read, reports them as
:class:`Unapplied`. They stop the start if they ask for a protection that the broker lacks. They are
harmless if they ask for nothing, if another source provides the same, or if no listener uses them.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from kavka.config import kafka_table, listener_scope
from kavka.config.allowed_users import parse_principals
from kavka.config.broker import BrokerConfig
from kavka.config.listeners import Endpoint, entries_by_name
from kavka.config.option import ConfigError
from kavka.config.options import LISTENER_PREFIX, Setting, base_name, option_of
from kavka.config.spelling import suggestion

LISTENERS: Final = "listeners"
_PROTOCOLS: Final = "listener.security.protocol.map"
_BROKERS_PROTOCOL: Final = "security.inter.broker.protocol"
_BROKERS_LISTENER: Final = "inter.broker.listener.name"
_PROTOCOL_SETTINGS: Final = (LISTENERS, _PROTOCOLS, _BROKERS_PROTOCOL, _BROKERS_LISTENER)
_AUTHORIZER: Final = "authorizer.class.name"
_CLIENT_AUTH: Final = "ssl.client.auth"
_ALLOW_EVERYONE: Final = "allow.everyone.if.no.acl.found"
_SUPER_USERS: Final = "super.users"
_ACCESS_DEFAULTS: Final = {_ALLOW_EVERYONE: "false", _SUPER_USERS: ""}
_ZOOKEEPER_TLS: Final = "zookeeper.ssl.client.enable"

# The values of each switch, from the most open to the most closed.
_SWITCHES: Final = {
    _ALLOW_EVERYONE: ("true", "false"),
    _CLIENT_AUTH: ("none", "requested", "required"),
    "log.encryption.enable": ("false", "true"),
    "sasl.required": ("false", "true"),
    "zookeeper.set.acl": ("false", "true"),
    _ZOOKEEPER_TLS: ("false", "true"),
}
DECISIVE: Final = frozenset({*_PROTOCOL_SETTINGS, _AUTHORIZER, *_SWITCHES})
"""The settings that turn a protection on. The others only configure one."""

# No other value stands in for one of these, because it would bar other clients.
_BARS: Final = ("allowed.principals", "source.allow", "source.deny", "source.rule.sets")
_CONNECTION_LIMITS: Final = ("max.connections.per.ip", "max.connections.per.ip.overrides")
_LIMIT_OF_ZERO: Final = r"(^|:)\s*0\s*(,|$)"
_USED_IN_A_CLUSTER: Final = frozenset(
    {
        *(_BROKERS_PROTOCOL, _BROKERS_LISTENER, "sasl.mechanism.inter.broker.protocol"),
        *("zookeeper.set.acl", _ZOOKEEPER_TLS),
    }
)
_ALWAYS_USED: Final = frozenset(
    {
        *(LISTENERS, _PROTOCOLS, _AUTHORIZER, *_BARS, *_CONNECTION_LIMITS),
        *("log.encryption.enable", "principal.builder.class", "profile", "sasl.required"),
    }
)


class Unapplied(NamedTuple):
    """Settings that the container was given, and that are not in effect."""

    settings: Sequence[Setting]
    reason: str
    """Why they are not applied, and what to do about it."""
    context: Sequence[Setting] = ()
    """The other settings of the same source, such as the protocols of its listeners."""
    has_values: bool = True
    """False if only the names count, because the values are unknown or have no counterpart."""
    is_overridden: bool = False
    """Whether the settings were read, and lost to a variable that Kafka's image may ignore."""


def opaque(name: str, reason: str) -> Unapplied:
    """Describe input about the setting ``name`` that cannot be compared with the configuration."""
    return Unapplied([Setting(name, "", "")], reason, has_values=False)


def misspelled(settings: Iterable[Setting]) -> Iterator[Unapplied]:
    """Yield those of ``settings`` whose names are almost those of a setting."""
    for setting in settings:
        if (intended := _intended(setting)) != setting.key:
            yield Unapplied([setting], f"It is unknown; did you mean {intended}?")


def overridden(settings: Sequence[Setting], winners: Iterable[Setting]) -> Iterator[Unapplied]:
    """Yield those of ``settings`` that one of ``winners`` replaces, also for a single listener."""
    by_key = {each.key: each for each in settings}
    for key, winner in {each.key: each for each in winners}.items():
        loser = by_key.get(key) or by_key.get(base_name(key) or key)
        if loser is not None and loser.value.strip() != winner.value.strip():
            reason = f"It is overridden by {winner.origin}. Remove one of the two"
            yield Unapplied([loser], reason, context=settings, is_overridden=True)


def overridden_defaults(
    settings: Sequence[Setting], winners: Iterable[Setting]
) -> Iterator[Unapplied]:
    """Yield the defaults on which an authorizer in ``settings`` relies, and ``winners`` replace."""
    by_key = {each.key: each for each in settings}
    authorizer = by_key.get(_AUTHORIZER)
    if authorizer is None or not authorizer.value.strip():
        return
    for key, winner in {each.key: each for each in winners}.items():
        if key in _ACCESS_DEFAULTS and key not in by_key:
            origin = f"its default for the authorizer in {authorizer.origin}"
            reason = f"It is overridden by {winner.origin}. Move that into the file, or remove it"
            default = Setting(key, _ACCESS_DEFAULTS[key], origin)
            yield Unapplied([default], reason, is_overridden=True)


def require(config: BrokerConfig, unapplied: Iterable[Unapplied], own: Collection[str]) -> None:
    """Raise ConfigError if the broker lacks a protection that one of ``unapplied`` asks for.

    ``own`` are the settings of ``KAVKA_CFG_*`` and the arguments, which override every other value.
    """
    problems = [line for each in unapplied if (line := _problem(config, each, own))]
    if problems:
        title = "The broker does not start without a security setting that it was given:"
        raise ConfigError("", "\n  ".join((title, *dict.fromkeys(problems))))


def _problem(config: BrokerConfig, unapplied: Unapplied, own: Collection[str]) -> str | None:
    by_key = {_intended(each): each for each in unapplied.settings}
    used = [key for key in by_key if _is_used(config, key)]
    if not unapplied.has_values:
        return unapplied.reason if used else None
    values = {each.key: each.value.strip() for each in unapplied.context}
    values |= {key: each.value.strip() for key, each in by_key.items()}

    def is_met(key: str) -> bool:
        if key in own:
            return True
        if key == _SUPER_USERS and unapplied.is_overridden:
            in_effect = parse_principals(config.get_optional_str(key))
            return in_effect <= parse_principals(values[key])
        return _is_met(config, key, values)

    missing = [by_key[key] for key in used if not is_met(key)]
    if not missing:
        return None
    names = ", ".join(f"{each.name} ({each.origin})" for each in missing)
    return f"{names}: {unapplied.reason}"


def _intended(setting: Setting) -> str:
    """Return the setting's key, with any spelling mistake corrected."""
    key = setting.key
    if key.startswith(LISTENER_PREFIX):
        key = listener_scope.restore_separators(key) if option_of(key) is None else key
    name = base_name(key) or key
    if option_of(name) is not None or kafka_table.find(name) is not None:
        return key
    return key.removesuffix(name) + (suggestion(name) or name)


def _is_used(config: BrokerConfig, key: str) -> bool:
    """Return whether ``key`` is a security setting that would have an effect on this broker."""
    name = base_name(key) or key
    if name != key:
        is_for_security = name not in listener_scope.CONNECTION_SETTINGS
        return is_for_security and config.why_unused(key) is None
    if name in _ALWAYS_USED:
        return True
    if name in (_ALLOW_EVERYONE, _SUPER_USERS):
        return bool(config.get_str(_AUTHORIZER))
    if name in _USED_IN_A_CLUSTER:
        return not config.embedded
    if name.startswith("zookeeper.ssl."):
        return not config.embedded and config.get_bool(_ZOOKEEPER_TLS)
    return any(_is_used_by(config, each, name) for each in config.listeners)


def _is_used_by(config: BrokerConfig, listener: Endpoint, name: str) -> bool:
    protocol = listener.protocol
    if name == _CLIENT_AUTH:
        return protocol == "SSL"
    if config.is_set_for_listener(listener.name, name):
        return False
    if name.startswith("ssl.truststore."):
        asks_clients = _client_auth(config, listener.name) != "none"
        return protocol.endswith("SSL") and (asks_clients or config.is_for_brokers(listener.name))
    if name.startswith("ssl."):
        return protocol.endswith("SSL")
    is_for_sasl = name.startswith("sasl.") or name == "connections.max.reauth.ms"
    return is_for_sasl and protocol.startswith("SASL_")


def _is_met(config: BrokerConfig, key: str, values: Mapping[str, str]) -> bool:
    """Return whether the broker has the protection that ``key`` asks for among ``values``."""
    name = base_name(key) or key
    text = values[key]
    if name in _PROTOCOL_SETTINGS:
        return all(
            _protections(wanted) <= _protections(served)
            for wanted, served in _protocol_pairs(config, name, values)
        )
    option = option_of(name)
    if option is None:
        unsupported = kafka_table.find(name)
        return unsupported is None or not unsupported.rejects(text)
    if not text or not option.effective:
        return True
    source = key if config.has_value(key) else name
    current = config.value(source)
    if name == _AUTHORIZER:
        return bool(current)
    if name in _CONNECTION_LIMITS and not re.search(_LIMIT_OF_ZERO, text):
        return True
    if name in _SWITCHES and text.lower() in _SWITCHES[name]:
        order = _SWITCHES[name]
        weakest = order.index(text.lower())
        return all(order.index(each) >= weakest for each in _positions(config, key, values))
    if config.is_set(source) and name not in (*_BARS, *_CONNECTION_LIMITS):
        return True  # such as a password that replaces a placeholder
    try:
        return option.parse(text) == current
    except ConfigError:
        return False


def _positions(config: BrokerConfig, key: str, values: Mapping[str, str]) -> list[str]:
    """Return the value of a switch in each place where ``key`` would set it among ``values``."""
    if base_name(key) == _CLIENT_AUTH:
        return [_client_auth(config, key.removeprefix(LISTENER_PREFIX).partition(".")[0])]
    if key != _CLIENT_AUTH:
        return [str(config.value(key) or False).strip().lower()]
    listeners = (each.name.lower() for each in config.listeners if each.protocol == "SSL")
    return [
        _client_auth(config, each)
        for each in listeners
        if f"{LISTENER_PREFIX}{each}.{_CLIENT_AUTH}" not in values
    ]


def _client_auth(config: BrokerConfig, listener: str) -> str:
    """Return a listener's ``ssl.client.auth``. As in Kafka, SASL_SSL needs the prefixed setting."""
    is_ssl = config.security_protocols.get(listener.upper()) == "SSL"
    if is_ssl or config.is_set_for_listener(listener, _CLIENT_AUTH):
        return str(config.listener_value(listener, _CLIENT_AUTH))
    return "none"


def _protocol_pairs(
    config: BrokerConfig, name: str, values: Mapping[str, str]
) -> Iterator[tuple[str, str]]:
    """Yield each protocol that the setting ``name`` asks for, with the one that is served there."""
    mapped = entries_by_name(values.get(_PROTOCOLS, "").upper())
    protocols = config.security_protocols
    protocols |= {listener: entry.partition(":")[2].strip() for listener, entry in mapped.items()}
    if name == _PROTOCOLS:
        yield from ((protocols[each.name], each.protocol) for each in config.listeners)
    elif name == LISTENERS:
        controllers = entries_by_name(values.get("controller.listener.names", "CONTROLLER"))
        by_port = {
            entry.rpartition(":")[2]: protocols.get(listener, listener)
            for listener, entry in entries_by_name(values[name]).items()
            if listener not in controllers
        }
        for each in config.listeners:
            asked = by_port.get(str(each.port)) or _easiest(by_port.values(), each.protocol)
            yield asked, each.protocol
    else:
        wanted = values[name].upper()
        if name == _BROKERS_LISTENER:
            wanted = protocols.get(wanted, wanted)
        yield wanted, config.security_protocols[config.inter_broker_listener]


def _easiest(protocols: Iterable[str], served: str) -> str:
    """Return the one of ``protocols`` that asks for the least beyond ``served``."""
    provided = _protections(served)
    return min(protocols, key=lambda each: len(_protections(each) - provided), default=served)


def _protections(protocol: str) -> set[str]:
    return {each for each in ("SASL", "SSL") if each in protocol}
