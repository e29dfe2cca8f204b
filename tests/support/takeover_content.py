"""Data that one broker writes, and the checks for another that takes over its directories."""

from pathlib import Path
from typing import Protocol

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from kavka.protocol.topics import TopicPartition as TP
from kavka.storage import checkpoints
from kavka.storage.fs import FileSystem
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.sample_messages import CODECS, Message, sample

PLAIN, TRANSACTIONS, COMPACTED = "plain", "transactions", "compacted"
GROUP, TRANSACTIONAL_ID = "readers", "writer"
COMMITTED = 17  # the group's committed offset
ROUNDS, KEYS = 9, 12  # on the compacted topic, ROUNDS transactions commit and ROUNDS abort
SETTINGS = {
    # Both brokers use these settings, so that partitions can be copied between them.
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "log.cleaner.backoff.ms": "50",
}


class Server(Protocol):
    data_dir: Path

    @property
    def bootstrap(self) -> str: ...


def printable(count: int) -> list[Message]:
    """Return sample messages with values that both dump tools print identically."""
    return [
        message._replace(value=message.value and f"value {number} ".encode() * (number + 1))
        for number, message in enumerate(sample(count))
    ]


def create_topics(server: Server, prefix: str) -> None:
    admin = AdminClient({"bootstrap.servers": server.bootstrap})
    small = {"segment.bytes": "1048576", "index.interval.bytes": "2048"}
    compacted = {
        "cleanup.policy": "compact",
        "min.cleanable.dirty.ratio": "0.001",
        "delete.retention.ms": "0",
        "segment.ms": "1",
    }
    topics = [
        NewTopic(prefix + PLAIN, 2, 1, config=small),
        NewTopic(prefix + TRANSACTIONS, 1, 1),
        NewTopic(prefix + COMPACTED, 1, 1, config=compacted),
    ]
    for future in admin.create_topics(topics).values():
        future.result(30)


def expected_plain() -> list[Message]:
    """Return the expected contents of each partition of the plain topic."""
    return [message for _ in CODECS for message in printable(120)]


def expected_transactions(*, committed_only: bool) -> list[bytes]:
    return [
        f"{number}:{index}".encode()
        for number in range(5)
        if number % 2 == 0 or not committed_only
        for index in range(4)
    ]


def expected_latest() -> dict[bytes | None, bytes | None]:
    """Return the final value of each key in the compacted topic, without deleted keys."""
    return {
        f"k{key}".encode(): f"{2 * ROUNDS - 2}:{key}".encode() for key in range(KEYS) if key % 3
    }


def compact(server: Server, prefix: str) -> None:
    """Write many values for few keys in committed and aborted transactions, and await
    compaction.
    """
    topic = prefix + COMPACTED
    producer = transactional(server)
    offsets: list[int] = []
    for number in range(2 * ROUNDS):
        producer.begin_transaction()
        for key in range(KEYS):
            producer.produce(
                topic,
                key=f"k{key}",
                # Every other committed transaction, including the last, deletes some keys.
                value=f"{number}:{key}" if key % 3 or number % 4 else None,
                partition=0,
                on_delivery=lambda _, item: offsets.append(item.offset()),
            )
        producer.flush(30)
        if number % 2:
            producer.abort_transaction(30)
        else:
            producer.commit_transaction(30)
    path = str(server.data_dir / checkpoints.CLEANER_OFFSETS)

    def cleaned() -> bool:
        # The last records may still be in the active segment.
        found = checkpoints.read_offsets(FileSystem(), path)
        return found.get(TP(topic, 0), 0) > offsets[-4 * KEYS]

    wait_for("the compaction", cleaned)


def fill(server: Server, prefix: str) -> None:
    """Write the test data.

    It covers all codecs with and without idempotence, committed and aborted transactions, committed
    offsets and a compacted topic.
    """
    compact(server, prefix)
    for number, codec in enumerate(CODECS):
        produce(
            server,
            prefix + PLAIN,
            printable(120),
            **{"compression.type": codec, "enable.idempotence": number % 2 == 0},
        )
    producer = transactional(server)
    for number in range(5):
        transact(producer, prefix, number)
    consumer = reader(server, GROUP)
    position = TopicPartition(prefix + PLAIN, 1, COMMITTED, metadata="so far")
    consumer.commit(offsets=[position], asynchronous=False)
    consumer.close()


