"""A simulated broker: the production code on a virtual disk, network, ZooKeeper and clock."""

import asyncio
import contextlib
import errno
import os
import random
from collections.abc import Callable
from typing import cast

from kavka.broker.assembly import Assembly
from kavka.broker.cluster.membership import Membership
from kavka.broker.context import Broker
from kavka.broker.world import World as Machine
from kavka.config.broker import BrokerConfig
from kavka.protocol.topics import TopicPartition
from kavka.replication.membership.registration import RegistrationError
from kavka.replication.partitions.partition import Partition
from kavka.replication.store.base import StoreError
from kavka.runtime.clock import Clock
from kavka.runtime.thread_pool import ThreadPoolFactory
from kavka.storage.directories.meta import (
    BOOT_ID,
    LogDirectoryError,
    boot_id,
    was_clean_shutdown,
    write_boot_id,
)
from kavka.storage.log.log import Log
from tests.simulator.network import PORT, ListeningSocket, Network, NetworkLoop, host_of
from tests.simulator.store import SimStore, ZooKeeper
from tests.simulator.world import LoopClock, SimWorkers, World
from tests.support.power_loss_fs import PowerLossFileSystem

GRACE = 0.3  # virtual seconds that a challenged broker has to answer

SETTINGS = {
    "zookeeper.connect": "simulated",
    "fast.failover.grace.ms": str(int(GRACE * 1000)),
    "log.dirs": "/data",
    "log.cleaner.enable": "false",
    "replica.lag.time.max.ms": "2000",
    "replica.fetch.backoff.ms": "200",
    "replica.fetch.wait.max.ms": "300",
    "replica.socket.timeout.ms": "2000",
    "controller.socket.timeout.ms": "2000",
    "unclean.leader.election.enable": "false",
    "log.segment.bytes": "4096",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "auto.leader.rebalance.enable": "false",
    "controlled.shutdown.max.retries": "1",
    "controlled.shutdown.retry.backoff.ms": "100",
}


class Node:
    """A broker's machine and disk, which persist across restarts of its process."""

    def __init__(
        self,
        world: World,
        broker_id: int,
        network: Network,
        zookeeper: ZooKeeper,
        settings: dict[str, str],
    ) -> None:
        self.world = world
        self.broker_id = broker_id
        self.network = network
        self.zookeeper = zookeeper
        self.settings = {
            **SETTINGS,
            "broker.id": str(broker_id),
            "broker.rack": f"rack{broker_id}",
            "listeners": f"PLAINTEXT://{host_of(broker_id)}:{PORT}",
            **settings,
        }
        self.clock = LoopClock(world)
        self.fs = PowerLossFileSystem(self.clock.wall_ms)
        self._capacity = self.fs.capacity
        self.process: Process | None = None
        self.producer_ids_from_clock = False
        self.store_class: type[SimStore] | None = None  # replaces SimStore
        self.starts = 0
        self.boots = 0  # times the machine has booted
        self.mounts = 0  # times its disks were remounted
        self.losses = 0  # times unsynced writes were lost while logs were open
        self.disk_failed = False  # in this schedule; the broker treats it as data loss
        self.will_drop_writes = False  # the failed disk will drop writes once the broker stops
        # called after a disk failure has stopped the broker
        self.after_failure: Callable[[Node], None] = lambda node: None
        self.lost_power = False  # and has not rejoined all ISRs yet
        # partitions whose ISR and ELR it has left since the power loss
        self.out_of: set[TopicPartition] = set()
        self._boot()

    def _boot(self) -> None:
        self.boots += 1
        self._write_boot_id()

    def _write_boot_id(self) -> None:
        capacity, self.fs.capacity = (
            self.fs.capacity,
            self._capacity,
        )  # the boot id takes no disk space
        self.fs.mkdir(BOOT_ID.rpartition("/")[0], parents=True)
        self.fs.atomic_write(BOOT_ID, b"%d" % self.boots)
        self.fs.capacity = capacity

    def fill_disk(self) -> None:
        """Fill the disk, including any space that the broker frees later."""
        self.fs.capacity = 0

    def fail_disk(self) -> None:
        """Make one of the next disk calls fail, after which the broker is restarted."""
        self.disk_failed = True
        self.fs.failures[self.fs.calls + self.world.random.randint(1, 40)] = errno.EIO

    def free_disk(self) -> None:
        self.fs.capacity = self._capacity

    @property
    def is_up(self) -> bool:
        return self.process is not None

    @property
    def is_running(self) -> bool:
        return self.process is not None and not self.process.loop.paused

    @property
    def is_ready(self) -> bool:
        process = self.process
        return self.is_running and process.ready and not process.stopping

    def start(self) -> None:
        assert self.process is None
        self.starts += 1
        self.process = Process(self)

    def start_unless_up(self) -> None:
        if self.process is None:
            self.start()

    def kill(self, *, power: bool) -> None:
        process = self.process
        assert process is not None
        process.loop.kill()
        self.network.process_died(process.loop)
        self.process = None
        if power:
            self.drop_writes(remount=True)
            self._boot()
        else:
            self.fs.restart()

    def drop_writes(self, *, remount: bool) -> None:
        """Lose unsynced writes while the machine stays up and the broker is down."""
        assert self.process is None
        self.will_drop_writes = False
        self.fs = self.fs.crash(self.world.random)
        directories = self.settings["log.dirs"].split(",")
        self.losses += not all(was_clean_shutdown(self.fs, path) for path in directories)
        self.mounts += remount
        self._write_boot_id()

    def forget_failure(self) -> None:
        """Remove the failure marker from the disk: a broken disk could not have stored it."""
        for path in self.settings["log.dirs"].split(","):
            with contextlib.suppress(OSError):  # the disk is full
                write_boot_id(self.fs, path, boot_id(self.fs))

    def replace_disk(self) -> None:
        """Replace the disk with an empty one."""
        self.fs = PowerLossFileSystem(self.clock.wall_ms)
        self.losses += 1
        self._boot()

    def partition(self, tp: TopicPartition) -> Partition | None:
        process = self.process
        if process is None or process.assembly.broker is None:
            return None
        return process.broker.replicas.find(*tp)

    def log(self, tp: TopicPartition) -> Log | None:
        process = self.process
        if process is None or process.assembly.broker is None:
            return None
        return process.broker.logs.get(tp)


