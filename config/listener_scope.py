"""Rules for per-listener settings: ``listener.name.<listener>.[<mechanism>.]<setting>``."""

import re
from collections.abc import Callable, Iterable
from typing import Final

from kavka.config.listeners import MANAGEMENT, Endpoint
from kavka.config.option import Value
from kavka.config.options import BROKER_OPTIONS, LISTENER_PREFIX, base_name
from kavka.config.security_table import MECHANISMS

_REAUTHENTICATION: Final = "connections.max.reauth.ms"
_ACCESS_SETTINGS: Final = ("allowed.principals", "source.allow", "source.deny")
CONNECTION_SETTINGS: Final = (
    "max.connection.creation.rate",
    "max.connections",
    "socket.receive.buffer.bytes",
    "socket.send.buffer.bytes",
)
_BROKER_WIDE_SASL_SETTINGS: Final = (
    "sasl.mechanism.inter.broker.protocol",
    "sasl.plain.stored.users",
    "sasl.sessions.end.with.password",
)
_TLS_SETTINGS: Final = tuple(name for name in BROKER_OPTIONS if name.startswith("ssl."))
_SASL_SETTINGS: Final = (
    _REAUTHENTICATION,
    *(n for n in BROKER_OPTIONS if n.startswith("sasl.") and n not in _BROKER_WIDE_SASL_SETTINGS),
)
PER_LISTENER: Final = frozenset(
    (*_ACCESS_SETTINGS, *CONNECTION_SETTINGS, *_TLS_SETTINGS, *_SASL_SETTINGS)
)
"""Settings that the broker looks up under a listener's prefix."""


def restore_separators(name: str) -> str:
    """Restore the underscores and hyphens in the name of a per-listener setting.

    When a name is derived from an environment variable, all its separators become dots. For
    example, ``listener.name.sasl.ssl.scram.sha.256.sasl.jaas.config`` is restored to
    ``listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config``. This is unambiguous because listener
    names cannot contain dots: everything before the SASL mechanism and the setting is the
    listener's name.
    """
    scope = name.removeprefix(LISTENER_PREFIX)
    setting = max(
        (each for each in PER_LISTENER if scope.endswith(f".{each}")), key=len, default=""
    )
    if not setting:
        return name
    listener = scope.removesuffix(f".{setting}")
    if setting in _SASL_SETTINGS and setting != "sasl.enabled.mechanisms":
        for mechanism in map(str.lower, (*MECHANISMS.words, "GSSAPI")):
            if found := re.fullmatch(rf"(.+)\.{mechanism.replace('-', '[-._]')}", listener):
                listener, setting = found[1], f"{mechanism}.{setting}"
                break
    return f"{LISTENER_PREFIX}{listener.replace('.', '_')}.{setting}"


def why_unused(
    name: str, listeners: Iterable[Endpoint], listener_value: Callable[[str, str], Value]
) -> str | None:
    """Return why a setting applies to none of the ``listeners``, or None if it applies."""
    protocols = {endpoint.name.lower(): endpoint.protocol for endpoint in listeners}
    if name == "ssl.client.auth":
        if listener_value("", name) == "none" or "SSL" in protocols.values():
            return None
        return (
            "it only applies to listeners with the protocol SSL; for SASL_SSL, set "
            f"{LISTENER_PREFIX}<listener>.{name}"
        )
    if name == "sasl.enabled.mechanisms":
        # If a listener used an unsupported mechanism, the configuration would be invalid.
        named = listener_value("", name)
        assert isinstance(named, tuple)
        unsupported = ", ".join(each for each in named if each not in MECHANISMS.words)
        return f"a SASL listener that used it would refuse {unsupported}" if unsupported else None
    setting = base_name(name)
    if setting is None:
        return None
    if name != name.lower():
        return "the listener and the mechanism must be written in lower case"
    if setting not in PER_LISTENER:
        return f"{setting} cannot be set per listener"
    scope = name.removeprefix(LISTENER_PREFIX).removesuffix(f".{setting}")
    listener, _, mechanism = scope.partition(".")
    if listener == MANAGEMENT.lower() and listener not in protocols:
        applies = setting in _ACCESS_SETTINGS or setting in _TLS_SETTINGS
        return None if applies else f"{setting} does not apply to the console"
    if listener not in protocols:
        return f"there is no listener {listener} (listeners: {', '.join(protocols)})"
    protocol = protocols[listener]
    if setting in _TLS_SETTINGS and not protocol.endswith("SSL"):
        return f"listener {listener} uses {protocol}, not TLS"
    if setting in _SASL_SETTINGS and not protocol.startswith("SASL_"):
        return f"listener {listener} uses {protocol}, not SASL"
    enabled = listener_value(listener, "sasl.enabled.mechanisms")
    assert isinstance(enabled, tuple)
    if mechanism and mechanism.upper() not in enabled:
        return (
            f"listener {listener} does not enable the mechanism {mechanism} "
            f"(enabled: {', '.join(enabled).lower()})"
        )
    return None
