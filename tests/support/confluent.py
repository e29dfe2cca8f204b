"""Helpers that create topics, produce and consume with confluent-kafka."""

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.support.broker_process import BrokerProcess
from tests.support.sample_messages import Message


def create(broker: BrokerProcess, topic: str, partitions: int = 1, **config: str) -> None:
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    future = admin.create_topics([NewTopic(topic, partitions, 1, config=config)])[topic]
    future.result(30)


def produce(broker: BrokerProcess, topic: str, messages: list[Message], **config: object) -> None:
    failed: list[KafkaError] = []
    producer = Producer({"bootstrap.servers": broker.bootstrap, "linger.ms": 20, **config})
    for message in messages:
        producer.produce(
            topic,
            key=message.key,
            value=message.value,
            headers=list(message.headers),
            timestamp=message.timestamp,
            partition=0,
            on_delivery=lambda error, _: failed.append(error) if error else None,
        )
    assert producer.flush(30) == 0
    assert not failed


def consume(broker: BrokerProcess, topic: str, count: int, **config: object) -> list[Message]:
    consumer = Consumer(
        {
            "bootstrap.servers": broker.bootstrap,
            "group.id": f"group-of-{topic}",
            "auto.offset.reset": "earliest",
            "check.crcs": True,
            **config,
        }
    )
    consumer.assign([TopicPartition(topic, 0, 0)])
    got: list[Message] = []
    while len(got) < count:
        batch = consumer.consume(count - len(got), timeout=20)
        assert batch, f"{len(got)} of {count} messages arrived"
        for item in batch:
            assert item.error() is None, item.error()
            got.append(
                Message(
                    item.key(),
                    item.value(),
                    tuple(item.headers() or ()),
                    item.timestamp()[1],
                )
            )
    consumer.close()
    return got
