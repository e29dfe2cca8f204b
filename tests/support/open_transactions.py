"""Transactions that stay open until a test ends them."""

from confluent_kafka import Producer


def open_transaction(servers: str, name: str, topic: str, timestamp: int = 0) -> Producer:
    """Write a record to partition 0 with a timeout of 15 minutes. Timestamp 0 means now."""
    settings = {"transactional.id": name, "transaction.timeout.ms": 900_000, "log_level": 0}
    producer = Producer({"bootstrap.servers": servers, "retry.backoff.ms": 10, **settings})
    producer.list_topics(topic, 30)
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce(topic, b"open", partition=0, timestamp=timestamp)
    assert producer.flush(30) == 0
    return producer
