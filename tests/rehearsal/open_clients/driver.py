"""A process that holds one client of a Python library, and calls it as its input says.

Arguments: the library, the role, the bootstrap servers, and for SASL_SSL the CA file and the
admin's password. Each input line is the name of a method below with its arguments, and gets the
response ``ok VALUE…`` or ``error TEXT``.
"""

import asyncio
import inspect
import logging
import os
import ssl
import sys
import threading

import aiokafka
import aiokafka.admin
import confluent_kafka
import confluent_kafka.admin
import kafka

TOPIC = "events"
_TIMEOUT = 31  # seconds; just above the libraries' request timeouts
_MECHANISM = "SCRAM-SHA-512"
AIOKAFKA_SESSION_ENV = "OPEN_CLIENTS_AIOKAFKA_SESSION_MS"
DROPPED_REQUEST = "trying to find a node to send a transactional request"
"""kafka-python's only sign that it has dropped a request, for which the application may wait."""


def librdkafka_settings(bootstrap, ca_file="", password=""):
    settings = {"bootstrap.servers": bootstrap}
    if ca_file:
        settings |= {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": ca_file,
            "sasl.mechanism": _MECHANISM,
            "sasl.username": "admin",
            "sasl.password": password,
        }
    return settings


def _keywords(role, name, bootstrap, ca_file="", password=""):
    """Return the arguments that kafka-python and aiokafka have in common."""
    keywords = {"bootstrap_servers": bootstrap.split(",")}
    if ca_file:
        keywords |= {
            "security_protocol": "SASL_SSL",
            "ssl_context": ssl.create_default_context(cafile=ca_file),
            "sasl_mechanism": _MECHANISM,
            "sasl_plain_username": "admin",
            "sasl_plain_password": password,
        }
    by_role = {
        "admin": {},
        "idempotent": {"enable_idempotence": True},
        "transactional": {"transactional_id": name},
        "classic": {
            "group_id": name,
            "auto_offset_reset": "earliest",
            "isolation_level": "read_committed",
        },
    }
    return keywords | by_role[role]


class Client:
    """The client of one role. ``open`` takes its group or transactional id."""

    def __init__(self, role, connection):
        self.role = role
        self.connection = connection
        self.client = None


class Librdkafka(Client):
    def open(self, name):
        settings = librdkafka_settings(*self.connection)
        producing = settings | {"enable.idempotence": True, "message.timeout.ms": _TIMEOUT * 1000}
        match self.role:
            case "admin":
                self.client = confluent_kafka.admin.AdminClient(settings)
            case "idempotent":
                self.client = confluent_kafka.Producer(producing)
            case "transactional":
                self.client = confluent_kafka.Producer(producing | {"transactional.id": name})
            case "share":
                self.client = confluent_kafka.ShareConsumer(settings | {"group.id": name})
                self.client.subscribe([TOPIC])
            case protocol:
                own = {
                    "group.id": name,
                    "group.protocol": protocol,
                    "auto.offset.reset": "earliest",
                }
                self.client = confluent_kafka.Consumer(settings | own)
                self.client.subscribe([TOPIC])

    def close(self):
        if self.role in ("classic", "consumer", "share"):
            self.client.close()
        self.client = None

    def init(self):
        self.client.init_transactions(_TIMEOUT)

    def begin(self):
        self.client.begin_transaction()

    def commit(self):
        self.client.commit_transaction()

    def abort(self):
        self.client.abort_transaction(_TIMEOUT)

    def send(self, partition, value):
        results = []
        self.client.produce(
            TOPIC, value, partition=int(partition), on_delivery=lambda e, _: results.append(e)
        )
        self.client.flush()
        (error,) = results
        if error is not None:
            raise confluent_kafka.KafkaException(error)

    def poll(self):
        if self.role == "share":
            messages = list(self.client.poll(1))
        else:  # one at a time, so that an error takes no record with it
            message = self.client.poll(1)
            messages = [] if message is None else [message]
        for each in messages:
            if each.error():
                raise confluent_kafka.KafkaException(each.error())
        return [each.value() for each in messages]

    def create(self, name):
        self.client.create_topics([confluent_kafka.admin.NewTopic(name, 1, 1)])[name].result()

    def delete(self, name):
        self.client.delete_topics([name])[name].result()


class KafkaPython(Client):
    def open(self, name):
        handler = logging.StreamHandler()
        handler.addFilter(lambda record: DROPPED_REQUEST in record.getMessage())
        logging.getLogger("kafka.producer.sender").addHandler(handler)
        keywords = _keywords(self.role, name, *self.connection)
        match self.role:
            case "admin":
                self.client = kafka.KafkaAdminClient(**keywords)
            case "classic":
                self.client = kafka.KafkaConsumer(TOPIC, **keywords)
            case _:
                self.client = kafka.KafkaProducer(**keywords, delivery_timeout_ms=_TIMEOUT * 1000)

    def close(self):
        self.client.close()

    def init(self):
        self.client.init_transactions()

    def begin(self):
        self.client.begin_transaction()

    def commit(self):
        self.client.commit_transaction()

    def abort(self):
        self.client.abort_transaction()

    def send(self, partition, value):
        self.client.send(TOPIC, value.encode(), partition=int(partition)).get()

    def poll(self):
        return [each.value for records in self.client.poll(1000).values() for each in records]

    def create(self, name):
        self.client.create_topics({name: {"num_partitions": 1, "replication_factor": 1}})

    def delete(self, name):
        self.client.delete_topics([name])


class Aiokafka(Client):
    async def open(self, name):
        keywords = _keywords(self.role, name, *self.connection)
        match self.role:
            case "admin":
                self.client = aiokafka.admin.AIOKafkaAdminClient(**keywords)
            case "classic":
                if session_ms := os.environ.get(AIOKAFKA_SESSION_ENV):
                    keywords["session_timeout_ms"] = int(session_ms)
                self.client = aiokafka.AIOKafkaConsumer(TOPIC, **keywords)
            case _:
                self.client = aiokafka.AIOKafkaProducer(**keywords)
        await self.client.start()

    async def close(self):
        await (self.client.close() if self.role == "admin" else self.client.stop())

    def init(self):
        """Do nothing, because starting the producer has done it."""

    async def begin(self):
        sender = self.client._sender.sender_task
        if sender.done():
            sender.result()  # raises the cause, where the producer would only assert its state
        await self.client.begin_transaction()

    async def commit(self):
        await self.client.commit_transaction()

    async def abort(self):
        await self.client.abort_transaction()

    async def send(self, partition, value):
        await self.client.send_and_wait(TOPIC, value.encode(), partition=int(partition))

    async def poll(self):
        polled = await self.client.getmany(timeout_ms=1000)
        return [each.value for records in polled.values() for each in records]

    async def create(self, name):
        await self.client.create_topics([aiokafka.admin.NewTopic(name, 1, 1)])

    async def delete(self, name):
        await self.client.delete_topics([name])


def main(library, role, *connection):
    kind = {"librdkafka": Librdkafka, "kafka-python": KafkaPython, "aiokafka": Aiokafka}[library]
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever).start()
    client = kind(role, connection)
    for verb, *words in map(str.split, sys.stdin):
        try:
            values = getattr(client, verb)(*words)
            if inspect.iscoroutine(values):
                values = asyncio.run_coroutine_threadsafe(values, loop).result()
            print("ok", b" ".join(values or ()).decode(), flush=True)
        except Exception as error:
            print("error", *repr(error.__cause__ or error).split(), flush=True)
    os._exit(0)  # the client would wait for brokers that may be gone


if __name__ == "__main__":
    main(*sys.argv[1:])
