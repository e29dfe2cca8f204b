"""The registry of broker settings, with their aliases, synonyms and listener prefixes."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from kavka.config import broker_table, group_table, properties, security_table
from kavka.config.option import (
    ConfigError,
    ConfigType,
    Dynamic,
    Importance,
    Option,
    UnknownOptionError,
    Value,
    invalid,
    render,
    table,
)

__all__ = [
    "ALIASES",
    "BROKER_OPTIONS",
    "DYNAMIC_ONLY_OPTIONS",
    "LISTENER_PREFIX",
    "ConfigError",
    "ConfigType",
    "Dynamic",
    "Importance",
    "Option",
    "Setting",
    "UnknownOptionError",
    "Value",
    "base_name",
    "bound_names",
    "invalid",
    "option_of",
    "render",
    "synonyms_of",
]

BROKER_OPTIONS: Final[Mapping[str, Option]] = table(
    (*broker_table.OPTIONS, *group_table.OPTIONS, *security_table.OPTIONS)
)
"""Every setting that can appear in ``server.properties``."""

DYNAMIC_ONLY_OPTIONS: Final[Mapping[str, Option]] = table(broker_table.DYNAMIC_ONLY_OPTIONS)
"""Settings that can only be set dynamically."""

ALIASES: Final = {
    "node.id": "broker.id",
    "delegation.token.secret.key": "delegation.token.master.key",
}
"""Kafka's newer names, mapped to the older names that the registry uses."""

LISTENER_PREFIX: Final = "listener.name."
SECURITY_PREFIXES: Final = (LISTENER_PREFIX, "ssl.", "sasl.", "source.", "log.encryption.")
"""The prefixes of the dynamic settings that admit clients or encrypt records."""

# In a per-listener name, a SASL mechanism can precede these settings.
_PER_MECHANISM = (
    "sasl.jaas.config",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.server.callback.handler.class",
    "connections.max.reauth.ms",
)
_PER_OAUTHBEARER = ("oauthbearer.sasl.oauthbearer.", "oauthbearer.sasl.login.")

_SYNONYM_GROUPS = (
    ("log.roll.ms", "log.roll.hours"),
    ("log.roll.jitter.ms", "log.roll.jitter.hours"),
    ("log.retention.ms", "log.retention.minutes", "log.retention.hours"),
)
_SYNONYMS = {
    **{name: group for group in _SYNONYM_GROUPS for name in group},
    # Not symmetric: the scheduler's interval is only the fallback for the flush interval.
    "log.flush.interval.ms": ("log.flush.interval.ms", "log.flush.scheduler.interval.ms"),
}


class Setting(NamedTuple):
    """A name and an unparsed value, with their origin (a file and line, a variable or a flag)."""

    name: str
    """The name as the user wrote it."""
    value: str
    origin: str

    @property
    def key(self) -> str:
        """The canonical name: aliases are resolved, and per-listener names are in lower case."""
        if self.name.startswith(LISTENER_PREFIX):
            return self.name.lower()
        return ALIASES.get(self.name, self.name)


def read_settings(path: str, advice: str = "") -> list[Setting]:
    """Read a properties file. Raises ConfigError, with ``advice`` if the file cannot be read."""
    try:
        with open(path, "rb") as file:
            entries = properties.parse(properties.decode(file.read()))
    except OSError as error:
        raise ConfigError(
            "", f"Cannot read the configuration file {path}: {error.strerror}{advice}"
        ) from None
    except properties.PropertiesError as error:
        raise ConfigError("", f"{path} is not a valid properties file: {error}") from None
    return [Setting(e.name, e.value, f"{path}, line {e.line}") for e in entries]


def base_name(name: str) -> str | None:
    """Return X for ``listener.name.<listener>.[<mechanism>.]X``, and None for any other name."""
    if not name.startswith(LISTENER_PREFIX):
        return None
    _listener, dot, base = name[len(LISTENER_PREFIX) :].partition(".")
    if not dot:
        return None
    if base.startswith(_PER_OAUTHBEARER):
        return base.removeprefix("oauthbearer.")
    for suffix in _PER_MECHANISM:
        if base.endswith("." + suffix):
            return suffix
    return base


def bound_names(name: str) -> tuple[str, str]:
    """Return the names of the two settings that hold the minimum and maximum for ``name``.

    For ``group.<protocol>.X``, these are ``group.<protocol>.min.X`` and ``group.<protocol>.max.X``.
    """
    _, protocol, rest = name.split(".", 2)
    rest = rest.removeprefix("num.")
    return f"group.{protocol}.min.{rest}", f"group.{protocol}.max.{rest}"


def option_of(name: str) -> Option | None:
    """Return the definition of a setting, ignoring any listener prefix. None if it is unknown."""
    return BROKER_OPTIONS.get(base_name(name) or name)


def synonyms_of(name: str) -> tuple[str, ...]:
    """Return the names that can supply the value of ``name``, highest precedence first."""
    base = base_name(name)
    if base is not None:
        return (name, base)
    return _SYNONYMS.get(name, (name,))
