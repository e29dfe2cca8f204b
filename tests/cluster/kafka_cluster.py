"""A cluster of Kavka broker processes on a real ZooKeeper."""

import json
import signal
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from confluent_kafka.admin import AdminClient, NewTopic
from kazoo.client import KazooClient

from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from tests.cluster.metadata import Metadata, read_metadata
from tests.support.broker_process import BrokerProcess, free_port, wait_for
from tests.support.wire import WireClient
from tests.support.zookeeper import Ensemble, ZooKeeper

# Small internal topics and short backoffs, to keep the tests fast.
SETTINGS: Mapping[str, str] = {
    # A busy machine lets short sessions expire. Fast failover removes killed brokers sooner anyway.
    "zookeeper.session.timeout.ms": "18000",
    # The default is the session timeout, and a broker that has not connected by then exits.
    "zookeeper.connection.timeout.ms": "60000",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "log.level": "INFO",
    "replica.fetch.backoff.ms": "100",
    "controlled.shutdown.retry.backoff.ms": "500",
    # Otherwise leaders would move 5 s after a controller election, in the middle of a test.
    "auto.leader.rebalance.enable": "false",
}
# For brokers whose sessions are meant to expire, and may do so at any other time too.
SHORT_SESSIONS: Mapping[str, str] = {"zookeeper.session.timeout.ms": "1500"}
# For tests that wait for no session to expire, and in which an expiry would move a leader.
LASTING_SESSIONS: Mapping[str, str] = {"zookeeper.session.timeout.ms": "60000"}


class Member(BrokerProcess):
    """One broker of a cluster."""

    def __init__(self, broker_id: int, data_dir: Path, settings: Mapping[str, str]) -> None:
        super().__init__(data_dir, {"broker.id": str(broker_id), **settings})
        self.broker_id = broker_id
        address = self.settings["listeners"].rpartition(":")[2]
        self.port = int(address)

    @property
    def running(self) -> bool:
        return self.process is not None

    def pause(self) -> None:
        assert self.process is not None
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        assert self.process is not None
        self.process.send_signal(signal.SIGCONT)


