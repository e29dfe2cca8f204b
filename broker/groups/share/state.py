"""The stored state of a share group, which changes only by applying its records."""

from collections.abc import Collection, Iterable, Mapping
from copy import copy
from types import MappingProxyType
from typing import Final, NamedTuple

from kavka.broker.groups.consumer.member import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    NO_PARTITIONS,
    PartitionSet,
    TopicIdPartition,
    by_topic,
)
from kavka.protocol.records import share_groups as stored
from kavka.protocol.records.consumer_groups import TopicPartitions

type ShareRecord = tuple[stored.Key, stored.Value | None]

_INITIAL_EPOCH: Final = 1  # epoch of the empty assignment, so the first member gets epoch 2


class ShareMember(NamedTuple):
    """Immutable state of one member of a share group."""

    member_id: str
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    topics: frozenset[str] = frozenset()
    epoch: int = JOIN_EPOCH
    previous_epoch: int = LEAVE_EPOCH
    assigned: PartitionSet = NO_PARTITIONS


class StatePartitions(NamedTuple):
    """The partitions of one group for which the share coordinator has, or may have, state.

    The group lists partitions as ``initializing``, or topics as ``deleting``, before it sends the
    request to the share coordinator. A failure therefore never leaves state behind that the group
    does not know about.

    A topic is listed with all partitions that it has when the group first uses it. Partitions that
    are added later are listed only once they are initialized, so that every attempt can tell them
    from those that start at ``share.auto.offset.reset``.
    """

    initializing: PartitionSet = NO_PARTITIONS
    initialized: PartitionSet = NO_PARTITIONS
    deleting: frozenset[bytes] = frozenset()
    names: Mapping[bytes, str] = MappingProxyType({})
    """The name of every topic that appears in the other fields."""

    @property
    def size(self) -> int:
        """The number of share partitions, including those that are being initialized."""
        return len(self.initializing) + len(self.initialized)

    @property
    def listed(self) -> PartitionSet:
        return self.initializing | self.initialized

    def of_listed_topics(self, partitions: PartitionSet) -> PartitionSet:
        """Return those of ``partitions`` whose topic has any listed partition."""
        topic_ids = {partition.topic_id for partition in self.listed}
        return frozenset(partition for partition in partitions if partition.topic_id in topic_ids)

    def with_initializing(
        self, partitions: PartitionSet, names: Mapping[bytes, str]
    ) -> "StatePartitions":
        """Return a copy that lists the ``partitions`` of new topics as initializing.

        ``names`` maps the topic ids of these partitions to topic names.
        """
        return self._replace(
            initializing=self.initializing | partitions,
            deleting=self.deleting - {partition.topic_id for partition in partitions},
            names={**self.names, **names},
        )

    def with_initialized(self, partitions: PartitionSet) -> "StatePartitions":
        """Return a copy that lists ``partitions`` as initialized instead of initializing.

        A partition whose topic was removed meanwhile is ignored.
        """
        done = self.of_listed_topics(partitions)
        return self._replace(
            initializing=self.initializing - done, initialized=self.initialized | done
        )

    def with_lost(self, partitions: PartitionSet) -> "StatePartitions":
        """Return a copy that lists initialized ``partitions`` as initializing again."""
        return self._replace(
            initializing=self.initializing | partitions, initialized=self.initialized - partitions
        )

    def with_deleting(self, topic_ids: Collection[bytes]) -> "StatePartitions":
        """Return a copy that lists topics as being deleted, and omits their partitions."""
        return self.without(topic_ids)._replace(deleting=self.deleting.union(topic_ids))

    def without(self, topic_ids: Collection[bytes]) -> "StatePartitions":
        """Return a copy without these topics and their partitions."""
        return self._replace(
            initializing=frozenset(p for p in self.initializing if p.topic_id not in topic_ids),
            initialized=frozenset(p for p in self.initialized if p.topic_id not in topic_ids),
            deleting=self.deleting.difference(topic_ids),
        )


