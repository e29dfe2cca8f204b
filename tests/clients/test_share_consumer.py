"""confluent-kafka's ShareConsumer on a broker with default settings."""

import random
from collections import Counter
from contextlib import ExitStack, closing

from confluent_kafka import AcknowledgeType, Producer, ShareConsumer

from tests.support.broker_process import wait_for
from tests.support.wire_share_consumer import Queue


def fill(broker, count, partitions):
    queue = Queue(broker.port, partitions=partitions, start=None)
    queue.configure(share_auto_offset_reset="earliest")
    queue.close()
    producer = Producer({"bootstrap.servers": broker.bootstrap, "batch.size": 16384})
    for number in range(count):
        producer.produce(queue.name, b"%0100d" % number, partition=number % partitions)
    assert producer.flush(60) == 0
    return queue.name


def subscribed(broker, name, mode):
    consumer = ShareConsumer(
        {
            "bootstrap.servers": broker.bootstrap,
            "group.id": name,
            "share.acknowledgement.mode": mode,
        }
    )
    consumer.subscribe([name])
    return closing(consumer)


def test_a_backlog_is_delivered_once_and_a_later_member_gets_only_new_records(broker):
    count, received = 100_000, []
    name = fill(broker, count, partitions=3)
    with subscribed(broker, name, "implicit") as consumer:

        def drain():
            while messages := consumer.poll(0.2):
                received.extend(int(each.value()) for each in messages)
            return len(received) >= count

        wait_for("the backlog", drain)
        assert not any(consumer.commit_sync().values())
    assert sorted(received) == list(range(count))
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    producer.produce(name, b"new")
    assert producer.flush(60) == 0
    with subscribed(broker, name, "implicit") as consumer:
        messages = wait_for("the new record", lambda: consumer.poll(0.2))
        assert [each.value() for each in messages] == [b"new"]


def test_workers_finish_every_job_and_poison_jobs_stop_at_the_delivery_limit(broker):
    count, poison, rng = 5000, {7, 2500, 4999}, random.Random(1)
    name = fill(broker, count, partitions=2)
    deliveries, finished = Counter(), set()

    def work(consumer):
        messages = consumer.poll(0.01)
        for message in messages:
            job = int(message.value())
            assert job not in finished
            deliveries[job] += 1
            assert message.delivery_count() == deliveries[job]
            if job in poison or (deliveries[job] < 3 and rng.random() < 0.1):
                consumer.acknowledge(message, AcknowledgeType.RELEASE)
            else:
                kind = AcknowledgeType.REJECT if job % 10 == 0 else AcknowledgeType.ACCEPT
                consumer.acknowledge(message, kind)
                finished.add(job)
        assert not any(consumer.commit_sync().values())
        return len(messages)

    with ExitStack() as stack:
        workers = [stack.enter_context(subscribed(broker, name, "explicit")) for _ in range(3)]

        def is_done():
            while sum(map(work, workers)):
                pass
            return len(finished) == count - len(poison) and all(deliveries[x] >= 5 for x in poison)

        wait_for("all jobs", is_done, timeout=60)
    assert [deliveries[job] for job in poison] == [5, 5, 5]
