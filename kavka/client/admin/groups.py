"""Group administration: list, describe, offsets, lag and deletion.

Supports the classic protocol, the consumer protocol (KIP-848) and share groups (KIP-932). Lag is
calculated as by ``kafka-consumer-groups.sh``: the high watermark minus the committed offset. The
lag therefore includes aborted and already deleted records, and is undefined without a committed
offset. For a share group, the lag is not calculated here but reported by the group's coordinator.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec

from kavka.client.admin.offsets import Offset, end_offsets
from kavka.client.admin.share_offsets import ShareOffsets, share_offsets
from kavka.client.connection import BrokerUnresponsive, ClusterClient
from kavka.client.errors import error_for_code, error_or_none, raise_on_error
from kavka.client.pipelining import pipelined, read_in_pages
from kavka.client.routing import send_to_coordinators
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.messages import k15_describe_groups as classic
from kavka.protocol.messages import k69_consumer_group_describe as consumer
from kavka.protocol.messages import k77_share_group_describe as share
from kavka.protocol.messages.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
)
from kavka.protocol.messages.k09_offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchResponse,
)
from kavka.protocol.messages.k16_list_groups import ListGroupsRequest, ListGroupsResponse
from kavka.protocol.messages.k42_delete_groups import DeleteGroupsRequest, DeleteGroupsResponse
from kavka.protocol.topics import TopicPartition

_CONSUMER: Final = "consumer"
_VERSION_BYTES: Final = 2


class TopicAssignment(msgspec.Struct, frozen=True):
    """Partitions of one topic."""

    topic: str
    partitions: list[int]


class Member(msgspec.Struct, frozen=True):
    """Member of a group."""

    id: str
    instance_id: str | None
    client_id: str
    host: str
    topics: list[str]  # subscription
    assignment: list[TopicAssignment]
    target: list[TopicAssignment] | None = None  # target assignment; consumer protocol only
    epoch: int | None = None
    upgraded: bool | None = None  # whether it uses the consumer protocol; a group may be mixed

    def assigned_partitions(self) -> list[TopicPartition]:
        """Return the partitions assigned to the member."""
        return [
            TopicPartition(each.topic, index)
            for each in self.assignment
            for index in each.partitions
        ]


def classic_member(response: classic.DescribedGroupMember, protocol_type: str) -> Member:
    """Convert a group member in a DescribeGroups response to a :class:`Member`.

    The subscription and assignment are decoded only if the protocol type is ``consumer``.
    """
    topics: list[str] = []
    assignment: list[TopicAssignment] = []
    if protocol_type == _CONSUMER:
        try:
            topics = _subscription(response.member_metadata)
            assignment = _assignment(response.member_assignment)
        except MalformedFrame:
            pass
    return Member(
        id=response.member_id,
        instance_id=response.group_instance_id,
        client_id=response.client_id,
        host=response.client_host,
        topics=topics,
        assignment=assignment,
    )


def _subscription(data: bytes) -> list[str]:
    if len(data) < _VERSION_BYTES:
        return []
    return codec.decode(ConsumerProtocolSubscription, data, 0, _VERSION_BYTES).topics


def _assignment(data: bytes) -> list[TopicAssignment]:
    if len(data) < _VERSION_BYTES:  # the group is not stable
        return []
    response = codec.decode(ConsumerProtocolAssignment, data, 0, _VERSION_BYTES)
    return [
        TopicAssignment(each.topic, sorted(each.partitions))
        for each in response.assigned_partitions
    ]


def consumer_member(response: consumer.Member) -> Member:
    """Convert a group member in a ConsumerGroupDescribe response to a :class:`Member`."""
    return Member(
        id=response.member_id,
        instance_id=response.instance_id,
        client_id=response.client_id,
        host=response.client_host,
        topics=response.subscribed_topic_names,
        assignment=_assigned(response.assignment.topic_partitions),
        target=_assigned(response.target_assignment.topic_partitions),
        epoch=response.member_epoch,
        upgraded=None if response.member_type < 0 else response.member_type == 1,
    )


def _share_member(response: share.Member) -> Member:
    return Member(
        id=response.member_id,
        instance_id=None,
        client_id=response.client_id,
        host=response.client_host,
        topics=response.subscribed_topic_names,
        assignment=_assigned(response.assignment.topic_partitions),
        epoch=response.member_epoch,
    )


def _assigned(response: Iterable[consumer.TopicPartitions]) -> list[TopicAssignment]:
    return [TopicAssignment(each.topic_name, sorted(each.partitions)) for each in response]


STATES: Final = (
    "PreparingRebalance",
    "CompletingRebalance",
    "Stable",
    "Dead",
    "Empty",
    "Assigning",
    "Reconciling",
)
SHARE_STATES: Final = ("Stable", "Dead", "Empty")
SHARE: Final = "Share"
TYPES: Final = ("Classic", "Consumer", SHARE)
DEAD: Final = "Dead"  # also the state of a group that never existed

_STATES_SINCE: Final = 4  # ListGroups versions that added states and types
_TYPES_SINCE: Final = 5
_BATCHED_FETCH_SINCE: Final = 8  # first OffsetFetch version with several groups
_PER_REQUEST: Final = 200
_OFFSETS_PER_REQUEST: Final = 5  # groups; a larger request would stall the coordinator
_OTHER_TYPE_ERRORS: Final = (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION)


class GroupListing(msgspec.Struct, frozen=True):
    """Entry in the list of groups."""

    name: str
    protocol_type: str  # "consumer" or "share", or "" if the group only commits offsets
    state: str
    type: str
    coordinator: int


class Group(msgspec.Struct, frozen=True):
    """Group and its members."""

    name: str
    state: str
    type: str
    protocol_type: str
    assignor: str
    coordinator: int
    members: list[Member]
    epoch: int | None  # None with the classic protocol
    target_epoch: int | None


class CommittedOffset(msgspec.Struct, frozen=True):
    """Committed offset of a group in one partition."""

    offset: int
    leader_epoch: int | None
    metadata: str


class PartitionLag(msgspec.Struct, frozen=True):
    """The offset and lag of a group in one partition, and the member that reads the partition.

    For a share group, ``offset`` is the share-partition start offset. No member is named in that
    case, because several members can read the same partition.
    """

    topic: str | None  # None for a member without partitions
    partition: int | None
    offset: int | None  # committed offset
    leader_epoch: int | None
    end: int | None  # high watermark; None if the partition is leaderless or deleted
    lag: int | None
    member: str | None = None
    host: str | None = None
    client_id: str | None = None


class GroupLag(msgspec.Struct, frozen=True):
    """Group with its lag in each partition."""

    group: Group
    partitions: list[PartitionLag]

    @property
    def total(self) -> int:
        """Total lag of the partitions whose lag is known."""
        return sum(counted_lag(each.lag) for each in self.partitions if each.lag is not None)

    @property
    def is_partial(self) -> bool:
        """Whether :attr:`total` omits a partition because its end offset is unavailable."""
        return any(each.offset is not None and each.end is None for each in self.partitions)


def counted_lag(lag: int) -> int:
    """Return a partition's lag for use in a total, counting a negative lag as 0.

    The lag is negative if the committed offset is past the log end offset. Such a lag must not
    reduce the total of the other partitions.
    """
    return max(lag, 0)


CommittedOffsets = dict[TopicPartition, CommittedOffset]


# -- listing --------------------------------------------------------------------------------


async def list_groups(
    cluster: ClusterClient,
    *,
    states: Sequence[str] = (),
    types: Sequence[str] = (),
    errors: dict[int, Exception] | None = None,
) -> list[GroupListing]:
    """Return the groups visible to the caller, sorted by name and filtered by state and type.

    By default, the failure of any broker raises KafkaError or BrokerUnavailable. If the dict
    ``errors`` is passed, failures are stored in it by broker id, and the groups of the other
    brokers are returned.

    If ``cluster.accepts_partial`` is true, unresponsive brokers are skipped without an error,
    because the caller already knows that they are down.
    """

    async def attempt() -> list[GroupListing]:
        nodes = list(await cluster.brokers())
        pages = await asyncio.gather(
            *(_list_on_broker(cluster, node, states, types) for node in nodes),
            return_exceptions=True,
        )
        found = []
        for node, page in zip(nodes, pages, strict=True):
            if not isinstance(page, BaseException):
                found += page
            elif isinstance(page, BrokerUnresponsive) and cluster.accepts_partial:
                continue
            elif errors is None or not isinstance(page, Exception):
                raise page
            else:
                errors[node] = page
        return found

    filters = {state.lower() for state in states}, {each.lower() for each in types}
    found = {group.name: group for group in await cluster.with_retries(attempt)}
    return [
        group
        for _, group in sorted(found.items())
        if (not filters[0] or group.state.lower() in filters[0])
        and (not filters[1] or group.type.lower() in filters[1])
    ]


async def _list_on_broker(
    cluster: ClusterClient, node: int, states: Sequence[str], types: Sequence[str]
) -> list[GroupListing]:
    version = await cluster.version(ListGroupsRequest, node) or 0
    request = ListGroupsRequest(states_filter=list(states), types_filter=list(types))
    response = await cluster.send(request, ListGroupsResponse, node)
    raise_on_error(response.error_code)
    known: Mapping[str, Group | KafkaError] = {}
    if version < _STATES_SINCE:
        known = await describe_groups(cluster, [group.group_id for group in response.groups])

    def state_of(listed: str, name: str) -> str:
        group = known.get(name)
        return group.state if isinstance(group, Group) else listed or "Unknown"

    return [
        GroupListing(
            name=each.group_id,
            protocol_type=each.protocol_type,
            state=state_of(each.group_state, each.group_id),
            type=_capital(each.group_type) if version >= _TYPES_SINCE else "Classic",
            coordinator=node,
        )
        for each in response.groups
    ]


def _capital(text: str) -> str:
    """Capitalize the name of a group type, because Kafka versions differ in the case they use."""
    return text[:1].upper() + text[1:]


# -- members --------------------------------------------------------------------------------


async def describe_groups(
    cluster: ClusterClient, names: Iterable[str]
) -> dict[str, Group | KafkaError]:
    """Return each group's description or error. An unknown group has the state Dead."""

    async def describe(node: int, page: list[str]) -> Mapping[str, Group | KafkaError]:
        found: dict[str, Group | KafkaError] = {}
        if await cluster.version(consumer.ConsumerGroupDescribeRequest, node) is not None:
            found |= await _describe_consumer_groups(cluster, node, page)
        others = [name for name in page if name not in found]
        if others:
            found |= await _describe_classic_groups(cluster, node, others)
        dead = [n for n in page if isinstance(g := found.get(n), Group) and g.state == DEAD]
        if dead and await cluster.version(share.ShareGroupDescribeRequest, node) is not None:
            found |= await _describe_share_groups(cluster, node, dead)
        return found

    async def send(node: int, requested: list[str]) -> Mapping[str, Group | KafkaError]:
        return await read_in_pages(partial(describe, node), requested, _PER_REQUEST)

    return await send_to_coordinators(cluster, names, send)


