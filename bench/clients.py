"""Real clients under a load: a producer, and a consumer group that reads at the same time.

Every record carries its number and the time when it was due. Latency counts from that time, so a
stall affects every record that it delays (no coordinated omission).
"""

import contextlib
import itertools
import json
import random
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from struct import Struct
from typing import Any, Final, NamedTuple, Protocol

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer

from bench.brokers import java_command

KEYS: Final = 10_000
TICK: Final = 0.001  # seconds
DRAIN_SECONDS: Final = 60.0
# librdkafka sends a request per partition and does not merge them when a broker falls behind, so a
# longer backlog would take many times the length of a turn to drain.
MAX_IN_FLIGHT: Final = 4_000  # records
_HEADER: Final = Struct(">di")  # due time, record number


class Load(NamedTuple):
    """The load that a producer sends. Clients have default settings, apart from ``producer``."""

    partitions: int
    size: int  # of a value, in bytes
    rate: int = 0  # records per second; 0 is as fast as possible
    keyed: bool = True
    consumed: bool = True
    producer: Mapping[str, str] = {}
    producers: int = 1  # they take turns; several only with Java, and without transactions
    transaction_ms: int = 0  # how often the producer commits a transaction; 0 for no transactions
    varied: bool = False  # keys and values vary in size, and some records have headers; only Java
    json: bool = False  # values are JSON text instead of half noise, half zeros; only Java
    streamed: bool = False  # the records reach the consumer through a Kafka Streams application

    @property
    def has_transactions(self) -> bool:
        """Whether the producer or the Streams application writes in transactions."""
        return self.streamed or self.transaction_ms > 0


def streams_topics(topic: str) -> tuple[str, str]:
    """Return the output and the changelog of the Streams application that reads ``topic``."""
    return f"{topic}-output", f"{topic}-streams-latest-changelog"


class Outcome(NamedTuple):
    """The results of a session from its start to its finish. Times are in seconds."""

    records: int
    missing: int  # records that the consumer did not receive
    sending: float  # until the producer was stopped
    seconds: float  # until the last record had arrived
    p99: float = 0.0  # end to end
    slowest: float = 0.0  # end to end
    slowest_ack: float = 0.0


class Session(Protocol):
    """Connected clients of one topic, which can send the load any number of times.

    Opening a session writes one record to each partition.
    """

    def start(self) -> None:
        """Start sending in the background."""

    def finish(self) -> Outcome:
        """Stop sending and wait for the records in flight."""

    def close(self) -> None:
        """Disconnect."""


def send_for(session: Session, seconds: float) -> Outcome:
    """Send the load for some time, and check that the consumer received every record."""
    session.start()
    time.sleep(seconds)  # the duration of the load
    return checked(session.finish())


def checked(outcome: Outcome) -> Outcome:
    """Return the outcome, or fail if records were lost."""
    assert not outcome.missing, f"{outcome.missing} of {outcome.records} records did not arrive"
    return outcome


def _consumer_settings(topic: str, connection: Mapping[str, str]) -> dict[str, str]:
    return {**connection, "group.id": topic, "auto.offset.reset": "earliest"}


class Jvm:
    """The process that runs all Java sessions (``Clients.java``)."""

    def __init__(self, process: subprocess.Popen[str], log: Path) -> None:
        self.pid = process.pid
        self._process = process
        self._log = log

    def call(self, *fields: str) -> dict[str, Any]:
        """Send a command and return its response."""
        assert self._process.stdin is not None and self._process.stdout is not None
        print(*fields, sep="\t", file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        assert line, f"the Java clients failed:\n{self._log.read_text()[-4000:]}"
        response: dict[str, Any] = json.loads(line)
        return response


@contextlib.contextmanager
def java_clients() -> Iterator[Jvm]:
    """Run the JVM for Java sessions. It compiles its source file, which needs a JDK."""
    command = java_command(str(Path(__file__).with_name("Clients.java")), with_streams=True)
    pipe = subprocess.PIPE
    with (
        tempfile.NamedTemporaryFile(prefix="kavka-bench-") as log,
        subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, text=True) as process,
    ):
        try:
            yield Jvm(process, Path(log.name))
        finally:
            process.kill()


