"""Records that code which expects text, ordered timestamps or contiguous offsets gets wrong."""

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from confluent_kafka import Producer as LibrdkafkaProducer

from kavka.client.admin import topics
from kavka.client.admin.offsets import end_offsets
from kavka.client.connection import ClusterClient
from kavka.client.consumer.found import FoundRecord
from kavka.client.consumer.search import Query, find_records
from kavka.client.producer import Producer, ProducerRecord
from kavka.protocol.topics import TopicPartition
from tests.support.admin import run_admin
from tests.support.broker_process import wait_for
from tests.support.cli import HasAddress

START = 1_600_000_000_000

AWKWARD = [
    ProducerRecord(b"the key is an integer", b"\0\0\0*", (("a", b"1"),)),
    ProducerRecord(b"repeated headers", b"k", (("hop", b"1"), ("hop", b"2"))),
    ProducerRecord(b"empty key", b"", (("note", None), ("blank", b""))),
    ProducerRecord(b"\nline\nfeeds\n", b"two\nlines", ((" name: ", b" padded "),)),
    ProducerRecord(b"carriage\r\nreturns\r", b" k ", (("multi", b"a\nb: c"),)),
    ProducerRecord(b"\xff\0\xfe", None, (("\udcff", b"\xff"), ("", b"\0"))),
    ProducerRecord(None, b"tombstone"),
    ProducerRecord(b"", b"'=1+1"),
    ProducerRecord('\ufeff"a",b;\u2028\x85</textarea>&amp;😀'.encode(), b"-1"),
    ProducerRecord(b"\1" * 300_000, b"large"),
]


def _run(broker: HasAddress, work):
    """Call ``run_admin`` in a thread, because Playwright occupies this thread's event loop."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(run_admin, broker, work).result()


def write(broker: HasAddress, topic: str, *partitions: Sequence[ProducerRecord]) -> None:
    """Create a topic that has one partition for each list of records, and write the records."""

    async def work(cluster: ClusterClient) -> None:
        new = topics.NewTopic(topic, len(partitions), configs={"retention.ms": "-1"})
        await topics.create_topics(cluster, [new])
        batches = {TopicPartition(topic, at): each for at, each in enumerate(partitions) if each}
        assert set((await Producer(cluster).write(batches)).values()) <= {0}

    _run(broker, work)


def read(broker: HasAddress, topic: str, **criteria: object) -> list[FoundRecord]:
    """Return a topic's records by partition and offset."""
    query = Query(topic=topic, limit=10_000, **criteria)
    records = _run(broker, lambda cluster: find_records(cluster, query)).records
    return sorted(records, key=lambda each: (each.partition, each.offset))


def content(record: FoundRecord | ProducerRecord) -> tuple[object, ...]:
    """Return the parts of a record that a copy must keep."""
    return record.key, record.value, tuple(record.headers)


@contextmanager
def transaction(
    broker: HasAddress, topic: str, *values: bytes, commit: bool = False
) -> Iterator[None]:
    """Write values to partition 0 in a transaction, which ends when the block does."""
    name = f"{topic}-{values[0][:20].hex()}"
    settings = {"transactional.id": name, "retry.backoff.ms": 10, "linger.ms": 0}
    producer = LibrdkafkaProducer({"bootstrap.servers": broker.bootstrap, **settings})
    producer.list_topics(topic, 30)
    producer.init_transactions()
    producer.begin_transaction()
    for value in values:
        producer.produce(topic, value, partition=0)
    assert producer.flush(30) == 0
    yield
    producer.commit_transaction() if commit else producer.abort_transaction()


def finished_transaction(broker: HasAddress, topic: str, value: bytes, *, commit: bool) -> None:
    """Write one value and its transaction marker to partition 0."""
    with transaction(broker, topic, value, commit=commit):
        pass
    wait_for_marker(broker, topic)


def wait_for_marker(broker: HasAddress, topic: str) -> None:
    """Wait until partition 0 ends with a marker, which is written after EndTxn has returned."""
    tp = TopicPartition(topic, 0)

    def has_marker() -> bool:
        end = _run(broker, lambda cluster: end_offsets(cluster, [tp]))[tp].offset
        return not read(broker, topic, partitions=[0], offset=end - 1)

    wait_for("the transaction marker", has_marker)
