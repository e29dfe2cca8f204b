"""Consumer group membership, with the classic protocol or the consumer protocol (KIP-848).

A member receives an assignment and commits offsets; fetching is up to the caller. The caller must
not fetch while the member joins.
"""

import asyncio
import uuid
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

from kavka.client.admin.topics import Topic, describe_topics, id_text
from kavka.client.connection import RETRIABLE_ERRORS, ClusterClient
from kavka.client.consumer.assignors import assign
from kavka.client.consumer.subscription import REFRESH_SECONDS
from kavka.client.errors import error_for_code, raise_on_error, unwrap
from kavka.client.properties import ConsumerProperties
from kavka.client.routing import send_to_coordinators
from kavka.client.transient import suppress_transient
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.messages import k68_consumer_group_heartbeat as k68
from kavka.protocol.messages.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
    TopicPartitions,
)
from kavka.protocol.messages.k08_offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from kavka.protocol.messages.k11_join_group import (
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
)
from kavka.protocol.messages.k12_heartbeat import HeartbeatRequest, HeartbeatResponse
from kavka.protocol.messages.k13_leave_group import (
    LeaveGroupRequest,
    LeaveGroupResponse,
    MemberIdentity,
)
from kavka.protocol.messages.k14_sync_group import (
    SyncGroupRequest,
    SyncGroupRequestAssignment,
    SyncGroupResponse,
)
from kavka.protocol.schema import Message
from kavka.protocol.topics import TopicPartition

_TYPE: Final = "consumer"
_VERSION: Final = b"\0\0"  # version prefix of assignments
_VERSION_BYTES: Final = len(_VERSION)

REJOIN_ERRORS: Final = frozenset(
    {
        ErrorCode.ILLEGAL_GENERATION,
        ErrorCode.UNKNOWN_MEMBER_ID,
        ErrorCode.REBALANCE_IN_PROGRESS,
        ErrorCode.FENCED_MEMBER_EPOCH,
        ErrorCode.STALE_MEMBER_EPOCH,
    }
)
"""Errors that are part of a normal rebalance and require the member to rejoin."""


