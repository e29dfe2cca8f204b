"""The committed offsets of one group.

An offset becomes visible when its record is replicated. Until then it is *in flight*: requests for
stable offsets (KIP-447) must retry, and offset expiration skips the partition. A transactional
offset stays pending until its transaction ends. Of two commits for a partition, the one that is
later in the log always wins, even if its replication is reported first. The state therefore matches
what a reload would produce.
"""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition

NO_EXPIRY: Final = -1
LOG_END: Final = 2**63 - 1  # a position after every record
NO_LEADER_EPOCH: Final = -1


class CommittedOffset(NamedTuple):
    """A committed offset.

    ``expire_timestamp`` is set only if the client sent a retention time. ``topic_id`` is set only
    if the client identified the topic by id.

    ``needs_same_id`` is set if Kafka or a release before 0.9.0 stored that id. They keep no list of
    deleted topics, so another id is the only sign that this offset's topic was deleted.

    ``loss_epoch`` is the leader epoch of the partition's latest loss that the coordinator knew of.
    """

    offset: int
    leader_epoch: int = NO_LEADER_EPOCH
    metadata: str = ""
    commit_timestamp: int = -1
    expire_timestamp: int = NO_EXPIRY
    topic_id: bytes = ZERO_UUID
    needs_same_id: bool = False
    loss_epoch: int = NO_LEADER_EPOCH


class _Entry(NamedTuple):
    position: int  # offset of the record in its partition of __consumer_offsets
    value: CommittedOffset


