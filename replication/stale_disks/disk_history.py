"""The history of a broker's log directories, kept in ZooKeeper to detect lost writes.

Every start gives the directories a new generation number, written first to the disk and then to
ZooKeeper. A directory whose number is lower than the number in ZooKeeper is a new disk, an older
disk or a restored snapshot. I/O errors are saved in ZooKeeper too, because they also mean lost
writes: the kernel never writes those pages again.

A replaced process must not make its own disk look like the latest. A new generation is therefore
ZooKeeper's plus the start number, which is higher in the replacement, and the writes check that
number (``fenced_store.py``). A process that has no number yet changes no generation: it only adds
its disks' failures.

``kavka cluster recover`` erases the history, or leaves that of a backup. Later generations
therefore begin at the time of the recovery, which puts them above those of every earlier disk. The
same holds after ``kavka cluster rejoin``, for a disk that has its number from another ZooKeeper.

A directory that the history does not list is not assumed to be intact: it may be a copy.
"""

import asyncio
import contextlib
from typing import Final

from kavka.replication import znodes
from kavka.replication.stale_disks.rollback import is_behind, stored_count
from kavka.replication.store.base import BadVersion, MetadataStore, NodeExists, NoNode, StoreError
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.store.sync import sync
from kavka.replication.znodes import BadNode, DirectoryRecord
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.storage.directories.log_directories import LogDirectories
from kavka.storage.directories.log_directory import LogDirectory

log = get_logger("kavka.replication")

_CLOSE_SECONDS: Final = 5.0  # how long shutdown waits for ZooKeeper to record a failure
_GENERATIONS_PER_MS: Final = 1000  # more than the starts between two recoveries can use up


def _latest_generation(records: dict[str, DirectoryRecord]) -> int:
    return max((each.generation for each in records.values()), default=0)


class DiskHistory:
    """The state of one broker's log directories, as kept in ZooKeeper. Owned by the event loop."""

    def __init__(self, store: MetadataStore, broker_id: int, directories: LogDirectories) -> None:
        self._store = SessionRetryingStore(store)
        self._broker_id = broker_id
        self._path = znodes.log_dirs_path(broker_id)
        self._directories = directories
        self._records: dict[str, DirectoryRecord] = {}
        self._start: int | None = None  # this process's start number
        self._writing = asyncio.Lock()
        self._tasks: list[asyncio.Task[None]] = []  # at most one for each directory

    async def recall_failures(self) -> None:
        """Mark the directories whose I/O error only ZooKeeper could store. Raises StoreError.

        Call this before the logs are loaded.
        """
        if all(each.was_clean or each.is_replaced for each in self._directories):
            return
        with contextlib.suppress(NoNode, BadNode):  # ``load`` handles both
            await self._read()
        for directory in self._directories.online():
            if self._record_of(directory).failed:
                directory.assume_io_error()

    async def _read(self) -> None:
        data, _ = await self._store.get(self._path)
        self._records = znodes.decode_log_dirs(self._path, data)

    async def load(self) -> None:
        """Read the last known state of this broker's log directories from ZooKeeper.

        A directory may have lost writes if it has failed before, or if its generation number is
        lower than the number in ZooKeeper. Mark each such directory. From now on, save directory
        failures in ZooKeeper. Raises StoreError.
        """
        try:
            await self._read()
        except NoNode:
            # A failure is stored with these, or one of them could pass for the failed one, moved.
            self._records = {each.path: DirectoryRecord(0) for each in self._directories.online()}
        except BadNode as error:
            log.error("The log directory history is invalid, so data loss is assumed: %s", error)
            for directory in self._directories.online():
                directory.distrust()
        if self._records:
            self._compare_generations()
        if not _latest_generation(self._records):  # a failure alone vouches for no disk
            await self._compare_change_counts()
        for directory in self._directories:
            self._on_offline(directory)
        self._directories.on_offline(self._on_offline)

    async def catch_up(self, start: int) -> None:
        """Compare again, if another process has begun a generation since ``load``.

        Call this once the store checks the start number ``start``. Raises Replaced or StoreError.
        """
        with contextlib.suppress(NoNode, BadNode):  # ``load`` has handled both
            data, _ = await self._store.get(self._path)
            stored = znodes.decode_log_dirs(self._path, data)
            if _latest_generation(stored) > _latest_generation(self._records):
                self._records = self._with_failures(stored)
                self._compare_generations()
        # This fails after a replacement, on whose generation ours must never build.
        await sync(self._store, znodes.STARTS)
        self._start = start  # last, because it lets our records replace the stored ones

    def _compare_generations(self) -> None:
        for directory in self._directories.online():
            record = self._record_of(directory)
            directory.reconcile(record.generation, failed=record.failed)
            has_moved = directory.generation > 0 and directory.path not in self._records
            if has_moved and not directory.was_clean:
                directory.distrust()  # a copy of a running broker has the latest generation

    async def _compare_change_counts(self) -> None:
        """Find old copies without a history, as after ``kavka cluster recover``."""
        stored = await stored_count(self._store, self._broker_id)
        for directory in self._directories.online():
            if is_behind(directory.change_count, stored):
                directory.distrust()

    def _record_of(self, directory: LogDirectory) -> DirectoryRecord:
        """Return a directory's record. At a new path, it may be any directory that has gone."""
        if directory.path in self._records:
            return self._records[directory.path]
        gone = self._records.keys() - {each.path for each in self._directories}
        return DirectoryRecord(
            _latest_generation(self._records),
            failed=directory.generation > 0 and any(self._records[path].failed for path in gone),
        )

    @property
    def is_latest(self) -> bool:
        """Whether this process has a log directory that the broker used the last time it ran.

        If so, the previous process has ended, because a running broker keeps its log directories
        locked. Call ``load`` first.
        """
        return any(
            0 < self._records[directory.path].generation <= directory.generation
            for directory in self._directories
            if directory.path in self._records
        )

    async def begin_generation(self) -> None:
        """Give the online log directories a new generation number, on disk and then in ZooKeeper.

        At the next start, a lower number on disk reveals a replaced or restored disk. The new
        number also clears the evidence of earlier data loss, so call this only after any such loss
        has been handled, and after ``catch_up``. Raises Replaced or StoreError.
        """
        assert self._start is not None
        directories = self._directories
        # On the disks, the numbers of interrupted starts would add up to more than the next one's.
        base = max(_latest_generation(self._records), await self._generation_of_recovery())
        on_disk = max(each.generation for each in directories)
        await directories.clear_data_loss(max(base + self._start, on_disk + 1))
        before = self._records
        self._records = {
            **{each.path: before[each.path] for each in directories if each.path in before},
            **{each.path: DirectoryRecord(each.generation) for each in directories.online()},
        }
        if self._records != before:
            await self._write()

    async def _generation_of_recovery(self) -> int:
        """Return the generation that stands for the last recovery or rejoin, or else 0."""
        recovered = await self._store.exists(znodes.RECOVERED)
        conflicts = await self._store.exists(znodes.fingerprints_path(self._broker_id))
        time_ms = max(
            0 if recovered is None else recovered.mtime_ms,
            0 if conflicts is None else conflicts.ctime_ms,  # starts change the other time
        )
        return time_ms * _GENERATIONS_PER_MS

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
            if self._start is None:
                await self._add_failures()
            else:
                await self._replace()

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
        unlisted = DirectoryRecord(_latest_generation(records))
        failures = {
            each.path: records.get(each.path, unlisted)._replace(failed=True)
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
