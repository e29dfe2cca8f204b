"""A billing service that writes one invoice for each order that is checked out and paid.

The topic "orders" has an order's items and then its checkout. "payments" has its payment. Both are
keyed by the order's id. The comments mark six places where `pytest --kavka-chaos` finds a shortcut.
"""

import json
from collections import defaultdict, deque
from contextlib import suppress

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

TOPICS = ["orders", "payments"]


class CommitFailed(Exception):
    pass


class Connection:
    """The service's Kafka clients. A partition is a (topic, number) tuple."""

    def __init__(self, config, service):
        # 1. Without idempotence, a retry after a lost acknowledgement writes a duplicate.
        self.producer = Producer(config | {"enable.idempotence": True})
        self.consumer = Consumer(config | self.consumer_settings())
        self.consumer.subscribe(
            TOPICS, on_revoke=lambda _, lost: service.forget({(p.topic, p.partition) for p in lost})
        )

    def consumer_settings(self):
        return {
            "group.id": "billing",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "heartbeat.interval.ms": 100,
            "fetch.wait.max.ms": 50,
        }

    def poll(self):
        """Yield the records that are available, as (partition, offset, key, value)."""
        for _ in range(100):
            message = self.consumer.poll(0.05)
            if message is None:
                return
            if not message.error():
                partition = message.topic(), message.partition()
                yield partition, message.offset(), message.key(), message.value()

    def send(self, topic, key, value):
        errors = []
        self.producer.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error))
        self.producer.flush()
        if errors[0] is not None:
            raise KafkaException(*errors)

    def commit(self, offsets):
        partitions = [TopicPartition(*partition, offset) for partition, offset in offsets.items()]
        try:
            self.consumer.commit(offsets=partitions, asynchronous=False)
        except KafkaException as error:
            raise CommitFailed from error

    def close(self):
        self.consumer.close()
        self.producer = None


class Billing:
    def __init__(self, config, connect=Connection):
        # These three stand for a database.
        self.totals, self.paid, self.invoiced = {}, set(), set()
        self.batch = deque()
        self.carts = defaultdict(dict)  # the sums of unfinished orders, by partition
        self.finished = {}  # the offsets to commit
        self.kafka = connect(config, self)

    def run(self, stopping):
        try:
            while not stopping.is_set():
                for record in self.kafka.poll():
                    self.batch.append(record)
                self.process_batch()
                if self.finished:
                    self.commit()
        finally:
            self.kafka.close()

    def process_batch(self):
        # 2. A poll can end in the middle of an order, so the carts outlive the batch.
        while self.batch:
            partition, offset, order, value = self.batch.popleft()
            event, carts = json.loads(value), self.carts[partition]
            if event["type"] == "item":
                carts[order] = carts.get(order, 0) + event["price"]
            elif event["type"] == "checkout":
                self.totals[order] = carts.pop(order, 0)
            else:
                self.record_payment(order)
            if not carts:
                self.finished[partition] = offset + 1
            if order in self.totals and order in self.paid:
                self.invoice(order)

    def record_payment(self, order):
        # 3. The payment can arrive before its order, which is in another partition.
        self.paid.add(order)

    def invoice(self, order):
        # 4. Any record can be delivered again.
        if order not in self.invoiced:
            self.kafka.send("invoices", order, json.dumps({"total": self.totals[order]}).encode())
            self.invoiced.add(order)

    def commit(self):
        # 5. A commit fails if the partitions have moved. Their next owner repeats the work.
        with suppress(CommitFailed):
            self.kafka.commit(dict(self.finished))
            self.finished.clear()

    def forget(self, partitions):
        # 6. A revoked partition is read again from its committed offset, even if it comes back.
        self.batch = deque(record for record in self.batch if record[0] not in partitions)
        for partition in partitions:
            self.carts.pop(partition, None)
            self.finished.pop(partition, None)
