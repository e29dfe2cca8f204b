"""Sequences of the classic group protocol.

A JoinGroup blocks until all members have joined, so a rebalance runs in phases. Each phase begins
with a state that DescribeGroups shows, and other requests are drawn between the phases.
"""

from dataclasses import dataclass

from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k11_join_group as k11
from kavka.protocol.messages import k13_leave_group as k13
from kavka.protocol.messages import k14_sync_group as k14
from kavka.protocol.messages.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
    TopicPartitions,
)
from kavka.protocol.messages.k12_heartbeat import HeartbeatRequest
from kavka.protocol.messages.k15_describe_groups import DescribeGroupsRequest
from tests.differential.accepted import Situation
from tests.differential.offsets import Identity, Offsets, draw_identity
from tests.differential.pair import leaves, poll
from tests.differential.partitions import create_topics
from tests.differential.transactions import TransactionalProducer

TIMEOUT_MS = 600_000
MIN_SESSION_MS, MAX_SESSION_MS = 6000, 1_800_000


@dataclass(eq=False)
class Member:
    client: str
    version: int
    """The JoinGroup version that the member uses."""
    instance_id: str | None
    protocols: list
    id: str = ""


class ClassicGroup:
    """The members of one group, each with a connection of its own."""

    def __init__(self, pair, partitions):
        self.pair = pair
        self.offsets = Offsets(pair, partitions, self._identities)
        self.id = self.offsets.group
        self.protocol_type = pair.mostly("consumer", "connect", rate=0.2)
        self.members = []
        self.generation = 0
        self.leader = None
        self.protocol_name = None
        self._clients = 0
        self._joining = {}  # pending JoinGroup request by member
        self.probes = self.offsets.steps() | {
            self.heartbeat: 4,
            self.invalid_join: 1.5,
            self.invalid_sync: 1.5,
            self.invalid_leave: 0.7,
        }
        """The steps that start no rebalance, with their weights."""

    def _identities(self):
        return [
            Identity(each.id, self.generation, each.instance_id) for each in self.members if each.id
        ]

    def _probe(self):
        self.pair.run_steps(self.pair.pick(0, 1, 3), self.probes)

    def _draw_protocols(self):
        # All members rank the protocols alike, because Kafka breaks tied votes by hash order.
        names = self.pair.pick(["range"], ["sticky", "range"], ["range", "other"])
        topics = sorted({each.topic for each in self.pair.some(self.offsets.partitions)})
        metadata = b"\0\0" + codec.encode(ConsumerProtocolSubscription(topics=topics), 0)
        return [k11.JoinGroupRequestProtocol(name=name, metadata=metadata) for name in names]

    def _join_request(self, member):
        return k11.JoinGroupRequest(
            group_id=self.id,
            session_timeout_ms=TIMEOUT_MS,
            rebalance_timeout_ms=TIMEOUT_MS,
            member_id=member.id,
            group_instance_id=member.instance_id,
            protocol_type=self.protocol_type,
            protocols=member.protocols,
        )

    def _new_member(self, instance_id=None):
        self._clients += 1
        version = self.pair.version(k11.JoinGroupRequest, lowest=5 if instance_id else 0)
        return Member(f"c{self._clients}", version, instance_id, self._draw_protocols())

    def _state(self, side):
        response = side.call(DescribeGroupsRequest(groups=[self.id]), 5)
        return next(leaves(response, "group_state"))

    def _join(self, member):
        """Join a group that is not rebalancing, and run the rebalance if one starts."""
        pair, request = self.pair, self._join_request(member)
        pair.send(request, member.version, member.client)
        self._joining[member] = request
        if len(self.members) > 1:
            outcomes = [{"blocks": self._blocks(side, member)} for side in pair.sides]
            if pair.compare(request, member.version, *outcomes)["blocks"]:
                self._rebalance()
                return
        self._complete_joins()

    def _blocks(self, side, member):
        poll(
            lambda: side.has_response(member.client) or self._state(side) == "PreparingRebalance",
            bool,
        )
        return not side.has_response(member.client)

    def _rebalance(self):
        with self.pair.during(Situation.REBALANCE):
            self._probe()
        for member in self.members:
            if member not in self._joining:
                self._joining[member] = self._join_request(member)
                self.pair.send(self._joining[member], member.version, member.client)
        self._complete_joins()

    def _complete_joins(self):
        pair, before = self.pair, self.generation
        joining, self._joining = self._joining, {}
        for member, request in joining.items():
            response = pair.receive(request, member.version, member.client)
            assert not response["error_code"], (pair.seed, request, response)
            member.id, self.generation = response["member_id"], response["generation_id"]
            self.protocol_name = response["protocol_name"]
            if response["leader"] == member.id:
                self.leader = member
        if self.generation != before:
            self._probe()
            self._sync()

    def _sync_request(self, identity, **fields):
        return k14.SyncGroupRequest(
            group_id=self.id,
            generation_id=identity.epoch,
            member_id=identity.member_id,
            group_instance_id=identity.instance_id,
            **fields,
        )

    def _assignment(self, index):
        partition = self.offsets.partitions[index]
        assigned = TopicPartitions(topic=partition.topic, partitions=[partition.index])
        return b"\0\0" + codec.encode(ConsumerProtocolAssignment(assigned_partitions=[assigned]), 0)

    def _sync(self):
        pair, sent = self.pair, []
        assignments = [
            k14.SyncGroupRequestAssignment(member_id=each.id, assignment=self._assignment(index))
            for index, each in enumerate(pair.some(self.members))
        ]
        for member in pair.random.sample(self.members, len(self.members)):
            request = self._sync_request(
                Identity(member.id, self.generation, member.instance_id),
                protocol_type=self.protocol_type,
                protocol_name=self.protocol_name,
                assignments=assignments if member is self.leader else [],
            )
            sent.append((request, pair.version(type(request)), member.client))
            pair.send(*sent[-1])
        for each in sent:
            pair.receive(*each)

    def add_member(self):
        if len(self.members) == 3:
            return
        member = self._new_member(self.pair.pick(None, None, f"i{self._clients}"))
        if member.version >= 4 and not member.instance_id:
            response = self.pair.call(
                self._join_request(member), member.version, client=member.client
            )
            assert response["error_code"] == ErrorCode.MEMBER_ID_REQUIRED
            member.id = response["member_id"]
        self.members.append(member)
        self._join(member)

    def rejoin(self):
        """Join again with the same protocols or others, or as a restarted static member."""
        if not self.members:
            return
        member = self.pair.pick(*self.members)
        if self.pair.chance(0.5):
            member.protocols = self._draw_protocols()
        if member.instance_id and self.pair.chance(0.7):
            member.id = ""
        with self.pair.during(Situation.STATIC_MEMBER_RESTARTS, not member.id):
            self._join(member)

    def leave(self):
        pair = self.pair
        # Kafka picks the next leader by the hash order of the generated member ids.
        candidates = [
            each for each in self.members if each is not self.leader or len(self.members) < 3
        ]
        if not candidates:
            return
        member = pair.pick(*candidates)
        version = pair.version(k13.LeaveGroupRequest)
        by_instance = member.instance_id and version >= 3 and pair.chance(0.5)
        self._leave(Identity("" if by_instance else member.id, 0, member.instance_id), version)
        self.members.remove(member)
        if self.members:
            self._rebalance()

    def _leave(self, identity, version):
        member = k13.MemberIdentity(
            member_id=identity.member_id, group_instance_id=identity.instance_id
        )
        request = k13.LeaveGroupRequest(
            group_id=self.id, member_id=identity.member_id, members=[member]
        )
        self.pair.call(request, version)

    def heartbeat(self):
        identity = draw_identity(self.pair, self._identities())
        request = HeartbeatRequest(
            group_id=self.pair.mostly(self.id, "", rate=0.03),
            generation_id=identity.epoch,
            member_id=identity.member_id,
            group_instance_id=identity.instance_id,
        )
        self.pair.read(request)

    def invalid_join(self):
        pair = self.pair
        member = self._new_member()
        faults = [
            ("group_id", ""),
            ("session_timeout_ms", pair.pick(MIN_SESSION_MS - 1, MAX_SESSION_MS + 1, -1)),
            ("member_id", "stranger"),
            ("protocol_type", ""),
            ("protocols", []),
        ]
        if self.members:
            faults += [("protocol_type", "other")]
            faults += [("protocols", [k11.JoinGroupRequestProtocol(name="none")])]
        request = self._join_request(member)
        setattr(request, *pair.pick(*faults))
        if request.member_id:
            request.group_instance_id = pair.pick(None, "i0", "i1")
        self.offsets.check_rejection(request.group_id, pair.call(request, member.version))

    def invalid_sync(self):
        pair = self.pair
        right = pair.pick(*self._identities() or [Identity("stranger", 0)])
        request = self._sync_request(
            right, protocol_type=self.protocol_type, protocol_name=self.protocol_name
        )
        name, value, lowest = pair.pick(
            ("generation_id", right.epoch + pair.pick(-1, 1), 0),
            ("member_id", pair.pick("stranger", ""), 0),
            ("group_id", pair.pick("", f"{pair.prefix}none"), 0),
            ("group_instance_id", "other", 3),
            ("protocol_type", "other", 5),
            ("protocol_name", "none", 5),
        )
        setattr(request, name, value)
        pair.call(request, pair.version(type(request), lowest))

    def invalid_leave(self):
        identity = self.pair.pick(
            Identity("stranger"),
            Identity("stranger", 0, "i0"),
            Identity("", 0, "other"),
            Identity(),
        )
        self._leave(identity, self.pair.version(k13.LeaveGroupRequest))


def classic_group(pair):
    """Let members join, restart and leave, while they commit offsets in and out of transactions."""
    group = ClassicGroup(pair, create_topics(pair, (2, {}), (1, {})))
    if pair.chance(0.3):
        producer = TransactionalProducer(pair, "a", group.offsets, 0)
        producer.init()
        group.probes |= {producer.commit_offsets: 4, producer.end: 2}
    pair.run_steps(25, group.probes | {group.add_member: 5, group.rejoin: 4, group.leave: 3})
