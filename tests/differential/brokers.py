"""Kafka and Kavka, started side by side with the same settings."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.broker_process import running_broker
from tests.support.kafka_node import KafkaNode

RELEASE = "4.4"
SHARED_SETTINGS = {
    # No timer may change the brokers' state while a sequence runs.
    "log.retention.ms": "-1",
    "log.cleaner.enable": "false",
    "group.consumer.session.timeout.ms": "600000",
    "group.consumer.max.session.timeout.ms": "600000",
    # The exception: sequences wait for transactions with a timeout of 1 ms to be aborted.
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "50",
    # Thousands of topics are created and deleted.
    "log.index.size.max.bytes": "4096",
    "log.segment.delete.delay.ms": "1000",
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "2",
    "share.coordinator.state.topic.num.partitions": "1",
    "share.coordinator.state.topic.replication.factor": "1",
    "share.coordinator.state.topic.min.isr": "1",
    # Share consumers get their partitions with the second heartbeat.
    "group.share.heartbeat.interval.ms": "200",
    "group.share.min.heartbeat.interval.ms": "200",
    # Defaults that Kavka has chosen differently.
    "auto.create.topics.enable": "true",
    "num.partitions": "1",
    "default.replication.factor": "1",
    "message.max.bytes": "1048588",
    # Producers must not expire, although their record timestamps are years old.
    "producer.id.expiration.check.interval.ms": "86400000",
}
KAFKA_SETTINGS = {
    "controller.quorum.append.linger.ms": "0",
    "group.coordinator.append.linger.ms": "0",
    # By default a new assignment reaches the members a second later, from another thread.
    "group.consumer.assignment.interval.ms": "0",
    "group.consumer.assignor.offload.enable": "false",
    # One retention check, at the start. A long delay would also keep the files of deleted topics.
    "log.initial.task.delay.ms": "0",
    "log.retention.check.interval.ms": "86400000",
}
KAVKA_SETTINGS = {
    "log.initial.task.delay.ms": "86400000",
    "broker.id": "1",
}


@contextmanager
def running_brokers(directory: Path) -> Iterator[tuple[int, int]]:
    """Start both brokers, and yield the ports of Kafka and of Kavka."""
    kafka = KafkaNode(directory / "kafka", SHARED_SETTINGS | KAFKA_SETTINGS, RELEASE)
    try:
        kafka.start()
        with running_broker(directory / "kavka", SHARED_SETTINGS | KAVKA_SETTINGS) as kavka:
            yield kafka.port, kavka.port
    finally:
        kafka.stop()
