"""Removal of deleted or moved partitions from a log directory and its checkpoint files.

While a checkpoint still lists such a partition, log recovery would apply its recovery point to a
new partition with the same name.
"""

import asyncio
import errno
import os
from concurrent.futures import Future
from functools import partial
from typing import Final

from kavka.protocol.topics import TopicPartition
from kavka.storage.directories.disk import Disk
from kavka.storage.directories.log_directories import LogDirectories
from kavka.storage.directories.log_directory import CHECKPOINTS, LogDirectory
from kavka.storage.fs import FileSystem
from kavka.storage.log.log import Log
from kavka.storage.names import replaced_directory

_WRITE_SECONDS: Final = 0.5
_OFFLINE_RENAME_SECONDS: Final = 0.5  # all clients wait, but only once for a disk that hangs


def rename_log(fs: FileSystem, leaving: Log, target: str) -> None:
    """Rename the directory of a log that is being deleted or moved. Raises OSError.

    An SMB share rejects the rename while a reader, a flush or the log cleaner has a file in the
    directory open. Such a rejection is raised as EAGAIN, so that the caller does not mistake it for
    a disk failure.
    """
    try:
        fs.rename(leaving.directory, target)
    except PermissionError:
        for segment in leaving.segments:
            segment.release()
        try:
            fs.rename(leaving.directory, target)
        except PermissionError as error:
            raise OSError(errno.EAGAIN, error.strerror, leaving.directory) from error


def replace_log(fs: FileSystem, original: Log, retired: str, copy: Log) -> None:
    """Rename ``original`` to ``retired`` and give ``copy`` its name. *Blocks.* Raises KafkaError.

    If the broker crashes before the copy has that name, its next start restores the original.
    """
    home = os.path.dirname(original.directory)
    aside = os.path.join(home, replaced_directory(original.topic_partition))
    with original.health.during("replace"):
        fs.require_spare_descriptors()
        if (job := original.unsynced.running_job) is not None:
            job.run()  # it would fail once the directory is gone
        rename_log(fs, original, aside)
    original.unsynced.detach_directory()
    with original.health.during("replace", fatal=True):
        fs.sync_dir(home)
        fs.rename(copy.directory, original.directory)
        fs.sync_dir(home)
        fs.rename(aside, retired)


class Renames:
    """The renames that take logs out of use, without a hung disk blocking the event loop.

    A log whose rename has not ended stays in place, and its deletion fails. The controller
    therefore keeps its order, and no new topic can take the name and inherit the records.
    """

    def __init__(self, fs: FileSystem, directories: LogDirectories) -> None:
        self._fs = fs
        self._directories = directories
        self._overdue: dict[Log, Future[str]] = {}  # the next attempt collects the result

    def rename(self, leaving: Log, home: LogDirectory, target: str) -> str:
        """Rename a log's directory, and return its new path. Raises OSError.

        If an earlier attempt has ended since, the path is that attempt's ``target``.
        """
        disk = self._directories.disk_of(home.path)
        if home.offline is not None:  # its disk is no longer watched
            return self._rename_offline(leaving, disk, target)
        if disk.is_stalled:
            raise _no_response(leaving)
        rename_log(self._fs, leaving, target)
        return target

    def _rename_offline(self, leaving: Log, disk: Disk, target: str) -> str:
        if leaving not in self._overdue:
            was_hung = self._is_hung(disk)
            outcome: Future[str] = Future()
            thread = disk.offline_renames.threads
            try:
                thread.submit(partial(self._run, leaving, target, outcome))
            except RuntimeError as error:  # the system has no thread to spare
                raise OSError(errno.EAGAIN, str(error), leaving.directory) from error
            self._overdue[leaving] = outcome
            if not was_hung:
                thread.wait(_OFFLINE_RENAME_SECONDS)
        if not self._overdue[leaving].done():
            raise _no_response(leaving)
        return self._overdue.pop(leaving).result()

    def _is_hung(self, disk: Disk) -> bool:
        running = (each for each, outcome in self._overdue.items() if not outcome.done())
        return any(self._directories.disk_of(each.directory) is disk for each in running)

    def _run(self, leaving: Log, target: str, outcome: Future[str]) -> None:
        try:
            rename_log(self._fs, leaving, target)
            if (job := leaving.unsynced.running_job) is not None:
                job.detach_directory()  # waits for its write, which the event loop must not do
        except OSError as error:
            outcome.set_exception(error)
        else:
            outcome.set_result(target)


def _no_response(leaving: Log) -> OSError:
    return OSError(errno.EAGAIN, "the disk does not respond", leaving.directory)


class RemovedPartitions:
    """The partitions that have been deleted or moved, but may still be listed in checkpoint files.

    Call it only from the event loop.
    """

    def __init__(self, directories: LogDirectories) -> None:
        self._directories = directories
        # Partitions removed at about the same time share one checkpoint write. Each write lists all
        # partitions, and a topic may have thousands.
        self._due: dict[LogDirectory, list[TopicPartition]] = {}
        # each partition's entry in _due, by directory, because their writes end in any order
        self._groups: dict[tuple[TopicPartition, LogDirectory], list[TopicPartition]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def __contains__(self, topic_partition: object) -> bool:
        return any((topic_partition, each) in self._groups for each in self._directories)

    def add(self, topic_partition: TopicPartition, directory: LogDirectory) -> None:
        """Schedule a rewrite of ``directory``'s checkpoint files, which the partition has left."""
        group = self._due.get(directory)
        if group is None:
            group = self._due[directory] = []
        if self._timer is None:
            self._timer = self._directories.loop.call_later(_WRITE_SECONDS, self.write)
        group.append(topic_partition)
        self._groups[topic_partition, directory] = group

    def write(self) -> None:
        """Start the scheduled checkpoint writes now."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        due, self._due = self._due, {}
        for directory, group in due.items():
            self._directories.checkpoint(
                directory, CHECKPOINTS, partial(self._written, directory, group)
            )

    def _written(self, directory: LogDirectory, group: list[TopicPartition]) -> None:
        for topic_partition in group:
            key = topic_partition, directory
            if self._groups.get(key) is group:  # not re-created and removed again since
                del self._groups[key]
