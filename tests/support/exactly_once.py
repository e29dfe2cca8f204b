"""Transactional librdkafka clients, and an exactly-once copy while a broker is killed."""

import random
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicPartition,
)

from tests.support.broker_process import BrokerProcess, wait_for

TIMEOUT = 30.0
LASTING = {
    "reconnect.backoff.max.ms": 200,
    # Otherwise librdkafka 2.17 discards its handle for a standalone broker that is briefly down,
    # but keeps sending transactional offsets to that handle.
    "metadata.recovery.strategy": "none",
}


def transactional(broker: BrokerProcess, name: str, **config: object) -> Producer:
    """Return a producer that has called ``init_transactions``."""
    producer = Producer(
        {
            "bootstrap.servers": broker.bootstrap,
            "transactional.id": name,
            "retry.backoff.ms": 20,
            **LASTING,
            **config,
        }
    )
    producer.init_transactions(TIMEOUT)
    return producer


def reader(broker: BrokerProcess, group: str, isolation: str = "read_committed") -> Consumer:
    return Consumer(
        {
            "bootstrap.servers": broker.bootstrap,
            "group.id": group,
            "isolation.level": isolation,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            **LASTING,
        }
    )


def read_all(
    broker: BrokerProcess, topic: str, partitions: int = 1, isolation: str = "read_committed"
) -> list[str]:
    """Return every value that a consumer receives up to the end of each partition."""
    consumer = reader(broker, f"reader-of-{topic}", isolation)
    consumer.assign([TopicPartition(topic, p, OFFSET_BEGINNING) for p in range(partitions)])
    values: list[str] = []
    ended: set[int] = set()
    while len(ended) < partitions:
        message = consumer.poll(TIMEOUT)
        assert message is not None, f"no end of {topic} after {len(values)} messages"
        error = message.error()
        if error is None:
            values.append(message.value().decode())
        else:
            assert error.code() == KafkaError._PARTITION_EOF, error
            ended.add(message.partition())
    consumer.close()
    return values


class Killer:
    """A background thread that kills a broker with SIGKILL and restarts it, one kill at a time."""

    def __init__(self, broker: BrokerProcess) -> None:
        self._broker = broker
        self._executor = ThreadPoolExecutor(max_workers=1)
        self._strikes: list[Future[None]] = []

    def strike(self) -> None:
        self._strikes.append(self._executor.submit(self._run))

    def _run(self) -> None:
        self._broker.kill()
        self._broker.start()

    def wait(self) -> int:
        """Wait until the broker has restarted after the last kill, and return the number of
        kills.
        """
        for strike in self._strikes:
            strike.result(TIMEOUT)
        self._executor.shutdown()
        return len(self._strikes)


def retried(what: Callable[[], None]) -> bool:
    """Call ``what``, retrying retriable errors. Return False if the transaction must be aborted."""
    for _ in range(200):
        try:
            what()
        except KafkaException as failure:
            error = failure.args[0]
            assert not error.fatal(), error
            if error.txn_requires_abort():
                return False
            assert error.retriable(), error
        else:
            return True
    raise AssertionError("too many retries")


def abort(producer: Producer) -> None:
    """Flush the producer and abort its transaction.

    If the coordinator died before the partitions were added, it reports that there is no
    transaction, which librdkafka treats as fatal. Flushing first makes sure they are added.
    """
    producer.flush(TIMEOUT)
    assert retried(lambda: producer.abort_transaction(TIMEOUT))


def copy_exactly_once(broker: BrokerProcess, killer: Killer, count: int) -> int:
    """Copy input to output in transactions while killing the broker. Return the records
    attempted.
    """
    producer = transactional(broker, "copier")
    consumer = reader(broker, "copiers")
    consumer.subscribe(["input"])
    rng = random.Random(6)
    copied = begun = strikes = 0
    positions = {0: 0, 1: 0}
    while copied < count:
        batch = [m for m in consumer.consume(50, timeout=0.5) if m.error() is None]
        if not batch:
            continue
        if begun >= (strikes + 1) * count // 6:
            strikes += 1
            killer.strike()
        begun += len(batch)
        if copy_batch(producer, consumer, batch, fails=rng.random() < 0.1):
            copied += len(batch)
            for message in batch:
                positions[message.partition()] = message.offset() + 1
        else:
            # The transaction was aborted, so rewind to the committed offsets.
            for index in {partition.partition for partition in consumer.assignment()}:
                consumer.seek(TopicPartition("input", index, positions[index]))
    consumer.close()
    return begun


def copy_batch(
    producer: Producer, consumer: Consumer, batch: Iterable[Message], fails: bool
) -> bool:
    producer.begin_transaction()
    ends: dict[int, int] = {}
    for message in batch:
        producer.produce("output", message.value(), partition=message.partition())
        ends[message.partition()] = message.offset() + 1
    offsets = [TopicPartition("input", partition, end) for partition, end in ends.items()]
    metadata = consumer.consumer_group_metadata()
    if (
        not fails
        and retried(lambda: producer.send_offsets_to_transaction(offsets, metadata, TIMEOUT))
        and retried(lambda: producer.commit_transaction(TIMEOUT))
    ):
        return True
    abort(producer)
    return False


def assert_nothing_hangs(broker: BrokerProcess, partitions: list[TopicPartition]) -> None:
    """Wait until the LSO of each partition reaches its high watermark.

    The broker responds to EndTxn before the markers have been written to all partitions.
    """
    readers = {
        each: reader(broker, "ends", each) for each in ("read_committed", "read_uncommitted")
    }

    def is_open(partition: TopicPartition) -> bool:
        try:
            return len({r.get_watermark_offsets(partition, TIMEOUT) for r in readers.values()}) > 1
        except KafkaException:  # the client still has the killed broker as the leader
            return True

    def open_ones() -> list[TopicPartition]:
        return [partition for partition in partitions if is_open(partition)]

    try:
        wait_for("the last stable offsets", lambda: not open_ones(), 10)
    except AssertionError as late:
        raise AssertionError(f"{late}: still open in {open_ones()}") from None
