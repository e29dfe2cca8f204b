"""A running librdkafka consumer that commits its position after its topic has been recreated."""

from collections.abc import Callable
from contextlib import closing

from confluent_kafka import Consumer, TopicPartition

from tests.support.broker_process import wait_for
from tests.support.cli import HasAddress, kavka


def commit_after_recreation(
    broker: HasAddress, protocol: str, leader_epoch: int = -1, meanwhile: Callable = lambda: None
) -> dict[str, int]:
    """Commit offset 1 of three topics, and return the stored offsets.

    The consumer has been assigned ``kept`` and the predecessor of ``recreated``, but not ``other``.
    """

    def create(topic: str) -> None:
        wait_for("the topic", lambda: kavka(broker, f"topics create {topic} -p 1").returncode == 0)
        line = f"produce {topic} --value a --value b"
        wait_for("its records", lambda: kavka(broker, line).returncode == 0)

    topics = ["kept", "recreated", "other"]
    for each in topics:
        create(each)
    settings = {
        "bootstrap.servers": broker.bootstrap,
        "group.id": "g",
        "group.protocol": protocol,
        "enable.auto.commit": False,
    }
    with closing(Consumer(settings)) as consumer:
        consumer.subscribe(topics[:2])
        wait_for("the assignment", lambda: consumer.poll(0) or len(consumer.assignment()) == 2)
        assert kavka(broker, "topics delete recreated").returncode == 0
        create("recreated")
        meanwhile()
        positions = [TopicPartition(each, 0, 1, leader_epoch=leader_epoch) for each in topics]
        results = consumer.commit(offsets=positions, asynchronous=False)
        assert not any(each.error for each in results), "Java would retry, and never go on"
        stored = consumer.committed(positions, timeout=120)
    return {each.topic: each.offset for each in stored if each.offset >= 0}