class GroupOffsets:
    """One group's offsets by partition: committed, awaiting replication, or in a transaction."""

    __slots__ = ("_committed", "_in_flight", "_transactional")

    def __init__(self) -> None:
        self._committed: dict[TopicPartition, _Entry] = {}
        self._in_flight: dict[TopicPartition, dict[int, int]] = {}  # offsets by position
        self._transactional: dict[int, dict[TopicPartition, _Entry]] = {}

    # -- reading ----------------------------------------------------------------------------

    def get(self, partition: TopicPartition) -> CommittedOffset | None:
        entry = self._committed.get(partition)
        return None if entry is None else entry.value

    def __iter__(self) -> Iterator[tuple[TopicPartition, CommittedOffset]]:
        for partition, entry in self._committed.items():
            yield partition, entry.value

    def __len__(self) -> int:
        """Return the number of partitions that have a committed offset."""
        return len(self._committed)

    @property
    def in_use(self) -> bool:
        """True if there is any committed or pending offset."""
        return bool(self._committed or self._in_flight or self._transactional)

    def is_unstable(self, partition: TopicPartition) -> bool:
        """Return whether the partition has a pending commit, transactional or not."""
        return partition in self._in_flight or any(
            partition in entries for entries in self._transactional.values()
        )

    def highest(self, partition: TopicPartition) -> int:
        """Return the highest of a partition's committed and pending offsets, or -1."""
        tables = (self._committed, *self._transactional.values())
        offsets = [each[partition].value.offset for each in tables if partition in each]
        offsets += self._in_flight.get(partition, {}).values()
        return max(offsets, default=-1)

    def is_forward(self, partition: TopicPartition, offset: int) -> bool:
        """Return whether a commit is neither the partition's first position nor a rewind."""
        entry = self._committed.get(partition)
        if entry is None:
            return False
        known = entry.value.offset
        if known < 0 <= offset:  # clients take a negative offset for none
            return False
        may_have_pending = partition in self._in_flight or self._transactional
        return offset >= (self.highest(partition) if may_have_pending else known)

    def partitions(self) -> set[TopicPartition]:
        """Return all partitions that have a committed or pending offset."""
        found = set(self._committed) | set(self._in_flight)
        for entries in self._transactional.values():
            found |= entries.keys()
        return found

    def unstable(self) -> set[TopicPartition]:
        """Return the partitions that have a pending commit, transactional or not."""
        return set(self._in_flight).union(*self._transactional.values())

    def written_before(self, positions: Mapping[TopicPartition, int]) -> set[TopicPartition]:
        """Return the partitions that have offsets, but none from their given log position on."""
        has_pending = self._in_flight or self._transactional
        if not has_pending and self._committed.keys().isdisjoint(positions.keys()):
            return set()  # as for nearly every group when a topic is deleted
        older: set[TopicPartition] = set()
        newer: set[TopicPartition] = set()
        for entries in (self._committed, *self._transactional.values()):
            for partition in entries.keys() & positions.keys():
                found = older if entries[partition].position < positions[partition] else newer
                found.add(partition)
        for partition, pending in self._in_flight.items():
            if partition in positions:
                found = older if max(pending) < positions[partition] else newer
                found.add(partition)
        return older - newer

    # -- non-transactional commits ----------------------------------------------------------

    def begin(self, partition: TopicPartition, position: int, offset: int) -> None:
        """Record that a commit was appended at ``position`` and is not replicated yet."""
        self._in_flight.setdefault(partition, {})[position] = offset

    def finish(self, partition: TopicPartition, position: int, value: CommittedOffset) -> None:
        """Make a commit visible now that its record at log offset ``position`` is replicated.

        Does nothing if the partition's offset was deleted while the record was being replicated.
        """
        if self._remove_in_flight(partition, position):
            self.put(partition, value, position)

    def discard(self, partition: TopicPartition, position: int) -> None:
        """Discard the in-flight commit at ``position``, whose log is offline or no longer led."""
        self._remove_in_flight(partition, position)

    def supersede(self, partition: TopicPartition, earlier: int, later: int) -> None:
        """Let the in-flight commit at position ``later`` stand for that at ``earlier`` too.

        A failover can keep only the earlier one, so its offset still counts for :meth:`highest`.
        """
        positions = self._in_flight.get(partition, {})
        if earlier in positions:  # otherwise a tombstone has removed it
            positions[later] = max(positions[later], positions.pop(earlier))

    def _remove_in_flight(self, partition: TopicPartition, position: int) -> bool:
        positions = self._in_flight.get(partition)
        if positions is None or position not in positions:
            return False
        del positions[position]
        if not positions:
            del self._in_flight[partition]
        return True

    def put(self, partition: TopicPartition, value: CommittedOffset, position: int) -> None:
        """Set a partition's committed offset from the record at log offset ``position``.

        Does nothing if the current value comes from a later record.
        """
        known = self._committed.get(partition)
        if known is None or known.position <= position:
            self._committed[partition] = _Entry(position, value)

    def remove(self, partition: TopicPartition) -> None:
        """Apply a tombstone: drop the partition's committed and pending offsets."""
        self._committed.pop(partition, None)
        self._in_flight.pop(partition, None)
        for producer_id in list(self._transactional):
            entries = self._transactional[producer_id]
            entries.pop(partition, None)
            if not entries:
                del self._transactional[producer_id]

    # -- transactional commits --------------------------------------------------------------

    def put_transactional(
        self, producer_id: int, partition: TopicPartition, value: CommittedOffset, position: int
    ) -> None:
        """Keep a transactional offset commit pending until the producer's transaction ends.

        ``position`` is the offset of the commit's record in ``__consumer_offsets``.
        """
        self._transactional.setdefault(producer_id, {})[partition] = _Entry(position, value)

    def end_transaction(
        self, producer_id: int, committed: bool, marker_position: int = LOG_END
    ) -> None:
        """Apply a transaction marker: make the producer's pending offsets visible, or discard them.

        Offsets written after ``marker_position`` stay pending, because they belong to the
        producer's next transaction. That transaction can begin before this method is called.
        """
        entries = self._transactional.pop(producer_id, {})
        later = {}
        for partition, entry in entries.items():
            if entry.position > marker_position:
                later[partition] = entry
            elif committed:
                self.put(partition, entry.value, entry.position)
        if later:
            self._transactional[producer_id] = later

    @property
    def open_producers(self) -> set[int]:
        """The ids of the producers that have offsets in an open transaction."""
        return set(self._transactional)
