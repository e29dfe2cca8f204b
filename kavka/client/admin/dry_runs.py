"""Dry runs of the Kafka requests that have no ``validate_only`` flag.

Each function sends only read requests, and returns or raises what the real request would in the
cluster's current state. Permissions come from the authorized operations that brokers report
(KIP-430).
"""

from collections.abc import Iterable, Sequence

from kavka.client.admin.acls import OPERATIONS, Acl, AclFilter, list_matching_acls
from kavka.client.admin.elections import Election
from kavka.client.admin.groups import DEAD, SHARE, Group, describe_groups
from kavka.client.admin.reassignment import list_reassignments
from kavka.client.admin.roles import cluster_operations
from kavka.client.admin.topics import Partition, describe_topics, list_topics
from kavka.client.connection import ClusterClient
from kavka.client.errors import error_for_code, error_or_none, unwrap
from kavka.client.internal_topics import Action, internal_topic_errors
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k15_describe_groups as classic
from kavka.protocol.messages import k69_consumer_group_describe as consumer
from kavka.protocol.messages import k77_share_group_describe as share
from kavka.protocol.messages.k03_metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from kavka.protocol.topics import TopicPartition

PartitionErrors = dict[TopicPartition, KafkaError | None]


def _allows(authorized: int, operation: str) -> bool:
    """Return whether a bit set of authorized operations, negative if unknown, has ``operation``."""
    return authorized < 0 or bool(authorized >> OPERATIONS.index(operation) & 1)


def _refused(authorized: int) -> set[str]:
    return {each for each in OPERATIONS if not _allows(authorized, each)}


async def require_cluster_alter(cluster: ClusterClient) -> None:
    """Raise KafkaError unless the caller has ALTER on the cluster."""
    if "ALTER" not in await cluster_operations(cluster):
        raise error_for_code(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)


# -- topics ---------------------------------------------------------------------------------


async def delete_topics(
    cluster: ClusterClient, names: Sequence[str], *, enabled: bool
) -> dict[str, KafkaError | None]:
    """Predict DeleteTopics. ``enabled`` is the value of ``delete.topic.enable``."""
    if enabled:
        on_cluster = "DELETE" in await cluster_operations(cluster)
        errors = await _topic_errors(cluster, names, None if on_cluster else "DELETE")
    else:
        errors = dict.fromkeys(names, error_for_code(ErrorCode.TOPIC_DELETION_DISABLED))
    return errors | await internal_topic_errors(cluster, names, Action.DELETE)


async def refused_on_topic(cluster: ClusterClient, name: str) -> set[str]:
    """Return the operations that the caller is known not to be allowed on a topic."""
    [topic] = (await _with_operations(cluster, [name])).topics
    return _refused(topic.topic_authorized_operations)


async def _with_operations(cluster: ClusterClient, names: Iterable[str]) -> MetadataResponse:
    request = MetadataRequest(
        topics=[MetadataRequestTopic(name=name) for name in names],
        allow_auto_topic_creation=False,
        include_topic_authorized_operations=True,
    )
    return await cluster.send(request, MetadataResponse)


async def _topic_errors(
    cluster: ClusterClient, names: Iterable[str], operation: str | None
) -> dict[str, KafkaError | None]:
    """Return an error for each topic that is missing or does not allow ``operation``."""
    errors: dict[str, KafkaError | None] = dict.fromkeys(names)
    for topic in (await _with_operations(cluster, errors)).topics:
        code = topic.error_code
        if code == ErrorCode.INVALID_TOPIC_EXCEPTION:
            code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        elif not code and operation and not _allows(topic.topic_authorized_operations, operation):
            code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
        errors[topic.name or ""] = error_or_none(code)
    return errors


# -- groups ---------------------------------------------------------------------------------


async def delete_group(cluster: ClusterClient, name: str) -> None:
    """Predict DeleteGroups for one group. Raises KafkaError."""
    if (await _deletable_group(cluster, name)).members:
        raise error_for_code(ErrorCode.NON_EMPTY_GROUP)


async def delete_offsets(
    cluster: ClusterClient, name: str, tps: Sequence[TopicPartition]
) -> PartitionErrors:
    """Predict OffsetDelete or DeleteShareGroupOffsets. Raises KafkaError for the whole group."""
    group = await _deletable_group(cluster, name)
    if group.members and group.protocol_type != "consumer":
        raise error_for_code(ErrorCode.NON_EMPTY_GROUP)
    errors = await _topic_errors(cluster, (tp.topic for tp in tps), "READ")
    for member in group.members:
        for topic in (*member.topics, *(each.topic for each in member.assignment)):
            errors[topic] = errors.get(topic) or error_for_code(ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC)
    return {tp: errors[tp.topic] for tp in tps}


