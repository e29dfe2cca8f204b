"""Compares each of the 35 ``dms_`` metrics with its expected value under a known load.

    python -m tests.cluster.known_load

Takes four minutes and needs an otherwise idle machine. The expected values come from librdkafka's
statistics, the log files and the kernel's counters. Exits with 1 if a metric is outside its
tolerance.
"""

import json
import math
import os
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from statistics import mean

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from kavka.management.metrics.names import METRICS
from kavka.protocol.messages.k00_produce import ProduceResponse
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from kavka.protocol.records.batch import Record, build_batch, iter_batches, read_header
from kavka.protocol.schema import Message
from tests.cluster.kafka_cluster import Cluster, running_cluster
from tests.cluster.verifiable_writer import log_bytes, log_directory
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.metric_series import Series, scrape
from tests.support.wire import WireClient, fetch_request, produce_request
from tests.support.zookeeper import ZooKeeper, running_zookeeper

PARTITIONS = 3
PER_SECOND = {"known": 600, "public": 200}  # messages, by topic
VALUE = os.urandom(1_000)
FIRST, LAST = 3, 47  # seconds within a minute at which the metrics are scraped
RATE, EXACT = 0.05, 0.0
LOOSE = 0.15  # tolerance for volatile metrics and those with an incomplete reference
FEW = 100  # with fewer disk reads or writes, their mean latency is not checked

Table = dict[str, tuple[float, float, float]]  # measured, expected, tolerance


class Client:
    """A producer or consumer that counts the bytes on its connections."""

    def __init__(self, kind: type, **settings: object) -> None:
        self.sent = self.received = 0
        own = {name.replace("_", "."): value for name, value in settings.items()}
        own |= {"statistics.interval.ms": 200, "stats_cb": self._on_statistics, "client.id": "load"}
        self.client = kind(own)

    def _on_statistics(self, text: str) -> None:
        statistics = json.loads(text)
        self.sent, self.received = statistics["tx_bytes"], statistics["rx_bytes"]


class Load:
    """Produces to two topics at a steady rate, one via the public listener, and consumes both."""

    def __init__(self, cluster: Cluster, public: str) -> None:
        self.writers = {
            "known": Client(Producer, bootstrap_servers=cluster.bootstrap, linger_ms=20),
            "public": Client(Producer, bootstrap_servers=public, linger_ms=20),
        }
        self.reader = Client(
            Consumer,
            bootstrap_servers=cluster.bootstrap,
            group_id="readers",
            auto_offset_reset="earliest",
            fetch_wait_max_ms=100,
        )
        self.reader.client.subscribe(list(PER_SECOND))
        self.written = dict.fromkeys(PER_SECOND, 0)
        self.read = 0
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._write), threading.Thread(target=self._read)]
        for thread in self._threads:
            thread.start()

    def bytes(self, direction: str, *topics: str) -> int:
        """Return the bytes ``sent`` or ``received`` by these topics' producers, or all clients."""
        clients = [self.writers[topic] for topic in topics] or [*self.writers.values(), self.reader]
        return sum(getattr(client, direction) for client in clients)

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()
        self.reader.client.close()

    def _write(self) -> None:
        began = time.monotonic()
        while not self._stop.wait(0.02):
            for topic, rate in PER_SECOND.items():
                writer = self.writers[topic].client
                while self.written[topic] < rate * (time.monotonic() - began):
                    writer.produce(topic, VALUE, partition=self.written[topic] % PARTITIONS)
                    self.written[topic] += 1
                writer.poll(0)
        for writer in self.writers.values():
            assert writer.client.flush(30) == 0

    def _read(self) -> None:
        while not self._stop.is_set() or self.read < sum(self.written.values()):
            self.read += len(self.reader.client.consume(1_000, 0.1))


def at_second(second: int) -> None:
    """Sleep until that second of a minute. Rates need two scrapes within the same minute."""
    time.sleep((second - time.time()) % 60)


def sums(found: list[Series]) -> Callable[..., float]:
    def total(name: str, **labels: str) -> float:
        return sum(
            value
            for series in found
            for (each, given), value in series.items()
            if each == f"dms_{name}" and labels.items() <= given
        )

    return total