class Membership(ABC):
    """Group member that joins, sends heartbeats, commits offsets and leaves.

    Methods raise KafkaError and BrokerUnavailable.
    """

    def __init__(self, cluster: ClusterClient, group: str, properties: ConsumerProperties) -> None:
        self._cluster = cluster
        self._group = group
        self._properties = properties
        self.topics: list[str] = []
        """The subscribed topics. A change takes effect with the next :meth:`join`."""
        self._member = ""
        self._generation = -1  # or the member epoch

    @abstractmethod
    async def join(self) -> list[TopicPartition]:
        """Join or rejoin the group, and return the assigned partitions."""

    @abstractmethod
    async def run_heartbeats(self) -> None:
        """Send heartbeats, also through outages, until the member must rejoin."""

    @abstractmethod
    async def leave(self) -> None:
        """Leave the group. A static member keeps its partitions until its session expires."""

    async def commit(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Commit the next offset to read in each partition. Raises KafkaError."""
        topics: defaultdict[str, list[OffsetCommitRequestPartition]] = defaultdict(list)
        for tp, offset in offsets.items():
            partition = OffsetCommitRequestPartition(
                partition_index=tp.partition, committed_offset=offset, committed_metadata=""
            )
            topics[tp.topic].append(partition)
        request = OffsetCommitRequest(
            group_id=self._group,
            generation_id_or_member_epoch=self._generation,
            member_id=self._member,
            group_instance_id=self._properties.instance_id,
            topics=[OffsetCommitRequestTopic(name=t, partitions=p) for t, p in topics.items()],
        )

        async def send(node: int, names: list[str]) -> Mapping[str, KafkaError | None]:
            response = await self._cluster.send(request, OffsetCommitResponse, node, min_version=2)
            for topic in response.topics:
                for each in topic.partitions:
                    raise_on_error(each.error_code)
            return {self._group: None}

        unwrap(await send_to_coordinators(self._cluster, [self._group], send), self._group)

    async def _send_to_coordinator[
        A: (
            JoinGroupResponse,
            SyncGroupResponse,
            HeartbeatResponse,
            LeaveGroupResponse,
            k68.ConsumerGroupHeartbeatResponse,
        )
    ](self, request: Message, response_type: type[A], timeout: float | None = None) -> A:
        """Send a request to the coordinator, retrying retriable errors.

        The caller must check the response for any other error code.
        """

        async def send(node: int, names: list[str]) -> Mapping[str, A | KafkaError]:
            response = await self._cluster.send(request, response_type, node, timeout=timeout)
            if response.error_code in RETRIABLE_ERRORS:
                return {self._group: error_for_code(response.error_code)}
            return {self._group: response}

        return unwrap(await send_to_coordinators(self._cluster, [self._group], send), self._group)


class ClassicMember(Membership):
    """Member that uses the classic protocol, which every Kafka version supports."""

    def __init__(self, cluster: ClusterClient, group: str, properties: ConsumerProperties) -> None:
        super().__init__(cluster, group, properties)
        self._join_seconds = max(properties.rebalance_timeout_ms / 1000 + 5, cluster.timeout)
        # The partition counts that this member has assigned as leader. It rejoins if they change.
        self._counts: dict[str, int] = {}

    async def join(self) -> list[TopicPartition]:
        while True:
            try:
                joined = await self._join()
                assignments, self._counts = [], {}
                if joined.leader == joined.member_id:
                    assignments = await self._assign(joined)
                return await self._sync(joined, [] if joined.skip_assignment else assignments)
            except KafkaError as error:
                if error.code is ErrorCode.UNKNOWN_MEMBER_ID:
                    self._member = ""
                elif error.code not in REJOIN_ERRORS:
                    raise

    async def _join(self) -> JoinGroupResponse:
        subscription = ConsumerProtocolSubscription(topics=self.topics)
        # Version 1 lists the owned partitions. librdkafka's cooperative assignor crashes its
        # process if a member has no such list.
        metadata = b"\0\1" + codec.encode(subscription, 1)
        request = JoinGroupRequest(
            group_id=self._group,
            session_timeout_ms=self._properties.session_timeout_ms,
            rebalance_timeout_ms=self._properties.rebalance_timeout_ms,
            group_instance_id=self._properties.instance_id,
            member_id=self._member,
            protocol_type=_TYPE,
            protocols=[
                JoinGroupRequestProtocol(name=name, metadata=metadata)
                for name in self._properties.assignors
            ],
        )
        response = await self._send_to_coordinator(request, JoinGroupResponse, self._join_seconds)
        if response.error_code == ErrorCode.MEMBER_ID_REQUIRED:
            self._member = request.member_id = response.member_id
            response = await self._send_to_coordinator(
                request, JoinGroupResponse, self._join_seconds
            )
        raise_on_error(response.error_code)
        self._member, self._generation = response.member_id, response.generation_id
        return response

    async def _assign(self, joined: JoinGroupResponse) -> list[SyncGroupRequestAssignment]:
        """Compute the assignments of all members, as the group leader."""
        members = {each.member_id: _subscription(each.metadata) for each in joined.members}
        subscriptions = {member: each.topics for member, each in members.items()}
        owners = {  # of two claims to a partition, the one from the later generation counts
            TopicPartition(owned.topic, index): member
            for member in sorted(members, key=lambda member: members[member].generation_id)
            for owned in members[member].owned_partitions
            for index in owned.partitions
        }
        self._counts = await self._partition_counts(
            name for topics in subscriptions.values() for name in topics
        )
        assigned = assign(joined.protocol_name or "", subscriptions, self._counts, owners)
        return [
            SyncGroupRequestAssignment(
                member_id=member,
                assignment=_VERSION
                + codec.encode(
                    ConsumerProtocolAssignment(
                        assigned_partitions=[
                            TopicPartitions(topic=t, partitions=p) for t, p in topics.items()
                        ]
                    ),
                    0,
                ),
            )
            for member, topics in assigned.items()
        ]

    async def _partition_counts(self, names: Iterable[str]) -> dict[str, int]:
        return {
            name: len(topic.partitions) if isinstance(topic, Topic) else 0
            for name, topic in (await describe_topics(self._cluster, names)).items()
        }

    async def _sync(
        self, joined: JoinGroupResponse, assignments: list[SyncGroupRequestAssignment]
    ) -> list[TopicPartition]:
        request = SyncGroupRequest(
            group_id=self._group,
            generation_id=self._generation,
            member_id=self._member,
            protocol_type=_TYPE,
            protocol_name=joined.protocol_name,
            group_instance_id=self._properties.instance_id,
            assignments=assignments,
        )
        response = await self._send_to_coordinator(request, SyncGroupResponse, self._join_seconds)
        raise_on_error(response.error_code)
        if len(response.assignment) < _VERSION_BYTES:
            return []
        own = codec.decode(ConsumerProtocolAssignment, response.assignment, 0, _VERSION_BYTES)
        return [
            TopicPartition(each.topic, index)
            for each in own.assigned_partitions
            for index in each.partitions
        ]

    async def run_heartbeats(self) -> None:
        now = asyncio.get_running_loop().time
        last_lookup = now()
        request = HeartbeatRequest(
            group_id=self._group,
            generation_id=self._generation,
            member_id=self._member,
            group_instance_id=self._properties.instance_id,
        )
        while True:
            await asyncio.sleep(self._properties.heartbeat_interval)
            with suppress_transient():
                response = await self._send_to_coordinator(request, HeartbeatResponse)
                if response.error_code in REJOIN_ERRORS:
                    return
                raise_on_error(response.error_code)
                if now() - last_lookup >= min(REFRESH_SECONDS, self._properties.metadata_max_age):
                    last_lookup = now()
                    if await self._partition_counts(self._counts) != self._counts:
                        return

    async def leave(self) -> None:
        if not self._member or self._properties.instance_id is not None:
            return
        request = LeaveGroupRequest(
            group_id=self._group,
            member_id=self._member,
            members=[MemberIdentity(member_id=self._member)],
        )
        response = await self._send_to_coordinator(request, LeaveGroupResponse)
        raise_on_error(response.error_code)


def _subscription(data: bytes) -> ConsumerProtocolSubscription:
    version = min(int.from_bytes(data[:_VERSION_BYTES]), ConsumerProtocolSubscription.MAX_VERSION)
    try:
        return codec.decode(ConsumerProtocolSubscription, data, version, _VERSION_BYTES)
    except MalformedFrame:  # some clients put a version of their own before the first layout
        return codec.decode(ConsumerProtocolSubscription, data, 0, _VERSION_BYTES)


class ConsumerMember(Membership):
    """Member that uses the consumer protocol, in which the coordinator computes the assignment."""

    def __init__(self, cluster: ClusterClient, group: str, properties: ConsumerProperties) -> None:
        super().__init__(cluster, group, properties)
        self._member, self._generation = str(uuid.uuid4()), 0
        self._target: set[tuple[bytes, int]] = set()  # topic ids and partition indexes
        self._owned: set[tuple[bytes, int]] = set()
        self._interval = 0.0

    async def join(self) -> list[TopicPartition]:
        self._owned &= self._target
        while not await self._heartbeat():
            pass
        topics = (await describe_topics(self._cluster, self.topics)).values()
        names = {each.id: each.name for each in topics if isinstance(each, Topic)}
        # A topic that is not in the metadata yet causes another join after the next heartbeat.
        self._owned = {each for each in self._target if id_text(each[0]) in names}
        return [TopicPartition(names[id_text(topic)], index) for topic, index in self._owned]

    async def run_heartbeats(self) -> None:
        while True:
            await asyncio.sleep(self._interval)
            with suppress_transient():
                if not await self._heartbeat() or self._target != self._owned:
                    return

    async def leave(self) -> None:
        self._generation = -1 if self._properties.instance_id is None else -2
        await self._heartbeat()

    async def _heartbeat(self) -> bool:
        """Send a heartbeat, and return whether the member is still in the group."""
        owned: defaultdict[bytes, list[int]] = defaultdict(list)
        for topic_id, index in self._owned:
            owned[topic_id].append(index)
        # A full request gets the whole assignment, so a lost response loses nothing.
        request = k68.ConsumerGroupHeartbeatRequest(
            group_id=self._group,
            member_id=self._member,
            member_epoch=self._generation,
            instance_id=self._properties.instance_id,
            rebalance_timeout_ms=self._properties.rebalance_timeout_ms,
            subscribed_topic_names=self.topics,
            server_assignor=self._properties.remote_assignor,
            topic_partitions=[
                k68.TopicPartitions(topic_id=t, partitions=p) for t, p in owned.items()
            ],
        )
        response = await self._send_to_coordinator(request, k68.ConsumerGroupHeartbeatResponse)
        if response.error_code in REJOIN_ERRORS:
            self._generation, self._owned, self._target = 0, set(), set()
            return False
        raise_on_error(response.error_code, response.error_message)
        self._generation = response.member_epoch
        self._interval = response.heartbeat_interval_ms / 1000
        if response.assignment is not None:
            topics = response.assignment.topic_partitions
            self._target = {(each.topic_id, index) for each in topics for index in each.partitions}
        return True
