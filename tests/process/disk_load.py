"""Clients that fill a broker's disk, read the records back and free the space."""

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from tests.support.broker_process import BrokerProcess

VALUE = b"x" * 10_000


class Sent:
    """The delivery results of messages, each of which begins with its number."""

    def __init__(self) -> None:
        self.acknowledged: dict[int, int] = {}  # number → offset
        self.errors: list[KafkaError] = []


def send(
    broker: BrokerProcess,
    topic: str,
    count: int,
    *,
    first: int = 0,
    value: bytes = VALUE,
    **config: object,
) -> Sent:
    """Send ``count`` messages, of 10 KB by default, stopping at the first error."""
    sent = Sent()
    producer = Producer(
        {
            "bootstrap.servers": broker.bootstrap,
            "linger.ms": 2,
            "message.timeout.ms": 20_000,
            "retry.backoff.ms": 20,
            "retry.backoff.max.ms": 100,
            "queue.buffering.max.messages": 50,
            **config,
        }
    )

    def delivered(number: int, error: KafkaError | None, offset: int) -> None:
        if error is None:
            sent.acknowledged[number] = offset
        else:
            sent.errors.append(error)

    for number in range(first, first + count):
        while not sent.errors:
            try:
                producer.produce(
                    topic,
                    b"%010d" % number + value,
                    partition=0,
                    on_delivery=lambda error, message, number=number: delivered(
                        number, error, message.offset()
                    ),
                )
                break
            except BufferError:
                producer.poll(0.05)
        if sent.errors:
            break
        producer.poll(0)
    assert producer.flush(30) == 0
    return sent


def read(broker: BrokerProcess, topic: str, *, commit: bool = True) -> dict[int, int]:
    """Read partition 0, and return the offset of each message by its number."""
    consumer = Consumer(
        {"bootstrap.servers": broker.bootstrap, "group.id": "reader", "check.crcs": True}
    )
    partition = TopicPartition(topic, 0)
    first, end = consumer.get_watermark_offsets(partition, timeout=20)
    consumer.assign([TopicPartition(topic, 0, first)])
    found: dict[int, int] = {}
    at = first
    while at < end:
        batch = consumer.consume(min(end - at, 1000), timeout=20)
        assert batch, f"nothing came at {at} of {end}"
        for message in batch:
            assert message.error() is None, message.error()
            found[int(message.value()[:10])] = message.offset()
            at = message.offset() + 1
    if commit:  # commits succeed even while producers are rejected
        consumer.commit(offsets=[TopicPartition(topic, 0, end)], asynchronous=False)
    consumer.close()
    return found


def delete(broker: BrokerProcess, topic: str) -> None:
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.delete_topics([topic])[topic].result(20)


def is_alive(broker: BrokerProcess) -> bool:
    return broker.process is not None and broker.process.poll() is None
