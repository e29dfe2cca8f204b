"""Many consumers in a process of their own, and a producer that sends them a few records."""

import contextlib
import itertools
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final, NamedTuple

from confluent_kafka import Producer

from bench.brokers import erase, java_command
from bench.clusters import Cluster
from bench.measure import until
from bench.wire import new_topic_name

_HERE: Final = Path(__file__).parent
_DRAIN_SECONDS: Final = 180.0


class Shape(NamedTuple):
    """The consumers and what they read."""

    client: str
    topics: int
    partitions: int  # of each topic
    consumers: int  # of each topic
    max_wait_ms: int = 500  # the default of all three clients


class Turn(NamedTuple):
    """One measurement."""

    cpu: float  # the broker's, in % of a core
    latencies: list[float]  # in ms, sorted


class Audience:
    """The producer's side of running consumers, whose output is in ``latencies``."""

    def __init__(
        self, cluster: Cluster, shape: Shape, topics: list[str], latencies: IO[bytes]
    ) -> None:
        """Write a record to each partition, and wait until all consumers have them."""
        self.cluster = cluster
        self._consumers = shape.consumers
        self._latencies = latencies
        self._producer = Producer({"bootstrap.servers": cluster.bootstrap})
        targets = list(itertools.product(range(shape.partitions), topics))
        self._targets = itertools.cycle(targets)
        for _ in targets:
            self._send(time.monotonic())
        self._receive(len(targets))

    def turn(self, rate: int, seconds: float) -> Turn:
        """Send ``rate`` records per second, to each partition in turn. A lost record fails."""
        count = round(rate * seconds)
        cpu_before = self.cluster.cpu_seconds()
        began = time.monotonic()
        for number in range(count):
            due = began + number / rate
            _sleep_until(due)
            self._send(due)
        _sleep_until(began + seconds)
        latencies = self._receive(count)
        cpu = self.cluster.cpu_seconds() - cpu_before
        return Turn(100 * cpu / (time.monotonic() - began), latencies)

    def close(self) -> None:
        """Disconnect the producer."""
        self._producer.close()

    def _send(self, due: float) -> None:
        partition, topic = next(self._targets)
        self._producer.produce(topic, b"%0200d" % int(due * 1e9), partition=partition)
        self._producer.poll(0)

    def _receive(self, records: int) -> list[float]:
        lines = bytearray()

        def have_all_arrived() -> bool:
            lines.extend(self._latencies.read())
            return lines.count(b"\n") >= records * self._consumers

        until(have_all_arrived, _DRAIN_SECONDS, interval=0.01)
        return sorted(int(line) / 1e6 for line in lines.split())


@contextlib.contextmanager
def listening(cluster: Cluster, shape: Shape) -> Iterator[Audience]:
    """Provide an audience on new topics, then end its consumers and delete the topics."""
    topics = [new_topic_name() for _ in range(shape.topics)]
    for topic in topics:
        cluster.create(topic, shape.partitions)
    if shape.client == "java":
        program = java_command(str(_HERE / "Subscribers.java"))
    else:
        program = [sys.executable, "-P", str(_HERE / "subscribers.py"), shape.client]
    command = [*program, cluster.bootstrap, str(shape.max_wait_ms), *topics * shape.consumers]
    with (
        tempfile.NamedTemporaryFile(prefix="kavka-bench-") as output,
        Path(output.name).open("rb") as latencies,
        subprocess.Popen(command, stdout=output) as process,
    ):
        try:
            with contextlib.closing(Audience(cluster, shape, topics, latencies)) as audience:
                yield audience
        finally:
            process.kill()
    erase(topics, list(cluster.brokers.values()))


def _sleep_until(moment: float) -> None:
    time.sleep(max(moment - time.monotonic(), 0))