class Cluster:
    """A cluster whose brokers can be killed, stopped and started individually."""

    def __init__(
        self,
        zookeeper: ZooKeeper | Ensemble,
        directory: Path,
        size: int = 3,
        settings: Mapping[str, str] | None = None,
        racks: Sequence[str] = (),
    ) -> None:
        self.zookeeper = zookeeper
        self.directory = directory
        self.connect = zookeeper.chroot()
        self.settings = {**SETTINGS, **(settings or {}), "zookeeper.connect": self.connect}
        self.members: dict[int, Member] = {}
        for broker_id in range(1, size + 1):
            own = {"broker.rack": racks[broker_id - 1]} if racks else {}
            self.add(broker_id, own)

    def add(self, broker_id: int, settings: Mapping[str, str] | None = None) -> Member:
        """Add a broker without starting it."""
        own = {"listeners": f"PLAINTEXT://127.0.0.1:{free_port()}", **(settings or {})}
        member = Member(broker_id, self.directory / f"broker-{broker_id}", {**self.settings, **own})
        self.members[broker_id] = member
        return member

    def __getitem__(self, broker_id: int) -> Member:
        return self.members[broker_id]

    @property
    def running(self) -> list[Member]:
        return [member for member in self.members.values() if member.running]

    @property
    def bootstrap(self) -> str:
        """The addresses of all brokers, including stopped ones, which clients skip."""
        return ",".join(member.bootstrap for member in self.members.values())

    def start(self) -> "Cluster":
        """Start all brokers and wait until each of them sees all others."""
        for member in self.members.values():
            member.launch()
        for member in self.members.values():
            member.await_ready()
        self.wait_for_brokers(self.members)
        return self

    def stop(self) -> None:
        """Kill all brokers at the end of a test."""
        for member in self.running:
            member.resume()
            member.kill()

    def logs(self) -> str:
        return "\n".join(f"--- {m.broker_id}\n{m.log()}" for m in self.members.values())

    # -- inspection -------------------------------------------------------------------------

    def admin(self, members: Sequence[Member] | None = None, **settings: Any) -> AdminClient:
        target = self.running if members is None else members
        bootstrap = ",".join(member.bootstrap for member in target)
        return AdminClient({"bootstrap.servers": bootstrap, **settings})

    def metadata(self, member: Member | None = None) -> Metadata:
        """Return the metadata from ``member``, by default the first running broker."""
        target = member or self.running[0]
        return wait_for(f"metadata from {target.broker_id}", lambda: read_metadata(target.port))

    def wait_for_brokers(self, broker_ids: Any, timeout: float = 30.0) -> None:
        """Wait until every running broker reports exactly these brokers as alive."""
        expected = set(broker_ids)
        for member in self.running:
            wait_for(
                f"brokers {expected} according to {member.broker_id}\n",
                lambda member=member: set(self.metadata(member).brokers) == expected,
                timeout,
            )

    def controller(self) -> Member:
        """Wait for a running controller and return it."""

        def found() -> Member | None:
            member = self.members.get(self.metadata().controller_id)
            return member if member is not None and member.running else None

        return wait_for("a controller", found)

    def create(
        self,
        topic: str,
        partitions: int = 3,
        replicas: int = 3,
        replica_assignment: Sequence[Sequence[int]] | None = None,
        **config: str,
    ) -> None:
        """Create a topic and wait until every running broker knows all its leaders."""
        configs = {name.replace("_", "."): value for name, value in config.items()}
        if replica_assignment is None:
            new = NewTopic(topic, partitions, replicas, config=configs)
        else:
            partitions = len(replica_assignment)
            placed = [list(brokers) for brokers in replica_assignment]
            new = NewTopic(topic, partitions, replica_assignment=placed, config=configs)
        admin = self.admin()
        admin.create_topics([new], operation_timeout=50)[topic].result(60)
        self.wait_for_topic(topic, partitions)

    def wait_for_topic(self, topic: str, partitions: int) -> None:
        """Wait until every running broker knows a leader for each of the topic's partitions."""
        for member in self.running:
            wait_for(
                f"topic {topic}",
                lambda member=member: self._is_led(self.metadata(member), topic, partitions),
            )

    @staticmethod
    def _is_led(metadata: Metadata, topic: str, partitions: int) -> bool:
        known = metadata.topics.get(topic)
        return (
            known is not None
            and len(known.partitions) == partitions
            and all(partition.leader >= 0 for partition in known.partitions.values())
        )

    def leader(self, topic: str, partition: int = 0) -> Member:
        """Wait for a partition's leader and return it."""

        def led() -> Member | None:
            found = self.metadata().topics[topic].partitions[partition].leader
            return self.members.get(found)

        return wait_for(f"a leader of {topic}-{partition}", led)

    def coordinator(self, key: str, transactional: bool = False) -> Member:
        """Wait for the coordinator of a group or transactional id and return it."""

        def find() -> Member | None:
            request = FindCoordinatorRequest(key=key, key_type=int(transactional))
            with WireClient(self.running[0].port) as client:
                response = client.call(request, FindCoordinatorResponse, 1)
            return self.members.get(response.node_id)

        return wait_for(f"a coordinator of {key}", find)

    def isr(self, topic: str, partition: int = 0, member: Member | None = None) -> set[int]:
        return set(self.metadata(member).topics[topic].partitions[partition].isrs)

    def wait_for_isr(self, topic: str, size: int, timeout: float = 30.0) -> None:
        """Wait until every partition of a topic has an ISR of ``size``.

        This reads ZooKeeper, where leaders write the ISR. ISR changes are batched, and reach the
        brokers' metadata caches only some seconds later.
        """
        store = KazooClient(self.connect)
        store.start()

        def in_sync() -> bool:
            partitions = f"/brokers/topics/{topic}/partitions"
            return all(
                len(json.loads(store.get(f"{partitions}/{index}/state")[0])["isr"]) == size
                for index in store.get_children(partitions)
            )

        try:
            wait_for(f"{size} in-sync replicas of {topic}", in_sync, timeout)
        finally:
            store.stop()
            store.close()


@contextmanager
def running_cluster(
    zookeeper: ZooKeeper | Ensemble,
    directory: Path,
    size: int = 3,
    settings: Mapping[str, str] | None = None,
    racks: Sequence[str] = (),
) -> Iterator[Cluster]:
    cluster = Cluster(zookeeper, directory, size, settings, racks)
    try:
        yield cluster.start()
    except BaseException:
        print(cluster.logs())
        raise
    finally:
        cluster.stop()


def timed(action: Callable[[], object]) -> float:
    """Run ``action`` and return its duration in seconds."""
    began = time.monotonic()
    action()
    return time.monotonic() - began
