"""The options and settings of ``kavka serve --ephemeral``, and the refusal of those without effect.

A test broker has no console, keeps its data in memory and chooses its own listeners, so some valid
settings of a regular broker would do nothing there.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.testing.fixtures.security import ELSEWHERE, PLAINTEXT

_OF_ONE_BROKER: Final = frozenset(
    {"advertised.listeners", "broker.id", "listeners", "log.dirs", "node.id", "port"}
)
_WITHOUT_LISTENERS: Final = frozenset({"advertised.host.name", "advertised.port", "host.name"})
"""The settings that give a regular broker its address if ``listeners`` is not set."""


class Setup(NamedTuple):
    """The options that shape the test brokers. Without ``brokers``, there is no cluster."""

    security: str = PLAINTEXT
    mechanisms: Sequence[str] = ()
    also_at: str = ""
    brokers: int | None = None


def usable_settings(config: BrokerConfig, setup: Setup) -> dict[str, str]:
    """Return the test brokers' settings. Raises ConfigError for any that they would ignore."""
    own = {name: text for name, text in config.static.items() if name not in config.image_defaults}
    # The image's defaults give one broker the container's port and volume.
    settings = config.static if setup.brokers is None else own
    problems = {
        name: f"{name} cannot be used with --ephemeral: {reason}"
        for name, text in own.items()
        if (reason := _why_ignored(name, text.strip(), settings, setup))
    }
    if reason := _why_options_are_ignored(config, settings, setup):
        problems.setdefault("listeners", reason)
    if problems:
        raise ConfigError(next(iter(problems)), "\n".join(problems.values()))
    return dict(settings)


def _why_ignored(name: str, value: str, settings: Mapping[str, str], setup: Setup) -> str:
    is_in_memory = "log.dirs" not in settings
    if name in _OF_ONE_BROKER and setup.brokers is not None:
        return "with --brokers, each broker gets its own id, port and memory"
    if name in _WITHOUT_LISTENERS and "listeners" not in settings:
        return "a test broker listens on 127.0.0.1; use --also-at, or set listeners"
    if name == "log.dir" and is_in_memory:
        return "a test broker keeps its data in memory, unless log.dirs is set"
    if name == "zookeeper.connect" and value and is_in_memory:
        return "a test broker keeps its metadata in memory; for a cluster, use --brokers"
    if name.startswith("management.") and name != "management.hosts" and value:
        return "a test broker has no console and no REST API"
    if name == "schema.registry.anonymous.access" and value.lower() == "false":
        return "a test broker's registry needs no credentials"
    if name == "event.loop.pause.log.ms":
        return "a test broker does not watch its event loop"
    return ""


def _why_options_are_ignored(
    config: BrokerConfig, settings: Mapping[str, str], setup: Setup
) -> str:
    """Return a message if an option's listener would be replaced by those of the settings."""
    if setup.also_at and setup.brokers is not None:
        return "--also-at cannot be used with --brokers"
    for name in ("listeners", "advertised.listeners"):
        if setup.also_at and name in settings and f"{ELSEWHERE}://" not in settings[name].upper():
            return f"--also-at cannot be used with the setting {name}"
    if "listeners" in settings and setup.security not in (PLAINTEXT, config.listeners[0].protocol):
        return f"--security {setup.security} does not match listeners={settings['listeners']}"
    return ""
