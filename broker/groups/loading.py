"""Group coordinator loading: rebuilds the groups of one ``__consumer_offsets`` partition.

Later records override earlier ones, and tombstones delete them. A transactional offset commit takes
effect only when its commit marker is read. Whether it overrides another commit depends on the log
position of the offset record, not on the position of the marker.
"""

from typing import TYPE_CHECKING

from kavka.broker.coordination.ownership import OwnedPartition
from kavka.broker.coordination.replay import StateReplay
from kavka.broker.groups import records
from kavka.broker.groups.classic.group import ClassicGroup
from kavka.broker.groups.consumer.group import ConsumerGroup
from kavka.broker.groups.consumer.records import read_update
from kavka.broker.groups.consumer.state import ConsumerGroupData
from kavka.broker.groups.deletion_markers import MarkerReader
from kavka.broker.groups.model import GroupImage
from kavka.broker.groups.offsets.committed import NO_LEADER_EPOCH, GroupOffsets
from kavka.protocol.records import consumer_groups
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition

if TYPE_CHECKING:
    from kavka.broker.groups.share.group import ShareGroup
    from kavka.broker.groups.share.state import ShareGroupData


class LoadedGroup:
    """The metadata and offsets of one group, as read from the log."""

    __slots__ = ("consumer", "copied_to", "image", "offsets")

    def __init__(self) -> None:
        self.image: GroupImage | None = None
        # set if the group uses the consumer protocol (KIP-848)
        self.consumer: ConsumerGroupData | None = None
        self.offsets = GroupOffsets()
        # set once a stray group's offsets are appended there
        self.copied_to: GroupPartition | None = None

    @property
    def exists(self) -> bool:
        return self.image is not None or self.consumer is not None or self.offsets.in_use


class GroupReplay(StateReplay):
    """A reader that rebuilds groups from the records of one ``__consumer_offsets`` partition."""

    def __init__(self) -> None:
        super().__init__()
        self._groups: dict[str, LoadedGroup] = {}
        self._share_groups: dict[str, ShareGroupData] = {}
        self.deletion_markers = MarkerReader()

    @property
    def groups(self) -> dict[str, LoadedGroup]:
        """The loaded groups by id. Reading this property finishes the replay."""
        self.finish()
        return self._groups

    @property
    def share_groups(self) -> "dict[str, ShareGroupData]":
        """The loaded share groups by id. Reading this property finishes the replay."""
        self.finish()
        return self._share_groups

    def _apply(
        self, key: bytes, value: bytes | None, headers: bytes, offset: int, producer_id: int | None
    ) -> None:
        subject = records.read_key(key)
        if subject is None:
            self._apply_consumer(key, value)
            return
        group = self._group(subject.group)
        if isinstance(subject, records.GroupKey):
            group.image = None if value is None else records.read_group(value)
            return
        if value is None:
            self.deletion_markers.read_tombstone(subject, offset)
            group.offsets.remove(subject.partition)
            return
        committed = records.read_offset(value)
        topic_id, loss_epoch = records.read_headers(headers)
        if loss_epoch != NO_LEADER_EPOCH:
            committed = committed._replace(loss_epoch=loss_epoch)
        if topic_id == ZERO_UUID and committed.topic_id != ZERO_UUID:
            topic_id = committed.topic_id
            committed = committed._replace(needs_same_id=True)
        self.deletion_markers.read_offset(subject.partition, topic_id, offset)
        if producer_id is None:
            group.offsets.put(subject.partition, committed, offset)
        else:
            group.offsets.put_transactional(producer_id, subject.partition, committed, offset)

    def _apply_consumer(self, key: bytes, value: bytes | None) -> None:
        """Apply a record of a group of the consumer protocol."""
        subject = consumer_groups.decode_key(key)
        if subject is None:
            self._apply_share(key, value)
            return
        group = self._group(subject.group_id)
        if value is None and isinstance(subject, consumer_groups.ConsumerGroupMetadataKey):
            group.consumer = None
            return
        update = read_update(subject, value)
        if update is not None:
            if group.consumer is None:
                if value is None:
                    return  # a tombstone for a group that is already deleted
                group.consumer = ConsumerGroupData()
            group.consumer.apply(update)

    def _apply_share(self, key: bytes, value: bytes | None) -> None:
        from kavka.broker.groups.share.state import replay  # only if there are such records

        if not replay(self._share_groups, key, value):
            self.unknown_records += 1

    def _group(self, group_id: str) -> LoadedGroup:
        group = self._groups.get(group_id)
        if group is None:
            group = self._groups[group_id] = LoadedGroup()
        return group


type AnyGroup = ClassicGroup | ConsumerGroup


class GroupPartition(OwnedPartition):
    """A ``__consumer_offsets`` partition that this broker leads, with its loaded groups."""

    __slots__ = (
        "_in_transactions",
        "deletions",
        "groups",
        "is_replicated",
        "share_groups",
        "share_partitions",
        "strays",
        "synced_transactions",
    )

    def __init__(self, index: int, leader_epoch: int) -> None:
        super().__init__(index, leader_epoch)
        self.groups: dict[str, AnyGroup] = {}
        self.share_groups: dict[str, ShareGroup] = {}  # these have no committed offsets
        self.strays: dict[str, LoadedGroup] = {}  # stored here, but hashed to another partition
        self.share_partitions = 0  # the total of all share groups
        self.is_replicated = False
        """Whether all loaded records are known to be replicated. Only commits with acks=1 ask."""
        self.deletions: dict[TopicPartition, int] = {}
        """The partitions of deleted topics that groups may still have offsets for.

        Each maps to this log's end offset at the deletion. Later commits are for a new topic.
        """
        self._in_transactions: dict[int, set[str]] = {}  # producer id → groups
        self.synced_transactions: dict[int, int] = {}
        """For each producer, the offset of its open transaction's last batch with the sync flag."""

    def hidden_share_partitions(self) -> int:
        """Count the partitions of the share groups that another group with the same id hides."""
        hidden = self.share_groups.keys() & self.groups.keys()
        return sum(self.share_groups[group_id].data.partitions.size for group_id in hidden)

    def stale_offsets(self, group: AnyGroup) -> set[TopicPartition]:
        """Return the partitions for which the group still has the offset of a deleted topic."""
        return group.offsets.written_before(self.deletions) if self.deletions else set()

    def note_transaction(self, producer_id: int, group_id: str) -> None:
        """Record that a producer's open transaction contains offsets of this group."""
        self._in_transactions.setdefault(producer_id, set()).add(group_id)

    def note_synced(self, producer_id: int, offset: int) -> None:
        """Record that a producer's open transaction has a synced batch at ``offset``."""
        self.synced_transactions[producer_id] = offset

    def end_transaction(self, producer_id: int, committed: bool, marker_offset: int) -> None:
        """Commit or abort a producer's pending offsets for the marker at ``marker_offset``.

        Offsets written after the marker belong to the producer's next transaction.
        """
        still_open = set()
        for group_id in self._in_transactions.pop(producer_id, ()):
            group = self.groups.get(group_id)
            if group is not None:
                group.offsets.end_transaction(producer_id, committed, marker_offset)
                if producer_id in group.offsets.open_producers:
                    still_open.add(group_id)
        if still_open:
            self._in_transactions[producer_id] = still_open
        if self.synced_transactions.get(producer_id, marker_offset) < marker_offset:
            del self.synced_transactions[producer_id]