class JavaSession:
    """A session of Kafka's Java clients."""

    _numbers = itertools.count()

    def __init__(self, jvm: Jvm, topic: str, load: Load, connection: Mapping[str, str]) -> None:
        self._jvm = jvm
        self._name = str(next(self._numbers))
        sections: dict[str, dict[str, object]] = {
            "load": {
                "topic": topic,
                "size": load.size,
                "rate": load.rate,
                "keyed": load.keyed,
                "varied": load.varied,
                "json": load.json,
                "producers": load.producers,
            },
            "producer": {**connection, **load.producer},
            "consumer": {**_consumer_settings(topic, connection)} if load.consumed else {},
        }
        if load.has_transactions:
            sections["consumer"]["isolation.level"] = "read_committed"
        if load.transaction_ms:
            sections["load"]["transaction.ms"] = load.transaction_ms
            sections["producer"]["transactional.id"] = topic
        if load.streamed:
            sections["load"]["output"], _ = streams_topics(topic)
            sections["streams"] = {
                **connection,
                "application.id": f"{topic}-streams",
                "processing.guarantee": "exactly_once_v2",
            }
        arguments = (
            f"{section}.{key}={value}"
            for section, values in sections.items()
            for key, value in values.items()
        )
        jvm.call("open", self._name, *arguments)

    def start(self) -> None:
        self._jvm.call("start", self._name)

    def finish(self) -> Outcome:
        return Outcome(**self._jvm.call("finish", self._name))

    def close(self) -> None:
        self._jvm.call("close", self._name)


class LibrdkafkaSession:
    """A session of librdkafka, for keyed and consumed loads with a fixed rate.

    One thread drives both clients. With two, waiting for the GIL would count as latency.
    """

    def __init__(self, topic: str, load: Load, connection: Mapping[str, str]) -> None:
        assert load.rate and load.keyed and load.consumed and not load.has_transactions
        self._topic = topic
        self._rate = load.rate
        self._padding = random.Random(1).randbytes(load.size - _HEADER.size)
        self._next = 0
        self._in_flight: set[int] = set()
        self._latencies: list[float] = []
        self._slowest_ack = 0.0
        self._sending = False
        self._thread = ThreadPoolExecutor(1)
        self._outcome: Future[Outcome] = Future()
        quiet = {**connection, "log_level": "0"}
        self._producer = Producer({**quiet, **load.producer, "on_delivery": self._delivered})
        self._consumer = Consumer(_consumer_settings(topic, quiet))
        self._consumer.subscribe([topic])
        for partition in range(load.partitions):
            self._send(time.monotonic(), partition)
        self._drain()

    def start(self) -> None:
        self._sending = True
        self._outcome = self._thread.submit(self._run)

    def finish(self) -> Outcome:
        self._sending = False
        return self._outcome.result()

    def close(self) -> None:
        self._sending = False
        self._thread.shutdown()
        self._consumer.close()
        self._producer.close()

    def _run(self) -> Outcome:
        self._latencies, self._slowest_ack = [], 0.0
        first, began = self._next, time.monotonic()
        while self._sending:
            now = time.monotonic()
            while (due := began + (self._next - first) / self._rate) <= now:
                if len(self._in_flight) >= MAX_IN_FLIGHT:
                    break
                self._send(due)
            self._poll()
        sending = time.monotonic() - began
        self._drain()
        seconds = time.monotonic() - began
        latencies = sorted(self._latencies) or [0.0]
        return Outcome(
            records=self._next - first,
            missing=len(self._in_flight),
            sending=sending,
            seconds=seconds,
            p99=latencies[len(latencies) * 99 // 100],
            slowest=latencies[-1],
            slowest_ack=self._slowest_ack,
        )

    def _send(self, due: float, partition: int = -1) -> None:
        value = _HEADER.pack(due, self._next) + self._padding
        self._producer.produce(self._topic, value, b"key-%d" % (self._next % KEYS), partition)
        self._in_flight.add(self._next)
        self._next += 1

    def _delivered(self, error: KafkaError | None, message: Message) -> None:
        if error is not None:
            raise KafkaException(error)
        self._slowest_ack = max(self._slowest_ack, message.latency() or 0.0)

    def _poll(self) -> None:
        self._producer.poll(0)
        messages = self._consumer.consume(1000, TICK)
        now = time.monotonic()
        for message in messages:
            if message.error() is None:  # after an error the client retries, or records go missing
                due, number = _HEADER.unpack_from(message.value())
                if number in self._in_flight:
                    self._in_flight.remove(number)
                    self._latencies.append(now - due)

    def _drain(self) -> None:
        deadline = time.monotonic() + DRAIN_SECONDS
        while (self._in_flight or len(self._producer)) and time.monotonic() < deadline:
            self._poll()
