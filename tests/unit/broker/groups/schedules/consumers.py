"""Models of the Java consumer in both group protocols, which call a coordinator directly.

``step`` sends a consumer's next request, unless it waits for a response. ``owned`` holds the
partitions that it would fetch from.
"""

from typing import NamedTuple

from kavka.broker.groups.consumer.member import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    STATIC_LEAVE_EPOCH,
    TopicIdPartition,
)
from kavka.broker.groups.consumer.messages import HeartbeatParams
from kavka.broker.groups.model import JoinParams, LeavingMember, SyncParams
from kavka.protocol import codec
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
    TopicPartitions,
)
from kavka.protocol.records.consumer_protocol import (
    read_assignment,
    read_subscription,
    subscribed_topics,
    write_assignment,
)

COOPERATIVE = "cooperative-sticky"
RETRIABLE = (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE)


class Config(NamedTuple):
    """A consumer's settings. A topic's name is one letter."""

    is_classic: bool
    instance_id: str | None
    topics: str
    assignors: tuple[str, ...]
    by_regex: bool = False


def client_assignment(protocol, members, counts):
    """Return a classic leader's assignment for members given as (id, instance id, topics)."""
    members = sorted(members, key=lambda member: member[1] or member[0])
    result = {member_id: set() for member_id, _, _ in members}
    for topic, count in counts.items():
        readers = [member_id for member_id, _, topics in members if topic in topics]
        for index in range(count if readers else 0):
            at = index * len(readers) // count if protocol == "range" else index % len(readers)
            result[readers[at]].add((topic, index))
    return result


def _embedded(partitions):
    return [TopicPartitions(topic=topic, partitions=[index]) for topic, index in sorted(partitions)]


def _extracted(topics):
    return {(each.topic, index) for each in topics for index in each.partitions}


class Consumer:
    def __init__(self, world, name, config):
        self.world, self.name, self.config = world, name, config
        self.owned = set()
        self.is_waiting = False
        self.has_failed = False  # by a fatal error, so that the process has to restart

    def __repr__(self):
        return f"{self.name} {self.config} owns {sorted(self.owned)}"

    def expect(self, handle):
        """Return the callback for a response, which the network may lose."""

        def respond(result):
            self.is_waiting = False
            if self in self.world.consumers:
                self.world.note((self.name, result))
                handle(None if self.world.loses_response() else result)

        self.is_waiting = True
        return respond

    def subscribe(self, topics):
        self.config = self.config._replace(topics=topics)

    def fail(self):
        self.owned, self.has_failed = set(), True


