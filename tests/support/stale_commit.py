"""A running librdkafka consumer that commits its position after its topic has been recreated."""

from contextlib import closing, suppress

from confluent_kafka import Consumer, KafkaException, TopicPartition

from tests.support.broker_process import wait_for
from tests.support.cli import HasAddress, kavka


def commit_after_recreation(broker: HasAddress, protocol: str) -> dict[str, int]:
    """Commit offset 1 of the topics ``kept`` and ``recreated``, and return the stored offsets."""

    def create(topic: str) -> None:
        wait_for("the topic", lambda: kavka(broker, f"topics create {topic} -p 1").returncode == 0)
        line = f"produce {topic} --value a --value b"
        wait_for("its records", lambda: kavka(broker, line).returncode == 0)

    topics = ["kept", "recreated"]
    for each in topics:
        create(each)
    settings = {
        "bootstrap.servers": broker.bootstrap,
        "group.id": "g",
        "group.protocol": protocol,
        "enable.auto.commit": False,
    }
    with closing(Consumer(settings)) as consumer:
        consumer.subscribe(topics)
        wait_for("the assignment", lambda: consumer.poll(0) or len(consumer.assignment()) == 2)
        assert kavka(broker, "topics delete recreated").returncode == 0
        create("recreated")
        positions = [TopicPartition(each, 0, 1) for each in topics]
        with suppress(KafkaException):
            consumer.commit(offsets=positions, asynchronous=False)
        stored = consumer.committed(positions, timeout=120)
    return {each.topic: each.offset for each in stored if each.offset >= 0}
