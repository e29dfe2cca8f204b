"""A program that prints "topic offset value" until it is killed: LIBRARY ADDRESS TOPIC..."""

import asyncio
import sys

import aiokafka
import confluent_kafka
import kafka


async def main(library: str, address: str, *topics: str) -> None:
    settings = {
        "bootstrap_servers": address,
        "auto_offset_reset": "earliest",
        "isolation_level": "read_committed",
    }
    if library == "aiokafka":
        async with aiokafka.AIOKafkaConsumer(*topics, **settings) as client:
            async for each in client:
                print(each.topic, each.offset, each.value.decode())
    elif library == "kafka-python":
        for each in kafka.KafkaConsumer(*topics, **settings):
            print(each.topic, each.offset, each.value.decode())
    else:
        client = confluent_kafka.Consumer({"bootstrap.servers": address, "group.id": "c"})
        client.assign([confluent_kafka.TopicPartition(each, 0, -2) for each in topics])
        while (each := client.poll()) is not None:
            print(each.topic(), each.offset(), each.value().decode())


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
