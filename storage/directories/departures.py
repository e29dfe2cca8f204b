"""Partitions that have left a log directory while its checkpoint files may still tell of them.

After a crash, a new partition of the same name would be taken for one that is flushed as far as the
old one was.
"""

import asyncio
import errno
from functools import partial
from typing import Final

from kavka.protocol.topics import TopicPartition
from kavka.storage.directories.log_directories import LogDirectories
from kavka.storage.directories.log_directory import CHECKPOINTS, LogDirectory
from kavka.storage.fs import FileSystem
from kavka.storage.log.log import Log

_WRITE_SECONDS: Final = 0.5


def rename_log(fs: FileSystem, leaving: Log, target: str) -> None:
    """Rename the directory of a log that is deleted or moved. Raises OSError.

    SMB rejects that while a file in it is open. If a reader, a flush or the cleaner still has one
    after the log has closed its own, the error is EAGAIN: the disk has not failed.
    """
    try:
        fs.rename(leaving.directory, target)
    except PermissionError:
        for segment in leaving.segments:
            segment.let_go()
        try:
            fs.rename(leaving.directory, target)
        except PermissionError as error:
            raise OSError(errno.EAGAIN, error.strerror, leaving.directory) from error


class Departures:
    """Has checkpoints written without those that have left. For the event loop."""

    def __init__(self, directories: LogDirectories) -> None:
        self._directories = directories
        # Those who leave a directory at about the same time share one checkpoint: each has all
        # partitions in it, and a topic may have thousands.
        self._due: dict[LogDirectory, list[TopicPartition]] = {}
        self._groups: dict[TopicPartition, list[TopicPartition]] = {}  # with whom each left
        self._timer: asyncio.TimerHandle | None = None

    def __contains__(self, topic_partition: object) -> bool:
        return topic_partition in self._groups

    def add(self, topic_partition: TopicPartition, directory: LogDirectory) -> None:
        """A partition has left a directory."""
        group = self._due.get(directory)
        if group is None:
            group = self._due[directory] = []
        if self._timer is None:
            self._timer = self._directories.loop.call_later(_WRITE_SECONDS, self.write)
        group.append(topic_partition)
        self._groups[topic_partition] = group

    def write(self) -> None:
        """Ask for the checkpoints that are due now, instead of a little later."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        due, self._due = self._due, {}
        for directory, group in due.items():
            self._directories.checkpoint(directory, CHECKPOINTS, partial(self._written, group))

    def _written(self, group: list[TopicPartition]) -> None:
        for topic_partition in group:
            if self._groups.get(topic_partition) is group:  # it has not come and left again
                del self._groups[topic_partition]