class ShareGroupData:
    """Everything that ``__consumer_offsets`` stores about one share group."""

    __slots__ = (
        "epoch",
        "members",
        "partitions",
        "target_epoch",
        "target_timestamp_ms",
        "targets",
        "topics_hash",
    )

    def __init__(self) -> None:
        self.epoch = self.target_epoch = _INITIAL_EPOCH
        self.topics_hash = 0
        self.target_timestamp_ms = 0
        self.members: dict[str, ShareMember] = {}
        self.targets: dict[str, PartitionSet] = {}
        self.partitions = StatePartitions()

    def copy(self) -> "ShareGroupData":
        other = copy(self)
        other.members, other.targets = dict(self.members), dict(self.targets)
        return other

    def subscribed_topics(self) -> frozenset[str]:
        return frozenset().union(*{member.topics for member in self.members.values()})

    def apply(self, key: stored.Key, value: stored.Value | None) -> None:
        """Update this state from one ``__consumer_offsets`` record.

        No order of records is assumed, because compaction can leave them in any order.
        """
        match key, value:
            case _, stored.ShareGroupMetadataValue():
                self.epoch, self.topics_hash = value.epoch, value.metadata_hash
            case _, stored.ShareGroupTargetAssignmentMetadataValue():
                self.target_epoch = value.assignment_epoch
                self.target_timestamp_ms = value.assignment_timestamp
            case stored.ShareGroupMemberMetadataKey(), stored.ShareGroupMemberMetadataValue():
                self.members[key.member_id] = self._member(key.member_id)._replace(
                    rack_id=value.rack_id,
                    client_id=value.client_id,
                    client_host=value.client_host,
                    topics=frozenset(value.subscribed_topic_names),
                )
            case stored.ShareGroupMemberMetadataKey(), None:
                self.members.pop(key.member_id, None)
            case (
                stored.ShareGroupCurrentMemberAssignmentKey(),
                stored.ShareGroupCurrentMemberAssignmentValue(),
            ):
                self.members[key.member_id] = self._member(key.member_id)._replace(
                    epoch=value.member_epoch,
                    previous_epoch=value.previous_member_epoch,
                    assigned=_read_partitions(value.assigned_partitions),
                )
            case (
                stored.ShareGroupTargetAssignmentMemberKey(),
                stored.ShareGroupTargetAssignmentMemberValue(),
            ):
                self.targets[key.member_id] = _read_partitions(value.topic_partitions)
            case stored.ShareGroupTargetAssignmentMemberKey(), None:
                self.targets.pop(key.member_id, None)
            case _, stored.ShareGroupStatePartitionMetadataValue():
                self.partitions = _read_state_partitions(value)
            # Any other tombstone is in the same batch as that of its member or its group.

    def _member(self, member_id: str) -> ShareMember:
        return self.members.get(member_id) or ShareMember(member_id)


def replay(groups: dict[str, ShareGroupData], key: bytes, value: bytes | None) -> bool:
    """Apply a ``__consumer_offsets`` record to ``groups``; return False if it is of another kind.

    Only share group records are applied. Raises CORRUPT_MESSAGE if a record cannot be decoded.
    """
    record = stored.decode(key, value)
    if record is None:
        return False
    group_id = record[0].group_id
    if value is None and isinstance(record[0], stored.ShareGroupMetadataKey):
        groups.pop(group_id, None)
    elif group_id in groups:
        groups[group_id].apply(*record)
    elif value is not None:
        groups[group_id] = ShareGroupData()
        groups[group_id].apply(*record)
    return True


