"""The rule that a restored setting never locks out the client that restores it."""

from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from kavka.config import allowed_users, dynamic, jaas, source_rules
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.config.options import LISTENER_PREFIX, base_name
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime import resolver

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection

_JAAS: Final = "sasl.jaas.config"
_MECHANISMS: Final = "sasl.enabled.mechanisms"
# Whether a client could still connect after a change of these cannot be told from its connection.
_HANDSHAKE: Final = (
    "principal.builder.class",
    "ssl.cipher.suites",
    "ssl.client.auth",
    "ssl.enabled.protocols",
)
_PER_IP: Final = "max.connections.per.ip"  # also the beginning of the name of its overrides


async def admitting(
    config: BrokerConfig, client: "Connection", key: str, value: str, *, per_broker: bool
) -> str:
    """Return the value to store for a setting. A list of allowed users gains the client's.

    Raises KafkaError if the setting is invalid, or might keep the client from connecting again.
    """
    listener = client.endpoint.name
    changed = _with_setting(config, key, value, per_broker)
    principals = changed.listener_value(listener, allowed_users.SETTING)
    users = allowed_users.parse(listener, None if principals is None else str(principals))
    is_list = (base_name(key) or key) == allowed_users.SETTING
    if is_list and users is not None and client.principal not in users:
        return allowed_users.render(users | {client.principal})
    is_limited = key.startswith(_PER_IP) and await _host_limit(changed, client.address[0]) == 0
    if (
        is_limited
        or _bars_address(changed, client)
        or _changes_login(config, changed, listener, key)
    ):
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION,
            "it could lock out the user who runs the restore. Restore through another listener or "
            "from another address, or set it with kavka configs",
        )
    return value


def _with_setting(config: BrokerConfig, key: str, value: str, per_broker: bool) -> BrokerConfig:
    present = config.dynamic_broker if per_broker else config.dynamic_default
    usable = dynamic.without_rejected(config, {**present, key: value}, per_broker, [key])
    try:
        return dynamic.validate(config, usable, per_broker)
    except ConfigError as error:
        raise KafkaError(ErrorCode.INVALID_CONFIG, error.message) from None


def _bars_address(changed: BrokerConfig, client: "Connection") -> bool:
    listener = client.endpoint.name
    of_brokers = listener == changed.inter_broker_listener
    rules = source_rules.rules_of(changed, listener, of_brokers=of_brokers)
    is_rejected = rules is not None and rules.rejecting_rule(client.address[0]) is not None
    return is_rejected or changed.listener_value(listener, "max.connections") == 0


async def _host_limit(config: BrokerConfig, address: str) -> int:
    """Return the number of connections that an address may have."""
    limit = config.get_int(_PER_IP)
    for host, own_limit in config.max_connections_overrides.items():
        with suppress(OSError, ValueError):  # the broker ignores such a host too
            if ip_address(address) in map(ip_address, (await resolver.resolve(host)).addresses):
                limit = own_limit
    return limit


def _changes_login(config: BrokerConfig, changed: BrokerConfig, listener: str, key: str) -> bool:
    """Return whether a way to log in at a listener may end with the change of ``key``."""

    def values(name: str, mechanism: str | None = None) -> tuple[object, object]:
        before = config.listener_value(listener, name, mechanism)
        return before, changed.listener_value(listener, name, mechanism)

    name, prefix = base_name(key) or key, f"{LISTENER_PREFIX}{listener.lower()}."
    if name == _MECHANISMS:
        before, after = values(name)
        assert isinstance(before, tuple) and isinstance(after, tuple)
        return not set(before) <= set(after)
    if name == _JAAS and key.startswith(prefix):
        before, after = values(name, key.removeprefix(prefix).partition(".")[0])
        return not _jaas_users(before).items() <= _jaas_users(after).items()
    if name in _HANDSHAKE:
        before, after = values(name)
        return before != after
    return False


def _jaas_users(entry: object) -> dict[str, str]:
    return jaas.parse_one(str(entry)).users if entry else {}
