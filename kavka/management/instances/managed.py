"""The addresses and listeners of an instance with ``profile=managed``.

The managed service's brokers all have the same ports. On one host, that takes a loopback address
for each: 127.0.0.1, 127.0.0.2 and so on, and 127.0.1.1 onwards for the next instance. A broker that
cannot have its own address shares the first broker's, and all its ports move by the same amount.
"""

import re
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from kavka.config.listeners import Endpoint
from kavka.config.profiles import (
    CROSS_VPC,
    INTERNAL_SASL_SSL,
    PORTS,
    PUBLIC_SASL_SSL,
    REPLICATION,
    SASL_REQUIRED,
)
from kavka.management.instances import ports
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.instance import (
    ANY_HOST,
    BROKERS_MAX,
    LOOPBACK,
    Instance,
    Node,
    loopback_of,
)
from kavka.management.instances.ports import Address
from kavka.runtime.texts import tr

_CLIENTS: Final = PORTS[INTERNAL_SASL_SSL]
_PORT_STEP: Final = 10
_PORT_MIN: Final = _CLIENTS - PORTS[CROSS_VPC] + 1
_PORT_MAX: Final = 65_000
_FIRST_HOSTS: Final = [f"127.0.{network}.1" for network in range(256)]


def endpoint(instance: Instance, node: Node, listener: str) -> Endpoint:
    """Return where a broker binds one of the profile's listeners."""
    if listener == REPLICATION:
        return Endpoint(listener, "SASL_PLAINTEXT", instance.inter_broker_host(node), node.brokers)
    return Endpoint(listener, "SASL_SSL", instance.host_of(node), node.managed_port(listener))


def listener_settings(instance: Instance, node: Node) -> dict[str, str]:
    """Return a broker's listener settings.

    They name every protocol, so that the ports require SASL under releases up to 0.7.0 too, which
    ignore ``sasl.required``.
    """
    names = (INTERNAL_SASL_SSL, REPLICATION, CROSS_VPC)
    endpoints = [endpoint(instance, node, name) for name in names]
    return {
        "listeners": ",".join(map(str, endpoints)),
        "listener.security.protocol.map": ",".join(f"{e.name}:{e.protocol}" for e in endpoints),
        SASL_REQUIRED: "true",
    }


def possible_hosts(instance: Instance) -> list[str]:
    """Return the hosts that the instance's present and future brokers can have, in order of id."""
    network = re.fullmatch(r"(127\.\d+\.\d+)\.1", instance.host)
    if network is None:
        return [instance.host]
    return [f"{network[1]}.{number}" for number in range(1, BROKERS_MAX + 1)]


def place(instance: Instance, others: list[Instance]) -> Instance:
    """Return a new instance with addresses that are free. Raises InstanceError."""
    placed = _with_first_broker(instance, others)
    later_ids = [node.id for node in instance.nodes[1:]]
    placed = replace(placed, nodes=[*placed.nodes, *more_nodes(placed, later_ids, others)])
    if instance.zookeeper is None:
        return placed
    taken = ports.taken_by([*others, placed])
    return replace(placed, zookeeper=ports.first_zookeeper(taken, placed))


def _with_first_broker(instance: Instance, others: list[Instance]) -> Instance:
    """Return the instance with only its first broker, which changes its host before its ports."""
    first = instance.nodes[0]
    instance = replace(instance, zookeeper=None)
    if instance.ports_given:
        if first.clients < _PORT_MIN:
            raise InstanceError(
                tr("The managed profile needs a port of at least %(port)s", port=_PORT_MIN)
            )
        return replace(instance, nodes=[_at_port(first, first.clients)])
    hosts = [instance.host]
    if instance.host == LOOPBACK:
        hosts = list(filter(ports.is_local, _FIRST_HOSTS))
    reserved = {*_reserved(others), (LOOPBACK, first.console)}
    for port in _ports_from(_CLIENTS):
        node = _at_port(first, port)
        for host in hosts:
            placed = replace(instance, host=host, nodes=[node])
            if _is_available(placed, node, reserved):
                return placed
    raise _no_ports(first)


def more_nodes(instance: Instance, ids: Iterable[int], others: list[Instance]) -> list[Node]:
    """Allocate addresses for additional brokers. Raises InstanceError."""
    grown = instance
    for number in ids:
        grown = replace(grown, nodes=[*grown.nodes, _next_node(grown, number, others)])
    return grown.nodes[len(instance.nodes) :]


def _next_node(instance: Instance, number: int, others: list[Instance]) -> Node:
    everyone = [*others, instance]
    taken = ports.taken_by(everyone)
    console = next(ports.free(instance.nodes[-1].console + 1, taken))
    reserved = {*_reserved(everyone), (LOOPBACK, console)}
    like_first = replace(instance.nodes[0], id=number, console=console)
    hosts = possible_hosts(instance)
    has_own_host = number <= len(hosts) and ports.is_local(hosts[number - 1])
    lowest = like_first.clients if has_own_host else like_first.clients + _PORT_STEP
    for port in _ports_from(lowest):
        node = _at_port(like_first, port)
        public = node.of_all_brokers(node.managed_port(PUBLIC_SASL_SSL))
        has_public_ports = instance.public_host is None or _are_free_everywhere(public, taken)
        if has_public_ports and _is_available(instance, node, reserved):
            return node
    raise _no_ports(like_first)


def public_ports(instance: Instance, others: list[Instance]) -> dict[int, int]:
    """Return a port for each broker that is free on all interfaces. Raises InstanceError."""
    taken = ports.taken_by(others)
    found: dict[int, int] = {}
    for node in instance.nodes:
        for first in _ports_from(node.managed_port(PUBLIC_SASL_SSL)):
            wanted = node.of_all_brokers(first)
            if _are_free_everywhere(wanted, taken):
                break
        else:
            raise _no_ports(node)
        taken.update(wanted)
        found.update(zip(node.of_all_brokers(node.id), wanted, strict=True))
    return found


def _are_free_everywhere(wanted: Iterable[int], taken: set[int]) -> bool:
    return all(port not in taken and ports.is_free(port, ANY_HOST) for port in wanted)


def _ports_from(lowest: int) -> range:
    return range(lowest, _PORT_MAX + 1, _PORT_STEP)


def _at_port(node: Node, clients: int) -> Node:
    moved = replace(node, clients=clients)
    return replace(moved, brokers=moved.managed_port(REPLICATION))


def _reserved(instances: list[Instance]) -> set[Address]:
    """Return the addresses of instances, running or not. Host names may all mean 127.0.0.1."""
    addresses = (address for each in instances for address in ports.reserved_by(each))
    return {(host if host == ANY_HOST else loopback_of(host), port) for host, port in addresses}


def _is_available(instance: Instance, node: Node, reserved: set[Address]) -> bool:
    return all(
        reserved.isdisjoint([(loopback_of(host), port), (ANY_HOST, port)])
        and ports.is_free(port, host)
        for host, port in ports.listener_addresses(instance, node)
    )


def _no_ports(node: Node) -> InstanceError:
    return InstanceError(tr("There are no free ports for %(name)s", name=node.name))
