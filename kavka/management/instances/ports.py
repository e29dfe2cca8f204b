"""Port allocation for instances: the default ports, or the next free ones."""

import errno
import itertools
import socket
from collections.abc import Iterable, Iterator
from typing import Final

from kavka.config.profiles import CROSS_VPC, PUBLIC_SASL_SSL
from kavka.management.instances.instance import ANY_HOST, LOOPBACK, Instance, Node
from kavka.runtime import platform

type Address = tuple[str, int]

CLIENTS: Final = 9092
CONSOLE: Final = 9999
ZOOKEEPER: Final = 2181
BROKERS: Final = 100  # offset from a broker's client port to its inter-broker port
_CONSOLES: Final = 200  # offset to its console port, if the user chose the first port
_ZOOKEEPERS: Final = 300  # offset to the ZooKeeper port, if the user chose the first port


def of(brokers: Iterable[Node]) -> set[int]:
    """Return all ports of the given brokers."""
    found: set[int] = set()
    for node in brokers:
        found.update(node.of_all_brokers(node.clients), node.of_all_brokers(node.brokers))
        found.add(node.console)
    return found


def listener_addresses(instance: Instance, node: Node) -> list[Address]:
    """Return the addresses of a node's listeners, including one that is kept for public access."""
    for_clients = [node.clients]
    if instance.is_managed:
        for_clients += [node.managed_port(CROSS_VPC), node.managed_port(PUBLIC_SASL_SSL)]
    own = [(instance.host_of(node), port) for port in for_clients]
    own.append((instance.inter_broker_host(node), node.brokers))
    return [(host, each) for host, port in own for each in node.of_all_brokers(port)]


def reserved_by(instance: Instance) -> list[Address]:
    """Return all addresses of an instance, including those that a pending scaling will add."""
    brokers = list(instance.nodes)
    servers = [instance.zookeeper]
    for work in (instance.work, instance.failed):
        if work is not None and work.size is not None:
            brokers += work.size.nodes
            servers.append(work.zookeeper)
    found = [address for node in brokers for address in listener_addresses(instance, node)]
    found += [(LOOPBACK, node.console) for node in brokers]
    found += [(ANY_HOST, port) for port in instance.public_ports]
    found += [(LOOPBACK, port) for port in servers if port is not None]
    return found


def taken_by(instances: Iterable[Instance]) -> set[int]:
    """Return the ports that are reserved by instances, whether or not they are running."""
    return {port for each in instances for _, port in reserved_by(each)}


def free(start: int, taken: set[int]) -> Iterator[int]:
    """Yield the ports from ``start`` on that are neither ``taken`` nor in use."""
    return (
        port for port in itertools.count(start) if port not in taken and is_free(port, LOOPBACK)
    )


def nodes(
    ids: Iterable[int], taken: set[int], port: int | None = None, further: tuple[int, ...] = ()
) -> list[Node]:
    """Allocate ports for the brokers with the given ids.

    By default, free ports are picked, skipping those listed in ``taken``. If ``port`` is given
    instead, it becomes the first broker's client port, all other ports are at fixed offsets from
    it, and ``taken`` is ignored.
    """
    if port is not None:
        return [
            Node(number, port + at, port + at + BROKERS, port + at + _CONSOLES, further)
            for at, number in enumerate(ids)
        ]
    return more_nodes(ids, taken, Node(0, CLIENTS - 1, CLIENTS + BROKERS - 1, CONSOLE - 1, further))


def more_nodes(ids: Iterable[int], taken: set[int], last: Node) -> list[Node]:
    """Allocate ports for additional brokers: the next free ports after those of broker ``last``."""
    taken = set(taken)

    def pick(after: int, further: tuple[int, ...] = ()) -> int:
        # With many instances, the three port ranges overlap.
        candidates = free(after + 1, taken)
        while True:
            port = next(candidates)
            derived = [port + offset for offset in further]
            if taken.isdisjoint(derived) and all(is_free(each, LOOPBACK) for each in derived):
                taken.update([port, *derived])
                return port

    found = []
    for number in ids:
        clients = pick(last.clients, last.further)
        brokers = pick(last.brokers, last.further)
        last = Node(number, clients, brokers, pick(last.console), last.further)
        found.append(last)
    return found


def zookeeper(taken: set[int], port: int | None = None) -> int:
    """Allocate a port for an instance's ZooKeeper.

    ``port`` is the first broker's client port, if the user chose that port. ZooKeeper's port is
    then at a fixed offset from ``port``. Otherwise a free port is picked.
    """
    return next(free(ZOOKEEPER, taken)) if port is None else port + _ZOOKEEPERS


def first_zookeeper(taken: set[int], instance: Instance) -> int:
    """Allocate a free ZooKeeper port for a standalone broker that becomes a cluster."""
    preferred = zookeeper(taken, instance.nodes[0].clients if instance.ports_given else None)
    return next(free(preferred, taken))


def is_local(host: str) -> bool:
    """Return whether this machine has an address. On macOS, loopback is only 127.0.0.1."""
    with socket.socket() as probe:
        try:
            probe.bind((host, 0))
        except OSError:
            return False
    return True


def is_free(port: int, host: str) -> bool:
    """Return whether a port is not in use."""
    with socket.socket() as probe:
        platform.allow_rebind(probe)
        try:
            platform.require_unshared_port(socket.AF_INET, host, port)
            probe.bind((host, port))
        except OverflowError:
            return True  # the broker reports that the port is out of range
        except OSError as error:
            # The broker reports any other problem with the address when it starts.
            return error.errno != errno.EADDRINUSE
    return True
