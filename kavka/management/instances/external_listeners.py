"""Public and cross-network listeners for brokers that are added to an instance.

External clients must be able to reach every partition leader. Scaling out therefore requires an
external address for each new broker, and the broker gets these listeners before its first start;
see :mod:`kavka.cli.commands.instance_inherit`.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from kavka.client.admin.addresses import Configs, plan_new_broker_listeners, read_configs
from kavka.config.broker import BrokerConfig
from kavka.config.listeners import LISTENER_SETTINGS
from kavka.config.option import ConfigError
from kavka.config.profiles import CROSS_VPC, PUBLIC
from kavka.management.instances import files, managed, ports
from kavka.management.instances.connection import connect_to_instance
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.instance import Instance, Node
from kavka.protocol.errors import KafkaError
from kavka.runtime.addresses import format_address, is_loopback
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable


def read_listener_configs(folder: Path, instance: Instance) -> Configs:
    """Return the current listener settings of each broker. Raises InstanceError. *Blocks.*"""

    async def send() -> Configs:
        async with connect_to_instance(folder, instance) as cluster:
            return await read_configs(cluster, [node.id for node in instance.nodes])

    try:
        return asyncio.run(send())
    except (KafkaError, BrokerUnavailable) as error:
        raise InstanceError(
            tr("Cannot reach %(name)s: %(error)s", name=instance.name, error=error)
        ) from None


def plan_external_listeners(
    instance: Instance,
    configs: Configs,
    new: Sequence[Node],
    taken: Collection[int],
    *,
    public: Sequence[str],
    cross: Sequence[str],
    folder: Path | None = None,
) -> dict[int, dict[str, str]]:
    """Return the settings that give new brokers the same external listeners as the existing
    brokers.

    ``public`` and ``cross`` hold the new brokers' addresses for public and cross-network access.
    Raises InstanceError if a new broker has no address of its own, or if a port is in use or listed
    in ``taken``. With the instance's ``folder``, edits of the first broker's listeners are kept.
    """
    existing = {each.name for config in configs.values() for each in config.listeners}
    used = {*taken, *(each.port for config in configs.values() for each in config.listeners)}
    settings: dict[int, dict[str, str]] = {}
    for kind, names, given in (
        (tr("Public access"), PUBLIC, public),
        (tr("Cross-network access"), (CROSS_VPC,), cross),
    ):
        listener = next((name for name in names if name in existing), None)
        if listener and not given and _has_default_addresses(instance, configs, listener):
            if listener == CROSS_VPC:
                continue  # it is in every broker's file
            given = [f"{instance.host_of(node)}:{node.managed_port(listener)}" for node in new]
        elif listener in PUBLIC and not given and _has_public_host(instance, configs):
            given = [f"{instance.public_host}:{node.managed_port(listener)}" for node in new]
        _require_count(kind, 0 if listener is None else len(new), len(given))
        if listener is None:
            continue
        try:
            own = {n.id: _config(folder, instance, n, settings.get(n.id, {})) for n in new}
            opened = plan_new_broker_listeners(
                configs, own, listener, dict(zip(own, given, strict=True))
            )
        except ConfigError as error:
            raise InstanceError(error.message) from None
        for node in new:
            port, changes = opened[node.id]
            _require_free(instance, node, listener, port, used)
            used.add(port)
            settings.setdefault(node.id, {}).update(changes)
    return settings


def exposed_addresses(
    folder: Path, instance: Instance, new: Sequence[Node], listeners: Mapping[int, dict[str, str]]
) -> list[str]:
    """Return the advertised addresses of new brokers that are not confined to loopback.

    A firewall must admit them. ``listeners`` is the result of :func:`plan_external_listeners`.
    """
    addresses = []
    for node in new:
        try:
            config = _config(folder, instance, node, listeners.get(node.id, {}))
        except ConfigError:
            continue  # the broker reports the invalid setting when it starts
        bound = {each.name: each.host for each in config.listeners}
        for each in config.advertised_listeners:
            is_confined = is_loopback(each.host) and is_loopback(bound[each.name])
            if not is_confined:
                own_ports = node.of_all_brokers(each.port)
                addresses += [format_address(each.host, port) for port in own_ports]
    return addresses


def _has_default_addresses(instance: Instance, configs: Configs, listener: str) -> bool:
    """Return whether a managed instance advertises a listener at its brokers' own addresses."""
    return instance.is_managed and all(
        managed.endpoint(instance, node, listener) in configs[node.id].advertised_listeners
        for node in instance.nodes
    )


def _has_public_host(instance: Instance, configs: Configs) -> bool:
    """Return whether the brokers still advertise the instance's public address."""
    advertised = (each for config in configs.values() for each in config.advertised_listeners)
    return all(each.host == instance.public_host for each in advertised if each.name in PUBLIC)


def _require_free(
    instance: Instance, node: Node, listener: str, port: int, used: Collection[int]
) -> None:
    is_its_own = instance.is_managed and port == node.managed_port(listener)
    is_reserved = port in used and not is_its_own
    if is_reserved or not ports.is_free(port, instance.host_of(node)):
        raise InstanceError(
            tr(
                "Broker %(broker)s cannot listen on port %(port)s because it is in use. "
                "Specify another port as HOST:PORT",
                broker=node.id,
                port=port,
            )
        )


def _config(
    folder: Path | None, instance: Instance, node: Node, changes: dict[str, str]
) -> BrokerConfig:
    settings = files.network_settings(instance, node, len(instance.nodes))
    if folder is not None:
        inherited = files.broker_settings(folder, instance, node, instance.size)
        names = inherited.keys() & {*LISTENER_SETTINGS, "inter.broker.listener.name"}
        settings |= {name: inherited[name] for name in names}
    return BrokerConfig(settings | changes)


def _require_count(kind: str, expected: int, given: int) -> None:
    if given != expected:
        raise InstanceError(
            tr(
                "%(access)s is enabled. Specify an address for each of the %(count)s new brokers",
                access=kind,
                count=expected,
            )
            if expected
            else tr(
                "%(access)s addresses apply only when you add brokers and this type of access is "
                "enabled",
                access=kind,
            )
        )