async def _deletable_group(cluster: ClusterClient, name: str) -> Group:
    """Describe a group. Raises KafkaError unless it exists and the caller has DELETE on it."""
    group = unwrap(await describe_groups(cluster, [name]), name)
    if group.state == DEAD:
        raise error_for_code(ErrorCode.GROUP_ID_NOT_FOUND)
    if not _allows(await _group_operations(cluster, group), "DELETE"):
        raise error_for_code(ErrorCode.GROUP_AUTHORIZATION_FAILED)
    return group


async def refused_on_group(cluster: ClusterClient, group: Group) -> set[str]:
    """Return the operations that the caller is known not to be allowed on a group."""
    return _refused(await _group_operations(cluster, group))


async def _group_operations(cluster: ClusterClient, group: Group) -> int:
    names, node = [group.name], group.coordinator
    if group.type == SHARE:
        of_share = await cluster.send(
            share.ShareGroupDescribeRequest(group_ids=names, include_authorized_operations=True),
            share.ShareGroupDescribeResponse,
            node,
        )
        return of_share.groups[0].authorized_operations
    if group.epoch is not None:
        of_consumer = await cluster.send(
            consumer.ConsumerGroupDescribeRequest(
                group_ids=names, include_authorized_operations=True
            ),
            consumer.ConsumerGroupDescribeResponse,
            node,
        )
        return of_consumer.groups[0].authorized_operations
    of_classic = await cluster.send(
        classic.DescribeGroupsRequest(groups=names, include_authorized_operations=True),
        classic.DescribeGroupsResponse,
        node,
    )
    return of_classic.groups[0].authorized_operations


# -- ACLs -----------------------------------------------------------------------------------


async def delete_acls(cluster: ClusterClient, filters: Iterable[AclFilter]) -> list[Acl]:
    """Return the ACLs that DeleteAcls would delete. Raises KafkaError."""
    await require_cluster_alter(cluster)
    return await list_matching_acls(cluster, filters)


async def alter_acls(cluster: ClusterClient) -> None:
    """Raise KafkaError unless the cluster has an authorizer and the caller may change ACLs."""
    await delete_acls(cluster, [AclFilter(resource="CLUSTER")])


# -- partitions -----------------------------------------------------------------------------


async def elect_leaders(
    cluster: ClusterClient, election: Election, tps: Sequence[TopicPartition] | None
) -> PartitionErrors:
    """Predict ElectLeaders. Raises KafkaError."""
    await require_cluster_alter(cluster)
    partitions = await _partitions(cluster, tps)
    alive = set(await cluster.brokers())
    codes = {tp: _election_code(election, each, alive) for tp, each in partitions.items()}
    if tps is None:
        tps = [tp for tp, code in codes.items() if code is not ErrorCode.ELECTION_NOT_NEEDED]
    return {tp: error_or_none(codes.get(tp, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)) for tp in tps}


def _election_code(election: Election, partition: Partition, alive: set[int]) -> ErrorCode:
    usable = alive.intersection(partition.replicas).difference(partition.offline)
    if election is Election.UNCLEAN:
        if partition.leader is not None:
            return ErrorCode.ELECTION_NOT_NEEDED
        return ErrorCode.NONE if usable else ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE
    preferred = partition.replicas[0]
    if partition.leader == preferred:
        return ErrorCode.ELECTION_NOT_NEEDED
    if preferred in usable and preferred in partition.isr:
        return ErrorCode.NONE
    return ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE


async def cancel_reassignment(
    cluster: ClusterClient, tps: Sequence[TopicPartition]
) -> PartitionErrors:
    """Predict the cancellation of reassignments. Raises KafkaError."""
    await require_cluster_alter(cluster)
    codes = dict.fromkeys(await _partitions(cluster, tps), ErrorCode.NO_REASSIGNMENT_IN_PROGRESS)
    for each in await list_reassignments(cluster):
        codes[TopicPartition(each.topic, each.partition)] = ErrorCode.NONE
    return {tp: error_or_none(codes.get(tp, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)) for tp in tps}


async def _partitions(
    cluster: ClusterClient, tps: Sequence[TopicPartition] | None
) -> dict[TopicPartition, Partition]:
    """Describe all partitions of the existing topics among ``tps``, by default of all topics."""
    if tps is None:
        topics = await list_topics(cluster)
    else:
        described = await describe_topics(cluster, (tp.topic for tp in tps))
        topics = [each for each in described.values() if not isinstance(each, KafkaError)]
    return {
        TopicPartition(topic.name, each.index): each
        for topic in topics
        for each in topic.partitions
    }
