"""The choice of the brokers that a machine runs, checked against its ports and the cluster."""

import asyncio
import os
import socket
from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import NamedTuple

from kavka.broker.cluster.zookeeper import open_store
from kavka.broker.network.listeners import bind_addresses
from kavka.broker.statistics.machine import describe_machine
from kavka.config import siblings
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError
from kavka.config.siblings import COUNT, STEP
from kavka.config.volumes import SIBLINGS_DIRECTORY
from kavka.replication import znodes
from kavka.replication.membership import known_brokers
from kavka.replication.store.base import MetadataStore, NoNode, StoreError
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.stored_metadata import read_topic_nodes
from kavka.runtime import platform
from kavka.runtime.loggers import get_logger
from kavka.storage.directories.further import further_with_logs
from kavka.storage.directories.meta import LogDirectoryError, read_meta
from kavka.storage.fs import FileSystem

log = get_logger("kavka.supervisor")


class _Cluster(NamedTuple):
    """The brokers in the metadata store, by id."""

    addresses: dict[int, tuple[str, int]]  # of the inter-broker listener
    replicas: Counter[int]


class _Directories(NamedTuple):
    """The ids of the further brokers that have a log directory on this machine."""

    found: set[int]
    with_logs: set[int]


def plan(config: BrokerConfig) -> dict[int, BrokerConfig]:
    """Return the configuration of each broker to run, by id. Raises ConfigError.

    Brokers that the machine no longer runs are unregistered, so that they get no new replicas.
    ``config`` has ZooKeeper, because ``config/checks.py`` rejects several brokers without it.
    """

    async def ask() -> dict[int, BrokerConfig]:
        store = await open_store(config)
        try:
            return await _plan(config, first_id, SessionRetryingStore(store))
        finally:
            await store.close()

    try:
        first_id = _first_id(config)
        return asyncio.run(ask())
    except (StoreError, LogDirectoryError) as error:
        raise ConfigError("", str(error)) from None


async def _plan(
    config: BrokerConfig, first_id: int, store: MetadataStore
) -> dict[int, BrokerConfig]:
    cluster = await _read_cluster(store, config.inter_broker_listener)
    possible = siblings.broker_ids(config, first_id, siblings.COUNT_MAX)
    directories = _read_directories(config)
    own = _own_further_ids(possible, directories, cluster)
    has_replicas = [node in own and node in cluster.replicas for node in possible]
    ids = possible[: _count(config, has_replicas)]
    surplus = sorted(own.difference(ids))
    new = [node for node in ids[1:] if node not in own]

    _require_no_replicas(config, surplus, cluster)
    _require_unused_ids(new, cluster)
    configs = dict(zip(ids, siblings.derive(config, first_id, len(ids)), strict=True))
    for node, derived in configs.items():  # also shows that the previous service has stopped
        _require_free_ports(node, derived)
    await _retire(store, surplus, directories.with_logs)
    return configs


async def _read_cluster(store: MetadataStore, inter_broker_listener: str) -> _Cluster:
    addresses: dict[int, tuple[str, int]] = {}
    replicas: Counter[int] = Counter()
    with suppress(NoNode):  # the cluster is new
        for topic in filter(None, (await read_topic_nodes(store)).values()):
            replicas.update(node for each in topic.partitions.values() for node in each)
        for node, registration in (await known_brokers.read(store)).items():
            for each in registration.endpoints:
                if each.name == inter_broker_listener:
                    addresses[node] = each.host, each.port
    return _Cluster(addresses, replicas)


def _own_further_ids(
    possible: Sequence[int], directories: _Directories, cluster: _Cluster
) -> set[int]:
    """Return the brokers after the first that have run on this machine, and still belong to it."""
    first_id, *further_ids = possible
    if first_id not in cluster.addresses:
        return directories.found
    host, port = cluster.addresses[first_id]
    # These are the machine's even if its disk has been replaced.
    registered_here = {
        node
        for node in further_ids
        if cluster.addresses.get(node) == (host, port + node - first_id)
    }
    # A retired broker's directory stays, although its id may go to another machine.
    registered_elsewhere = {node for node, (other, _) in cluster.addresses.items() if other != host}
    given_away = registered_elsewhere - directories.with_logs
    return (directories.found | registered_here) - given_away


