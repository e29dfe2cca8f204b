"""Exactly-once consume-transform-produce on three brokers that are killed in turn."""

from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest
from confluent_kafka import Producer, TopicPartition

from tests.cluster.kafka_cluster import Cluster, running_cluster
from tests.support.exactly_once import TIMEOUT, assert_nothing_hangs, copy_exactly_once, read_all
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.crash, needs_zookeeper]

COUNT = 600
SETTINGS = {"connections.max.idle.ms": "3000"}


@pytest.fixture
def cluster(zookeeper: ZooKeeper, tmp_path: Path) -> Iterator[Cluster]:
    """Run three brokers that close idle connections quickly.

    When its cached coordinator is gone, librdkafka waits for a state change on any connection, even
    if none will come (confluentinc/librdkafka#5511). Idle timeouts cause one every few seconds.
    """
    with running_cluster(zookeeper, tmp_path, settings=SETTINGS) as members:
        yield members


class LeaderKiller:
    """Kills and restarts one broker at a time in a background thread.

    The victims are, in turn, the transaction coordinator, the group coordinator, the leader of the
    output topic and the controller.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._executor = ThreadPoolExecutor(max_workers=1)
        self._strikes: list[Future[None]] = []

    def strike(self) -> None:
        self._strikes.append(self._executor.submit(self._run, len(self._strikes)))

    def _run(self, turn: int) -> None:
        cluster = self._cluster
        victims = (
            lambda: cluster.coordinator("copier", transactional=True),
            lambda: cluster.coordinator("copiers"),
            lambda: cluster.leader("output"),
            cluster.controller,
        )
        victim = victims[turn % len(victims)]()
        victim.kill()
        victim.start()

    def wait(self) -> int:
        for strike in self._strikes:
            strike.result(120)
        self._executor.shutdown()
        return len(self._strikes)


@pytest.mark.long
def test_each_record_is_copied_exactly_once_while_brokers_are_killed(cluster: Cluster) -> None:
    for topic in ("input", "output"):
        cluster.create(topic, partitions=2, min_insync_replicas="2")
    plain = Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all"})
    for number in range(COUNT):
        plain.produce("input", str(number), partition=number % 2)
    assert plain.flush(TIMEOUT) == 0
    killer = LeaderKiller(cluster)
    copied = copy_exactly_once(cluster, killer, COUNT)
    assert killer.wait() >= 4
    assert copied >= COUNT
    output = [int(value) for value in read_all(cluster, "output", 2)]
    assert Counter(output) == dict.fromkeys(range(COUNT), 1)
    for parity in (0, 1):
        own = [value for value in output if value % 2 == parity]
        assert own == sorted(own), "order within a partition"
    assert_nothing_hangs(cluster, [TopicPartition("output", p) for p in (0, 1)])
