"""The valid settings of a regular broker that would do nothing in a test broker.

A test broker has no console, keeps its data in memory and chooses its own listeners. It refuses
these settings, because a test that relied on one would pass without it.
"""

from collections.abc import Mapping
from typing import Final

from kavka.config.option import ConfigError

_WITHOUT_LISTENERS: Final = frozenset({"advertised.host.name", "advertised.port", "host.name"})
"""The settings that give a regular broker its address if ``listeners`` is not set."""


def refuse(settings: Mapping[str, str], *, has_folder: bool) -> None:
    """Raise ConfigError if a test broker would ignore any of ``settings``."""
    for name in settings:
        if reason := why_ignored(name, settings, has_folder=has_folder):
            raise ConfigError(name, f"{name} cannot be set: {reason}")


def why_ignored(name: str, settings: Mapping[str, str], *, has_folder: bool) -> str:
    """Return the reason why one of ``settings`` would have no effect, or ""."""
    value = settings[name].strip()
    if name in _WITHOUT_LISTENERS and "listeners" not in settings:
        return "a test broker listens on 127.0.0.1, unless listeners is set"
    if name == "log.dir" and not has_folder:
        return "this test broker keeps its data in memory"
    if name == "zookeeper.connect" and value and not has_folder:
        return "this test broker keeps its metadata in memory"
    if name.startswith("management.") and name != "management.hosts" and value:
        return "a test broker has no console and no REST API"
    if name == "schema.registry.anonymous.access" and value.lower() == "false":
        return "a test broker's registry needs no credentials"
    if name == "event.loop.pause.log.ms" and value != "0":
        return "a test broker does not watch its event loop"
    return ""
