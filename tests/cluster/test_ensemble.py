"""Records, transactions, ACLs and moves on three ZooKeeper servers that lag, restart and fail."""

import itertools
import re
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import TopicPartition

from kavka.broker.security.acl.model import Operation, PatternType, Permission, Resource
from kavka.protocol import keys
from kavka.protocol.messages import k29_describe_acls as k29
from kavka.protocol.messages import k30_create_acls as k30
from kavka.protocol.messages import k31_delete_acls as k31
from kavka.protocol.messages import k45_alter_partition_reassignments as k45
from kavka.protocol.messages import k46_list_partition_reassignments as k46
from tests.cluster.kafka_cluster import Cluster, Member
from tests.cluster.proxy import Proxies
from tests.cluster.verifiable_writer import Writer, compare_replicas, verify_records
from tests.support import exactly_once, secured
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient
from tests.support.zookeeper import Ensemble, needs_zookeeper, running_ensemble

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_zookeeper]

RECORDS, TRANSACTIONS = "records", "transactions"
PARTITIONS = 3
BROKERS = (1, 2, 3, 4)
USUAL_TIMEOUTS = "tickTime=2000\ninitLimit=10\nsyncLimit=5\n"
LAG_SECONDS = 4  # within syncLimit, so that the follower keeps serving
OUTAGE_SECONDS = 25  # longer than a session
SETTINGS = {
    "authorizer.class.name": secured.AUTHORIZER,
    "super.users": "User:ANONYMOUS",
    "min.insync.replicas": "2",
}


