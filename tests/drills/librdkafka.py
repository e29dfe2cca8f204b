"""The librdkafka clients of a drill. ``load.py`` describes the arguments and the output."""

import itertools
import os
import sys
import threading
import time
from collections.abc import Callable

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer

PARTITIONS = 3


def event(*words: object) -> None:
    os.write(1, f"@ {time.monotonic_ns()} {' '.join(map(str, words))}\n".encode())


def send(producer: Producer, topic: str, value: int) -> None:
    def delivered(error: KafkaError | None, message: Message) -> None:
        if error is None:
            offset = message.offset()
            event("acknowledged", topic, value, -1 if offset is None else offset)
        else:
            event("error", topic, error)

    event("send", topic, value)
    producer.produce(topic, str(value), partition=value % PARTITIONS, on_delivery=delivered)


def is_stopped() -> bool:
    return os.access("stop", os.F_OK)


def produce(bootstrap: str, topic: str) -> None:
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    for value in itertools.takewhile(lambda _: not is_stopped(), itertools.count()):
        send(producer, topic, value)
        due = time.monotonic() + 0.1
        while (left := due - time.monotonic()) > 0:
            producer.poll(left)
    producer.flush()
    event("stopped", topic)


def retried(call: Callable[[], None]) -> None:
    while True:
        try:
            return call()
        except KafkaException as failure:
            if not failure.args[0].retriable():
                raise


def run_transaction(producer: Producer, topic: str, number: int) -> None:
    producer.begin_transaction()
    event("begin", topic)
    try:
        for index in range(PARTITIONS):
            send(producer, topic, number * PARTITIONS + index)
        producer.flush()
        if number % 5 != 4:
            event("committing", topic)
            retried(producer.commit_transaction)
            event("committed", topic)
            return
    except KafkaException as failure:
        if not failure.args[0].txn_requires_abort():
            raise
        event("error", topic, failure)
    retried(producer.abort_transaction)
    event("aborted", topic)


def transact(bootstrap: str, topic: str, transactional_id: str) -> None:
    numbers = itertools.count()
    while not is_stopped():
        producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": transactional_id})
        try:
            retried(producer.init_transactions)
            while not is_stopped():
                run_transaction(producer, topic, next(numbers))
                time.sleep(0.7)  # sets the rate
        except KafkaException as failure:
            event("error", topic, failure)  # a new producer fences this one
    event("stopped", topic)


def consume(bootstrap: str, topics: list[str], group: str) -> None:
    settings = {"bootstrap.servers": bootstrap, "group.id": group, "auto.offset.reset": "earliest"}
    consumer = Consumer({**settings, "check.crcs": True})
    consumer.subscribe(topics, on_assign=lambda *_: event("assigned", group))
    while True:
        message = consumer.poll()
        if message.error() is None:
            event("read", message.topic(), int(message.value()), message.offset())
        else:
            event("error", group, message.error())


def main(bootstrap: str, plain: str, transactional: str, transactional_id: str, group: str) -> None:
    threading.Thread(target=produce, args=(bootstrap, plain)).start()
    threading.Thread(target=transact, args=(bootstrap, transactional, transactional_id)).start()
    consume(bootstrap, [plain, transactional], group)


if __name__ == "__main__":
    main(*sys.argv[1:])
