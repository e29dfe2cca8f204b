"""The options and settings of ``kavka serve --ephemeral``. Those without effect are refused."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.testing.brokers import ignored_settings
from kavka.testing.fixtures.security import ELSEWHERE, PLAINTEXT

_OF_ONE_BROKER: Final = frozenset(
    {"advertised.listeners", "broker.id", "listeners", "log.dirs", "node.id", "port"}
)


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
    ignored = {name: why for name in settings if (why := _why_ignored(name, settings, setup))}
    problems = {
        name: f"{name} cannot be used with --ephemeral: {reason}"
        for name, reason in ignored.items()
        if name in own
    }
    if reason := _why_options_are_ignored(config, settings, setup):
        problems.setdefault("listeners", reason)
    if problems:
        raise ConfigError(next(iter(problems)), "\n".join(problems.values()))
    return {name: text for name, text in settings.items() if name not in ignored}


def _why_ignored(name: str, settings: Mapping[str, str], setup: Setup) -> str:
    if name in _OF_ONE_BROKER and setup.brokers is not None:
        return "with --brokers, each broker gets its own id, port and memory"
    return ignored_settings.why_ignored(name, settings, has_folder="log.dirs" in settings)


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
