"""One broker or a cluster of any contender, behind one interface."""

import contextlib
import json
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from confluent_kafka import ElectionType, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from bench.brokers import Broker, BrokerFactory, Kafka, await_removal
from bench.measure import cpu_seconds
from bench.wire import METADATA_VERSION, Client
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from tests.support.broker_process import free_port, wait_for
from tests.support.zookeeper import is_installed, running_zookeeper

SIZE: Final = 3
NO_CONSOLE: Final = {"management.listener": ""}  # the brokers would compete for its port


class Cluster:
    """Running brokers of one contender, numbered from 1. A single broker counts as a cluster."""

    def __init__(self, brokers: Sequence[Broker]) -> None:
        self.name = brokers[0].name
        self.brokers = dict(enumerate(brokers, 1))
        self.bootstrap = ",".join(broker.bootstrap for broker in brokers)
        self.replication_factor = min(len(brokers), SIZE)

    def cpu_seconds(self) -> float:
        """Return the total CPU time of all brokers, excluding ZooKeeper."""
        return sum(cpu_seconds(broker.pid) for broker in self.brokers.values())

    def metadata(self, broker_id: int = 1) -> MetadataResponse:
        """Return one broker's metadata of all topics."""
        with Client(self.brokers[broker_id].bootstrap) as client:
            return client.call(MetadataRequest(topics=None), MetadataResponse, METADATA_VERSION)

    def controller(self) -> int:
        """Return the id of the active controller."""
        if self.name != Kafka.name:
            return self.metadata().controller_id
        # With KRaft, a Metadata response names a random broker as the controller.
        state = self.brokers[1].directory / "data/__cluster_metadata-0/quorum-state"
        return int(json.loads(state.read_text())["leaderId"])

    def create(
        self,
        topic: str,
        partitions: int,
        config: Mapping[str, str] | None = None,
        replicas: Sequence[int] = (),
    ) -> None:
        """Create a topic and wait for it. Without replication, the brokers lead it in turn."""
        if replicas:
            new = NewTopic(topic, partitions, replica_assignment=[[*replicas]] * partitions)
        elif self.replication_factor < min(len(self.brokers), 2):
            placement = [[at % len(self.brokers) + 1] for at in range(partitions)]
            new = NewTopic(topic, partitions, replica_assignment=placement)
        else:
            new = NewTopic(topic, partitions, self.replication_factor, config=dict(config or {}))
        admin = self._admin()
        admin.create_topics([new], request_timeout=280, operation_timeout=270)[topic].result()
        for broker_id in self.brokers:
            wait_for(
                f"broker {broker_id} to know {topic}",
                lambda at=broker_id: any(each.name == topic for each in self.metadata(at).topics),
            )
        self.await_records(topic, partitions, 0)

    def await_records(self, topic: str, partitions: int, count: int) -> None:
        """Wait until exactly ``count`` records are below the topic's high watermarks."""
        admin = self._admin()
        request = {TopicPartition(topic, index): OffsetSpec.latest() for index in range(partitions)}

        def are_stored() -> bool:
            with contextlib.suppress(KafkaException):  # a leader is not ready yet
                ends = admin.list_offsets(request, request_timeout=30).values()
                return sum(end.result().offset for end in ends) == count
            return False

        wait_for(f"{count} records in {topic}", are_stored)

    def await_in_sync(self) -> None:
        """Wait until every broker reports all brokers as alive and all ISRs as full."""

        def is_complete(metadata: MetadataResponse) -> bool:
            return len(metadata.brokers) == len(self.brokers) and all(
                partition.leader_id >= 0
                and len(partition.isr_nodes) == len(partition.replica_nodes)
                for topic in metadata.topics
                for partition in topic.partitions
            )

        wait_for("full ISRs", lambda: all(is_complete(self.metadata(at)) for at in self.brokers))

    def elect_preferred(self, topic: str) -> None:
        """Wait until the first replica of each of the topic's partitions leads it."""
        self.await_in_sync()
        admin = self._admin()

        def is_elected() -> bool:
            with contextlib.suppress(KafkaException):
                admin.elect_leaders(ElectionType.PREFERRED).result(60)
            (found,) = (each for each in self.metadata().topics if each.name == topic)
            return all(each.leader_id == each.replica_nodes[0] for each in found.partitions)

        wait_for("preferred leaders", is_elected)
        self.await_in_sync()

    def erase(self, *topics: str) -> None:
        """Delete topics and wait for their files to go (see :func:`bench.brokers.erase`)."""
        admin = self._admin()
        for deleted in admin.delete_topics(list(topics)).values():
            deleted.result(60)
        await_removal(topics, [broker.directory / "data" for broker in self.brokers.values()])

    def _admin(self) -> AdminClient:
        """Return a new client, which has no stale metadata and no reconnect backoff."""
        return AdminClient(
            {"bootstrap.servers": self.bootstrap, "log_level": 0, "socket.timeout.ms": 300_000}
        )


@contextlib.contextmanager
def running_cluster(
    make: BrokerFactory, size: int = SIZE, settings: Mapping[str, str] | None = None
) -> Iterator[Cluster]:
    """Run Kavka brokers with a ZooKeeper of their own, or Kafka nodes that are also controllers."""
    with contextlib.ExitStack() as stack:
        if make is Kafka:
            brokers = kafka_nodes(["127.0.0.1"] * size)
        else:
            shared = {"zookeeper.connect": stack.enter_context(_zookeeper()), **NO_CONSOLE}
            brokers = [make({**shared, "broker.id": str(at + 1)}) for at in range(size)]
            if size > SIZE:  # place the replicas as on three machines
                for at, broker in enumerate(brokers):
                    broker.settings["broker.rack"] = str(at % SIZE)
        for broker in brokers:
            stack.callback(broker.remove)
            broker.settings.update(settings or {})
            broker.prepare()
        with ThreadPoolExecutor(size) as starting:
            list(starting.map(lambda broker: broker.start(), brokers))
        cluster = Cluster(brokers)
        cluster.await_in_sync()
        yield cluster


@contextlib.contextmanager
def _zookeeper() -> Iterator[str]:
    assert is_installed(), "there is no ZooKeeper on this machine: Debian's package zookeeper"
    with (
        tempfile.TemporaryDirectory(prefix="kavka-bench-") as directory,
        running_zookeeper(Path(directory)) as zookeeper,
    ):
        yield zookeeper.chroot()


def kafka_nodes(hosts: Sequence[str]) -> list[Broker]:
    """Return the nodes of a Kafka cluster, one at each address, without starting them."""
    quorum = {number: f"{host}:{free_port()}" for number, host in enumerate(hosts, 1)}
    voters = ",".join(f"{number}@{address}" for number, address in quorum.items())
    nodes: list[Broker] = []
    for number, host in enumerate(hosts, 1):
        node = Kafka()
        node.host = host
        node.settings |= {
            "node.id": str(number),
            "controller.quorum.voters": voters,
            "listeners": f"PLAINTEXT://{node.bootstrap},CONTROLLER://{quorum[number]}",
            "advertised.listeners": f"PLAINTEXT://{node.bootstrap}",
            "offsets.topic.replication.factor": str(len(hosts)),
            "transaction.state.log.replication.factor": str(len(hosts)),
            "transaction.state.log.min.isr": str(min(len(hosts), 2)),
        }
        nodes.append(node)
    return nodes
