"""Online migration of a group between the classic and the consumer protocol (KIP-848).

During a rolling restart, the first member that uses the consumer protocol upgrades the group. The
other members continue with JoinGroup, SyncGroup and Heartbeat (``classic_adapter.py``). When only
classic members remain, the group is downgraded and rebalances, which gives it a leader. In both
directions, members keep their partitions until the next assignment. The functions here change no
state.
"""

from collections.abc import Callable, Mapping
from typing import Final

from kavka.broker.groups.classic.group import ClassicGroup
from kavka.broker.groups.consumer.assignors import ASSIGNORS, AssignableTopic
from kavka.broker.groups.consumer.member import (
    ClassicMemberInfo,
    ConsumerMember,
    PartitionSet,
    TopicIdPartition,
    by_topic,
)
from kavka.broker.groups.consumer.messages import FindTopics
from kavka.broker.groups.consumer.state import (
    ConsumerGroupData,
    SetCurrent,
    SetMember,
    SetTarget,
    current_of,
)
from kavka.broker.groups.consumer.steps import at_once
from kavka.broker.groups.consumer.topics import hash_of
from kavka.broker.groups.model import GroupImage, GroupState, MemberImage, Moment
from kavka.broker.groups.settings import ConsumerGroupSettings
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.consumer_protocol import ConsumerProtocolAssignment, TopicPartitions
from kavka.protocol.records import consumer_protocol as embedded_protocol
from kavka.protocol.records.consumer_protocol import CONSUMER_PROTOCOL
from kavka.runtime.loggers import get_logger
from kavka.runtime.name_cache import short_key

log = get_logger("kavka.groups")

# The built-in assignors that may put user data into an assignment. It only lists past partitions.
_STICKY_ASSIGNORS: Final = frozenset({"sticky", "cooperative-sticky"})


def to_consumer(
    group: ClassicGroup, settings: ConsumerGroupSettings, find_topics: FindTopics
) -> ConsumerGroupData:
    """Convert a classic group to consumer group data, without modifying the classic group.

    Raises KafkaError GROUP_ID_NOT_FOUND if the upgrade is disabled or impossible.
    """
    problem = None
    if not settings.may_upgrade:
        problem = "online upgrade is disabled"
    elif not group.is_consumer_group:
        problem = "the group does not use the consumer embedded protocol"
    elif len(group.members) > settings.max_size:
        problem = "the group size exceeds the consumer group maximum size"
    if problem is not None:
        raise _upgrade_error(group, problem)
    data = ConsumerGroupData()
    data.epoch = data.target_epoch = group.generation
    given: dict[str, PartitionSet] = {}
    subscriptions = {}
    has_user_data = False
    for classic in group.members:
        try:
            subscription = embedded_protocol.read_subscription(classic.protocols[0][1])
            assignment = embedded_protocol.read_assignment(classic.assignment)
        except KafkaError as error:
            raise _upgrade_error(group, "the embedded consumer protocol is malformed") from error
        has_user_data |= bool(assignment.user_data)
        subscriptions[classic] = subscription
        given[classic.member_id] = partitions_by_id(assignment.assigned_partitions, find_topics)
    if has_user_data:
        _reject_custom_assignor(group)
    taken = set().union(*given.values())
    for classic, subscription in subscriptions.items():
        # A cooperative member may still read what it owned when it joined.
        reported = partitions_by_id(subscription.owned_partitions, find_topics) - taken
        taken |= reported
        assigned = given[classic.member_id] | reported
        topics = frozenset(subscription.topics)
        member = ConsumerMember(
            classic.member_id,
            classic.instance_id,
            subscription.rack_id,
            classic.client_id,
            classic.client_host,
            names=topics,
            topics=topics,
            rebalance_timeout_ms=classic.rebalance_timeout_ms,
            classic=ClassicMemberInfo(classic.session_timeout_ms, classic.protocols),
            epoch=group.generation,
            previous_epoch=group.generation,
            assigned=assigned,
            assignment_epochs=dict.fromkeys(assigned, group.generation),
        )
        data.apply(SetMember(member))
        data.apply(SetTarget(member.member_id, assigned))
        data.apply(SetCurrent(member.member_id, current_of(member)))
    found, assign = find_topics(data.topics), ASSIGNORS[settings.assignors[0]]
    if (
        group.state is GroupState.STABLE
        and at_once(assign(data.subscriptions(), found)) == data.targets
    ):
        # Otherwise the assignment is outdated, and the missing hash forces a new one.
        data.topics_hash = hash_of(found)
    return data


