"""Sequences of the consumer group protocol (KIP-848).

The uniform assignor's result depends on hashes of the generated topic ids. So members that share
topics use the range assignor, and members that use the uniform assignor share no topics.
"""

from dataclasses import dataclass, field

from kavka.protocol.messages import k37_create_partitions as k37
from kavka.protocol.messages import k68_consumer_group_heartbeat as k68
from tests.differential.accepted import Situation
from tests.differential.classic_groups import ClassicGroup
from tests.differential.offsets import Identity, Offsets
from tests.differential.partitions import Partition, await_metadata, create_topics
from tests.differential.transactions import TransactionalProducer

JOIN, LEAVE, STATIC_LEAVE = 0, -1, -2


@dataclass(eq=False)
class Member:
    id: str
    instance_id: str | None
    version: int
    topics: list
    """The topics that the member may subscribe to."""
    epoch: int = JOIN
    assigned: list = field(default_factory=list)
    owned: list = field(default_factory=list)


class ConsumerGroup:
    """The members of one group."""

    def __init__(self, pair, partitions):
        self.pair = pair
        self.offsets = Offsets(pair, partitions, self._identities)
        self.assignor = pair.mostly("range", "uniform", None, rate=0.25)
        self.topics = sorted({each.topic for each in partitions})
        self.members = []
        self._joined = 0
        await_metadata(pair)  # Kafka's coordinator learns of topics after their leaders do

    def steps(self):
        """Return the steps with their weights."""
        own = {self.join: 5, self.heartbeat: 16, self.resubscribe: 2, self.leave: 2}
        return self.offsets.steps() | own | {self.invalid_heartbeat: 3, self.add_partition: 0.4}

    def _identities(self):
        return [Identity(each.id, each.epoch, each.instance_id) for each in self.members]

    def _request(self, member, **fields):
        known = {"member_id": member.id, "member_epoch": member.epoch}
        return k68.ConsumerGroupHeartbeatRequest(group_id=self.offsets.group, **known | fields)

    def _draw_subscription(self, member):
        return self.pair.some(member.topics) + self.pair.mostly([], [f"{self.pair.prefix}none"])

    def _join_request(self, member):
        return self._request(
            member,
            member_epoch=JOIN,
            instance_id=member.instance_id,
            rack_id=self.pair.mostly(None, "rack"),
            rebalance_timeout_ms=600_000,
            subscribed_topic_names=self._draw_subscription(member),
            server_assignor=self.assignor,
            topic_partitions=[],
        )

    def _call(self, member, request):
        rejoins = request.member_epoch == JOIN and member in self.members
        with (
            self.pair.during(Situation.STATIC_MEMBER_REJOINS, rejoins),
            self.pair.during(
                Situation.PREVIOUS_MEMBER_EPOCH, JOIN < request.member_epoch < member.epoch
            ),
        ):
            response = self.pair.call(request, member.version)
        if response["error_code"]:
            return
        member.epoch = response["member_epoch"]
        if request.topic_partitions is not None:
            member.owned = request.topic_partitions
        if response["assignment"]:
            member.assigned = [
                k68.TopicPartitions(**each)
                for _, each in sorted(response["assignment"]["topic_partitions"].items())
            ]
        if member in self.members:
            self.members.remove(member)
        if member.epoch > 0:
            self.members.append(member)

    def join(self):
        """Join as a new member, as a restarted static member, or as a member that lost its
        state.
        """
        pair = self.pair
        if self.members and pair.chance(0.1):
            member = pair.pick(*self.members)
        else:
            slot = pair.random.randrange(3)
            self._joined += 1
            version = pair.version(k68.ConsumerGroupHeartbeatRequest)
            member = Member(f"m{self._joined}", pair.pick(None, f"i{slot}"), version, self.topics)
            if self.assignor != "range":
                member.instance_id, member.topics = f"i{slot % 2}", [self.topics[slot % 2]]
        self._call(member, self._join_request(member))

    def heartbeat(self):
        """Send a heartbeat that may or may not acknowledge the assignment."""
        if self.members:
            member = self.pair.pick(*self.members)
            owned = self.pair.mostly(member.assigned, None, member.owned, rate=0.3)
            self._call(member, self._request(member, topic_partitions=owned))

    def resubscribe(self):
        if self.members:
            member = self.pair.pick(*self.members)
            topics = self.pair.mostly(self._draw_subscription(member), [])
            self._call(member, self._request(member, subscribed_topic_names=topics))

    def leave(self):
        if self.members:
            member = self.pair.pick(*self.members)
            epoch = self.pair.pick(LEAVE, STATIC_LEAVE)
            self._call(
                member, self._request(member, member_epoch=epoch, instance_id=member.instance_id)
            )

    def add_partition(self):
        partitions = self.offsets.partitions
        first = partitions[0]
        count = sum(each.topic == first.topic for each in partitions)
        topic = k37.CreatePartitionsTopic(name=first.topic, count=count + 1, assignments=None)
        self.pair.call(k37.CreatePartitionsRequest(topics=[topic], timeout_ms=60_000))
        await_metadata(self.pair)
        partitions.append(Partition(first.topic, first.topic_id, count))
        self.pair.situations.append(Situation.AFTER_ADDED_PARTITION)

    def invalid_heartbeat(self):
        pair = self.pair
        version = pair.version(k68.ConsumerGroupHeartbeatRequest)
        member = pair.pick(*self.members or [Member("stranger", None, version, self.topics, 1)])
        request = self._request(member, topic_partitions=pair.pick(None, member.owned, []))
        faults = [
            ("member_epoch", pair.pick(member.epoch + 1, member.epoch - 1 or -3, -3)),
            ("member_id", pair.pick("stranger", "")),
            ("instance_id", pair.pick("", "other", "i0")),
            ("group_id", pair.pick("", " ", f"{pair.prefix}none")),
            ("rack_id", ""),
            ("server_assignor", "none"),
        ]
        if pair.chance(0.3):
            request = self._join_request(member)
            faults = [
                ("rebalance_timeout_ms", -1),
                ("subscribed_topic_names", None),
                ("topic_partitions", pair.pick(None, member.assigned or None)),
            ]
        if member.version >= 1:
            faults.append(("subscribed_topic_regex", "("))
        setattr(request, *pair.pick(*faults))
        self._call(member, request)


def consumer_group(pair):
    """Let members join, reconcile, leave and commit offsets, in and out of transactions."""
    group = ConsumerGroup(pair, create_topics(pair, (pair.pick(2, 3), {}), (1, {})))
    steps = group.steps()
    if pair.chance(0.3):
        producer = TransactionalProducer(pair, "a", group.offsets, 0)
        producer.init()
        steps |= {producer.commit_offsets: 5, producer.end: 2}
    pair.run_steps(50, steps)
    group.offsets.describe()
    if pair.chance(0.2):
        group.offsets.delete_topic()


def migration(pair):
    """Let members of the consumer protocol join a classic group, whose members stay."""
    partitions = create_topics(pair, (3, {}), (1, {}))
    classic = ClassicGroup(pair, partitions)
    pair.run_steps(3, {classic.add_member: 4, classic.leave: 1, classic.offsets.commit: 1})
    group = ConsumerGroup(pair, partitions)
    group.assignor = "range"
    group.join()
    # No member leaves: after the last one the group would rebalance as a classic one.
    steps = {group.join: 1, group.heartbeat: 4, classic.heartbeat: 3}
    pair.run_steps(15, steps | classic.offsets.steps())