async def is_share_group(cluster: ClusterClient, name: str) -> bool:
    """Return whether a share group with this name exists and the caller may describe it."""
    group = (await describe_groups(cluster, [name]))[name]
    return isinstance(group, Group) and group.type == SHARE


async def _describe_consumer_groups(
    cluster: ClusterClient, node: int, names: list[str]
) -> dict[str, Group | KafkaError]:
    """Describe the groups that use the consumer protocol, and omit the others."""
    request = consumer.ConsumerGroupDescribeRequest(group_ids=names)
    response = await cluster.send(request, consumer.ConsumerGroupDescribeResponse, node)
    return {
        each.group_id: error_for_code(each.error_code, each.error_message)
        if each.error_code
        else Group(
            name=each.group_id,
            state=each.group_state,
            type="Consumer",
            protocol_type="consumer",
            assignor=each.assignor_name,
            coordinator=node,
            members=[consumer_member(member) for member in each.members],
            epoch=each.group_epoch,
            target_epoch=each.assignment_epoch,
        )
        for each in response.groups
        if each.error_code not in _OTHER_TYPE_ERRORS
    }


async def _describe_share_groups(
    cluster: ClusterClient, node: int, names: list[str]
) -> dict[str, Group | KafkaError]:
    """Describe those of the named groups that are share groups. Other groups are omitted."""
    request = share.ShareGroupDescribeRequest(group_ids=names)
    response = await cluster.send(request, share.ShareGroupDescribeResponse, node)
    return {
        each.group_id: error_for_code(each.error_code, each.error_message)
        if each.error_code
        else Group(
            name=each.group_id,
            state=each.group_state,
            type=SHARE,
            protocol_type="share",
            assignor=each.assignor_name,
            coordinator=node,
            members=[_share_member(member) for member in each.members],
            epoch=each.group_epoch,
            target_epoch=each.assignment_epoch,
        )
        for each in response.groups
        if each.error_code not in _OTHER_TYPE_ERRORS
    }


