"""Helpers that run the admin client and a producer against a broker process."""

import asyncio
from collections.abc import Awaitable, Callable

from confluent_kafka import Producer

from kavka.client.connection import ClusterClient
from kavka.client.settings import open_cluster, parse_settings
from kavka.protocol.errors import ErrorCode, KafkaError
from tests.support.cli import HasAddress


def run_admin[T](broker: HasAddress, work: Callable[[ClusterClient], Awaitable[T]]) -> T:
    """Connect an admin client to the broker, run ``work`` with it and return the result."""

    async def run() -> T:
        async with open_cluster(parse_settings({}, broker.bootstrap)) as cluster:
            return await work(cluster)

    return asyncio.run(run())


def produce_numbers(broker: HasAddress, topic: str, count: int, partition: int = 0) -> None:
    """Produce ``count`` records with the values 0, 1, 2 and so on."""
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for number in range(count):
        producer.produce(topic, str(number), partition=partition)
    assert producer.flush(30) == 0


def code(result: object) -> ErrorCode | None:
    """Return the error code if ``result`` is a KafkaError, and None otherwise."""
    return result.code if isinstance(result, KafkaError) else None
