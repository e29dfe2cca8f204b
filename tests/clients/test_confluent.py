"""confluent-kafka (librdkafka): producing and consuming with every codec, and the Admin API."""

from collections.abc import Callable

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions

from tests.support.broker_process import BrokerProcess
from tests.support.confluent import consume, create, produce
from tests.support.sample_messages import CODECS, sample


@pytest.mark.parametrize("codec", CODECS)
def test_messages_round_trip_with_each_codec(broker: BrokerProcess, topic: str, codec: str) -> None:
    create(broker, topic)
    produce(broker, topic, sample(), **{"compression.type": codec})
    assert consume(broker, topic, len(sample())) == sample()


def test_idempotent_producers_write_each_message_once(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic)
    for _ in range(2):
        produce(broker, topic, sample(500), **{"enable.idempotence": True, "batch.size": 4000})
    assert consume(broker, topic, 1000) == sample(500) * 2


@pytest.mark.parametrize("acks", ["0", "1", "all"])
def test_messages_arrive_with_each_acks_setting(
    broker: BrokerProcess, topic: str, acks: str
) -> None:
    create(broker, topic)
    produce(broker, topic, sample(), acks=acks)
    assert consume(broker, topic, len(sample())) == sample()


def test_two_groups_each_get_everything(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic, partitions=3)
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for i in range(300):
        producer.produce(topic, value=str(i), partition=i % 3)
    assert producer.flush(30) == 0
    for group in ("one", "other"):
        consumer = Consumer(
            {
                "bootstrap.servers": broker.bootstrap,
                "group.id": f"{topic}-{group}",
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
            }
        )
        consumer.subscribe([topic])
        seen: set[int] = set()
        while len(seen) < 300:
            batch = consumer.consume(300, timeout=20)
            assert batch, f"{len(seen)} of 300 messages arrived"
            seen.update(int(message.value()) for message in batch)
        consumer.commit(asynchronous=False)
        consumer.close()


def test_a_new_consumer_sees_the_committed_offset(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic)
    produce(broker, topic, sample(20))
    config = {"bootstrap.servers": broker.bootstrap, "group.id": topic}
    consumer = Consumer(config)
    consumer.commit(offsets=[TopicPartition(topic, 0, 7)], asynchronous=False)
    consumer.close()
    again = Consumer(config)
    (committed,) = again.committed([TopicPartition(topic, 0)], timeout=20)
    again.close()
    assert committed.offset == 7


def test_offsets_are_looked_up_by_timestamp(broker: BrokerProcess, topic: str) -> None:
    create(broker, topic)
    messages = sample(50)
    produce(broker, topic, messages, **{"batch.num.messages": 7})
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": topic})
    for index in (0, 13, 49):
        (found,) = consumer.offsets_for_times(
            [TopicPartition(topic, 0, messages[index].timestamp)], timeout=20
        )
        assert found.offset == index
    (beyond,) = consumer.offsets_for_times(
        [TopicPartition(topic, 0, messages[-1].timestamp + 1)], timeout=20
    )
    consumer.close()
    assert beyond.offset == -1  # no record is that late


def test_admin_creates_grows_describes_and_deletes(
    broker: BrokerProcess, topic_name: Callable[[], str]
) -> None:
    topic = topic_name()
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    create(broker, topic, partitions=2)
    admin.create_partitions([NewPartitions(topic, 5)])[topic].result(30)
    metadata = admin.list_topics(topic, timeout=20)
    assert sorted(metadata.topics[topic].partitions) == [0, 1, 2, 3, 4]
    admin.delete_topics([topic])[topic].result(30)
    assert topic not in admin.list_topics(timeout=20).topics
