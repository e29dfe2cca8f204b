"""Offset commits that have timed out, but are still in the log.

Such a commit stays in flight until it is replicated. A deletion thus writes a tombstone for it, and
the retry of a rewind still counts as a rewind. Then it is served, as it would be after a reload.

Clients keep committing during an outage, so a commit replaces the queued one for its partition.
That leaves at most two for each group and partition: one that is awaited, and one that is queued.
"""

from collections.abc import Iterable
from functools import partial

from kavka.broker.coordination.journal import Journal
from kavka.broker.groups.offsets.committed import CommittedOffset, GroupOffsets
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition

type PlacedCommit = tuple[TopicPartition, CommittedOffset, int]
"""A partition, its committed offset, and the position of that record in the log."""

type _Commits = dict[tuple[GroupOffsets, TopicPartition], tuple[CommittedOffset, int]]


class OverdueCommits:
    """The overdue commits of a coordinator. Those of one log share a wait for replication."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._queued: dict[int, _Commits] = {}  # for the next wait, by each log that has a wait

    def add(self, index: int, offsets: GroupOffsets, placed: Iterable[PlacedCommit]) -> None:
        """Finish a group's commits once partition ``index`` of the log has replicated them."""
        is_waiting = index in self._queued
        queued = self._queued.setdefault(index, {})
        for partition, value, position in placed:
            if (offsets, partition) in queued:
                _, earlier = queued[offsets, partition]
                offsets.supersede(partition, earlier, position)
            queued[offsets, partition] = value, position
        if not is_waiting:
            self._await_queued(index)

    def _await_queued(self, index: int) -> None:
        awaited = self._queued.pop(index)
        if awaited:
            self._queued[index] = {}
            self._journal.when_settled(index, partial(self._settled, index, awaited))

    def _settled(self, index: int, awaited: _Commits, code: ErrorCode) -> None:
        for (offsets, partition), (value, position) in awaited.items():
            if code is ErrorCode.NONE:
                offsets.finish(partition, position, value)
            else:
                offsets.discard(partition, position)
        self._await_queued(index)
