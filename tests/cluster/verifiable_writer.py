"""A continuous producer that records acknowledgements, and checks of the resulting logs."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from kavka.protocol.records.batch import iter_batches, iter_records, read_header
from tests.cluster.kafka_cluster import Cluster, Member
from tests.support.broker_process import wait_for


class Writer:
    """An idempotent acks=all producer thread that writes 0, 1, 2, … to each partition.

    ``rate`` is the total number of records per second, and ``size`` the minimum value size in
    bytes. ``slowest`` is the longest gap between two acknowledgements, in seconds.
    """

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        partitions: int = 3,
        rate: int = 300,
        size: int = 1,
        **settings: object,
    ) -> None:
        self.cluster = cluster
        self.topic = topic
        self.partitions = partitions
        self.acknowledged: dict[int, set[int]] = {index: set() for index in range(partitions)}
        self.failed: list[KafkaError] = []
        self.slowest = 0.0
        self._rate = rate
        self._size = size
        self._number = 0  # the value that is being written
        self._last = time.monotonic()
        self._stop = threading.Event()
        self._paused = threading.Event()
        self._drained = threading.Event()
        self._producer = Producer(
            {
                "bootstrap.servers": cluster.bootstrap,
                "enable.idempotence": True,
                "linger.ms": 50,  # the brokers' CPU time depends on the number of batches
                "message.timeout.ms": 120_000,
                "retry.backoff.ms": 50,
                "reconnect.backoff.ms": 20,
                "reconnect.backoff.max.ms": 200,
                "topic.metadata.refresh.fast.interval.ms": 50,
                "socket.timeout.ms": 5_000,
                **{name.replace("_", "."): value for name, value in settings.items()},
            }
        )
        self._thread = threading.Thread(target=self._write, daemon=True)

    @property
    def count(self) -> int:
        """The number of records acknowledged so far."""
        return sum(map(len, self.acknowledged.values()))

    def start(self) -> "Writer":
        self._thread.start()
        wait_for("the first acknowledged records", lambda: self.count > 100)
        self.slowest = 0.0
        return self

    def progress(self, timeout: float = 30.0) -> float:
        """Wait until every partition acknowledges a new record, and return the seconds it took."""
        unsent = self._number + 1
        began = time.monotonic()
        wait_for(
            "progress in every partition",
            lambda: all(unsent in seen for seen in self.acknowledged.values()),
            timeout,
        )
        return time.monotonic() - began

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Wait until everything is acknowledged, and write nothing during the block."""
        self._drained.clear()
        self._paused.set()
        try:
            wait_for("all acknowledgements", self._drained.is_set, 90)
            yield
        finally:
            self._paused.clear()

    def stop(self) -> None:
        """Stop producing and wait until all records are acknowledged."""
        self._stop.set()
        self._thread.join()
        assert self._producer.flush(120) == 0, "records are not delivered"
        assert not self.failed, self.failed[:3]

    def _write(self) -> None:
        began = time.monotonic()
        while not self._stop.is_set():
            if self._paused.is_set():
                self._producer.poll(0.05)
                if not len(self._producer):
                    self._drained.set()
                continue
            for index in range(self.partitions):
                self._produce(index, self._number)
            self._number += 1
            self._producer.poll(0)
            ahead = self._number * self.partitions / self._rate - (time.monotonic() - began)
            if ahead > 0:
                self._stop.wait(ahead)

    def _produce(self, index: int, number: int) -> None:
        def on_delivery(error: KafkaError | None, _: object) -> None:
            if error is not None:
                self.failed.append(error)
                return
            now = time.monotonic()
            self.slowest = max(self.slowest, now - self._last)
            self._last = now
            self.acknowledged[index].add(number)

        while not self._stop.is_set():
            try:
                value = f"{number:0{self._size}}".encode()
                self._producer.produce(self.topic, value, partition=index, on_delivery=on_delivery)
            except BufferError:  # the producer's queue is full
                self._producer.poll(0.05)
            else:
                return