class Change:
    """A pending update of a share group: the records to write, and the resulting group state.

    The resulting state is a copy, so the group's current state is not modified.
    """

    __slots__ = ("_group_id", "cause", "data", "reason", "records", "removes_group")

    def __init__(self, group_id: str, data: ShareGroupData) -> None:
        self._group_id = group_id
        self.data = data
        self.records: list[ShareRecord] = []
        self.reason = ""  # why the group epoch was bumped; empty if it was not
        self.cause: ShareMember | None = None  # the member that triggered the bump
        self.removes_group = False

    def bump_epoch(self, topics_hash: int, reason: str, cause: ShareMember | None = None) -> None:
        self.reason, self.cause = reason, cause
        self.set_epoch(self.data.epoch + 1, topics_hash)

    def set_epoch(self, epoch: int, topics_hash: int) -> None:
        self._add(
            stored.ShareGroupMetadataKey(group_id=self._group_id),
            stored.ShareGroupMetadataValue(epoch=epoch, metadata_hash=topics_hash),
        )
        if not self.data.members:
            self.set_targets({}, 0)  # no heartbeat will do it

    def set_member(self, member: ShareMember) -> None:
        """Add the record that stores a member's identity and subscription."""
        self._add(
            stored.ShareGroupMemberMetadataKey(group_id=self._group_id, member_id=member.member_id),
            stored.ShareGroupMemberMetadataValue(
                rack_id=member.rack_id,
                client_id=member.client_id,
                client_host=member.client_host,
                subscribed_topic_names=sorted(member.topics),
            ),
        )

    def set_current(self, member: ShareMember) -> None:
        """Add the record that stores a member's epochs and current assignment."""
        self._add(
            stored.ShareGroupCurrentMemberAssignmentKey(
                group_id=self._group_id, member_id=member.member_id
            ),
            stored.ShareGroupCurrentMemberAssignmentValue(
                member_epoch=member.epoch,
                previous_member_epoch=member.previous_epoch,
                assigned_partitions=_stored_partitions(member.assigned),
            ),
        )

    def set_targets(self, targets: Mapping[str, PartitionSet], now_ms: int) -> None:
        """Add the records that store the target assignment for the current group epoch."""
        for member_id, target in targets.items():
            if self.data.targets.get(member_id) != target:
                self._add(
                    stored.ShareGroupTargetAssignmentMemberKey(
                        group_id=self._group_id, member_id=member_id
                    ),
                    stored.ShareGroupTargetAssignmentMemberValue(
                        topic_partitions=_stored_partitions(target)
                    ),
                )
        self._add(
            stored.ShareGroupTargetAssignmentMetadataKey(group_id=self._group_id),
            stored.ShareGroupTargetAssignmentMetadataValue(
                assignment_epoch=self.data.epoch, assignment_timestamp=now_ms
            ),
        )

    def set_partitions(self, partitions: StatePartitions) -> None:
        """Add the record that lists the group's share partitions, if the list has changed."""
        if partitions[:3] != self.data.partitions[:3]:
            key = stored.ShareGroupStatePartitionMetadataKey(group_id=self._group_id)
            self._add(key, _stored_state_partitions(partitions))

    def remove_member(self, member_id: str) -> None:
        """Add a member's tombstones, in the order that Kafka's replay requires."""
        for key_type in (
            stored.ShareGroupCurrentMemberAssignmentKey,
            stored.ShareGroupTargetAssignmentMemberKey,
            stored.ShareGroupMemberMetadataKey,
        ):
            self._add(key_type(group_id=self._group_id, member_id=member_id), None)

    def remove_group(self) -> None:
        """Add an empty group's tombstones, in the order that Kafka's replay requires."""
        self.removes_group = True
        for key_type in (
            stored.ShareGroupTargetAssignmentMetadataKey,
            stored.ShareGroupStatePartitionMetadataKey,
            stored.ShareGroupMetadataKey,
        ):
            self._add(key_type(group_id=self._group_id), None)

    def _add(self, key: stored.Key, value: stored.Value | None) -> None:
        if not self.records:
            self.data = self.data.copy()
        self.records.append((key, value))
        self.data.apply(key, value)


def _stored_partitions(partitions: PartitionSet) -> list[TopicPartitions]:
    return [
        TopicPartitions(topic_id=topic_id, partitions=indexes)
        for topic_id, indexes in by_topic(partitions).items()
    ]


def _read_partitions(
    topics: Iterable[TopicPartitions | stored.TopicPartitionsInfo],
) -> PartitionSet:
    return frozenset(
        TopicIdPartition(topic.topic_id, index) for topic in topics for index in topic.partitions
    )


def _stored_state_partitions(
    state: StatePartitions,
) -> stored.ShareGroupStatePartitionMetadataValue:
    def topics(partitions: PartitionSet) -> list[stored.TopicPartitionsInfo]:
        return [
            stored.TopicPartitionsInfo(
                topic_id=topic_id, topic_name=state.names[topic_id], partitions=indexes
            )
            for topic_id, indexes in by_topic(partitions).items()
        ]

    return stored.ShareGroupStatePartitionMetadataValue(
        initializing_topics=topics(state.initializing),
        initialized_topics=topics(state.initialized),
        deleting_topics=[
            stored.TopicInfo(topic_id=topic_id, topic_name=state.names[topic_id])
            for topic_id in sorted(state.deleting)
        ],
    )


def _read_state_partitions(value: stored.ShareGroupStatePartitionMetadataValue) -> StatePartitions:
    initialized = _read_partitions(value.initialized_topics)
    names = {t.topic_id: t.topic_name for t in value.initializing_topics + value.initialized_topics}
    return StatePartitions(
        # Kafka lists a partition under both while it resets the partition's start offset.
        _read_partitions(value.initializing_topics) - initialized,
        initialized,
        frozenset(topic.topic_id for topic in value.deleting_topics),
        names | {topic.topic_id: topic.topic_name for topic in value.deleting_topics},
    )