async def _describe_classic_groups(
    cluster: ClusterClient, node: int, names: list[str]
) -> dict[str, Group | KafkaError]:
    request = classic.DescribeGroupsRequest(groups=names)
    response = await cluster.send(request, classic.DescribeGroupsResponse, node)
    return {
        each.group_id: error_for_code(each.error_code, each.error_message)
        if each.error_code not in (ErrorCode.NONE, ErrorCode.GROUP_ID_NOT_FOUND)
        else Group(
            name=each.group_id,
            state=each.group_state or DEAD,
            type="Classic",
            protocol_type=each.protocol_type,
            assignor=each.protocol_data,
            coordinator=node,
            members=[classic_member(member, each.protocol_type) for member in each.members],
            epoch=None,
            target_epoch=None,
        )
        for each in response.groups
    }


# -- offsets and lag ------------------------------------------------------------------------


async def committed_offsets(
    cluster: ClusterClient, names: Iterable[str]
) -> dict[str, CommittedOffsets | KafkaError]:
    """Return all committed offsets of each group, or the group's error."""

    async def send(node: int, requested: list[str]) -> Mapping[str, CommittedOffsets | KafkaError]:
        if (await cluster.version(OffsetFetchRequest, node) or 0) < _BATCHED_FETCH_SINCE:
            found = pipelined(partial(_fetch_offsets_of_one, cluster, node), requested)
            return {name: offsets async for name, offsets in found}
        fetch = partial(_fetch_offsets, cluster, node)
        return await read_in_pages(fetch, requested, _OFFSETS_PER_REQUEST)

    return await send_to_coordinators(cluster, names, send)


