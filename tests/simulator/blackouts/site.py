"""Simulated brokers with default flush settings, which can all lose power at once."""

import asyncio
import os
from collections.abc import Callable, Iterator
from typing import Any

from kavka.protocol.topics import TopicPartition
from tests.simulator.network import Network, NetworkLoop
from tests.simulator.node import Node
from tests.simulator.store import SESSION_TIMEOUT, ZooKeeper
from tests.simulator.world import Loop, World
from tests.support.power_loss_fs import Directory, Inode

SETTINGS = {
    "log.segment.bytes": str(1 << 30),  # the default: a roll would flush the log
    "share.coordinator.state.topic.num.partitions": "1",
}
KEPT, LOST, TORN = "kept", "lost", "torn"

FATES = {
    "records": lambda path, rng: LOST if "/__" in path else KEPT,
    "coordinators": lambda path, rng: KEPT if "/__" in path else LOST,
    "transactions": lambda path, rng: KEPT if "/__transaction" in path else LOST,
    "any": lambda path, rng: rng.choice((KEPT, KEPT, LOST, LOST, TORN)),
}
"""Which files keep their unsynced writes. Each function decides for one file or directory."""


def files_of(directory: Directory, path: str = "/") -> Iterator[tuple[str, Inode | Directory]]:
    for name, node in directory.names.items():
        yield os.path.join(path, name), node
        if isinstance(node, Directory):
            yield from files_of(node, os.path.join(path, name))


class Site:
    """One standalone broker, or a cluster."""

    def __init__(self, brokers: int, seed: int, **settings: str) -> None:
        self.world = World(seed)
        self.network = Network(self.world)
        self.operator = NetworkLoop(self.network, 1000, "operator")
        self.zookeeper = ZooKeeper(self.world, Loop(self.world, "zookeeper"))
        self.is_standalone = brokers == 1
        shape = {"zookeeper.connect": ""} if self.is_standalone else {"min.insync.replicas": "2"}
        given = {name.replace("_", "."): value for name, value in settings.items()}
        self.nodes = {
            number: Node(self.world, number, self.network, self.zookeeper, SETTINGS | shape | given)
            for number in range(1, brokers + 1)
        }
        for node in self.nodes.values():
            node.producer_ids_from_clock = True
        self.synced: list[str] = []  # the path of each fdatasync
        self.on_step: Callable[[], None] = lambda: None
        """Called at each fdatasync, and after each response to an application."""
        self.power_on()
        self.wait_until_ready()

    def wait(self, condition: Callable[[], Any], seconds: float = 90.0) -> None:
        assert self.world.run(self.world.now + seconds, condition), "timed out"

    def sleep(self, seconds: float) -> None:
        self.world.run(self.world.now + seconds)

    def run(self, coroutine: Any) -> Any:
        task = self.operator.start(coroutine)
        self.wait(task.done)
        return task.result()

    def wait_until_ready(self) -> None:
        self.wait(lambda: all(node.is_ready for node in self.nodes.values()))

    def leader(self, topic: str) -> Node | None:
        """Return the running leader of a topic's first partition."""
        state = self.zookeeper.state(TopicPartition(topic, 0))
        node = self.nodes.get(state.leader) if state else None
        return node if node is not None and node.is_ready else None

    def write_back(self) -> None:
        """Let everything reach the disks, as happens after half a minute."""
        for node in self.nodes.values():
            node.fs.sync_volume("/")

    def at_step(self, step: int, action: Callable[[], None]) -> "asyncio.Future[None]":
        """Call ``action`` right after that many further steps; return a future for that moment."""
        reached = self.operator.create_future()
        left = step

        def act() -> None:
            action()
            reached.set_result(None)

        def count() -> None:
            nonlocal left
            left -= 1
            if left == 0:
                self.operator.call_soon(act)

        self.on_step = count
        return reached

    def cut_power(self, fate: str) -> None:
        """Stop all brokers. ``fate`` names the files that keep their unsynced writes."""
        for node in self.nodes.values():
            if node.is_up:
                self.decide_fates(node, fate)
                node.kill(power=True)

    def decide_fates(self, node: Node, fate: str) -> None:
        """Decide which of a broker's files keep their unsynced writes in the crash that follows."""
        for path, file in files_of(node.fs.root):
            outcome = FATES[fate](path, self.world.random)
            if outcome == KEPT:
                file.sync()
            elif outcome == LOST:
                file.forget_unsynced()

    def power_on(self, but: Node | None = None) -> None:
        """Start the stopped brokers, in a random order."""
        stopped = [node for node in self.nodes.values() if not node.is_up and node is not but]
        if any(node.starts for node in stopped):
            self.sleep(SESSION_TIMEOUT + 0.3)
        for node in stopped:
            self._count_syncs(node.fs)
            self.operator.call_later(self.world.random.uniform(0, 0.5), node.start)

    def _count_syncs(self, fs: Any) -> None:
        def fdatasync(file: Any) -> None:
            type(fs).fdatasync(fs, file)
            self.synced.append(file.path)
            self.on_step()

        fs.fdatasync = fdatasync
