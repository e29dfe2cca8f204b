"""Helpers that damage a segment, and read its topic with CRC checks."""

from confluent_kafka import Consumer, KafkaError, TopicPartition


def flip_batches(path, *numbers):
    """Flip a bit in these batches in place, since a broker may have the file mapped."""
    with path.open("r+b") as file:
        data, end = file.read(1 << 16), 0
        for number in range(max(numbers) + 1):
            end += 12 + int.from_bytes(data[end + 8 : end + 12])
            if number in numbers:
                file.seek(end - 3)
                file.write(bytes([data[end - 3] ^ 1]))


def consumer_of(broker):
    settings = {"group.id": "g", "check.crcs": True, "enable.partition.eof": True}
    return Consumer({"bootstrap.servers": broker.bootstrap, "fetch.wait.max.ms": 10, **settings})


def read_with_librdkafka(broker, count):
    consumer, values = consumer_of(broker), []
    consumer.assign([TopicPartition("t", 0, 0)])
    while not (message := consumer.poll(30)).error():
        values.append(message.value().decode())
    consumer.close()
    assert message.error().code() == KafkaError._PARTITION_EOF
    return values