async def _fetch_offsets(
    cluster: ClusterClient, node: int, names: list[str]
) -> dict[str, CommittedOffsets | KafkaError]:
    groups = [OffsetFetchRequestGroup(group_id=name, topics=None) for name in names]
    response = await cluster.send(OffsetFetchRequest(groups=groups), OffsetFetchResponse, node)
    return {
        each.group_id: error_for_code(each.error_code)
        if each.error_code
        else {
            TopicPartition(topic.name, p.partition_index): _committed(
                p.committed_offset, p.committed_leader_epoch, p.metadata
            )
            for topic in each.topics
            for p in topic.partitions
            if p.committed_offset >= 0
        }
        for each in response.groups
    }


async def _fetch_offsets_of_one(
    cluster: ClusterClient, node: int, name: str
) -> CommittedOffsets | KafkaError:
    request = OffsetFetchRequest(group_id=name, topics=None)
    response = await cluster.send(request, OffsetFetchResponse, node, min_version=2)
    if response.error_code:
        return error_for_code(response.error_code)
    return {
        TopicPartition(topic.name, p.partition_index): _committed(
            p.committed_offset, p.committed_leader_epoch, p.metadata
        )
        for topic in response.topics
        for p in topic.partitions
        if p.committed_offset >= 0
    }


