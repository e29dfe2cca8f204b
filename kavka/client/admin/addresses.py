"""Computes the broker settings that open or close a listener, or change its advertised address.

This module only computes the settings; a background task of the web console applies them. Public
and cross-network access need a distinct address for each broker. A broker that is down would miss
its new address, so addresses can be changed only while all brokers are running.
"""

import re
from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import Annotated, Final

import msgspec

from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.connection import ClusterClient
from kavka.client.errors import unwrap
from kavka.config.broker import BrokerConfig
from kavka.config.listeners import ALL_INTERFACES, LISTENER_SETTINGS, Endpoint, parse_endpoints
from kavka.config.option import ConfigError
from kavka.config.profiles import (
    CROSS_VPC,
    PORTS,
    PUBLIC,
    PUBLIC_PLAIN,
    PUBLIC_SASL_SSL,
    SASL_REQUIRED,
    check_addresses,
    profile_of,
    with_listeners,
)
from kavka.config.volumes import is_uploaded
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.addresses import format_address
from kavka.runtime.texts import tr

PUBLIC_BANDWIDTH: Final = "public.bandwidth.mbits"
_MAP: Final = "listener.security.protocol.map"
_READ: Final = (
    *LISTENER_SETTINGS,
    "profile",
    SASL_REQUIRED,
    "host.name",
    "port",
    "advertised.host.name",
    "advertised.port",
    "management.listener",
    "ssl.keystore.location",
    PUBLIC_BANDWIDTH,
)
_NUMERIC: Final = re.compile(r"[0-9.]+|.*:.*")  # hosts that must be IP addresses
_PROTOCOLS: Final = {PUBLIC_PLAIN: "PLAINTEXT", PUBLIC_SASL_SSL: "SASL_SSL"}
_STORES: Final = ("ssl.keystore.location", "ssl.truststore.location")

Configs = Mapping[int, BrokerConfig]
Settings = dict[int, dict[str, str | None]]
"""Setting changes by broker id, in the form that ``tasks.broker_settings`` applies."""