def produce(server: Server, topic: str, messages: list[Message], **config: object) -> None:
    failed: list[KafkaError] = []
    producer = Producer(
        {"bootstrap.servers": server.bootstrap, "linger.ms": 5, "batch.num.messages": 17, **config}
    )
    for message in messages:
        for partition in (0, 1):
            producer.produce(
                topic,
                key=message.key,
                value=message.value,
                headers=list(message.headers),
                timestamp=message.timestamp,
                partition=partition,
                on_delivery=lambda error, _: failed.append(error) if error else None,
            )
    assert producer.flush(30) == 0
    assert not failed


def transactional(server: Server) -> Producer:
    producer = Producer(
        {"bootstrap.servers": server.bootstrap, "transactional.id": TRANSACTIONAL_ID,
         "log_level": 0}
    )  # fmt: skip
    producer.init_transactions(30)
    return producer


def transact(producer: Producer, prefix: str, number: int) -> None:
    """Run one transaction, which commits if ``number`` is even and aborts otherwise."""
    producer.begin_transaction()
    for index in range(4):
        producer.produce(prefix + TRANSACTIONS, value=f"{number}:{index}", partition=0)
    producer.flush(30)
    if number % 2:
        producer.abort_transaction(30)
    else:
        producer.commit_transaction(30)


def reader(server: Server, group: str = "of-the-test", **config: object) -> Consumer:
    return Consumer(
        {
            "bootstrap.servers": server.bootstrap,
            "group.id": group,
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "check.crcs": True,
            **config,
        }
    )


def read(server: Server, topic: str, partition: int = 0, **config: object) -> list[Message]:
    """Return all messages of a partition."""
    consumer = reader(server, **config)
    consumer.assign([TopicPartition(topic, partition, 0)])
    got: list[Message] = []
    while True:
        item = consumer.poll(20)
        assert item is not None, f"{len(got)} messages arrived, but no end of partition"
        error = item.error()
        if error is not None:
            assert error.code() == KafkaError._PARTITION_EOF, error
            consumer.close()
            return got
        headers = tuple(item.headers() or ())
        got.append(Message(item.key(), item.value(), headers, item.timestamp()[1]))


def values(server: Server, topic: str, isolation: str) -> list[bytes | None]:
    return [message.value for message in read(server, topic, **{"isolation.level": isolation})]


def assert_serves(server: Server, prefix: str) -> None:
    """Assert that the broker serves everything that :func:`fill` wrote."""
    for partition in (0, 1):
        assert read(server, prefix + PLAIN, partition) == expected_plain()
    topic = prefix + TRANSACTIONS
    assert values(server, topic, "read_committed") == expected_transactions(committed_only=True)
    assert values(server, topic, "read_uncommitted") == expected_transactions(committed_only=False)
    latest = {
        message.key: message.value
        for message in read(server, prefix + COMPACTED, **{"isolation.level": "read_committed"})
    }
    assert {key: value for key, value in latest.items() if value is not None} == expected_latest()
    # A lookup by timestamp uses the time index.
    consumer = reader(server)
    (found,) = consumer.offsets_for_times(
        [TopicPartition(prefix + PLAIN, 0, printable(120)[100].timestamp)], timeout=20
    )
    assert found.offset == 100
    consumer.close()


def assert_resumes(server: Server, prefix: str) -> None:
    """Assert that the broker kept its offsets and transaction state, and accepts new records."""
    consumer = reader(server, GROUP)
    (committed,) = consumer.committed([TopicPartition(prefix + PLAIN, 1)], timeout=20)
    assert (committed.offset, committed.metadata) == (COMMITTED, "so far")
    consumer.close()
    produce(server, prefix + PLAIN, printable(10))
    assert read(server, prefix + PLAIN, 1) == expected_plain() + printable(10)
    transact(transactional(server), prefix, 6)
    topic = prefix + TRANSACTIONS
    if not isinstance(server, BrokerProcess):  # Kafka responds before it writes the markers
        wait_for("the commit", lambda: b"6:3" in values(server, topic, "read_committed"))
    assert values(server, topic, "read_committed")[-4:] == [b"6:0", b"6:1", b"6:2", b"6:3"]