def _require_no_replicas(config: BrokerConfig, surplus: list[int], cluster: _Cluster) -> None:
    replicas = cluster.replicas
    if held := [f"broker {node} has {replicas[node]}" for node in surplus if replicas[node]]:
        raise ConfigError(
            COUNT,
            f"{COUNT}={config.get_str(COUNT)} with {STEP}={config.get_int(STEP)} leaves out "
            f"brokers that have replicas ({', '.join(held)}): start with the previous values, and "
            "move those replicas with kavka reassign first",
        )


def _require_unused_ids(new: list[int], cluster: _Cluster) -> None:
    for node in new:
        if node in cluster.addresses:
            host, port = cluster.addresses[node]
            raise ConfigError(
                STEP,
                f"{COUNT} needs the id {node}, which belongs to the broker at "
                f"{host}:{port}: choose another {STEP}, or if that "
                f"broker is gone for good, run kavka cluster unregister --id {node}",
            )


def _count(config: BrokerConfig, has_replicas: list[bool]) -> int:
    if config.get_str(COUNT) != "auto":
        return int(config.get_str(COUNT))
    needed = [index + 1 for index, has in enumerate(has_replicas) if has]
    machine = describe_machine(FileSystem(), ())
    return max([siblings.automatic_count(machine.cores, machine.memory_total), *needed])


def _first_id(config: BrokerConfig) -> int:
    """Return ``broker.id``, or else the id that an earlier start has generated."""
    if config.broker_id >= 0:
        return config.broker_id
    for directory in config.log_dirs:
        with suppress(OSError):  # the broker reports it
            if meta := read_meta(FileSystem(), directory):
                return meta.broker_id
    raise ConfigError("broker.id", f"{COUNT} derives the ids from broker.id, so set that too")


def _read_directories(config: BrokerConfig) -> _Directories:
    found: set[int] = set()
    with_logs: set[int] = set()
    for directory in config.log_dirs:
        with suppress(OSError):
            names = FileSystem().listdir(os.path.join(directory, SIBLINGS_DIRECTORY))
            found.update(map(int, filter(str.isdecimal, names)))
            with_logs.update(further_with_logs(FileSystem(), [directory]).values())
    return _Directories(found, with_logs)


def _require_free_ports(broker_id: int, config: BrokerConfig) -> None:
    """Raise ConfigError for a port in use, before any broker has joined the cluster."""
    for each in config.listeners:
        try:
            for family, host in bind_addresses(each.host, each.port):
                both = family == socket.AF_INET6 and not each.host
                platform.require_unshared_port(family, host, each.port, dual_stack=both)
                socket.create_server((host, each.port), family=family, dualstack_ipv6=both).close()
        except OSError as error:
            reason = os.strerror(error.errno) if error.errno and error.errno > 0 else error
            raise ConfigError(
                "listeners",
                f"Broker {broker_id} cannot listen on {each} ({reason}): free the address, or "
                f"change listeners or {STEP}",
            ) from None


async def _retire(store: MetadataStore, surplus: Collection[int], with_logs: set[int]) -> None:
    for node in surplus:
        with suppress(NoNode):
            await store.delete(znodes.known_broker_path(node))
        path = os.path.join(SIBLINGS_DIRECTORY, str(node))
        if node in with_logs:
            log.warning(
                "Left out a broker whose logs ZooKeeper does not know; keep its directory in "
                "log.dirs unless you are sure that they are obsolete path=%s",
                path,
            )
        else:
            log.info(
                "Retired a broker without replicas; its directory in log.dirs can be deleted "
                "path=%s",
                path,
            )
