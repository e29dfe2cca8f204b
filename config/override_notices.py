"""Messages about stored settings that a broker cannot apply, or that hide a value in its file."""

from collections.abc import Iterator

from kavka.config import closed_listeners, listener_overrides
from kavka.config.broker import BrokerConfig
from kavka.config.conflicts import Rejected
from kavka.config.dynamic import DEFAULTS_ENTITY, undo_command
from kavka.config.listeners import LISTENER_SETTINGS
from kavka.config.options import synonyms_of


def describe_rejected(config: BrokerConfig, broker_id: int, rejected: Rejected) -> str:
    """Return why stored settings are not applied, and the command that removes them."""
    entity = f"brokers/{broker_id}" if rejected.per_broker else DEFAULTS_ENTITY
    names = ", ".join(rejected.values)
    message = f"Cannot apply the dynamic setting {names}: {rejected.reason.rstrip('.'):.500}."
    if closed := closed_listeners.closed_by(config, rejected):
        message += f" Listener {', '.join(closed)} rejects all clients until this is resolved."
    command = undo_command(config, rejected.values, entity)
    return f"{message} Set a valid value, or return to the file's with: {command}"


def describe_hidden(config: BrokerConfig, broker_id: int) -> Iterator[str]:
    """Yield a message for the broker's own overrides that hide a different value in its file."""
    overrides = config.dynamic_broker
    entity = f"brokers/{broker_id}"
    file = config.with_dynamic({}, {})
    if hidden := listener_overrides.hidden(overrides, listener_overrides.values_of(file)):
        values = " and ".join(f"{name}={overrides[name]}" for name in hidden)
        stored = [name for name in LISTENER_SETTINGS if name in overrides]
        yield (
            f"The dynamic setting {values} hides a different value in the configuration file. To "
            "use the file's listeners, which ends any public access until you enable it again, "
            f"run: {undo_command(config, stored, entity)}"
        )
    others = sorted(overrides.keys() - set(LISTENER_SETTINGS))
    if names := [name for name in others if _hides(config, file, name)]:
        yield (
            f"The dynamic setting {', '.join(names)} hides a different value in the configuration "
            f"file. To use the file's, run: {undo_command(config, names, entity)}"
        )


def _hides(config: BrokerConfig, file: BrokerConfig, name: str) -> bool:
    is_in_file = file.has_value(name) and any(map(file.is_set, synonyms_of(name)))
    return is_in_file and config.effective(name) != file.effective(name)