def verify_records(writer: Writer) -> int:
    """Assert that every acknowledged record is stored once and in order.

    Duplicates that librdkafka itself causes are tolerated. Return their number.
    """
    twice = 0
    consumer = Consumer(
        {
            "bootstrap.servers": writer.cluster.bootstrap,
            "group.id": "verifier",
            "enable.auto.commit": False,
            "auto.offset.reset": "error",
        }
    )
    for index in range(writer.partitions):
        target = TopicPartition(writer.topic, index, 0)
        low, high = wait_for("the ends of a partition", lambda t=target: _ends(consumer, t))
        assert low == 0
        consumer.assign([target])
        seen: list[int] = []

        def more(seen: list[int] = seen, high: int = high) -> bool:
            seen.extend(int(m.value()) for m in consumer.consume(10_000, 0.2) if m.error() is None)
            return len(seen) >= high

        wait_for(f"{high} records of partition {index}", more, 60)
        if seen != sorted(set(seen)):
            twice += sent_under_two_epochs(writer, index)
        lost = writer.acknowledged[index] - set(seen)
        assert not lost, f"partition {index}: lost {len(lost)}, the first is {min(lost)}"
    consumer.close()
    return twice


def sent_under_two_epochs(writer: Writer, index: int) -> int:
    """Return how many records of a partition the producer resent after an epoch bump.

    When a response leaves librdkafka in doubt (an out-of-order sequence after a failed request), it
    bumps the epoch and resends all unacknowledged records of all partitions (librdkafka issue
    4953). No broker can detect these duplicates. Within one epoch, duplicates are an error.
    """
    directory = log_directory(writer.cluster.leader(writer.topic, index), writer.topic, index)
    assert directory is not None
    data = log_bytes(directory)
    epoch = last = newest = -1
    repeated = 0
    for position, _, _ in iter_batches(data):
        header = read_header(data, position)
        assert header.producer_epoch >= epoch, f"partition {index}: an old epoch wrote again"
        if header.producer_epoch > epoch:
            epoch, last = header.producer_epoch, -1
        for record in iter_records(data, position, header, 1 << 24):
            number = int(record.value or b"")
            assert number > last, f"partition {index}: repeated or out of order"
            last = number
            repeated += number <= newest
            newest = max(newest, number)
    return repeated


def _ends(consumer: Consumer, target: TopicPartition) -> tuple[int, int] | None:
    try:
        return consumer.get_watermark_offsets(target, timeout=5)
    except KafkaException:
        return None  # leadership may still be moving back to the preferred replica


def compare_replicas(
    cluster: Cluster, topic: str, partitions: int = 3, replicas: int | None = None
) -> int:
    """Wait until all replicas of a topic are in sync and byte-identical, and return the size.

    ``replicas`` defaults to one per broker.
    """
    replicas = replicas or len(cluster.members)
    cluster.wait_for_isr(topic, replicas, 60)
    total = 0
    for index in range(partitions):

        def copies(index: int = index) -> list[bytes]:
            found = (log_directory(member, topic, index) for member in cluster.members.values())
            return [log_bytes(directory) for directory in found if directory is not None]

        def equal() -> bool:
            found = copies()
            return len(found) == replicas and len(set(found)) == 1

        wait_for(f"equal copies of {topic}-{index}", equal)
        total += len(copies()[0])
    return total


def log_directory(member: Member, topic: str, index: int) -> Path | None:
    """Return a partition's directory in any of a broker's log directories, or None."""
    name = f"{topic}-{index}"
    found = [*member.data_dir.glob(name), *member.data_dir.glob(f"*/{name}")]
    assert len(found) <= 1, found
    return found[0] if found else None


def log_bytes(directory: Path) -> bytes:
    """Return the batches of a log, without the preallocated space after the last one."""
    found = b""
    for path in sorted(directory.glob("*.log")):
        data = path.read_bytes()
        end = 0
        for position, size, _ in iter_batches(data.rstrip(b"\0") + bytes(16)):
            assert read_header(memoryview(data), position).size == size
            end = position + size
        found += data[:end]
    return found
