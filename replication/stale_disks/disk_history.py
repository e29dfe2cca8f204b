"""The history of a broker's log directories, kept in ZooKeeper to detect lost writes.

Every start gives each directory a new *generation*, a random number that is written first to the
disk and then to ZooKeeper. A directory that lacks ZooKeeper's is a new disk, an older disk or a
restored snapshot. Generations have no order, so no other process, other copy of ZooKeeper or clock
can make such a disk look like the latest. I/O errors are saved in ZooKeeper too, because they also
mean lost writes: the kernel never writes those pages again.

A directory keeps its previous generations, because a start can end between the two writes, or use
another ZooKeeper. A directory that was found to be a copy forgets them.

The writes check the start number (``fenced_store.py``). A process that has no number yet changes no
generation: it only adds its disks' failures. ``kavka cluster recover`` replaces the history with
new generations for the directories that it has read.

A directory that the history does not list is not assumed to be intact: it may be a copy.
"""

import asyncio
import contextlib
from collections.abc import Collection, Mapping
from random import Random
from typing import Final

from kavka.replication import znodes
from kavka.replication.stale_disks.change_counts import is_behind, stored_counts
from kavka.replication.store.base import BadVersion, MetadataStore, NodeExists, NoNode, StoreError
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.znodes import BadNode, DirectoryRecord
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.storage.directories.log_directories import LogDirectories
from kavka.storage.directories.log_directory import LogDirectory
from kavka.storage.directories.meta import LOWEST_GENERATION

log = get_logger("kavka.replication")

_CLOSE_SECONDS: Final = 5.0  # how long shutdown waits for ZooKeeper to record a failure


def generations_of(records: Mapping[str, DirectoryRecord]) -> set[int]:
    """Return the generations in a history. A failure alone has none, and vouches for no disk."""
    return {each.generation for each in records.values() if each.generation}


def has_latest_generation(
    records: Mapping[str, DirectoryRecord], path: str, generations: Collection[int]
) -> bool:
    """Return whether a history vouches for the directory at ``path``, which may have moved."""
    # Up to 1.0.0, all directories shared a rising number, so a lower one is only its own path's.
    lowest = min(max(generations_of(records), default=0), LOWEST_GENERATION)
    return any(
        record.generation in generations
        for recorded_path, record in records.items()
        if recorded_path == path or record.generation >= lowest
    )


async def stored_history(store: MetadataStore, broker_id: int) -> dict[str, DirectoryRecord]:
    """Return a broker's history by directory. Raises NoNode, BadNode and other StoreErrors."""
    path = znodes.log_dirs_path(broker_id)
    return znodes.decode_log_dirs(path, (await store.get(path))[0])


