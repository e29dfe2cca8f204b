"""A share group on three brokers while its workers and the brokers are killed.

The brokers authenticate to each other and check ACLs, so the share state requests do too.
"""

import json
import random
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from contextlib import ExitStack
from pathlib import Path

import pytest
from confluent_kafka import Producer

from kavka.protocol.messages import k90_describe_share_group_offsets as k90
from tests.cluster.kafka_cluster import Cluster
from tests.cluster.share_worker import POISON
from tests.support import secured
from tests.support.broker_process import free_port, wait_for
from tests.support.wire import WireClient
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_zookeeper]

GROUP, TOPIC = "workers", "jobs"
PARTITIONS, WORKERS, ROUNDS = 2, 8, 6
DELIVERY_LIMIT = 5
SETTINGS = {
    "zookeeper.session.timeout.ms": "4000",
    "min.insync.replicas": "2",
    "share.coordinator.state.topic.num.partitions": "3",
    "share.coordinator.state.topic.prune.interval.ms": "5000",
    "group.share.record.lock.duration.ms": "5000",
    "group.share.heartbeat.interval.ms": "500",
    "listener.security.protocol.map": "BROKERS:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT",
    "inter.broker.listener.name": "BROKERS",
    "sasl.enabled.mechanisms": "PLAIN",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "listener.name.brokers.plain.sasl.jaas.config": secured.jaas(["broker"]).replace(
        ";", f' username="broker" password="{secured.secret("broker")}";'
    ),
    "authorizer.class.name": secured.AUTHORIZER,
    "super.users": "User:broker;User:ANONYMOUS",
}


class Workers:
    """The worker processes and their logs."""

    def __init__(self, bootstrap: str, directory: Path) -> None:
        self._bootstrap = bootstrap
        self._directory = directory
        self.started = 0
        self._running = [self._start() for _ in range(WORKERS)]

    def _start(self) -> subprocess.Popen[bytes]:
        self.started += 1
        log = self._directory / f"worker-{self.started}.jsonl"
        arguments = [self._bootstrap, GROUP, TOPIC, str(self.started), str(log)]
        return subprocess.Popen([sys.executable, "-m", "tests.cluster.share_worker", *arguments])

    def replace(self, index: int) -> None:
        assert self._running[index].poll() is None
        self._running[index].kill()
        self._running[index].wait()
        self._running[index] = self._start()

    def stop(self) -> None:
        for process in self._running:
            process.kill()
            process.wait()

    def events(self, name: str) -> dict[tuple[int, int], list[tuple[float, int, str]]]:
        """Return the time, delivery count and acknowledge type of events, by record."""
        found = defaultdict(list)
        for path in self._directory.glob("worker-*.jsonl"):
            for line in path.read_text().split("\n")[:-1]:
                event, at, records = json.loads(line)
                for partition, offset, count, kind in records if event == name else ():
                    found[partition, offset].append((at, count, kind))
        return found

    def wait_for_progress(self) -> None:
        since = time.monotonic()

        def partitions() -> set[int]:
            return {p for (p, _), seen in self.events("confirmed").items() if max(seen)[0] > since}

        # Poll slowly, to leave the CPU to the workers.
        wait_for("acknowledgements", lambda: time.sleep(0.5) or len(partitions()) == PARTITIONS, 90)


def produce(bootstrap: str, stop: threading.Event, ends: list[int], poison: set) -> None:
    """Produce until ``stop`` is set, and record the end offsets and the poison records."""
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": 1, "log_level": 0})

    def stored(error, message) -> None:
        if error is None:
            ends[message.partition()] = message.offset() + 1
            if message.value() == POISON:
                poison.add((message.partition(), message.offset()))

    number = 0
    while not stop.wait(0.05):
        for _ in range(10):
            number += 1
            value = POISON if number % 101 == 0 else b"job"
            producer.produce(TOPIC, value, partition=number % PARTITIONS, on_delivery=stored)
        producer.poll(0)
    producer.flush(60)


