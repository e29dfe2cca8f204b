"""The listeners that stay closed because one of their stored access rules cannot be applied.

The value from the file would apply otherwise, and could admit those whom the rule bars.
"""

from collections.abc import Iterable
from typing import Final

from kavka.config import allowed_users
from kavka.config.broker_values import BrokerValues
from kavka.config.conflicts import Rejected
from kavka.config.listeners import MANAGEMENT, Endpoint, entries_by_name
from kavka.config.options import LISTENER_PREFIX, base_name
from kavka.config.source_rules import ALLOW, DENY, SETS, entries_of

_ALL_ADDRESSES: Final = "0.0.0.0/0,::/0"
_CONSOLE: Final = Endpoint(MANAGEMENT, "", "", 0)


def closed_by(config: BrokerValues, rejected: Rejected) -> list[str]:
    """Return the names of the listeners whose access depends on the ``rejected`` settings."""
    if "listeners" in rejected.values:
        return _removed_listeners(config, rejected.values["listeners"])
    names = set(rejected.values)
    if not rejected.per_broker:
        names -= config.dynamic_broker.keys()
    return [
        each.name
        for each in (*config.listeners, _CONSOLE)
        if any(_guards(config, each, name) for name in names)
    ]


def closing_settings(config: BrokerValues, rejected: Iterable[Rejected]) -> dict[str, str]:
    """Return the settings that make the affected listeners reject all clients."""
    settings = {}
    for each in rejected:
        for listener in closed_by(config, each):
            settings[f"{LISTENER_PREFIX}{listener.lower()}.{DENY}"] = _ALL_ADDRESSES
            users = allowed_users.setting_of(listener)
            if users in each.values:  # the console admits whomever a listener's list does
                settings[users] = allowed_users.NOBODY
    return settings


def _removed_listeners(config: BrokerValues, stored: str) -> list[str]:
    """Return the file's client listeners that the ``stored`` value of ``listeners`` leaves out."""
    if "listeners" in config.dynamic_broker:
        return []  # the previous value is still in use
    kept = entries_by_name(stored)
    names = (each.name for each in config.listeners)
    return [name for name in names if name not in kept and not config.is_for_brokers(name)]


def _guards(config: BrokerValues, listener: Endpoint, name: str) -> bool:
    """Return whether the setting ``name`` decides who may use ``listener``."""
    setting = base_name(name) or name
    is_prefixed = setting != name
    if is_prefixed and not name.startswith(f"{LISTENER_PREFIX}{listener.name.lower()}."):
        return False
    if not is_prefixed and config.is_set_for_listener(listener.name, setting):
        return False
    of_brokers = not config.embedded and listener.name == config.inter_broker_listener
    if setting == SETS:
        rules = (entries_of(config, listener.name, key, of_brokers) for key in (ALLOW, DENY))
        return any(entry.startswith("@") for rule in rules for entry in rule)
    if setting in (ALLOW, DENY):
        needs_prefix = of_brokers and len(config.listeners) > 1
        return is_prefixed or not needs_prefix
    if setting in ("sasl.jaas.config", "sasl.enabled.mechanisms"):
        return listener.protocol.startswith("SASL_")
    if setting == "ssl.client.auth":
        return listener.protocol.endswith("SSL")
    if setting.startswith("ssl.truststore."):
        verifies_clients = config.listener_value(listener.name, "ssl.client.auth") != "none"
        return listener.protocol.endswith("SSL") and verifies_clients
    return setting == allowed_users.SETTING