class System:
    """A snapshot of the Linux kernel's counters."""

    def __init__(self, path: Path) -> None:
        times = [int(n) for n in Path("/proc/stat").read_text().split("\n")[0].split()[1:9]]
        self.busy, self.all = sum(times) - times[3] - times[4], sum(times)
        device = path.stat().st_dev
        stat = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        self.disk = [int(n) for n in stat.read_text().split()]
        lines = (line.split() for line in Path("/proc/meminfo").read_text().splitlines())
        self.memory = {line[0].rstrip(":"): int(line[1]) * 1024 for line in lines}
        self.load = os.getloadavg()[0]
        space = os.statvfs(path)
        self.full = 100 * (1 - space.f_bavail / space.f_blocks)


def connections(port: int) -> int:
    """Return the number of established connections on a port, from /proc."""
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    return sum(row[1].endswith(f":{port:04X}") and row[3] == "01" for row in rows)


def resident(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


class Snapshot:
    """A scrape of all brokers, with the reference values read at the same time."""

    def __init__(self, cluster: Cluster, load: Load) -> None:
        self.at = time.monotonic()
        self.written = dict(load.written)
        self.public_in = load.bytes("sent", "public")
        self.public_out = load.bytes("received", "public")
        self.all_in, self.all_out = load.bytes("sent"), load.bytes("received")
        self.system = System(cluster.directory)
        self.series = [scrape(Browser(member.console)) for member in cluster.running]


def under_load(zookeeper: ZooKeeper, directory: Path, size: int) -> Table:
    """Compare the metrics of ``size`` brokers during and after the load."""
    settings = {"management.listener": "127.0.0.1:0", "offsets.topic.replication.factor": str(size)}
    cluster = Cluster(zookeeper, directory, 0, settings)
    public = [free_port() for _ in range(size)]
    for number, port in enumerate(public, 1):
        listeners = f"PLAINTEXT://127.0.0.1:{free_port()},PUBLIC_PLAIN://127.0.0.1:{port}"
        protocols = "PLAINTEXT:PLAINTEXT,PUBLIC_PLAIN:PLAINTEXT"
        own = {"listeners": listeners, "listener.security.protocol.map": protocols}
        cluster.add(number, own)
    try:
        cluster.start()
        for topic in PER_SECOND:
            cluster.create(topic, PARTITIONS, replicas=size)
        load = Load(cluster, ",".join(f"127.0.0.1:{port}" for port in public))
        at_second(FIRST)
        before = Snapshot(cluster, load)
        at_second(LAST)
        now = Snapshot(cluster, load)
        open_now = sum(
            connections(port)
            for member in cluster.running
            for port in (member.port, public[member.broker_id - 1])
        )
        memory = sum(resident(member.pid) for member in cluster.running)
        load.stop()
        found = rates(cluster, before, now, size)
        found["broker_connections"] = (sums(now.series)("broker_connections"), open_now, 0.1)
        total = now.system.memory["MemTotal"]
        heap = sums(now.series)("broker_heap_usage")
        found["broker_heap_usage"] = (heap, 100 * memory / total, RATE)
        return found | counts(cluster, load, size)
    finally:
        cluster.stop()


def rates(cluster: Cluster, before: Snapshot, now: Snapshot, size: int) -> Table:
    """Compare the rates and usage metrics between two snapshots."""
    seconds = now.at - before.at
    metric = sums(now.series)
    messages = {
        topic: (now.written[topic] - before.written[topic]) / seconds for topic in PER_SECOND
    }
    traffic = {topic: messages[topic] * bytes_each(cluster, topic) for topic in PER_SECOND}
    found = {}
    for topic in PER_SECOND:
        found[f"topic_messages_in_rate {topic}"] = (
            metric("topic_messages_in_rate", topic=topic),
            messages[topic],
            RATE,
        )
        for direction in ("in", "out"):
            name = f"topic_bytes_{direction}_rate"
            found[f"{name} {topic}"] = (metric(name, topic=topic), traffic[topic], RATE)
    everything = sum(traffic.values())
    copies = (size - 1) * everything
    old, new = before.system, now.system
    disk = [b - a for a, b in zip(old.disk, new.disk, strict=True)]
    for name, expected, off in (
        ("broker_messages_in_rate", sum(messages.values()), RATE),
        ("broker_bytes_in_rate", everything, RATE),
        ("broker_bytes_out_rate", everything, RATE),
        ("broker_public_bytes_in_rate", (now.public_in - before.public_in) / seconds, RATE),
        ("broker_public_bytes_out_rate", (now.public_out - before.public_out) / seconds, RATE),
        ("broker_total_bytes_in_rate", (now.all_in - before.all_in) / seconds, LOOSE),
        ("broker_total_bytes_out_rate", (now.all_out - before.all_out) / seconds + copies, RATE),
        ("broker_cpu_usage", size * 100 * (new.busy - old.busy) / (new.all - old.all), LOOSE),
        ("broker_cpu_core_load", size * new.load / (os.cpu_count() or 1), RATE),
        ("broker_memory_usage",
         size * 100 * (1 - new.memory["MemAvailable"] / new.memory["MemTotal"]), RATE),
        ("broker_disk_usage", size * new.full, RATE),
        ("broker_disk_write_await", *mean_io_latency(disk[4], disk[7], size)),
        ("broker_disk_read_await", *mean_io_latency(disk[0], disk[3], size)),
    ):  # fmt: skip
        found[name] = (metric(name), expected, off)
    return found


def mean_io_latency(count: int, milliseconds: int, size: int) -> tuple[float, float]:
    """Return the mean I/O latency summed over ``size`` brokers, and its tolerance."""
    return size * milliseconds / (count or 1), LOOSE if count > FEW else math.inf


def bytes_each(cluster: Cluster, topic: str) -> float:
    """Return the mean size of a record, including its share of the batch overhead."""
    size = records = 0
    for index in range(PARTITIONS):
        directory = log_directory(cluster.leader(topic, index), topic, index)
        assert directory is not None
        data = log_bytes(directory)
        size += len(data)
        records += sum(read_header(data, at).records_count for at, _, _ in iter_batches(data))
    return size / records


def counts(cluster: Cluster, load: Load, size: int) -> Table:
    """Compare the metrics that must be exact once the load has stopped."""
    behind = {("known", 0): 5, ("known", 1): 17, ("public", 2): 1}
    ends = {
        (topic, index): -(-(load.written[topic] - index) // PARTITIONS)
        for topic in PER_SECOND
        for index in range(PARTITIONS)
    }
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "behind"})
    partitions = [TopicPartition(*key, ends[key] - left) for key, left in behind.items()]
    wait_for("the commit", lambda: _commits(consumer, partitions))
    consumer.close()
    time.sleep(11)  # metrics may be ten seconds old
    metric = sums([scrape(Browser(member.console)) for member in cluster.running])
    committed = {key: ends[key] - left for key, left in behind.items()}
    group = {"group": "behind"}
    found: Table = {
        "current_topics": (metric("current_topics"), len(PER_SECOND), EXACT),
        "current_partitions": (metric("current_partitions"), 2 * PARTITIONS, EXACT),
        "broker_alive": (metric("broker_alive"), size, EXACT),
        "group_msgs": (metric("group_msgs"), sum(behind.values()), EXACT),
        "consumer_messages_remained": (
            metric("consumer_messages_remained", **group),
            sum(behind.values()),
            EXACT,
        ),
        "consumer_messages_consumed": (
            metric("consumer_messages_consumed", **group),
            sum(committed.values()),
            EXACT,
        ),
    }
    for topic in PER_SECOND:
        labels = {"topic": topic, **group}
        left = sum(n for (name, _), n in behind.items() if name == topic)
        done = sum(n for (name, _), n in committed.items() if name == topic)
        found[f"topic_messages {topic}"] = (
            metric("topic_messages", topic=topic),
            load.written[topic],
            EXACT,
        )
        found[f"topic_messages_remained {topic}"] = (
            metric("topic_messages_remained", **labels),
            left,
            EXACT,
        )
        found[f"topic_messages_consumed {topic}"] = (
            metric("topic_messages_consumed", **labels),
            done,
            EXACT,
        )
        size_there = sum(
            len(log_bytes(log_directory(cluster.leader(topic, i), topic, i)))
            for i in range(PARTITIONS)
        )
        found[f"topic_data_size {topic}"] = (
            metric("topic_data_size", topic=topic),
            size_there,
            EXACT,
        )
    for (topic, index), left in behind.items():
        labels = {"topic": topic, "partition": str(index)}
        key = f"{topic}-{index}"
        for name, expected in (
            ("partition_messages", ends[topic, index]),
            ("produced_messages", ends[topic, index]),
        ):
            found[f"{name} {key}"] = (metric(name, **labels), expected, EXACT)
        for name, expected in (
            ("messages_remained", left),
            ("messages_consumed", committed[topic, index]),
        ):
            found[f"{name} {key}"] = (metric(name, **labels, **group), expected, EXACT)
    on_disk = sum(
        len(log_bytes(path.parent))
        for member in cluster.running
        for path in member.data_dir.glob("*/00000000000000000000.log")
    )
    found["broker_data_size"] = (metric("broker_data_size"), on_disk, EXACT)
    return found