class DiskHistory:
    """The state of one broker's log directories, as kept in ZooKeeper. Owned by the event loop."""

    def __init__(self, store: MetadataStore, broker_id: int, directories: LogDirectories) -> None:
        self._store = SessionRetryingStore(store)
        self._broker_id = broker_id
        self._path = znodes.log_dirs_path(broker_id)
        self._directories = directories
        self._records: dict[str, DirectoryRecord] = {}
        self._has_start_number = False
        self._writing = asyncio.Lock()
        self._tasks: list[asyncio.Task[None]] = []  # at most one for each directory

    async def recall_failures(self) -> None:
        """Mark the directories whose I/O error only ZooKeeper could store. Raises StoreError.

        Call this before the logs are loaded.
        """
        if all(each.was_clean or each.is_replaced for each in self._directories):
            return
        with contextlib.suppress(NoNode, BadNode):  # ``load`` handles both
            self._records = await stored_history(self._store, self._broker_id)
        for directory in self._directories.online():
            if self._has_failed(directory):
                directory.assume_io_error()

    async def load(self) -> None:
        """Read the last known state of this broker's log directories from ZooKeeper.

        A directory may have lost writes if it has failed before, or if it lacks the generation in
        ZooKeeper. Mark each such directory. From now on, save directory failures in ZooKeeper.
        Raises StoreError.
        """
        try:
            self._records = await stored_history(self._store, self._broker_id)
        except NoNode:
            # A failure is stored with these, or one of them could pass for the failed one, moved.
            self._records = {each.path: DirectoryRecord(0) for each in self._directories.online()}
        except BadNode as error:
            log.error("The log directory history is invalid, so data loss is assumed: %s", error)
            for directory in self._directories.online():
                directory.distrust()
        if self._records:
            self._compare_generations()
        if not generations_of(self._records):
            await self._compare_change_counts()
        for directory in self._directories:
            self._on_offline(directory)
        self._directories.on_offline(self._on_offline)

    async def catch_up(self) -> None:
        """Compare again, if another process has begun a generation since ``load``.

        Call this once the store checks this process's start number. Raises StoreError.
        """
        with contextlib.suppress(NoNode, BadNode):  # ``load`` has handled both
            stored = await stored_history(self._store, self._broker_id)
            if generations_of(stored) != generations_of(self._records):
                self._records = self._with_failures(stored)
                self._compare_generations()
        self._has_start_number = True  # last, because it lets our records replace the stored ones

    def _compare_generations(self) -> None:
        has_history = bool(generations_of(self._records))
        for directory in self._directories.online():
            is_listed = has_latest_generation(self._records, directory.path, directory.generations)
            directory.reconcile(
                is_latest=is_listed or not has_history, failed=self._has_failed(directory)
            )
            has_moved = directory.generation > 0 and directory.path not in self._records
            if has_moved and not directory.was_clean:
                directory.distrust()  # a copy of a running broker has the latest generation

    async def _compare_change_counts(self) -> None:
        """Find old copies without a history, as after a recovery that has read none."""
        stored = await stored_counts(self._store, self._broker_id)
        for directory in self._directories.online():
            if is_behind(directory.change_count, stored.latest):
                directory.distrust()

    def _has_failed(self, directory: LogDirectory) -> bool:
        """Return whether a directory has failed. At a new path, it may be any that has gone."""
        if directory.path in self._records:
            return self._records[directory.path].failed
        gone = self._records.keys() - {each.path for each in self._directories}
        return directory.generation > 0 and any(self._records[path].failed for path in gone)

    @property
    def is_latest(self) -> bool:
        """Whether this process has a log directory that the broker used the last time it ran.

        If so, the previous process has ended, because a running broker keeps its log directories
        locked. Call ``load`` first.
        """
        return any(
            self._records[directory.path].generation in directory.generations
            for directory in self._directories
            if directory.path in self._records
        )

    @property
    def generations(self) -> set[int]:
        """The latest generation of each log directory, also of an offline one."""
        return generations_of(self._records)

    async def begin_generation(self, chance: Random) -> None:
        """Give each online log directory a new generation, on disk and then in ZooKeeper.

        This clears the evidence of earlier data loss, so call it only after any such loss has been
        handled, and after ``catch_up``. Raises Replaced or StoreError.
        """
        assert self._has_start_number
        directories = self._directories
        await directories.clear_data_loss(chance)
        before = self._records
        self._records = {
            **{each.path: before[each.path] for each in directories if each.path in before},
            **{each.path: DirectoryRecord(each.generation) for each in directories.online()},
        }
        await self._write()

    async def close(self) -> None:
        """Wait briefly until any disk failures have been recorded in ZooKeeper.

        The wait is needed because the failure of the last disk shuts the broker down, possibly
        while that failure is still being recorded.
        """
        if self._tasks:
            _, pending = await asyncio.wait(self._tasks, timeout=_CLOSE_SECONDS)
            for task in pending:
                task.cancel()

    def _on_offline(self, directory: LogDirectory) -> None:
        if directory.has_failed:
            self._records = self._with_failures(self._records)
            self._tasks.append(start_restarting(self._record_failure, self._directories.loop))

    async def _record_failure(self) -> None:
        try:
            await self._write()
        except StoreError as error:
            log.error("Failed to save a log directory failure in ZooKeeper error=%s", error)

    async def _write(self) -> None:
        async with self._writing:
            if self._has_start_number:
                await self._replace()
            else:
                await self._add_failures()

    async def _add_failures(self) -> None:
        """Mark the failed directories in the stored history, which may be newer than ours."""

        def marked(stored: dict[str, DirectoryRecord]) -> bytes:
            return znodes.encode_log_dirs(self._with_failures(stored))

        while True:
            with contextlib.suppress(BadVersion, NodeExists):  # another process has just written
                try:
                    data, stat = await self._store.get(self._path)
                except NoNode:
                    await self._store.create(self._path, marked(self._records))
                    return
                try:
                    stored = znodes.decode_log_dirs(self._path, data)
                except BadNode:
                    stored = {}
                await self._store.set(self._path, marked(stored), stat.version)
                return

    def _with_failures(self, records: dict[str, DirectoryRecord]) -> dict[str, DirectoryRecord]:
        """Return the records, with the failures that this process has seen."""
        failures = {
            each.path: records.get(each.path, DirectoryRecord(0))._replace(failed=True)
            for each in self._directories
            if each.has_failed
        }
        return {**records, **failures}

    async def _replace(self) -> None:
        body = znodes.encode_log_dirs(self._records)
        try:
            await self._store.set(self._path, body)
        except NoNode:
            with contextlib.suppress(NodeExists):  # resent after a lost response
                await self._store.create(self._path, body)
