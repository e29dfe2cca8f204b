"""Changes to the settings of test brokers that are already running."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from kavka.broker.config_changes import AlterConfigOp, ConfigChange, ConfigResourceType
from kavka.config.option import ConfigError, Dynamic, Option
from kavka.config.options import BROKER_OPTIONS
from kavka.testing.brokers import ignored_settings, operations
from kavka.testing.messages.request_log import suggestion

if TYPE_CHECKING:
    from kavka.broker.context import Broker


async def apply(brokers: Sequence[Broker], settings: Mapping[str, str]) -> None:
    """Give all brokers these values, or change nothing. Raises KafkaError and ValueError."""
    pending = _differing(brokers, settings)
    for name in pending:
        if _option(name).dynamic is not Dynamic.CLUSTER_WIDE:
            raise ValueError(f"{name} is fixed at the broker's start: pass it with --set")
        if reason := ignored_settings.why_ignored(name, settings, has_folder=False):
            raise ValueError(f"{name} cannot be set: {reason}")
    if changes := [ConfigChange(name, AlterConfigOp.SET, settings[name]) for name in pending]:
        admin = brokers[0].config_admin
        await admin.change(ConfigResourceType.BROKER, "", changes, validate_only=False)
        await operations.wait_until(lambda: not _differing(brokers, settings))
    if overridden := _differing(brokers, settings):
        raise ValueError(f"a broker keeps its own dynamic value of {', '.join(overridden)}")


def _differing(brokers: Sequence[Broker], settings: Mapping[str, str]) -> list[str]:
    """Return the names of the settings of which a broker has another value."""
    try:
        wanted = {name: _option(name).parse(text) for name, text in settings.items()}
    except ConfigError as error:
        raise ValueError(error.message) from None
    return [name for name in wanted if any(b.config.value(name) != wanted[name] for b in brokers)]


def _option(name: str) -> Option:
    if name not in BROKER_OPTIONS:
        raise ValueError(f"unknown setting {name!r}{suggestion(name, BROKER_OPTIONS)}")
    return BROKER_OPTIONS[name]