class Process:
    """One run of a broker, from start to exit."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.world = node.world
        name = f"broker {node.broker_id}.{node.starts}"
        self.loop = NetworkLoop(node.network, node.broker_id, name)
        self.ready = False
        self.stopping = False
        self.assembly = self._assembly()
        self.loop.start(self._start())

    @property
    def broker(self) -> Broker:
        assert self.assembly.broker is not None
        return self.assembly.broker

    @property
    def membership(self) -> Membership | None:
        return self.assembly.membership

    def _assembly(self) -> Assembly:
        node = self.node
        self.store: SimStore | None = None  # the broker's own session, which it opens first

        async def open_store(config: BrokerConfig, directory: str, clock: Clock) -> SimStore:
            store = (node.store_class or SimStore)(node.zookeeper, node.broker_id, self.loop)
            self.store = self.store or store
            return store

        machine = Machine(
            clock=node.clock,
            disk=node.fs,
            chance=random.Random(self.world.random.random()),
            workers=cast(ThreadPoolFactory, SimWorkers),
            open_store=open_store,
            open_socket=lambda family, kind: cast("object", ListeningSocket(self.loop)),
            mount_id=lambda path: str(node.mounts),
            producer_ids_from_clock=node.producer_ids_from_clock,
        )
        return Assembly(BrokerConfig(node.settings), machine)

    async def _start(self) -> None:
        while not self.ready:
            try:
                await self.assembly.build()
            except (StoreError, RegistrationError, LogDirectoryError, OSError) as error:
                self.world.note(f"{self.loop.name} cannot start: {error}")
                await self.assembly.tear_down()
                self.node.fs.restart()
                await asyncio.sleep(0.5)
                self.assembly = self._assembly()
            else:
                self.ready = True
        self.world.changed(f"{self.loop.name} is ready")
        await self._watch_disks()

    async def _watch_disks(self) -> None:
        """Restart the broker when a log directory goes offline, as an operator would."""
        directories, failed = self.broker.logs.directories, asyncio.Event()
        # at startup, a full disk can also take a directory offline
        if not any(each.offline for each in directories):
            directories.on_offline(lambda _: failed.set())
            await failed.wait()
            if not any(os.strerror(errno.EIO) in str(each.offline) for each in directories):
                self.world.violation(f"{self.loop.name} took a healthy disk offline")
        if not self.assembly.failed.is_set():
            await asyncio.sleep(self.world.random.uniform(0.0, 3.0))
        if not self.stopping:
            await self.stop()
            self.node.after_failure(self.node)
            self.node.zookeeper.loop.call_later(0.5, self.node.start_unless_up)

    async def stop(self) -> None:
        """Perform a controlled shutdown, then end the process."""
        self.stopping = True
        await self.assembly.tear_down()
        self.loop.kill()
        self.node.network.process_died(self.loop)
        if self.node.process is self:
            self.node.process = None
            self.node.fs.restart()