def start_offsets(cluster: Cluster) -> list[int]:
    request = k90.DescribeShareGroupOffsetsRequest(
        groups=[k90.RequestGroup(group_id=GROUP, topics=None)]
    )
    with WireClient(cluster.coordinator(GROUP).port) as client:
        (group,) = client.call(request, k90.DescribeShareGroupOffsetsResponse, 1).groups
    found = {each.partition_index: each.start_offset for t in group.topics for each in t.partitions}
    return [found.get(index, -1) for index in range(PARTITIONS)]


def test_every_record_is_completed_once_while_workers_and_brokers_are_killed(
    zookeeper: ZooKeeper, tmp_path: Path
) -> None:
    rng = random.Random(1)
    cluster = Cluster(zookeeper, tmp_path, 0, SETTINGS)
    for broker_id in (1, 2, 3):
        listeners = f"BROKERS://127.0.0.1:{free_port()},PLAINTEXT://127.0.0.1:{free_port()}"
        cluster.add(broker_id, {"listeners": listeners})
    ends, poison, stop = [0] * PARTITIONS, set(), threading.Event()
    with ExitStack() as stack:
        stack.callback(lambda: print(cluster.logs()))
        stack.callback(cluster.stop)
        cluster.start().create(TOPIC, PARTITIONS)
        workers = Workers(cluster.bootstrap, tmp_path)
        stack.callback(workers.stop)
        wait_for("the first fetches", lambda: start_offsets(cluster) == ends, 90)
        producer = threading.Thread(target=produce, args=(cluster.bootstrap, stop, ends, poison))
        producer.start()
        stack.callback(stop.set)
        for number in range(ROUNDS):
            workers.wait_for_progress()
            for index in rng.sample(range(WORKERS), 2):
                workers.replace(index)
            workers.wait_for_progress()
            # Every broker takes its turn, and so does the leader of each partition.
            victim = cluster[number + 1] if number < 3 else cluster.leader(TOPIC, number % 2)
            victim.kill()
            cluster.wait_for_brokers({1, 2, 3} - {victim.broker_id})
            workers.wait_for_progress()
            victim.start()
            for topic in (TOPIC, "__consumer_offsets", "__share_group_state"):
                cluster.wait_for_isr(topic, 3, 60)
        stop.set()
        producer.join()
        wait_for("all records to be completed", lambda: start_offsets(cluster) == ends, 120)
    check(workers.events("delivered"), workers.events("confirmed"), ends, poison)
    assert "Traceback" not in cluster.logs()


def check(delivered: dict, confirmed: dict, ends: list[int], poison: set) -> None:
    outcomes: Counter[str] = Counter()
    for record in ((p, offset) for p in range(PARTITIONS) for offset in range(ends[p])):
        deliveries = sorted(delivered[record])
        history = (record, deliveries, confirmed[record])
        counts = [count for _, count, _ in deliveries]
        assert counts and max(counts) <= DELIVERY_LIMIT, history
        # A count repeats only if a leader died, because acquiring a record writes nothing.
        assert len(counts) - len(set(counts)) <= ROUNDS, history
        for confirmed_at, confirmed_count, kind in confirmed[record]:
            # A lower count comes from an earlier fetch that waited in a client's buffer.
            later = [count for at, count, _ in deliveries if at > confirmed_at]
            assert confirmed_count not in later, history
            assert kind == "release" or max(counts) == confirmed_count, history
        kinds = [kind for _, _, kind in confirmed[record] if kind != "release"]
        assert len(kinds) <= 1, history
        if kinds:
            outcomes[kinds[0]] += 1
        elif any(kind != "release" for _, _, kind in deliveries):
            outcomes["unconfirmed"] += 1
        elif max(counts) == DELIVERY_LIMIT:
            outcomes["at the limit"] += 1
        else:
            outcomes["last delivery lost"] += 1  # its worker or broker was killed
            assert max(counts) >= DELIVERY_LIMIT - 2, history
        outcomes["repeated counts"] += len(counts) - len(set(counts))
    print(f"{sum(ends)} records, {len(poison)} of them poison: {dict(outcomes)}")
    assert outcomes["accept"] > outcomes["reject"] > 0
    assert outcomes["at the limit"] > len(poison) / 2 > outcomes["last delivery lost"]
