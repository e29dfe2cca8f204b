"""The listeners that stay closed because one of their stored access rules cannot be applied.

The value from the file would apply otherwise, and could admit those whom the rule bars.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from kavka.config import allowed_users
from kavka.config.broker_values import BrokerValues
from kavka.config.conflicts import Rejected
from kavka.config.listeners import MANAGEMENT, Endpoint, entries_by_name
from kavka.config.options import LISTENER_PREFIX, base_name
from kavka.config.source_rules import ALLOW, DENY, SETS, entries_of

_ALL_ADDRESSES: Final = "0.0.0.0/0,::/0"
_PROTOCOLS: Final = "listener.security.protocol.map"
_SASL_SETTINGS: Final = ("sasl.jaas.config", "sasl.enabled.mechanisms")
_USER_SETTINGS: Final = ("listeners", allowed_users.SETTING, *_SASL_SETTINGS)
_CONSOLE: Final = Endpoint(MANAGEMENT, "", "", 0)


def closed_by(config: BrokerValues, rejected: Rejected) -> list[str]:
    """Return the names of the listeners whose access depends on the ``rejected`` settings."""
    if "listeners" in rejected.values:
        return _replaced_listeners(config, rejected.values)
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
        decides_users = any((base_name(name) or name) in _USER_SETTINGS for name in each.values)
        for listener in closed_by(config, each):
            settings[f"{LISTENER_PREFIX}{listener.lower()}.{DENY}"] = _ALL_ADDRESSES
            if decides_users:  # the console admits the users of all listeners
                settings[allowed_users.setting_of(listener)] = allowed_users.NOBODY
    return settings


def _replaced_listeners(config: BrokerValues, stored: Mapping[str, str]) -> list[str]:
    """Return the file's client listeners that the ``stored`` settings leave out or secure."""
    if "listeners" in config.dynamic_broker:
        return []  # the previous value is still in use
    kept = entries_by_name(stored["listeners"])
    protocols = entries_by_name(stored.get(_PROTOCOLS, "").upper())
    replaced = []
    for each in config.listeners:
        protocol = protocols.get(each.name, "").partition(":")[2].strip()
        is_secured = protocol not in ("", "PLAINTEXT", each.protocol)
        if is_secured or each.name not in kept:
            replaced.append(each.name)
    return [name for name in replaced if not config.is_for_brokers(name)]


def _guards(config: BrokerValues, listener: Endpoint, name: str) -> bool:
    """Return whether the setting ``name`` decides who may use ``listener``."""
    return _applies_to(config, listener, name) and _decides_access(config, listener, name)


def _applies_to(config: BrokerValues, listener: Endpoint, name: str) -> bool:
    """Return whether ``listener`` would take its value from the setting ``name``."""
    is_prefixed = (base_name(name) or name) != name
    if is_prefixed:
        return name.startswith(f"{LISTENER_PREFIX}{listener.name.lower()}.")
    if config.is_set_for_listener(listener.name, name):
        return False
    if name in (ALLOW, DENY):
        needs_prefix = _is_inter_broker(config, listener) and len(config.listeners) > 1
        return not needs_prefix
    return True


def _decides_access(config: BrokerValues, listener: Endpoint, name: str) -> bool:
    """Return whether a listener of this kind admits clients by the setting ``name``."""
    setting = base_name(name) or name
    if setting in (ALLOW, DENY, allowed_users.SETTING):
        return True
    if setting == SETS:
        return _uses_address_sets(config, listener)
    if setting in _SASL_SETTINGS:
        return listener.protocol.startswith("SASL_")
    if setting == "ssl.client.auth":
        return listener.protocol.endswith("SSL")
    if setting.startswith("ssl.truststore."):
        verifies_clients = config.listener_value(listener.name, "ssl.client.auth") != "none"
        return listener.protocol.endswith("SSL") and verifies_clients
    return False


def _uses_address_sets(config: BrokerValues, listener: Endpoint) -> bool:
    is_inter_broker = _is_inter_broker(config, listener)
    rules = (entries_of(config, listener.name, key, is_inter_broker) for key in (ALLOW, DENY))
    return any(entry.startswith("@") for rule in rules for entry in rule)


def _is_inter_broker(config: BrokerValues, listener: Endpoint) -> bool:
    return not config.embedded and listener.name == config.inter_broker_listener
