"""The broker's injectable environment: clock, disk, randomness, network and metadata store.

A broker is built from its config and a :class:`World`. ``kavka serve`` uses the real environment. A
test can replace any or all of its parts and run the same broker code.

The event loop is part of the environment, because the broker uses it for timers
(``loop.call_later``, ``asyncio.sleep``, ``asyncio.timeout``) and for connections to other brokers
(``loop.create_connection``). A ``World`` with a custom clock therefore needs event loops that
follow that clock, such as those of :class:`kavka.broker.controlled_time.ControlledClock`.
"""

import asyncio
import os
import random
import socket
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, NamedTuple

from kavka.config.volumes import STORE_FILE
from kavka.runtime import paths
from kavka.runtime.clock import Clock, SystemClock
from kavka.runtime.platform import new_event_loop
from kavka.runtime.thread_pool import ThreadPool, ThreadPoolFactory
from kavka.storage.fs import FileSystem

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.network.connection import Service
    from kavka.config.broker import BrokerConfig
    from kavka.replication.store.base import MetadataStore

type OpenStore = Callable[[BrokerConfig, str, Clock], Awaitable[MetadataStore]]
"""A function that opens a metadata store session, or raises StoreError.

Its arguments are the config, the directory for a standalone broker's store, and the clock.
"""


async def open_store(config: "BrokerConfig", directory: str, clock: Clock) -> "MetadataStore":
    """Open the metadata store: ZooKeeper in a cluster, or a local file on a standalone broker."""
    path = os.path.join(directory, STORE_FILE)
    if config.embedded:
        from kavka.replication.store.local import LocalStore

        return await LocalStore.open(path, clock)
    from pathlib import Path  # a standalone broker does not need these imports

    from kavka.broker.cluster import zookeeper

    store = await zookeeper.open_store(config)
    if paths.exists(path):
        from kavka.broker.cluster.standalone_migration import migrate_metadata

        try:
            await migrate_metadata(Path(path), store, clock)
        except BaseException:
            await store.close()
            raise
    return store


def _mount_id(path: str) -> str:
    from kavka.storage.directories.mounts import mount_id

    return mount_id(path)


def _unwrapped(broker: "Broker", service: "Service") -> "Service":
    return service


class World(NamedTuple):
    """The environment of one broker. The defaults use the real operating system."""

    clock: Clock = SystemClock()
    disk: FileSystem = FileSystem()
    chance: random.Random = random.SystemRandom()
    workers: ThreadPoolFactory = ThreadPool
    """The factory of thread pools for blocking work that must run in order."""
    open_store: OpenStore = open_store
    open_socket: Callable[[int, int], socket.socket] = socket.socket
    """The factory of listening sockets, called with the address family and the socket type."""
    between: "Callable[[Broker, Service], Service]" = _unwrapped
    """A hook that wraps the object that handles all requests, for example to inject faults."""
    new_event_loop: Callable[[], asyncio.AbstractEventLoop] = new_event_loop
    """The factory with which the code that starts a broker creates the broker's event loop.

    The broker itself never calls this factory, and uses whichever loop is running.
    """
    mount_id: Callable[[str], str] = _mount_id
    """A function that identifies the mounted file system of a path, or returns "" if unknown."""
    unchecked_token_user: Callable[[str], str] | None = None
    """For test fixtures: a function that returns the user name for any OAUTHBEARER token.

    Listeners without a configured validator then accept every token. No setting leads here.
    """
    remembers_deleted_epochs: bool = True
    """Whether a recreated topic starts above the leader epoch of its deleted namesake.

    Test fixtures start at 0, as Kafka does, or a reset would lower the epochs of running clients.
    """
    producer_ids_from_clock: bool = False
    """Whether producer ids start at a value from the clock, so that a restore cannot repeat them.

    ``kavka serve`` turns this on. Test brokers count from 0, so that their runs are repeatable.
    """