class Load:
    """Clients that work in rounds, and remember what the cluster has confirmed."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.rounds: Counter[str] = Counter()
        self.committed: list[str] = []
        self.acls: set[str] = set()  # the names of the topics that have one
        self.assignment: dict[tuple[str, int], list[int]] = {}
        self._producer = exactly_once.transactional(
            cluster, "load", **{"transaction.timeout.ms": 300_000}
        )
        self._ending = threading.Event()
        self._executor = ThreadPoolExecutor()
        steps = (self._transact, self._change_acls, self._move)
        self._work = {step.__name__: self._executor.submit(self._repeat, step) for step in steps}

    def _repeat(self, step: Callable[[int], None]) -> None:
        for number in itertools.count():
            step(number)
            self.rounds[step.__name__] += 1
            if self._ending.wait(0.2):
                return

    def progress(self) -> None:
        """Wait until each client has begun and finished another round."""
        before = self.rounds.copy()

        def have_advanced() -> bool:
            for work in self._work.values():
                assert not work.done(), work.result()
            return all(self.rounds[name] > before[name] + 1 for name in self._work)

        wait_for("another round of each client", have_advanced)

    def close(self) -> None:
        self._ending.set()
        for work in self._work.values():
            work.result()
        self._executor.shutdown()

    def _transact(self, number: int) -> None:
        producer = self._producer
        producer.begin_transaction()
        values = [f"{number}-{index}" for index in range(PARTITIONS)]
        for index, value in enumerate(values):
            producer.produce(TRANSACTIONS, value, partition=index)
        is_kept = number % 5 != 0
        if is_kept and exactly_once.retried(lambda: producer.commit_transaction(30)):
            self.committed += values
        else:
            exactly_once.abort(producer)

    def _change_acls(self, number: int) -> None:
        first, second = (BROKERS[(number + each) % len(BROKERS)] for each in (0, 1))
        self.change_and_undo(f"round-{number}", self.cluster[first], self.cluster[second])

    def change_and_undo(self, name: str, first: Member, second: Member) -> None:
        """Change ACLs through one broker, and undo the changes through another."""
        gone, swept, back = (f"{name}-{kind}" for kind in ("gone", "swept", "back"))
        confirmed(first, creation(gone, swept, back))
        confirmed(first, deletion(back))
        with ThreadPoolExecutor() as executor:
            undoing = (deletion(gone), deletion(swept, Operation.ANY), creation(back))
            [*executor.map(lambda request: confirmed(second, request), undoing)]
        self.acls.add(back)

    def _move(self, number: int) -> None:
        topic = (RECORDS, TRANSACTIONS)[number % 2]
        index = number % PARTITIONS
        replicas = [BROKERS[(number // 2 + each) % len(BROKERS)] for each in range(3)]
        partition = k45.ReassignablePartition(partition_index=index, replicas=replicas)
        topics = [k45.ReassignableTopic(name=topic, partitions=[partition])]
        member = self.cluster[BROKERS[number % len(BROKERS)]]
        confirmed(member, k45.AlterPartitionReassignmentsRequest(topics=topics, timeout_ms=10_000))
        self.assignment[topic, index] = replicas
        listing = k46.ListPartitionReassignmentsRequest(topics=None)
        wait_for("the end of a move", lambda: not confirmed(member, listing).topics)


def confirmed(member: Member, request: Any) -> Any:
    """Repeat a request until its response has no error, and return that response."""
    _, response_class = keys.message_classes(request.API_KEY)
    version = 0 if request.API_KEY in (45, 46) else 1

    def attempt() -> Any:
        with suppress(OSError), WireClient(member.port, timeout=60) as client:
            response = client.call(request, response_class, version)
            if not re.search(r"error_code=[^0]", repr(response)):
                return response
        return None

    return wait_for(f"a confirmation of {request}", attempt)


def creation(*names: str) -> k30.CreateAclsRequest:
    acls = [
        k30.AclCreation(
            resource_type=Resource.TOPIC,
            resource_name=name,
            resource_pattern_type=PatternType.LITERAL,
            principal="User:ann",
            host="*",
            operation=Operation.READ,
            permission_type=Permission.ALLOW,
        )
        for name in names
    ]
    return k30.CreateAclsRequest(creations=acls)


def deletion(name: str, operation: Operation = Operation.READ) -> k31.DeleteAclsRequest:
    selection = k31.DeleteAclsFilter(
        resource_type_filter=Resource.TOPIC,
        resource_name_filter=name,
        pattern_type_filter=PatternType.LITERAL,
        principal_filter="User:ann",
        host_filter="*",
        operation=operation,
        permission_type=Permission.ALLOW,
    )
    return k31.DeleteAclsRequest(filters=[selection])


def topics_with_acls(member: Member) -> set[str]:
    request = k29.DescribeAclsRequest(
        resource_type_filter=Resource.ANY,
        resource_name_filter=None,
        pattern_type_filter=PatternType.ANY,
        principal_filter=None,
        host_filter=None,
        operation=Operation.ANY,
        permission_type=Permission.ANY,
    )
    return {each.resource_name for each in confirmed(member, request).resources}


@pytest.fixture
def site(tmp_path: Path) -> Iterator[tuple[Cluster, Ensemble, Proxies]]:
    """Run the servers and brokers. Broker 1 uses only server 1, whose links can stall."""
    links: list[Proxies] = []

    def route(number: int, ports: dict[int, int]) -> dict[int, int]:
        if number != 1:
            return ports
        links.append(stack.enter_context(closing(Proxies(ports))))
        return links[0].ports

    with ExitStack() as stack:
        ensemble = stack.enter_context(
            running_ensemble(tmp_path / "zookeeper", settings=USUAL_TIMEOUTS, route=route)
        )
        cluster = Cluster(ensemble, tmp_path, len(BROKERS), SETTINGS)
        stack.callback(cluster.stop)
        chroot = cluster.connect.partition("/")[2]
        for broker_id, server in zip((1, 2), ensemble.members, strict=False):
            cluster[broker_id].settings["zookeeper.connect"] = f"{server.address}/{chroot}"
        yield cluster.start(), ensemble, links[0]


@contextmanager
def lagging(ensemble: Ensemble, links: Proxies) -> Iterator[None]:
    """Make server 1 a follower, and stall its link from the start of the block."""
    server = ensemble.members[0]
    if server.mode() == "leader":
        server.stop()
        ensemble.leader()
        server.start()
    links.stall()
    resuming = threading.Timer(LAG_SECONDS, links.resume)
    resuming.start()
    yield
    resuming.join()


def lose_quorum(ensemble: Ensemble) -> None:
    leader = ensemble.leader()
    lost = [leader, next(each for each in ensemble.members if each is not leader)]
    for server in lost:
        server.stop()
    time.sleep(OUTAGE_SECONDS)
    for server in lost:
        server.start()


def test_what_was_confirmed_outlasts_a_lag_a_rolling_restart_and_a_lost_quorum(
    site: tuple[Cluster, Ensemble, Proxies],
) -> None:
    cluster, ensemble, links = site
    for topic in (RECORDS, TRANSACTIONS):
        cluster.create(topic, PARTITIONS)
    writer = Writer(cluster, RECORDS, PARTITIONS).start()
    with closing(Load(cluster)) as load:
        load.progress()
        for number in range(4):
            with lagging(ensemble, links):
                load.change_and_undo(f"lag-{number}", cluster[2], cluster[1])
            load.progress()
        for server in ensemble.members:
            server.stop(signal.SIGTERM)
            server.start()
            load.progress()
        lose_quorum(ensemble)
        load.progress()
        writer.progress()
    writer.stop()
    print(f"records={writer.count} longest_wait={writer.slowest:.1f} rounds={dict(load.rounds)}")

    verify_records(writer)
    partitions = [TopicPartition(TRANSACTIONS, index) for index in range(PARTITIONS)]
    exactly_once.assert_nothing_hangs(cluster, partitions)
    assert sorted(exactly_once.read_all(cluster, TRANSACTIONS, PARTITIONS)) == sorted(
        load.committed
    )
    for topic in (RECORDS, TRANSACTIONS):
        compare_replicas(cluster, topic, PARTITIONS, replicas=3)
    cluster[3].stop()
    cluster[3].start()  # it loads what is stored
    for member in cluster.running:
        assert topics_with_acls(member) == load.acls
        topics = cluster.metadata(member).topics
        for (topic, index), replicas in load.assignment.items():
            assert list(topics[topic].partitions[index].replicas) == replicas
    assert "Traceback" not in cluster.logs()
