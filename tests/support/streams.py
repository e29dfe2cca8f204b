"""A Kafka Streams word count, its input, and the check of its counts."""

import random
import subprocess
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from types import MappingProxyType

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition

from tests.java import command
from tests.support.broker_process import BrokerProcess

STREAMS = "streams-4.3"
WORD_COUNT = "org.apache.kafka.streams.examples.wordcount.WordCountDemo"
INPUT = "streams-plaintext-input"
OUTPUT = "streams-wordcount-output"
WORDS = ["jackdaw", "raven", "crow", "rook", "magpie"]
# A killed application leaves an open transaction and a group member behind. Both remain until they
# time out, so the timeouts are short.
STREAMS_CONFIG = {
    "processing.guarantee": "exactly_once_v2",
    "commit.interval.ms": "50",
    "producer.transaction.timeout.ms": "3000",
    "consumer.session.timeout.ms": "6000",
    "consumer.heartbeat.interval.ms": "500",
    "reconnect.backoff.max.ms": "200",
    "num.standby.replicas": "0",
}


class WordCount:
    """The WordCount demo application, running in its own process."""

    def __init__(self, broker: BrokerProcess, where: Path, config: Mapping[str, str]) -> None:
        config = {
            "bootstrap.servers": broker.bootstrap,
            "state.dir": str(where / "state"),
            **STREAMS_CONFIG,
            **config,
        }
        properties = where / "streams.properties"
        properties.write_text("".join(f"{key}={value}\n" for key, value in config.items()))
        self._log = (where / "streams.log").open("a")
        self._line = command(STREAMS, WORD_COUNT, str(properties))
        self.start()

    def start(self) -> None:
        self.process = subprocess.Popen(self._line, stdout=self._log, stderr=subprocess.STDOUT)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait(30)

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(60)
        self._log.close()


@contextmanager
def counting(
    broker: BrokerProcess, where: Path, config: Mapping[str, str] = MappingProxyType({})
) -> Iterator[WordCount]:
    words = WordCount(broker, where, config)
    try:
        yield words
    finally:
        words.kill()


class Counts:
    """A read_committed consumer that collects the word counts."""

    def __init__(self, broker: BrokerProcess, partitions: int) -> None:
        self._broker = broker
        self._places = [TopicPartition(OUTPUT, p, 0) for p in range(partitions)]
        self.seen: Counter[tuple[str, int]] = Counter()
        self._consumer = self._reader()

    def _reader(self) -> Consumer:
        consumer = Consumer(
            {
                "bootstrap.servers": self._broker.bootstrap,
                "group.id": "reader",
                "isolation.level": "read_committed",
                "reconnect.backoff.max.ms": 200,
                "metadata.recovery.strategy": "none",
            }
        )
        # Use manual assignment: a group member could be redelivered uncommitted records.
        consumer.assign(self._places)
        return consumer

    def reread(self) -> None:
        """Discard the collected counts and reread the topic with a new consumer.

        A consumer that runs while leaders are killed may drop a record that it has fetched but not
        yet returned. It compares the OffsetForLeaderEpoch response with a position that has
        advanced since the request, and mistakes the difference for log truncation.
        """
        self.close()
        self.seen.clear()
        self._consumer = self._reader()

    def reached(self, total: int) -> bool:
        for message in self._consumer.consume(100, 0.1):
            if message.error() is None:
                count = int.from_bytes(message.value(), "big")
                self.seen[message.key().decode(), count] += 1
        return self.seen.total() >= total

    def missing(self, sent: Counter[str]) -> list[tuple[str, int]]:
        """Return the expected ``(word, count)`` pairs that have not been consumed yet."""
        return [each for each in sorted(_exact(sent)) if each not in self.seen]

    def close(self) -> None:
        self._consumer.close()


class WordProducer:
    """A producer that sends random words and counts them."""

    def __init__(self, broker: BrokerProcess, rng: random.Random) -> None:
        self.sent: Counter[str] = Counter()
        self._rng = rng
        self._producer = Producer(
            {
                "bootstrap.servers": broker.bootstrap,
                "enable.idempotence": True,
                "reconnect.backoff.max.ms": 200,
            }
        )

    def send(self, lines: int) -> None:
        """Send the given number of lines, each with four words."""
        for _ in range(lines):
            line = self._rng.choices(WORDS, k=4)
            self.sent.update(line)
            self._producer.produce(INPUT, " ".join(line), on_delivery=self._delivered)
        assert self._producer.flush(30) == 0

    @staticmethod
    def _delivered(error: KafkaError | None, _: Message) -> None:
        assert error is None, error


def assert_exact_counts(counts: Counts, sent: Counter[str]) -> None:
    """Assert that each count of each word arrived exactly once, and that nothing else arrives."""
    assert not counts.reached(sent.total() + 1)
    counts.close()
    assert counts.seen == _exact(sent)


def _exact(sent: Counter[str]) -> dict[tuple[str, int], int]:
    return {(word, count): 1 for word, times in sent.items() for count in range(1, times + 1)}
