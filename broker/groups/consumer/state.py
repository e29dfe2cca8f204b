"""The persistent state of a consumer group, and the updates that change it.

Each :data:`Update` corresponds to one record in ``__consumer_offsets``. The active coordinator
applies the updates that it writes, and a new coordinator replays the same updates, so both reach
the same state.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from kavka.broker.groups.consumer.assignors import MemberSubscription, Subscriptions
from kavka.broker.groups.consumer.member import (
    NO_PARTITIONS,
    ConsumerMember,
    MemberState,
    PartitionSet,
    TopicIdPartition,
)


class SetGroup(NamedTuple):
    """Update of the group epoch and of the hash of the subscribed topics' metadata."""

    epoch: int
    topics_hash: int


class SetMember(NamedTuple):
    """Update of a member's metadata and subscription, but not of its epoch or assignment."""

    member: ConsumerMember


class DropMember(NamedTuple):
    """Removal of a member, written after its target and current assignments have been removed."""

    member_id: str


class SetTarget(NamedTuple):
    """Update of a member's target assignment. None removes it."""

    member_id: str
    partitions: PartitionSet | None


class SetTargetEpoch(NamedTuple):
    """Update of the target assignment's epoch and timestamp (0 if unknown)."""

    epoch: int
    timestamp_ms: int = 0


class SetCurrent(NamedTuple):
    """Update of a member's current assignment. None removes it."""

    member_id: str
    current: "CurrentAssignment | None"


class SetRegex(NamedTuple):
    """Update of the topics that match a regex. ``topics`` is None if no member uses the regex.

    The matches are stored only for use after a coordinator failover. Without them, the new
    coordinator would mistake the matching topics for new subscriptions and start a rebalance.
    """

    regex: str
    topics: frozenset[str] | None


class CurrentAssignment(NamedTuple):
    """A member's epoch, reconciliation state and held partitions."""

    epoch: int
    previous_epoch: int
    state: MemberState
    assigned: PartitionSet
    revoking: PartitionSet
    assignment_epochs: Mapping[TopicIdPartition, int]


type Update = SetGroup | SetMember | DropMember | SetTarget | SetTargetEpoch | SetCurrent | SetRegex


