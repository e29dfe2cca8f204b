"""A real instance, whose replicas share one volume, keeps the guarantees through a power loss."""

import os
import subprocess
import sys
from contextlib import closing, suppress

import psutil
import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.error import SchemaRegistryError

from kavka.management.instances.home import HOME, Home
from kavka.management.instances.process import find
from tests.instances.conftest import created
from tests.support import volumes
from tests.support.broker_process import free_port, wait_for

pytestmark = pytest.mark.long

TIMEOUT = 120
TOPICS = ("input", "restarted", "running", "fenced", "pipeline")


class Host:
    """An instance with default settings and a schema registry, on a volume of its own."""

    def __init__(self, volume, brokers):
        self.volume = volume
        self.folder = created(Home(volume / "instances"), "orders", brokers, brokers)
        self.registry = f"127.0.0.1:{free_port()}"
        self.settings = {"bootstrap.servers": self.folder.read().addresses}

    def command(self, verb):
        command = [sys.executable, "-m", "kavka", "instance", verb, "orders"]
        subprocess.run(command, env=os.environ | {HOME: str(self.folder.path.parent)}, check=True)

    def add_registry(self):
        with (self.folder.path / "broker-1.properties").open("a") as file:
            print(f"schema.registry.listener={self.registry}", file=file)
        self.command("restart")

    def write_back(self):
        subprocess.run(["sync", "--file-system", self.volume], check=True)

    def cut_power(self):
        running = filter(None, map(find, self.folder.path.glob("*.pid")))
        parents = [psutil.Process(each.pid) for each in running]
        processes = {*parents, *(child for each in parents for child in each.children(True))}
        for each in processes:
            each.suspend()
        volumes.shut_down(self.volume, flush=False)
        for each in processes:
            each.kill()
        psutil.wait_procs(processes, TIMEOUT)

    def boot(self):
        volumes.remount(self.volume)
        for path in self.folder.path.rglob(".kavka_boot"):
            path.write_text("an-earlier-boot")
        self.command("unfreeze")

    def producer(self, name):
        made = Producer(
            self.settings | {"transactional.id": name, "transaction.timeout.ms": 600000}
        )
        made.init_transactions(TIMEOUT)
        return made

    def consumer(self, group):
        own = {"group.id": group, "enable.auto.commit": False, "enable.partition.eof": True}
        return closing(Consumer(self.settings | own))

    def commit(self, group, offset):
        with self.consumer(group) as consumer:
            consumer.committed([TopicPartition("input", 0)], TIMEOUT)  # finds the coordinator
            consumer.commit(offsets=[TopicPartition("input", 0, offset)], asynchronous=False)

    def committed(self, group):
        with self.consumer(group) as consumer:
            return consumer.committed([TopicPartition("input", 0)], TIMEOUT)[0].offset

    def read(self, topic):
        """Return the committed values, once the topic's transactions have ended."""
        producer = Producer(self.settings)
        producer.produce(topic, b"end")
        assert not producer.flush(TIMEOUT)
        values = []
        with self.consumer("reader") as consumer:
            consumer.assign([TopicPartition(topic, 0, 0)])
            while (message := consumer.poll(30)) is not None:
                if message.error():
                    assert message.error().code() == KafkaError._PARTITION_EOF
                elif message.value() == b"end":
                    return values
                else:
                    values.append(message.value())
        return [*values, "a hanging transaction"]

    def schemas(self):
        return SchemaRegistryClient({"url": f"http://{self.registry}"})

    def subjects(self):
        with suppress(SchemaRegistryError):
            return sorted(self.schemas().get_subjects())


@pytest.fixture(params=[1, 3])
def host(request, tmp_path):
    with volumes.mounted("ext4", tmp_path, 1024) as volume:
        found = Host(volume, request.param)
        yield found
        found.cut_power()


def begin(producer, topic, value):
    producer.begin_transaction()
    producer.produce(topic, value)
    assert not producer.flush(TIMEOUT)


def test_what_synced_records_rely_on_survives(host):
    host.add_registry()
    admin = AdminClient(host.settings)
    topics = [NewTopic(name, 1, config={"flush.messages": "1"}) for name in TOPICS]
    for future in admin.create_topics(topics).values():
        future.result()
    producers = {name: host.producer(name) for name in TOPICS}
    for value in (b"1", b"2", b"3"):
        begin(producers["input"], "input", value)
        producers["input"].commit_transaction(TIMEOUT)
    host.commit("rewound", 3)
    host.schemas().register_schema("old", Schema('"int"', "AVRO"))
    host.write_back()

    host.schemas().register_schema("new", Schema('"string"', "AVRO"))
    host.commit("new", 2)
    host.commit("rewound", 1)
    host.producer("fenced")
    begin(producers["restarted"], "restarted", b"never committed")
    begin(producers["running"], "running", b"committed later")
    begin(producers["pipeline"], "pipeline", b"output")
    with host.consumer("pipeline") as consumer:
        offsets = [TopicPartition("input", 0, 1)]
        producers["pipeline"].send_offsets_to_transaction(
            offsets, consumer.consumer_group_metadata(), TIMEOUT
        )
    producers["pipeline"].commit_transaction(TIMEOUT)
    host.cut_power()
    host.boot()

    restarted = host.producer("restarted")
    begin(restarted, "restarted", b"next")
    restarted.commit_transaction(TIMEOUT)
    with suppress(KafkaException):  # the records below show what each producer has achieved
        producers["running"].commit_transaction(TIMEOUT)
    with suppress(KafkaException, SystemError):
        begin(producers["fenced"], "fenced", b"zombie")
        producers["fenced"].commit_transaction(TIMEOUT)
    wait_for("the registry", host.subjects)
    found = {name: host.read(name) for name in TOPICS[1:]}
    found["offsets"] = [host.committed(group) for group in ("new", "rewound", "pipeline")]
    found["subjects"] = host.subjects()
    assert found == {
        "restarted": [b"next"],
        "running": [b"committed later"],
        "fenced": [],
        "pipeline": [b"output"],
        "offsets": [2, 1, 1],
        "subjects": ["new", "old"],
    }
