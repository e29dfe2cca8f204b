"""A group coordinator without a broker, with the topic metadata that consumer groups need."""

from collections.abc import Callable, Mapping

from kavka.broker.groups.consumer.assignors import AssignableTopic
from kavka.broker.groups.consumer.group import ConsumerGroup
from kavka.broker.groups.consumer.member import JOIN_EPOCH, NO_PARTITIONS, TopicIdPartition
from kavka.broker.groups.consumer.messages import HeartbeatOutcome, HeartbeatParams, HeartbeatResult
from kavka.broker.groups.consumer.topics import NoTopics
from kavka.broker.groups.coordinator import GroupCoordinator
from kavka.broker.groups.settings import ConsumerGroupSettings, GroupSettings
from kavka.protocol.errors import ErrorCode
from tests.unit.broker.groups.harness import AT_ONCE, Harness, MemoryLog

TOPIC_ID = b"t" * 16
EVERYTHING = frozenset(TopicIdPartition(TOPIC_ID, partition) for partition in range(4))


class OneTopic(NoTopics):
    """Topic metadata with a single topic ``t`` of four partitions."""

    version = 1

    def find(self, names: frozenset[str]) -> Mapping[str, AssignableTopic]:
        return {"t": AssignableTopic(TOPIC_ID, 4)} if "t" in names else {}

    def name_of(self, topic_id: bytes) -> str | None:
        return "t" if topic_id == TOPIC_ID else None

    def matching(self, regex: str) -> frozenset[str]:
        return frozenset("t") if regex == "t+" else frozenset()


class ConsumerHarness(Harness):
    """A coordinator harness with topic metadata."""

    def __init__(
        self,
        log: MemoryLog | None = None,
        settings: GroupSettings = AT_ONCE,
        random_id: Callable[[], str] = lambda: "random",
        topics: object = None,
        consumer_settings: ConsumerGroupSettings | None = None,
    ) -> None:
        super().__init__(settings, log=log)
        self.groups = GroupCoordinator(
            self.settings,
            self.log,
            self.clock,
            self.timers.call_later,
            self.offload,
            lambda: 1,
            random_id,
            topics=topics or OneTopic(),
            consumer_settings=consumer_settings,
        )
        self.groups.start()
        self.groups.on_elected(0, 0)

    def beat(self, beat: HeartbeatParams, group: str = "g") -> HeartbeatOutcome | None:
        """Send a heartbeat; return the outcome, or None while it is pending."""
        outcomes: list[HeartbeatOutcome] = []
        self.groups.consumers.heartbeat(group, beat, outcomes.append)
        return outcomes[0] if outcomes else None

    def join_consumer(self, member_id: str = "a", **more: object) -> HeartbeatResult:
        beat = HeartbeatParams(
            member_id,
            JOIN_EPOCH,
            rebalance_timeout_ms=10_000,
            topics=frozenset("t"),
            owned=NO_PARTITIONS,
        )
        outcome = self.beat(beat._replace(**more))
        assert outcome is not None
        assert outcome.error is ErrorCode.NONE, outcome
        assert outcome.reply is not None
        return outcome.reply

    @property
    def group(self) -> ConsumerGroup:
        group = self.groups.registry.find("g")
        assert isinstance(group, ConsumerGroup)
        return group
