"""Log managers on temporary directories, and helpers that wait for their disk threads."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

from kavka.config.broker import BrokerConfig
from kavka.config.topic import TopicConfig, resolve
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import ManualClock
from kavka.runtime.thread_pool import ThreadPool
from kavka.storage.fs import FileSystem
from kavka.storage.log.log import Log
from kavka.storage.manager import LogManager
from tests.support.logs import new_manager

A0, A1, B0 = TopicPartition("a", 0), TopicPartition("a", 1), TopicPartition("b", 0)


class Disks:
    """Log directories, and a factory for successive log managers on them."""

    def __init__(self, root: Path, count: int = 1, **settings: str) -> None:
        self.paths = [str(root / f"disk{number}") for number in range(count)]
        self.config = BrokerConfig({"log.dirs": ",".join(self.paths), **settings})
        self.clock = ManualClock()
        self.fs: FileSystem = FileSystem()
        self.workers: Callable[[str, int], ThreadPool] = ThreadPool

    def manager(self) -> LogManager:
        manager = new_manager(self.config, self.fs, self.clock, workers=self.workers)
        manager.directories.open()
        manager.directories.claim(1, "cluster")
        return manager

    def topic(self, _: str = "") -> TopicConfig:
        return resolve({}, self.config)

    def run(self, *steps: Callable[[LogManager], Awaitable[None]], stop: bool = True) -> None:
        """Start a manager and run ``steps``, then stop it, or crash it if ``stop`` is false."""

        async def main() -> None:
            manager = self.manager()
            await manager.start(self.topic)
            try:
                for step in steps:
                    await step(manager)
            finally:
                if stop:
                    await manager.stop()
                else:
                    await crash(manager)

        asyncio.run(main())

    def file(self, name: str, disk: int = 0) -> Path:
        return Path(self.paths[disk]) / name


async def crash(manager: LogManager) -> None:
    """Release all resources without a clean shutdown."""
    await manager.maintenance.end()
    await manager.scrubber.stop()
    await disk_done(manager)
    for log in manager:
        log.abandon()
    for directory in manager.directories:
        manager.directories.disk_of(directory.path).stop()
        directory.unlock()


async def disk_done(manager: LogManager) -> None:
    """Wait for the jobs that this event loop iteration submits to the disk threads."""
    await asyncio.sleep(0)
    for each in manager.directories:
        disk = manager.directories.disk_of(each.path)
        await disk.ordered.run(lambda: None)
        await disk.deletions.run(lambda: None)


async def flushed(manager: LogManager) -> None:
    """Wait until the flusher is idle."""
    done = asyncio.get_running_loop().create_future()
    manager.flusher.when_idle(lambda: done.set_result(None))
    await done


def step(work: Callable[[LogManager], None]) -> Callable[[LogManager], Awaitable[None]]:
    async def run(manager: LogManager) -> None:
        work(manager)

    return run


def need(manager: LogManager, topic_partition: TopicPartition) -> Log:
    found = manager.get(topic_partition)
    assert found is not None
    return found
