"""A driver for a single consumer group, without a coordinator."""

from collections.abc import Iterable, Mapping

import pytest

from kavka.broker.groups.consumer import records
from kavka.broker.groups.consumer.assignors import AssignableTopic
from kavka.broker.groups.consumer.group import ConsumerGroup
from kavka.broker.groups.consumer.member import (
    JOIN_EPOCH,
    NO_PARTITIONS,
    PartitionSet,
    TopicIdPartition,
)
from kavka.broker.groups.consumer.messages import Decision, HeartbeatParams, HeartbeatResult
from kavka.broker.groups.consumer.state import ConsumerGroupData
from kavka.broker.groups.model import Moment
from kavka.broker.groups.settings import ConsumerGroupSettings
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records import consumer_groups as stored

READS = frozenset({"t"})
REBALANCE_MS = 10_000


def slots(*partitions: int, topic: str = "t") -> PartitionSet:
    return frozenset(TopicIdPartition(topic_id(topic), partition) for partition in partitions)


def topic_id(name: str) -> bytes:
    return name.encode().ljust(16, b"\0")


class Driver:
    """A group with its log, and well-behaved members."""

    def __init__(self, partitions: int = 6, **settings: object) -> None:
        self.settings = ConsumerGroupSettings(**settings)  # type: ignore[arg-type]
        self.topics = {"t": AssignableTopic(topic_id("t"), partitions)}
        self.version = 1
        self.seconds = 1000.0
        self.log: list[tuple[bytes, bytes | None]] = []
        self.group = ConsumerGroup("g", self.settings, self.now)
        self.epochs: dict[str, int] = {}
        self.owned: dict[str, PartitionSet] = {}

    @property
    def now(self) -> Moment:
        return Moment(self.seconds, int(self.seconds * 1000))

    def find(self, names: frozenset[str]) -> Mapping[str, AssignableTopic]:
        return {name: topic for name, topic in self.topics.items() if name in names}

    def resize(self, partitions: int) -> None:
        self.topics["t"] = AssignableTopic(topic_id("t"), partitions)
        self.version += 1

    def send(self, beat: HeartbeatParams) -> HeartbeatResult:
        decision = self.group.heartbeat(beat, self, self.now)
        self.write(decision)
        self.group.apply_decision(decision, beat, self.now)
        return decision.reply

    def write(self, decision: Decision) -> None:
        self.log += [records.record_of("g", update) for update in decision.updates]

    def join(
        self, member_id: str, topics: Iterable[str] = READS, **more: object
    ) -> HeartbeatResult:
        beat = HeartbeatParams(
            member_id,
            JOIN_EPOCH,
            rebalance_timeout_ms=REBALANCE_MS,
            topics=frozenset(topics),
            owned=NO_PARTITIONS,
        )
        reply = self.note(self.send(beat._replace(**more)))
        assert reply.assigned is not None
        self.owned[member_id] = reply.assigned
        return reply

    def beat(
        self, member_id: str, *, owned: PartitionSet | None = None, **more: object
    ) -> HeartbeatResult:
        beat = HeartbeatParams(member_id, self.epochs[member_id], owned=owned)
        return self.note(self.send(beat._replace(**more)))

    def note(self, reply: HeartbeatResult) -> HeartbeatResult:
        self.epochs[reply.member_id] = reply.epoch
        return reply

    def follow(self, member_id: str) -> HeartbeatResult:
        """Heartbeat like a real client, which reports its owned partitions when they change."""
        reply = self.beat(member_id, owned=self.owned[member_id])
        while reply.assigned is not None and reply.assigned != self.owned[member_id]:
            self.owned[member_id] = reply.assigned
            reply = self.beat(member_id, owned=reply.assigned)
        return reply

    def settle(self) -> None:
        for _ in range(8):
            for member_id in sorted(self.group.data.members):
                self.follow(member_id)

    def assigned(self, member_id: str) -> PartitionSet:
        return self.group.data.members[member_id].assigned

    def reload(self) -> None:
        """Simulate a failover: rebuild the group from the compacted log."""
        if not self.log:
            return
        data = ConsumerGroupData()
        for key, value in dict(self.log).items():
            parsed = stored.decode_key(key)
            assert parsed is not None
            update = records.read_update(parsed, value)
            if update is not None:
                data.apply(update)
        for name in ("epoch", "target_epoch", "members", "instances", "holders"):
            assert getattr(data, name) == getattr(self.group.data, name), name
        assert {m: t for m, t in data.targets.items() if t} == {
            m: t for m, t in self.group.data.targets.items() if t
        }
        self.group = ConsumerGroup("g", self.settings, self.now, data)


def rejection(driver: Driver, beat: HeartbeatParams) -> ErrorCode:
    count = len(driver.log)
    with pytest.raises(KafkaError) as failure:
        driver.send(beat)
    assert len(driver.log) == count
    return failure.value.code
