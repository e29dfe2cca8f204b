"""The controller's in-memory view of the cluster. Only state and queries; no I/O."""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from kavka.protocol.topics import NO_LEADER, TopicPartition
from kavka.replication.controller.elections import LogEnd
from kavka.replication.znodes import Registration, StaleReplicasNode, StateNode, TopicNode

NO_STATE: Final = -1  # the version of a state znode that does not exist

Replica = tuple[int, TopicPartition]  # broker id and partition


class LiveBroker:
    """A registered broker. ``epoch`` is the zxid that created its registration."""

    __slots__ = ("epoch", "id", "registration")

    def __init__(self, broker_id: int, epoch: int, registration: Registration) -> None:
        self.id = broker_id
        self.epoch = epoch
        self.registration = registration


class ControllerPartition:
    """A partition as the controller sees it: its replicas, state and state znode version.

    During a reassignment (KIP-455), ``replicas`` lists the target replicas first, and then the
    replicas that are being removed. ``adding`` and ``removing`` list the replicas that the
    reassignment adds and removes.
    """

    __slots__ = ("adding", "has_node", "log_ends", "removing", "replicas", "state", "zk_version")

    def __init__(
        self,
        replicas: Sequence[int],
        adding: Sequence[int] = (),
        removing: Sequence[int] = (),
    ) -> None:
        self.replicas = tuple(replicas)
        self.adding = tuple(adding)
        self.removing = tuple(removing)
        self.state: StateNode | None = None  # None until the first leader is elected
        self.zk_version = NO_STATE
        self.has_node = False  # the partition's znode exists, possibly without a state znode
        self.log_ends: dict[int, tuple[int, int, LogEnd]] = {}
        """The log end (latest epoch and end offset) that each replica reported to the controller.

        Replicas report it while the partition has no leader. The dict maps a broker id to (broker
        epoch, leader epoch, log end), where the two epochs are those at the time of the report.
        """

    @property
    def leader(self) -> int:
        return self.state.leader if self.state is not None else NO_LEADER

    @property
    def isr(self) -> tuple[int, ...]:
        return self.state.isr if self.state is not None else ()

    @property
    def eligible(self) -> tuple[int, ...]:
        """The eligible leader replicas; see :mod:`kavka.replication.partitions.isr`."""
        return self.state.eligible if self.state is not None else ()

    @property
    def being_reassigned(self) -> bool:
        return bool(self.adding or self.removing)

    @property
    def origin(self) -> tuple[int, ...]:
        """The replicas from before the reassignment."""
        return tuple(replica for replica in self.replicas if replica not in self.adding)

    @property
    def target(self) -> tuple[int, ...]:
        """The replicas after the reassignment."""
        return tuple(replica for replica in self.replicas if replica not in self.removing)


class ControllerTopic:
    """A topic as the controller sees it: its id, partitions and znode version."""

    __slots__ = ("name", "node_version", "partitions", "topic_id")

    def __init__(self, name: str, topic_id: bytes, node_version: int) -> None:
        self.name = name
        self.topic_id = topic_id
        self.node_version = node_version
        self.partitions: dict[int, ControllerPartition] = {}

    @property
    def highest_leader_epoch(self) -> int:
        """The highest leader epoch of any partition, or -1 if none has had a leader."""
        states = (partition.state for partition in self.partitions.values())
        return max((state.leader_epoch for state in states if state is not None), default=-1)

    def node(self) -> TopicNode:
        """Return the body of the topic's znode."""
        partitions = self.partitions.items()
        return TopicNode(
            self.topic_id,
            {index: partition.replicas for index, partition in partitions},
            {index: partition.adding for index, partition in partitions if partition.adding},
            {index: partition.removing for index, partition in partitions if partition.removing},
        )