class ConsumerGroupData:
    """The members, assignments and epochs of one consumer group."""

    __slots__ = (
        "_topics",
        "epoch",
        "holders",
        "instances",
        "matches",
        "members",
        "target_epoch",
        "target_timestamp_ms",
        "targets",
        "topics_hash",
    )

    def __init__(self) -> None:
        self.epoch = 0
        self.topics_hash = 0
        self.target_epoch = 0
        self.target_timestamp_ms = 0
        self.members: dict[str, ConsumerMember] = {}
        self.instances: dict[str, str] = {}  # instance id → member id
        self.matches: dict[str, frozenset[str]] = {}  # regex → matching topics, as stored
        self.targets: dict[str, PartitionSet] = {}
        # partition → member that has it assigned or is revoking it
        self.holders: dict[TopicIdPartition, str] = {}
        self._topics: frozenset[str] | None = None

    def copy(self) -> "ConsumerGroupData":
        """Return a copy that can be modified independently."""
        clone = ConsumerGroupData()
        clone.epoch, clone.topics_hash = self.epoch, self.topics_hash
        clone.target_epoch, clone.target_timestamp_ms = self.target_epoch, self.target_timestamp_ms
        clone.members, clone.instances = dict(self.members), dict(self.instances)
        clone.targets, clone.holders = dict(self.targets), dict(self.holders)
        clone.matches = dict(self.matches)
        clone._topics = self._topics
        return clone

    @property
    def topics(self) -> frozenset[str]:
        """The union of all members' subscribed topics."""
        if self._topics is None:
            self._topics = frozenset().union(*(m.topics for m in self.members.values()))
        return self._topics

    def is_free(self, topic_partition: TopicIdPartition) -> bool:
        """Return whether no member holds the partition."""
        return topic_partition not in self.holders

    def target_of(self, member_id: str) -> PartitionSet:
        return self.targets.get(member_id, NO_PARTITIONS)

    def subscriptions(self) -> Subscriptions:
        """Return the members as an assignor's input."""
        return {
            member_id: MemberSubscription(each.topics, each.instance_id, self.target_of(member_id))
            for member_id, each in self.members.items()
        }

    def updates(self) -> Iterator[Update]:
        """Yield the updates that recreate this state from scratch."""
        for member in self.members.values():
            yield SetMember(member)
        for regex, topics in self.matches.items():
            yield SetRegex(regex, topics)
        yield SetGroup(self.epoch, self.topics_hash)
        for member_id, partitions in self.targets.items():
            yield SetTarget(member_id, partitions)
        yield SetTargetEpoch(self.target_epoch, self.target_timestamp_ms)
        for member in self.members.values():
            yield SetCurrent(member.member_id, current_of(member))

    def must_rejoin(self, member: ConsumerMember) -> bool:
        """Return whether a classic-protocol member must rejoin to reach its target assignment."""
        return (
            member.epoch < self.epoch
            or member.state is MemberState.UNREVOKED
            or (
                member.state is MemberState.UNRELEASED
                and all(map(self.is_free, self.target_of(member.member_id) - member.assigned))
            )
        )

    def supports_any_protocol(self, names: Iterable[str]) -> bool:
        """Return whether some protocol in ``names`` is supported by all classic members."""
        supported = [
            {name for name, _ in member.classic.protocols}
            for member in self.members.values()
            if member.classic is not None
        ]
        return any(all(name in others for others in supported) for name in names)

    def apply(self, update: Update) -> None:
        match update:
            case SetGroup(epoch, topics_hash):
                self.epoch, self.topics_hash = epoch, topics_hash
            case SetMember(member):
                self._set_member(member)
            case DropMember(member_id):
                self._drop(member_id)
            case SetTarget(member_id, partitions):
                if partitions is None:
                    self.targets.pop(member_id, None)
                else:
                    self.targets[member_id] = partitions
            case SetTargetEpoch(epoch, timestamp_ms):
                self.target_epoch, self.target_timestamp_ms = epoch, timestamp_ms
            case SetCurrent(member_id, current):
                self._set_current(member_id, current)
            case SetRegex(regex, topics):
                if topics is None:
                    self.matches.pop(regex, None)
                else:
                    self.matches[regex] = topics

    def loaded(self) -> None:
        """Finish loading by adding the stored regex matches to each member's topics."""
        self._topics = None
        for member in self.members.values():
            if member.regex is not None:
                topics = member.names | self.matches.get(member.regex, frozenset())
                self.members[member.member_id] = member._replace(topics=topics)

    def set_topics(self, member_id: str, topics: frozenset[str]) -> None:
        """Set a member's subscribed topics: those it names plus those that match its regex."""
        self._topics = None
        self.members[member_id] = self.members[member_id]._replace(topics=topics)

    def _set_member(self, member: ConsumerMember) -> None:
        self._topics = None
        known = self.members.get(member.member_id)
        if known is not None:
            if known.instance_id is not None:
                self.instances.pop(known.instance_id, None)
            member = member._replace(
                epoch=known.epoch,
                previous_epoch=known.previous_epoch,
                state=known.state,
                assigned=known.assigned,
                revoking=known.revoking,
                assignment_epochs=known.assignment_epochs,
            )
        self.members[member.member_id] = member
        if member.instance_id is not None:
            self.instances[member.instance_id] = member.member_id

    def _drop(self, member_id: str) -> None:
        self._topics = None
        self._set_current(member_id, None)
        member = self.members.pop(member_id, None)
        if member is not None and self.instances.get(member.instance_id or "") == member_id:
            del self.instances[member.instance_id or ""]

    def _set_current(self, member_id: str, current: CurrentAssignment | None) -> None:
        member = self.members.get(member_id)
        if member is None:
            if current is None:
                return
            # After compaction, the member's metadata record can come later in the log.
            member = self.members[member_id] = ConsumerMember(member_id)
        for topic_partition in member.holds:
            if self.holders.get(topic_partition) == member_id:
                del self.holders[topic_partition]
        current = current or _NO_ASSIGNMENT
        member = self.members[member_id] = member._replace(**current._asdict())
        for topic_partition in member.holds:
            self.holders[topic_partition] = member_id


def current_of(member: ConsumerMember) -> CurrentAssignment:
    """Return the member's current assignment, as it is stored."""
    return CurrentAssignment(
        member.epoch,
        member.previous_epoch,
        member.state,
        member.assigned,
        member.revoking,
        member.assignment_epochs,
    )


_NO_ASSIGNMENT = current_of(ConsumerMember(""))


class UpdateBuilder:
    """A collector of updates to a consumer group, which also computes the resulting group data.

    The data is copied at the first update, so the group's own data does not change.
    """

    def __init__(self, data: ConsumerGroupData) -> None:
        self.data = data
        self.updates: list[Update] = []
        self._original = data

    def do(self, update: Update) -> None:
        self.updates.append(update)
        self._writable().apply(update)

    def set_topics(self, member: ConsumerMember, topics: frozenset[str]) -> None:
        """Set a member's subscribed topics, including regex matches, without adding a record.

        No record is needed, because the member's record stores only topic names and the regex.
        """
        if topics != member.topics:
            self._writable().set_topics(member.member_id, topics)

    def _writable(self) -> ConsumerGroupData:
        if self.data is self._original:
            self.data = self.data.copy()
        return self.data

    def drop_unused_regexes(self) -> None:
        if self.data.matches:
            used = {member.regex for member in self.data.members.values()}
            for regex in self.data.matches.keys() - used:
                self.do(SetRegex(regex, None))
