"""Clients that produce to a broker in a container, consume from it, and use its console."""

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.console_api import log_in

TOPIC = "visits"
PASSWORD = "Correct-horse-42"


def create_topic(client):
    admin = AdminClient(client)
    admin.create_topics([NewTopic(TOPIC, 1)])[TOPIC].result(120)


def produce(client, *values):
    producer = Producer(client)
    errors = []
    for value in values:
        producer.produce(TOPIC, value, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(120) == 0
    assert errors == [None] * len(values)


def consume_one(client):
    """Join a group, and return and commit the next record."""
    settings = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer({**client, **settings})
    try:
        consumer.subscribe([TOPIC])
        (message,) = wait_for("a record", lambda: consumer.consume(1, 0.2))
        assert message.error() is None
        assert consumer.commit(message, asynchronous=False)[0].error is None
        return message.value()
    finally:
        consumer.close()


def check_console(host):
    """Check that the console needs a login, and that the manual's user can log in."""
    browser = Browser(f"http://{host}:9999")
    assert browser.get("/api/v1/topics").status == 401
    assert log_in(browser, "manager", PASSWORD) < 300
    assert browser.get("/api/v1/topics").status == browser.get("/").status == 200


def sasl(protocol, mechanism):
    """Return the settings of the user whom the tests' brokers know."""
    return {
        "security.protocol": protocol,
        "sasl.mechanism": mechanism,
        "sasl.username": "carol",
        "sasl.password": "carol-secret",
    }