def _reject_custom_assignor(group: ClassicGroup) -> None:
    """Raise KafkaError if the members may need user data, which no server-side assignor sends."""
    assignor = group.members.choose_protocol()
    if assignor not in _STICKY_ASSIGNORS:
        raise _upgrade_error(group, "an unsupported custom assignor is in use")


def _upgrade_error(group: ClassicGroup, problem: str) -> KafkaError:
    """Log why a group cannot be upgraded, which librdkafka does not show, and return the error."""
    log.warning(
        "Upgrade to the consumer protocol was rejected because %s group=%s",
        problem,
        group.group_id,
        extra={"source": short_key(group.group_id)},
    )
    return KafkaError(
        ErrorCode.GROUP_ID_NOT_FOUND,
        f"Cannot upgrade classic group {group.group_id} to consumer group because {problem}.",
    )


def should_downgrade(
    data: ConsumerGroupData, settings: ConsumerGroupSettings, max_size: int
) -> bool:
    """Return whether the group should be downgraded because only classic members remain."""
    return (
        settings.may_downgrade
        and 0 < len(data.members) <= max_size
        and all(member.classic is not None for member in data.members.values())
    )


def to_classic(
    data: ConsumerGroupData, topic_name: Callable[[bytes], str | None], now: Moment
) -> GroupImage:
    """Convert a consumer group's data to the metadata of a classic group with the same members.

    Each member is assigned the partitions that it still holds, not its target assignment.
    Otherwise, if the group were converted back to a consumer group, partitions that a member has
    not revoked yet could be given to another member.

    The group has no leader, which also tells a later coordinator that it must rebalance. Only a
    leader hands over the partitions that were in transit, and notices added ones.
    """
    members = list(data.members.values())
    shared = set.intersection(*({name for name, _ in _protocols(member)} for member in members))
    preferred = [name for name, _ in _protocols(members[0])]
    protocol = next((name for name in preferred if name in shared), preferred[0])
    return GroupImage(
        CONSUMER_PROTOCOL,
        # Use the latest epoch that a member has seen, not the group epoch.
        max(member.epoch for member in members),
        protocol,
        None,
        now.wall_ms,
        tuple(_classic_image(member, protocol, topic_name) for member in members),
    )


def _classic_image(
    member: ConsumerMember, protocol: str, topic_name: Callable[[bytes], str | None]
) -> MemberImage:
    assert member.classic is not None
    subscription = dict(member.classic.protocols).get(protocol, member.classic.protocols[0][1])
    return MemberImage(
        member.member_id,
        member.instance_id,
        member.client_id,
        member.client_host,
        member.rebalance_timeout_ms,
        member.classic.session_timeout_ms,
        subscription,
        assignment_for(member, member.holds, topic_name),
    )


def _protocols(member: ConsumerMember) -> tuple[tuple[str, bytes], ...]:
    assert member.classic is not None
    return member.classic.protocols


# -- conversion between topic names and topic ids --------------------------------------------------


def partitions_by_id(topics: list[TopicPartitions], find_topics: FindTopics) -> PartitionSet:
    """Convert partitions from topic names to topic ids, omitting topics that do not exist."""
    known: Mapping[str, AssignableTopic] = find_topics(frozenset(topic.topic for topic in topics))
    return frozenset(
        TopicIdPartition(known[topic.topic].topic_id, partition)
        for topic in topics
        if topic.topic in known
        for partition in topic.partitions
    )


def assignment_for(
    member: ConsumerMember, assigned: PartitionSet, topic_name: Callable[[bytes], str | None]
) -> bytes:
    """Encode an assignment in the version of the embedded protocol that the member uses."""
    assignment = ConsumerProtocolAssignment(
        assigned_partitions=[
            TopicPartitions(topic=name, partitions=partitions)
            for topic_id, partitions in by_topic(assigned).items()
            if (name := topic_name(topic_id)) is not None
        ]
    )
    return embedded_protocol.write_assignment(
        assignment, embedded_protocol.version_of(_protocols(member)[0][1])
    )
