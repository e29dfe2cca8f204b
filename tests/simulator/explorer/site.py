"""The brokers of a schedule, and the counts of what happens to them."""

import asyncio
from collections import Counter
from collections.abc import Callable

from kavka.protocol.topics import GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC, TopicPartition
from kavka.replication import znodes
from kavka.replication.znodes import StateNode
from tests.simulator.blackouts import site
from tests.simulator.cluster import Cluster
from tests.simulator.explorer import features
from tests.simulator.explorer.schedule import Schedule
from tests.simulator.lagging_store import LaggingStore
from tests.simulator.node import Node

ROLES = ("leader", "follower", "controller", "groups", "transactions", "1", "2", "3")
_COORDINATED = {"groups": GROUP_METADATA_TOPIC, "transactions": TRANSACTION_STATE_TOPIC}


class Site(site.Site):
    """A standalone broker or a cluster, whose topics have one partition each."""

    controller = Cluster.controller

    def __init__(self, schedule: Schedule, counts: Counter[str]) -> None:
        self.shape = schedule.shape
        self.features = schedule.features
        self.counts = counts
        self.settings = (
            features.SETTINGS
            | features.SHAPES[self.shape]
            | features.settings_of(features.SITE_FEATURES, self.features)
        )
        self.directories = self.settings.get("log.dirs", "/data").split(",")
        super().__init__(1 if self.shape == features.STANDALONE else 3, 0, **self.settings)

    def power_on(self, but: Node | None = None) -> None:
        self.world.delays_completions = True
        for node in self.nodes.values():
            node.store_class = LaggingStore
        super().power_on(but)

    def write_back(self) -> None:
        """Let all dirty pages reach the disks. Errors of earlier write-backs stay unreported."""
        for node in self.nodes.values():
            for directory in node.fs._directories(node.fs.root):
                directory.sync()
            for file in node.fs._files(node.fs.root):
                file.sync()

    def has_led(self, topic: str, number: int, since: float) -> bool:
        return self.zookeeper.has_led(TopicPartition(topic, 0), number, since)

    def has_stale_leader(self, topic: str) -> bool:
        """Return whether a broker leads a topic, and has not learned of its successor."""
        return any(
            partition.is_leader and not self.has_led(topic, number, self.world.now)
            for number, node in self.nodes.items()
            if (partition := node.partition(TopicPartition(topic, 0)))
        )

    def state(self, topic: str) -> StateNode | None:
        return self.zookeeper.state(TopicPartition(topic, 0))

    def topic_id(self, topic: str) -> bytes | None:
        path = znodes.topic_path(topic)
        if self.zookeeper.tree.exists(path) is None:
            return None
        return znodes.decode_topic(path, self.zookeeper.tree.get(path)[0]).topic_id

    def replicas(self, topic: str) -> list[int]:
        return self.zookeeper.replicas(TopicPartition(topic, 0)) if self.topic_id(topic) else []

    def node(self, role: str, topic: str) -> Node:
        """Return the broker with this id or role, or else the first."""
        state = self.state(_COORDINATED.get(role, topic))
        number = leader = state and state.leader
        if role.isdecimal():
            number = int(role)
        elif role == "controller":
            number = self.controller()
        elif role == "follower":
            number = next((each for each in self.replicas(topic) if each != leader), None)
        return self.nodes.get(number, self.nodes[1])

    def watch_states(self, on_change: Callable[[], None]) -> None:
        """Call ``on_change`` whenever a leader, an ISR or a broker's readiness has changed."""

        async def watch() -> None:
            while True:
                changed = asyncio.get_running_loop().create_future()
                self.world.changes.append(changed)
                await changed
                on_change()

        self.operator.start(watch())
