"""A running librdkafka consumer that commits its position after its topic has been recreated."""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

from confluent_kafka import Consumer, TopicPartition

from tests.support.broker_process import wait_for
from tests.support.cli import HasAddress, kavka

TOPICS = ["kept", "recreated", "other"]


@contextmanager
def member_after_recreation(broker: HasAddress, protocol: str) -> Iterator[Consumer]:
    """Yield a consumer that holds ``kept`` and the predecessor of ``recreated``, not ``other``."""

    def create(topic: str) -> None:
        wait_for("the topic", lambda: kavka(broker, f"topics create {topic} -p 1").returncode == 0)
        line = f"produce {topic} --value a --value b"
        wait_for("its records", lambda: kavka(broker, line).returncode == 0)

    for each in TOPICS:
        create(each)
    settings = {
        "bootstrap.servers": broker.bootstrap,
        "group.id": "g",
        "group.protocol": protocol,
        "enable.auto.commit": False,
    }
    with closing(Consumer(settings)) as consumer:
        consumer.subscribe(TOPICS[:2])
        wait_for("the assignment", lambda: consumer.poll(0) or len(consumer.assignment()) == 2)
        assert kavka(broker, "topics delete recreated").returncode == 0
        create("recreated")
        yield consumer


def commit_after_recreation(
    broker: HasAddress, protocol: str, leader_epoch: int = -1, meanwhile: Callable = lambda: None
) -> dict[str, int]:
    """Commit offset 1 of all three topics, and return the stored offsets."""
    with member_after_recreation(broker, protocol) as consumer:
        meanwhile()
        positions = [TopicPartition(each, 0, 1, leader_epoch=leader_epoch) for each in TOPICS]
        results = consumer.commit(offsets=positions, asynchronous=False)
        assert not any(each.error for each in results), "Java would retry, and never go on"
        stored = consumer.committed(positions, timeout=120)
    return {each.topic: each.offset for each in stored if each.offset >= 0}
