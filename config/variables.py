"""Kavka's own environment variables, and the mapping from variable names to setting names.

``KAVKA_CFG_<NAME>`` overrides the properties file. ``KAVKA_DEFAULT_<NAME>`` ranks below the file;
the container image uses it for its defaults.
"""

import re
from collections.abc import Mapping
from typing import Final

from kavka.config import listener_scope, volumes
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.config.options import LISTENER_PREFIX, Setting

KAFKA_ENV_SWITCH: Final = "KAVKA_KAFKA_ENV"
READY_FILE: Final = "KAVKA_READY_FILE"
"""Names the file that a broker in the image keeps fresh while it serves requests.

It is empty for the brokers of instances and fixtures, which say nothing of the container's health.
"""
_SETTING_PREFIX: Final = "KAVKA_CFG_"
_DEFAULT_PREFIX: Final = "KAVKA_DEFAULT_"

_MIXED_CASE_NAMES: Final = {"zookeeper.clientcnxnsocket": "zookeeper.clientCnxnSocket"}
_ADDRESS_SETTINGS: Final = ("host.name", "port", "advertised.host.name", "advertised.port")


def setting_name(text: str) -> str:
    """Convert an environment variable's name, without its prefix, to a setting name.

    As in Kafka's container images, ``_`` becomes a dot, ``__`` an underscore and ``___`` a hyphen.
    Kavka is more lenient inside the name of a listener or SASL mechanism: in ``SASL_SSL`` or
    ``SCRAM_SHA_256``, a single ``_`` is recognized as that name's own underscore or hyphen.
    """
    name = re.sub("_{1,3}", lambda run: ("", ".", "_", "-")[len(run[0])], text.lower())
    if name.startswith(LISTENER_PREFIX):
        return listener_scope.restore_separators(name)
    return _MIXED_CASE_NAMES.get(name, name)


def origin(variable: str) -> str:
    """Describe a variable as the origin of a setting."""
    return f"environment variable {variable}"


def settings(environment: Mapping[str, str], prefix: str = _SETTING_PREFIX) -> list[Setting]:
    """Return a setting for each variable that starts with ``prefix``."""
    return [
        Setting(setting_name(variable.removeprefix(prefix)), value, origin(variable))
        for variable, value in environment.items()
        if variable.startswith(prefix)
    ]


def kafka_env_enabled(environment: Mapping[str, str]) -> bool:
    """Return the value of ``KAVKA_KAFKA_ENV``. Raises ConfigError if it is not a boolean."""
    value = environment.get(KAFKA_ENV_SWITCH, "").strip().lower()
    if value not in ("", "true", "false", "1", "0"):
        raise ConfigError("", f"{KAFKA_ENV_SWITCH} must be true or false, not {value}")
    return value in ("true", "1")


def defaults(
    environment: Mapping[str, str], explicit: Mapping[str, Setting], *, localhost: bool
) -> list[Setting]:
    """Return the ``KAVKA_DEFAULT_*`` settings, except any that would override an explicit setting.

    For example, ``log.dirs`` takes precedence over ``log.dir``, so the default ``log.dirs`` is
    dropped if ``log.dir`` is set explicitly. Likewise, the default ``listeners`` is dropped if
    ``port`` or a profile is set.

    The default ``advertised.listeners`` advertises the default listeners on localhost. It is
    therefore kept only if the default listeners are in use and ``localhost`` is true.
    """
    found = {setting.key: setting for setting in settings(environment, _DEFAULT_PREFIX)}
    if "log.dir" in explicit:
        found.pop("log.dirs", None)
    elif "log.dirs" not in explicit and (directory := volumes.default_directory(environment)):
        found["log.dirs"] = found["log.dirs"]._replace(value=directory)
    has_profile = "profile" in explicit and explicit["profile"].value.strip() != "default"
    if has_profile or any(name in explicit for name in _ADDRESS_SETTINGS):
        found.pop("listeners", None)
        localhost = False
    if "listeners" in explicit:
        localhost = localhost and _same_addresses(explicit["listeners"], found.get("listeners"))
    if not localhost:
        found.pop("advertised.listeners", None)
    return list(found.values())


def _same_addresses(explicit: Setting, default: Setting | None) -> bool:
    addresses = explicit.value.strip().replace("://0.0.0.0:", "://:")
    return default is not None and addresses == default.value


def abandoned_data(environment: Mapping[str, str], config: BrokerConfig) -> list[str]:
    """Return a warning if the default data directory has data but the configured ones are empty.

    This can happen after an upgrade of the container image. Earlier images ignored the ``log.dirs``
    in the user's properties file, so they wrote the data to the default directory.
    """
    default = environment.get(volumes.DEFAULT_VARIABLE)
    if not default or not volumes.has_visible_data(default):
        return []
    if any(map(volumes.has_visible_data, config.log_dirs)):
        return []
    return [
        f"WARNING: {default} contains a broker's data, but this broker starts empty in "
        f"{','.join(config.log_dirs)}. To use the existing data, set "
        f"{_SETTING_PREFIX}LOG_DIRS={default}"
    ]
