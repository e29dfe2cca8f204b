"""The time for which each compacted replica has been behind, by this broker's own clock.

A leader keeps a deletion for at least ``delete.retention.ms``. Where its compaction bounds are
unknown, only a longer absence is a reason to suspect a gap (``deletions.py``).

An absence outlasts restarts. Each log directory has a file that lists the replicas that are behind,
and since when. The others were caught up when the directory was last in use.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock
from kavka.storage.checkpoints import CorruptCheckpoint, read_offsets, write_offsets
from kavka.storage.directories.log_directory import LogDirectory
from kavka.storage.fs import FileSystem
from kavka.storage.log.log import Log
from kavka.storage.manager import LogManager

_FILE: Final = ".kavka_behind"
_INTERVAL_MIN: Final = 0.25  # seconds

Times = dict[TopicPartition, int]  # milliseconds since the epoch


class Absences:
    """The absences of one broker's replicas. Owned by the event loop."""

    def __init__(self, logs: LogManager, fs: FileSystem, clock: Clock) -> None:
        """Read what the last run has stored. *Blocks.*"""
        self._logs = logs
        self._fs = fs
        self._clock = clock
        self._checked_at = clock.wall_ms()
        self._behind_since: Times = {}  # the other replicas were caught up at the last check
        self._copies: set[TopicPartition] = set()  # new logs that have not caught up yet
        self._stored: dict[LogDirectory, Times] = {}
        for directory in logs.directories:
            stored = self._stored[directory] = self._read(directory)
            last_used = directory.last_used_ms or self._checked_at
            for each in directory.logs:
                if each.may_be_compacted:
                    tp = each.topic_partition
                    self._behind_since[tp] = stored.get(tp, last_used)

    def is_behind(self, topic_partition: TopicPartition) -> bool:
        """Return whether a replica has an absence that has not ended."""
        return topic_partition in self._behind_since

    def is_long(self, log: Log) -> bool:
        """Return whether a replica has been behind for longer than ``delete.retention.ms``."""
        if log.topic_partition in self._copies:
            return False
        since = self._behind_since.get(log.topic_partition, self._checked_at)
        return self._clock.wall_ms() - since > log.config.delete_retention_ms

    def begin_copy(self, topic_partition: TopicPartition) -> None:
        """Note that a log is new. Its lag is no absence, since another copy would lag as well."""
        self._behind_since.pop(topic_partition, None)
        self._copies.add(topic_partition)

    def end(self, topic_partition: TopicPartition) -> None:
        """Note that a replica has caught up, without waiting for the next check."""
        self._behind_since.pop(topic_partition, None)
        self._copies.discard(topic_partition)

    async def watch(self, is_caught_up: Callable[[TopicPartition], bool], interval: float) -> None:
        """Check the replicas every ``interval`` seconds, and store those that are behind."""
        interval = max(interval, _INTERVAL_MIN)
        while True:
            await self._store()
            await asyncio.sleep(interval)
            # A process that was frozen has yet to learn what it has missed.
            was_frozen = self._clock.wall_ms() - self._checked_at > 2 * interval * 1000
            self._check((lambda _: False) if was_frozen else is_caught_up)

    async def confirm_leaders(
        self, still_leads: Callable[[TopicPartition], Awaitable[bool]], interval: float
    ) -> None:
        """End the absence of each replica that the metadata store shows to be the leader.

        A broker's own view is not enough: after a freeze, it may not know that it was replaced.
        """
        while True:
            await asyncio.sleep(max(interval, _INTERVAL_MIN) / 2)
            for tp in list(self._behind_since):
                checked_at = self._checked_at
                # A check during the read may have found another freeze.
                if await still_leads(tp) and checked_at == self._checked_at:
                    self.end(tp)

    def _check(self, is_caught_up: Callable[[TopicPartition], bool]) -> None:
        compacted = (each.topic_partition for each in self._logs if each.may_be_compacted)
        behind = [tp for tp in compacted if not is_caught_up(tp)]
        self._copies.intersection_update(behind)
        self._behind_since = {
            tp: self._behind_since.get(tp, self._checked_at)
            for tp in behind
            if tp not in self._copies
        }
        self._checked_at = self._clock.wall_ms()

    async def _store(self) -> None:
        behind = self._behind_since
        for directory, stored in self._stored.items():
            listed = {tp: at for tp, at in behind.items() if directory.find(tp) is not None}
            if directory.offline is not None:
                continue
            with suppress(OSError):  # the logs report a failed disk, and the next check retries
                if listed != stored:
                    write = partial(write_offsets, self._fs, _path(directory), listed)
                    await self._logs.directories.disk_of(directory.path).ordered.run(write)
                    self._stored[directory] = listed
                directory.keeps_last_use = False

    def _read(self, directory: LogDirectory) -> Times:
        try:
            return read_offsets(self._fs, _path(directory))
        except CorruptCheckpoint, OSError:
            return {}


def _path(directory: LogDirectory) -> str:
    return os.path.join(directory.path, _FILE)
