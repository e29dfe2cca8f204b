"""A job queue on a share group. A poison message is retried, and ends in a dead-letter queue."""

import json

from confluent_kafka import AcknowledgeType, ShareConsumer


class Worker:
    def __init__(self, config):
        self.consumer = ShareConsumer(
            {**config, "group.id": "workers", "share.acknowledgement.mode": "explicit"}
        )
        self.consumer.subscribe(["jobs"])
        self.results = []
        self.failures = []

    def work(self):
        for message in self.consumer.poll(0.1):
            self.consumer.acknowledge(message, self.process(message))
        self.consumer.commit_sync()

    def process(self, message):
        try:
            job = json.loads(message.value())
        except ValueError:
            return AcknowledgeType.REJECT  # a retry cannot help
        try:
            self.results.append(job["total"] / job["people"])
        except Exception:  # any failed job is retried
            self.failures.append(message.delivery_count())
            return AcknowledgeType.RELEASE  # it becomes a dead letter after the last attempt
        return AcknowledgeType.ACCEPT


def test_a_poison_message_is_a_dead_letter_after_three_attempts(kavka):
    kavka.create_topic("dlq.jobs", config={"errors.deadletterqueue.group.enable": True})
    config = {
        "share.auto.offset.reset": "earliest",
        "share.delivery.count.limit": 3,
        "errors.deadletterqueue.topic.name": "dlq.jobs",
        "errors.deadletterqueue.copy.record.enable": True,
    }
    kavka.configure_group("workers", config)
    poison = {"total": 10, "people": 0}
    kavka.seed({"jobs": [{"total": 6, "people": 2}, poison, "not JSON", {"total": 8, "people": 4}]})

    worker = Worker(kavka.client_config())
    for _ in range(300):
        worker.work()
        if kavka.lag("workers", "jobs") == 0:
            break
    worker.consumer.close()

    assert worker.results == [3, 2]
    assert worker.failures == [1, 2, 3]
    assert kavka.lag("workers") == 0
    rejected, exhausted = kavka.records("dlq.jobs", at_least=2)
    assert rejected.value == b"not JSON"
    assert exhausted.json() == poison
    assert dict(exhausted.headers)["__dlq.errors.delivery.count"] == b"3"