class ClassicConsumer(Consumer):
    def __init__(self, world, name, config):
        super().__init__(world, name, config)
        self.member_id, self.generation = "", -1
        self.next = self._join
        self._joined = None
        self._watched = {}  # only the leader watches the partition counts

    def step(self):
        self.next()

    def close(self):
        if self.config.instance_id is None and self.member_id:
            self.world.groups.leave("g", [LeavingMember(self.member_id)], lambda *_: None)

    def _rejoin(self, error=ErrorCode.NONE):
        self.next = self._join
        if error in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION):
            self.owned = set()
            if error is ErrorCode.UNKNOWN_MEMBER_ID:
                self.member_id = ""
        elif error is ErrorCode.FENCED_INSTANCE_ID:
            self.fail()
        else:
            assert error in (*RETRIABLE, ErrorCode.NONE, ErrorCode.REBALANCE_IN_PROGRESS), error

    def _join(self):
        if COOPERATIVE not in self.config.assignors:
            self.owned = set()
        self._topics = self.config.topics
        self._metadata = self.world.topics.counts("tu")
        subscription = ConsumerProtocolSubscription(
            topics=list(self._topics),
            owned_partitions=_embedded(self.owned),
            generation_id=self.generation,
        )
        metadata = b"\0\3" + codec.encode(subscription, 3)
        join = JoinParams(
            member_id=self.member_id,
            instance_id=self.config.instance_id,
            client_id=self.name,
            client_host="/h",
            session_timeout_ms=30_000,
            rebalance_timeout_ms=60_000,
            protocol_type="consumer",
            protocols=tuple((name, metadata) for name in self.config.assignors),
            needs_known_id=True,
            can_skip_assignment=True,
        )
        self.world.groups.join("g", join, self.expect(self._on_join))

    def _on_join(self, result):
        if result is None:
            return
        if result.error is ErrorCode.MEMBER_ID_REQUIRED:
            self.member_id = result.member_id
        elif result.error is not ErrorCode.NONE:
            self._rejoin(result.error)
        else:
            self.member_id, self.generation = result.member_id, result.generation
            self._joined, self.next = result, self._sync
            topics = (t for each in result.members for t in subscribed_topics(each.metadata))
            self._watched = {topic: self._metadata[topic] for topic in topics}

    def _sync(self):
        joined = self._joined
        given = () if joined.skip_assignment else tuple(self._assign(joined))
        sync = SyncParams(
            self.member_id,
            self.config.instance_id,
            self.generation,
            "consumer",
            joined.protocol,
            given,
        )
        self.world.groups.sync("g", sync, self.expect(self._on_sync))

    def _assign(self, joined):
        members = [
            (m.member_id, m.instance_id, subscribed_topics(m.metadata)) for m in joined.members
        ]
        owners = {
            partition: each.member_id
            for each in joined.members
            for partition in _extracted(read_subscription(each.metadata).owned_partitions)
        }
        for member_id, target in client_assignment(joined.protocol, members, self._watched).items():
            free = [each for each in target if owners.get(each, member_id) == member_id]
            assignment = ConsumerProtocolAssignment(assigned_partitions=_embedded(free))
            yield member_id, write_assignment(assignment, 3)

    def _on_sync(self, result):
        if result is None or result.error is not ErrorCode.NONE:
            self._rejoin(ErrorCode.NONE if result is None else result.error)
            return
        assigned = _extracted(read_assignment(result.assignment).assigned_partitions)
        if any(topic not in self.config.topics for topic, _ in assigned):
            self._rejoin()
            return
        self.next = self._join if self.owned - assigned else self._heartbeat
        self.owned = assigned

    def _heartbeat(self):
        counts = self.world.topics.counts(self._watched)
        if self._topics != self.config.topics or counts != self._watched:
            self._rejoin()
            return
        identity = self.member_id, self.config.instance_id, self.generation
        if error := self.world.groups.heartbeat("g", *identity):
            self.world.note(f"{self.name} gets {error.name} for its heartbeat")
            self._rejoin(error)


class ModernConsumer(Consumer):
    """A consumer with ``group.protocol=consumer``, which sends only the fields that changed."""

    def __init__(self, world, name, config):
        super().__init__(world, name, config)
        self.member_id, self.epoch = name, JOIN_EPOCH
        self._target = set()
        self._sent = {}

    def close(self):
        instance_id = self.config.instance_id
        epoch = LEAVE_EPOCH if instance_id is None else STATIC_LEAVE_EPOCH
        beat = HeartbeatParams(self.name, epoch, instance_id)
        self.world.groups.consumers.heartbeat("g", beat, lambda _: None)

    def step(self):
        if self.world.rng.random() < 0.7:  # a revocation can take several heartbeats
            self.owned = set(self._target)
        config = self.config
        fields = {
            "rebalance_timeout_ms": 60_000,
            "topics": frozenset("" if config.by_regex else config.topics),
            "regex": f"[{config.topics}]" if config.by_regex else None,
            "assignor": next(iter(config.assignors), None),
            "owned": frozenset(TopicIdPartition(t.encode() * 16, p) for t, p in self.owned),
        }
        changed = {name: value for name, value in fields.items() if self._sent.get(name) != value}
        self._sent = fields
        beat = HeartbeatParams(self.name, self.epoch, config.instance_id, **changed)
        self.world.groups.consumers.heartbeat("g", beat, self.expect(self._on_response))

    def _on_response(self, outcome):
        if outcome is not None and outcome.reply is not None:
            self.epoch, assigned = outcome.reply.epoch, outcome.reply.assigned
            if assigned is not None:
                self._target = {(chr(each.topic_id[0]), each.partition) for each in assigned}
                if self.owned <= self._target:
                    self.owned = set(self._target)
            return
        self._sent = {}
        if outcome is None or outcome.error in RETRIABLE:
            return
        if outcome.error in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH):
            self.epoch, self.owned, self._target = JOIN_EPOCH, set(), set()
        else:
            assert outcome.error is ErrorCode.UNRELEASED_INSTANCE_ID, outcome
            self.fail()
