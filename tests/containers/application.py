"""A client of the Kubernetes examples. It is a program, because it needs the cluster's hosts file.

``write`` produces numbered records until its input ends, and prints their count. For each line of
input, it also produces a backlog and then prints a line. ``read COUNT`` checks the records.
"""

import logging
import select
import sys

from confluent_kafka import Consumer, Producer

from tests.support.broker_process import wait_for

TOPIC = "orders"
PARTITIONS = 3
BACKLOG_BYTES = 90_000_000
_LARGE = bytes(100_000)
_CLIENT = {"bootstrap.servers": "kavka:9092"}


def write() -> None:
    failures = []

    def note_rejection(record: logging.LogRecord) -> bool:
        # The producer retries after NOT_ENOUGH_REPLICAS, so only its log shows that error.
        if "in-sync replicas" in record.getMessage():
            failures.append(record.getMessage())
        return False

    logger = logging.getLogger("producer")
    logger.setLevel(logging.DEBUG)
    logger.addFilter(note_rejection)
    settings = {"acks": "all", "enable.idempotence": True, "debug": "msg", "logger": logger}
    producer = Producer(_CLIENT | settings)
    count = 0

    def send(value: bytes) -> None:
        nonlocal count
        producer.produce(
            TOPIC,
            value,
            key=str(count),
            partition=count % PARTITIONS,
            on_delivery=lambda error, _: error and failures.append(error),
        )
        count += 1
        producer.poll(0)

    while True:
        send(b"small")
        if select.select([sys.stdin], [], [], 0.02)[0]:
            if not sys.stdin.readline():
                break
            for _ in range(BACKLOG_BYTES // len(_LARGE)):
                send(_LARGE)
            producer.flush()
            print(flush=True)
    producer.flush()
    assert not failures, f"{len(failures)} failures, first {failures[0]}"
    print(count)


def read(count: int) -> None:
    consumer = Consumer(_CLIENT | {"group.id": "billing", "auto.offset.reset": "earliest"})
    consumer.subscribe([TOPIC])
    keys = [[] for _ in range(PARTITIONS)]

    def has_all() -> bool:
        for message in consumer.consume(1000, 0.2):
            assert message.error() is None, message.error()
            keys[message.partition()].append(int(message.key()))
        return sum(map(len, keys)) >= count

    wait_for("all records", has_all, timeout=60)
    consumer.close()
    assert keys == [list(range(first, count, PARTITIONS)) for first in range(PARTITIONS)]


if __name__ == "__main__":
    if sys.argv[1] == "write":
        write()
    else:
        read(int(sys.argv[2]))