def _commits(consumer: Consumer, partitions: list[TopicPartition]) -> bool:
    try:
        consumer.commit(offsets=partitions, asynchronous=False)
    except KafkaException:
        return False  # the consumer has not found its coordinator yet
    return True


def means(zookeeper: ZooKeeper, directory: Path) -> Table:
    """Compare the mean request latencies with those measured by a client."""
    settings = {"management.listener": "127.0.0.1:0", "log.flush.interval.messages": "1"}
    with running_cluster(zookeeper, directory, 1, settings) as cluster:
        cluster.create("timed", 1, replicas=1)
        cluster.create("idle", 1, replicas=1)
        (member,) = cluster.running
        browser = Browser(member.console)
        at_second(FIRST)
        scrape(browser)
        times: dict[str, list[float]] = {"nothing": [], "produce": [], "fetch": []}
        records = build_batch([Record(0, int(time.time() * 1000), None, VALUE)], base_offset=0)

        def measure(what: str, request: Message, response_class: type[Message]) -> None:
            with WireClient(member.port) as client:
                while time.time() % 60 < LAST - 2:
                    began = time.monotonic()
                    assert client.call(request, response_class, 11) is not None
                    times[what].append(time.monotonic() - began)

        with WireClient(member.port) as client:  # baseline: client and network overhead
            for _ in range(1_000):
                began = time.monotonic()
                client.call(ApiVersionsRequest(), ApiVersionsResponse, 2)
                times["nothing"].append(time.monotonic() - began)
        fetch = fetch_request("idle", 0, max_wait_ms=300)
        threads = [
            threading.Thread(target=measure, args=each)
            for each in (
                ("produce", produce_request("timed", bytes(records)), ProduceResponse),
                ("fetch", fetch, FetchResponse),
            )
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        at_second(LAST)
        metric = sums([scrape(browser)])
        return {
            f"broker_{what}_mean": (
                metric(f"broker_{what}_mean"),
                1000 * (mean(taken) - mean(times["nothing"])),
                LOOSE,
            )
            for what, taken in times.items()
            if what != "nothing"
        }


def print_table(title: str, table: Table) -> bool:
    """Print a table, and return whether all metrics are within their tolerance."""
    print(f"\n{title}\n{'metric':45}{'measured':>16}{'expected':>16}{'off by':>9}")
    passed = True
    for name, (measured, expected, off) in sorted(table.items()):
        share = abs(measured - expected) / (expected or 1)
        mark = "" if share <= off else "  <-- outside the tolerance"
        passed = passed and share <= off
        print(f"{name:45}{measured:16.2f}{expected:16.2f}{share:9.1%}{mark}")
    return passed


def main() -> int:
    directory = Path(tempfile.mkdtemp(prefix="kavka-known-load-"))
    for name in ("one", "three", "means"):
        (directory / name).mkdir()
    with running_zookeeper(directory / "zookeeper") as zookeeper:
        tables = {
            "One broker": under_load(zookeeper, directory / "one", 1),
            "Three brokers, summed up": under_load(zookeeper, directory / "three", 3),
            "Request latencies": means(zookeeper, directory / "means"),
        }
    seen = {name.partition(" ")[0] for table in tables.values() for name in table}
    assert seen == set(METRICS), seen ^ set(METRICS)
    verdicts = [print_table(title, table) for title, table in tables.items()]
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