class ControllerContext:
    """All brokers and partitions known to the controller (Kafka's ``ControllerContext``).

    * ``machines``: the machine of each broker that this controller has seen alive.
    * ``joining``: brokers that have registered, but whose event has not had its turn.
    * ``shutting_down``: brokers in controlled shutdown, which are alive but must not be elected.
    * ``isolated``: brokers that are cut off from the others, and must not be elected either.
    * ``deleting``: topics marked for deletion.
    * ``deleted_ids``: the ids of recently deleted topics; see ``deleted_topics.py``.
    * ``failed``: replicas whose broker is alive but cannot open their log.
    * ``stale``: partitions whose old log has yet to be deleted, by broker and topic.
    * ``lost_heads``: the first offsets of replicas whose oldest segments were deleted by hand.
    """

    def __init__(self) -> None:
        self.brokers: dict[int, LiveBroker] = {}
        self.machines: dict[int, str | None] = {}
        self.joining: set[int] = set()
        self.shutting_down: set[int] = set()
        self.isolated: set[int] = set()
        self.topics: dict[str, ControllerTopic] = {}
        self.deleting: set[str] = set()
        self.deleted_ids: set[bytes] = set()
        self.failed: set[Replica] = set()
        self.stale: dict[int, dict[str, StaleReplicasNode]] = {}
        self.lost_heads: dict[Replica, int] = {}

    def is_stale(self, broker: int, partition: TopicPartition) -> bool:
        topics = self.stale.get(broker)
        node = None if topics is None else topics.get(partition.topic)
        return node is not None and partition.partition in node.partitions

    def first_leader_epoch(self, partition: TopicPartition, deleted_epoch: int = -1) -> int:
        """Return the leader epoch of a new partition, which is 0 unless it has had a namesake.

        For ``deleted_epoch``, see ``deleted_epochs.py``. The brokers of stale namesakes may still
        be running, and followers fetch by name. A higher epoch fences them.
        """
        epochs = (
            topics[partition.topic].leader_epoch
            for broker, topics in self.stale.items()
            if self.is_stale(broker, partition)
        )
        return max([deleted_epoch, *epochs]) + 1

    def is_offline(self, broker: int, partition: TopicPartition) -> bool:
        """Return whether a replica's broker is down, or its log cannot be used."""
        return (
            broker not in self.brokers
            or (broker, partition) in self.failed
            or self.is_stale(broker, partition)
        )

    def usable(self, partition: TopicPartition) -> Collection[int]:
        """Return the ids of the brokers that could lead ``partition`` if they have a replica of it.

        These are all live brokers, except those that are shutting down or isolated, and those whose
        replica of the partition is offline.
        """
        if not (self.shutting_down or self.isolated or self.failed or self.stale):
            return self.brokers
        return [
            broker
            for broker in self.brokers
            if broker not in self.shutting_down
            and broker not in self.isolated
            and not self.is_offline(broker, partition)
        ]

    def ranked(self, partition: TopicPartition, replicas: Sequence[int]) -> Sequence[int]:
        """Return ``replicas`` in the order of election: those that lack old records come last."""
        if not self.lost_heads:
            return replicas
        return sorted(replicas, key=lambda each: self.lost_heads.get((each, partition), 0))

    def successors(self, partition: TopicPartition) -> Sequence[int]:
        """Return the replicas in the order in which they should replace the leader.

        Those on the leader's machine come late, because they probably stop or fail with it.
        """
        found, machines = self.get(partition), self.machines
        replicas: Sequence[int] = found.replicas
        if (machine := machines.get(found.leader)) is not None:
            replicas = sorted(replicas, key=lambda each: machines.get(each) == machine)
        return self.ranked(partition, replicas)

    def find(self, partition: TopicPartition) -> ControllerPartition | None:
        topic = self.topics.get(partition.topic)
        return topic.partitions.get(partition.partition) if topic is not None else None

    def get(self, partition: TopicPartition) -> ControllerPartition:
        """Return a partition that is known to exist."""
        return self.topics[partition.topic].partitions[partition.partition]

    def partitions(self) -> Iterator[tuple[TopicPartition, ControllerPartition]]:
        """Yield every partition, including those of topics being deleted."""
        for topic in self.topics.values():
            for index, partition in topic.partitions.items():
                yield TopicPartition(topic.name, index), partition

    def on_broker(self, broker_id: int) -> list[TopicPartition]:
        """Return the partitions that have a replica on a broker."""
        return [tp for tp, partition in self.partitions() if broker_id in partition.replicas]

    def offline_replicas(self, partition: TopicPartition) -> list[int]:
        """Return the replicas that must not join the ISR, such as stopping followers (KIP-841)."""
        found = self.get(partition)
        return [
            replica
            for replica in found.replicas
            if self.is_offline(replica, partition)
            or (replica in self.shutting_down and replica != found.leader)
        ]

    def forget(self, topic: str) -> None:
        """Forget a topic, including its deletion mark and the record of its failed replicas."""
        self.topics.pop(topic, None)
        self.deleting.discard(topic)
        self.failed = {(broker, tp) for broker, tp in self.failed if tp.topic != topic}
