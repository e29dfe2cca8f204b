"""Consumers in separate groups: ``subscribers.py CLIENT BOOTSTRAP MAX_WAIT_MS TOPIC...``.

Each topic argument gets one consumer. A record's value is the monotonic time at which it was due,
and the program prints each record's latency, both in nanoseconds. It runs until it is killed.
"""

import asyncio
import os
import sys
import threading
import time
import uuid


def _report(value: bytes) -> None:
    os.write(sys.stdout.fileno(), b"%d\n" % (time.monotonic_ns() - int(value)))


def _run_librdkafka(bootstrap: str, max_wait_ms: int, topics: list[str]) -> None:
    from confluent_kafka import Consumer

    def consume(topic: str) -> None:
        settings = {
            "bootstrap.servers": bootstrap,
            "fetch.wait.max.ms": max_wait_ms,
            "group.id": str(uuid.uuid4()),
            "auto.offset.reset": "earliest",
        }
        consumer = Consumer(settings)
        consumer.subscribe([topic])
        while True:
            message = consumer.poll(1)
            if message is not None and message.error() is None:
                _report(message.value())

    for topic in topics:
        threading.Thread(target=consume, args=(topic,)).start()
    threading.Event().wait()


def _run_aiokafka(bootstrap: str, max_wait_ms: int, topics: list[str]) -> None:
    from aiokafka import AIOKafkaConsumer

    async def consume(topic: str) -> None:
        async with AIOKafkaConsumer(
            topic,
            bootstrap_servers=bootstrap,
            fetch_max_wait_ms=max_wait_ms,
            group_id=str(uuid.uuid4()),
            auto_offset_reset="earliest",
        ) as consumer:
            async for message in consumer:
                _report(message.value)

    async def consume_all() -> None:
        await asyncio.gather(*map(consume, topics))

    asyncio.run(consume_all())


if __name__ == "__main__":
    run = {"librdkafka": _run_librdkafka, "aiokafka": _run_aiokafka}[sys.argv[1]]
    run(sys.argv[2], int(sys.argv[3]), sys.argv[4:])