class PublicAccess(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Settings for access from the public internet.

    ``addresses`` holds each broker's public ``host`` or ``host:port``. The public listener uses
    SASL_SSL if the brokers already have a SASL_SSL listener and ``plain`` is false, and otherwise
    PLAINTEXT. A broker listens on the port of its address, by default 9094 or 9095. Behind a router
    that translates ports, use ``ports`` to set the port that each broker listens on.

    ``bind`` is the local address to listen on, such as 0.0.0.0. By default, a listener that is open
    on all interfaces stays so, and any other binds ``host.name``.

    ``mbits`` limits the bandwidth of all public listeners together, in Mbit/s. It is 0 for no
    limit; if it is omitted, the current limit stays.
    """

    enabled: bool
    addresses: dict[int, str] = {}
    ports: dict[int, int] = {}
    bind: Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9.:-]+$")] | None = None
    plain: bool = False
    mbits: Annotated[int, msgspec.Meta(ge=0, le=1_000_000)] | None = None


async def read_configs(cluster: ClusterClient, brokers: list[int]) -> dict[int, BrokerConfig]:
    """Return each broker's listener settings. Raises KafkaError if a broker does not respond."""
    names = [str(each) for each in brokers]
    found = await describe_configs(cluster, ConfigResource.BROKER, names)
    return {
        int(name): BrokerConfig(
            {
                each.name: each.value
                for each in unwrap(found, name)
                if each.value is not None and (each.name in _READ or is_uploaded(each.value))
            }
        )
        for name in names
    }


def plan_advertised_addresses(
    configs: Configs, listener: str, addresses: Mapping[int, str]
) -> Settings:
    """Return the settings that make a listener advertise ``addresses``.

    If ``listener`` is the listener for cross-network access and does not exist yet, the settings
    also create it. Raises ConfigError.
    """
    own = {
        broker: next((each for each in config.listeners if each.name == listener), None)
        for broker, config in configs.items()
    }
    without = next((broker for broker, each in own.items() if each is None), None)
    if without is not None and listener != CROSS_VPC:
        raise KafkaError(
            ErrorCode.RESOURCE_NOT_FOUND,
            tr("Broker %(broker)s has no listener %(listener)s", broker=without, listener=listener),
        )
    ports = {b: PORTS[CROSS_VPC] if each is None else each.port for b, each in own.items()}
    advertised = _validated_addresses(configs, addresses, ports, public=listener in PUBLIC)
    opening = {b: advertised[b][1] if each is None else each.port for b, each in own.items()}
    if without is not None:
        _require_distinct_ports(configs, opening)
    protocol = "SASL_SSL" if _has_sasl_ssl(configs) else "PLAINTEXT"
    return {
        broker: dict(_add_listener(config, listener, protocol, advertised[broker]))
        if own[broker] is None
        else dict(with_listeners(config, {}, advertised={listener: advertised[broker]}))
        for broker, config in configs.items()
    }


def plan_new_broker_listeners(
    configs: Configs, new: Configs, listener: str, addresses: Mapping[int, str]
) -> dict[int, tuple[int, dict[str, str]]]:
    """Plan how to give new brokers a listener that the existing brokers already have.

    Return, for each new broker, the listener's port and the settings that open the listener. Raises
    ConfigError.
    """
    others = {
        broker: each
        for broker, config in configs.items()
        for each in config.advertised_listeners
        if each.name == listener
    }
    all_configs = {**{broker: configs[broker] for broker in others}, **new}
    existing = {broker: format_address(each.host, each.port) for broker, each in others.items()}
    default_ports = dict.fromkeys(new, PORTS[listener])
    advertised = _validated_addresses(
        all_configs, {**existing, **addresses}, default_ports, public=listener in PUBLIC
    )
    protocol = next(iter(all_configs.values())).security_protocols[listener]
    wildcards = {wildcard_of(configs[broker], listener) for broker in others}
    bind = wildcards.pop() if len(wildcards) == 1 else None
    return {
        broker: (
            advertised[broker][1],
            _add_listener(config, listener, protocol, advertised[broker], bind=bind),
        )
        for broker, config in new.items()
    }


def wildcard_of(config: BrokerConfig, listener: str) -> str | None:
    """Return a listener's bound address if that stands for all interfaces, and otherwise None."""
    hosts = (each.host for each in config.listeners if each.name == listener)
    return next((host for host in hosts if host in ALL_INTERFACES), None)


def _has_sasl_ssl(configs: Configs) -> bool:
    """Return whether every broker has a SASL_SSL listener.

    If so, the brokers have the certificates and credentials to open a further SASL_SSL listener.
    """
    return all(
        any(each.protocol == "SASL_SSL" for each in config.listeners) for config in configs.values()
    )


def _add_listener(
    config: BrokerConfig,
    name: str,
    protocol: str,
    advertised: tuple[str, int],
    port: int | None = None,
    closed: Iterable[str] = (),
    *,
    bind: str | None = None,
) -> dict[str, str]:
    """Return the settings that add the listener ``name`` and remove the listeners in ``closed``.

    The new listener binds to ``port``, which defaults to the advertised port.
    """
    host = bind or wildcard_of(config, name) or config.get_str("host.name")
    endpoint = Endpoint(name, protocol, host, port or advertised[1])
    changes = with_listeners(config, {name: endpoint}, closed, {name: advertised})
    if name not in config.security_protocols:
        changes[_MAP] = f"{config.get_str(_MAP)},{name}:{protocol}"
    return {**changes, **_stores(config, name, protocol)}


def _stores(config: BrokerConfig, name: str, protocol: str) -> dict[str, str]:
    """Return the key store and trust store settings for a new listener.

    The settings are copied from an existing listener with the same protocol, because uploaded
    certificates are configured per listener. Without the copy, the new listener would serve the old
    certificates from before the upload.
    """
    same_protocol = [each.name for each in config.listeners if each.protocol == protocol]
    if not same_protocol or name in same_protocol:
        return {}
    return {
        f"listener.name.{name.lower()}.{store}": str(config.listener_value(same_protocol[0], store))
        for store in _STORES
        if config.is_set_for_listener(same_protocol[0], store)
    }


def plan_public_access(configs: Configs, access: PublicAccess) -> Settings:
    """Return the settings that open or close the public listeners. Raises ConfigError."""
    if not access.enabled:
        return {
            broker: dict(with_listeners(config, {}, closed=PUBLIC))
            for broker, config in configs.items()
        }
    name = PUBLIC_SASL_SSL if _has_sasl_ssl(configs) and not access.plain else PUBLIC_PLAIN
    advertised = _validated_addresses(
        configs, access.addresses, dict.fromkeys(configs, PORTS[name]), public=True
    )
    _require_distinct_ports(
        configs, {b: access.ports.get(b) or port for b, (_, port) in advertised.items()}
    )
    others = [each for each in PUBLIC if each != name]
    return {
        broker: dict(
            _add_listener(
                config,
                name,
                _PROTOCOLS[name],
                advertised[broker],
                access.ports.get(broker),
                others,
                bind=access.bind,
            )
        )
        for broker, config in configs.items()
    }


def _validated_addresses(
    configs: Configs, addresses: Mapping[int, str], ports: Mapping[int, int], *, public: bool
) -> dict[int, tuple[str, int]]:
    """Parse and validate the address of each broker, and return (host, port) by broker id.

    ``ports`` supplies the port for an address that has none. Raises ConfigError unless every broker
    has a distinct address.
    """
    advertised = {}
    for broker, address in addresses.items():
        host, port = parse_address(address.strip())
        advertised[broker] = host, port or ports.get(broker, 0)
    hosts = {broker: host for broker, (host, _) in advertised.items()}
    advertised_ports = {broker: port for broker, (_, port) in advertised.items()}
    profile = profile_of(next(iter(configs.values())))
    check_addresses(profile, hosts, configs, public=public, ports=advertised_ports)
    return advertised


def _require_distinct_ports(configs: Configs, ports: Mapping[int, int]) -> None:
    """Raise ConfigError if two brokers on one host would bind the same port."""
    owners: dict[tuple[str, int], int] = {}
    for broker, port in sorted(ports.items()):
        host = configs[broker].listeners[0].host
        other = owners.setdefault((host, port), broker)
        if other != broker and host not in ("", "0.0.0.0", "::"):
            raise ConfigError(
                "listeners",
                tr(
                    "Brokers %(first)s and %(second)s share a host and cannot both listen on port "
                    "%(port)s. Give each broker its own port, using the form HOST:PORT",
                    first=other,
                    second=broker,
                    port=port,
                ),
            )


def parse_address(address: str) -> tuple[str, int]:
    """Parse ``host`` or ``host:port``. The port is 0 if it is omitted."""
    bare = address.count(":") > 1 and not address.startswith("[")  # IPv6 without a port
    whole = address
    if bare or ":" not in address.rpartition("]")[2]:
        whole = format_address(address.strip("[]"), 0)
    try:
        [endpoint] = parse_endpoints("advertised.listeners", f"X://{whole}", {"X": "PLAINTEXT"})
        if _NUMERIC.fullmatch(endpoint.host):
            ip_address(endpoint.host)
    except ConfigError, ValueError:
        message = tr("Invalid address %(address)s. Use HOST or HOST:PORT", address=repr(address))
        raise ConfigError("advertised.listeners", message) from None
    return endpoint.host, endpoint.port