def _committed(offset: int, epoch: int, metadata: str | None) -> CommittedOffset:
    return CommittedOffset(offset, None if epoch < 0 else epoch, metadata or "")


async def lag(cluster: ClusterClient, names: Iterable[str]) -> dict[str, GroupLag | KafkaError]:
    """Return each group's lag in every partition that is assigned or has a committed offset.

    A group's partitions are ordered by member, starting with the member that has the most
    partitions. Unassigned partitions come last.
    """
    requested = list(dict.fromkeys(names))
    groups, offsets = await asyncio.gather(
        describe_groups(cluster, requested), committed_offsets(cluster, requested)
    )
    shares = await share_offsets(
        cluster, [name for name, g in groups.items() if isinstance(g, Group) and g.type == SHARE]
    )
    tps: dict[TopicPartition, None] = {}
    for name in requested:
        group, committed = groups[name], shares.get(name, offsets[name])
        if isinstance(group, Group) and not isinstance(committed, KafkaError):
            tps |= dict.fromkeys(committed)
            tps |= dict.fromkeys(tp for each in group.members for tp in each.assigned_partitions())
    found = await end_offsets(cluster, tps)
    results: dict[str, GroupLag | KafkaError] = {}
    for name in requested:
        group, committed, shared = groups[name], offsets[name], shares.get(name)
        if isinstance(group, KafkaError):
            results[name] = group
        elif isinstance(shared, KafkaError):
            results[name] = shared
        elif shared is not None:
            results[name] = GroupLag(group, _share_partitions(shared, found))
        elif isinstance(committed, KafkaError):
            results[name] = committed
        else:
            results[name] = GroupLag(group, _partitions(group, committed, found))
    return results


def _share_partitions(
    offsets: ShareOffsets, found: Mapping[TopicPartition, Offset | KafkaError]
) -> list[PartitionLag]:
    ends = {tp: each.offset for tp, each in found.items() if isinstance(each, Offset)}
    return [
        PartitionLag(tp.topic, tp.partition, each.start, each.leader_epoch, ends.get(tp), each.lag)
        for tp, each in sorted(offsets.items())
    ]


def _partitions(
    group: Group, committed: CommittedOffsets, found: Mapping[TopicPartition, Offset | KafkaError]
) -> list[PartitionLag]:
    rows: list[PartitionLag] = []
    read: set[TopicPartition] = set()
    for member in sorted(group.members, key=lambda each: -len(each.assigned_partitions())):
        tps = sorted(member.assigned_partitions())
        read.update(tps)
        rows += [_row(tp, committed.get(tp), found.get(tp), member) for tp in tps]
    others = sorted(tp for tp in committed if tp not in read)
    return rows + [_row(tp, committed[tp], found.get(tp), None) for tp in others]


def _row(
    tp: TopicPartition,
    committed: CommittedOffset | None,
    found: Offset | KafkaError | None,
    member: Member | None,
) -> PartitionLag:
    end = found.offset if isinstance(found, Offset) else None
    return PartitionLag(
        topic=tp.topic,
        partition=tp.partition,
        offset=None if committed is None else committed.offset,
        leader_epoch=None if committed is None else committed.leader_epoch,
        end=end,
        lag=None if end is None or committed is None else end - committed.offset,
        member=None if member is None else member.id,
        host=None if member is None else member.host,
        client_id=None if member is None else member.client_id,
    )


# -- deletion -------------------------------------------------------------------------------


async def delete_groups(
    cluster: ClusterClient, names: Iterable[str]
) -> dict[str, KafkaError | None]:
    """Delete empty groups and their offsets. Return each group's error, or None on success."""

    async def send(node: int, requested: list[str]) -> Mapping[str, KafkaError | None]:
        response = await cluster.send(
            DeleteGroupsRequest(groups_names=requested), DeleteGroupsResponse, node
        )
        return {each.group_id: error_or_none(each.error_code) for each in response.results}

    return await send_to_coordinators(cluster, names, send)
