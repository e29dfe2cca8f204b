"""Copies from Apache Kafka: what client libraries read, and a user with few permissions."""

import re
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from kavka.cli.connection import ConnectionOptions
from kavka.client.admin.statistics import read_broker
from tests import java
from tests.copying.helpers import (
    await_end,
    commit,
    copy,
    create,
    fill,
    must,
    producer,
    purge,
    read,
    send,
    transact,
    transactional,
)
from tests.support import secured
from tests.support.broker_process import BrokerProcess, free_port, wait_for
from tests.support.kafka_node import KafkaNode
from tests.support.prerequisites import needs_programs

pytestmark = [pytest.mark.long, pytest.mark.java, needs_programs("go", "node", "npm")]

HERE = Path(__file__).parent
GO = ("kafka-go", "franz-go", "sarama", "sarama-1.29")
PYTHON = ("librdkafka", "kafka-python", "aiokafka")
TOPICS = ("committed", "aborted", "interleaved", "purged", "table", "changelog")


@pytest.fixture(scope="module")
def kafka(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    plain, sasl, controller = (f"127.0.0.1:{free_port()}" for _ in range(3))
    listeners = f"PLAINTEXT://{plain},SASL_PLAINTEXT://{sasl}"
    settings = {
        "listeners": f"{listeners},CONTROLLER://{controller}",
        "advertised.listeners": listeners,
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,"
        "SASL_PLAINTEXT:SASL_PLAINTEXT",
        "controller.quorum.voters": f"1@{controller}",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": secured.jaas(["ann"]),
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
        "log.cleaner.backoff.ms": "200",
        "log.cleaner.dedupe.buffer.size": "2000000",
        "offsets.topic.num.partitions": "1",
        "transaction.state.log.num.partitions": "1",
    }
    node = KafkaNode(tmp_path_factory.mktemp("kafka"), settings)
    node.port = int(plain.rpartition(":")[2])
    try:
        node.start()
        yield SimpleNamespace(bootstrap=plain, sasl=SimpleNamespace(bootstrap=sasl))
    finally:
        node.stop()


@pytest.fixture(scope="module")
def copied(
    kafka: SimpleNamespace, old: BrokerProcess, tmp_path_factory: pytest.TempPathFactory
) -> dict[str, list[int]]:
    """Copy topics in several runs, and return the offsets of their records."""
    for name in TOPICS[:4]:
        create(kafka, name)
    for name in TOPICS[4:]:
        create(kafka, name, "cleanup.policy=compact", "segment.ms=1", "min.cleanable.dirty.ratio=0")
    for number, codec in enumerate(("none", "gzip", "gzip")):
        writer = transactional(kafka, "w", compression_type=codec)
        plain = producer(kafka, compression_type=codec)
        transact(writer, "committed", 5)
        transact(writer, "aborted", 5000 if number else 5, aborts=number > 0)
        writer.begin_transaction()
        for client in (writer, plain):
            send(client, "interleaved", range(5))
        writer.abort_transaction(60)
        transact(writer, "purged", 20)
        purge(kafka, "purged", 21 * number + 7)
        for _ in range(4):
            send(plain, "table", range(10))
            transact(writer, "changelog", 10)
        wait_for("compaction", lambda: all(len(read(kafka, t)) <= 20 for t in TOPICS[4:]))
        await_end(kafka, "changelog", 44 * (number + 1))
        copy(kafka, old, "--topic", "|".join(TOPICS), "--allow-loss")  # of the purged records
    copy(kafka, old, "--topic", "|".join(TOPICS), "--verify")
    assert all(read(old, name) == read(kafka, name) for name in TOPICS[:4])
    directory = tmp_path_factory.mktemp("earlier")
    with tarfile.open(HERE / "backup-0.5.0.tar.gz") as archive:
        archive.extractall(directory)
    copy(directory / "backup", old, "--topic", "orders")
    return {name: [each[0] for each in read(old, name)] for name in (*TOPICS, "orders")}


def command(library: str, address: str, topics: list[str], directory: Path) -> list[str]:
    if library in GO:
        subprocess.run(["go", "build", "-o", directory / "main"], cwd=HERE / "go", check=True)
        return [str(directory / "main"), library, address, *topics]
    if library in PYTHON:
        return [sys.executable, "-u", str(HERE / "readers.py"), library, address, *topics]
    if library == "kafkajs":
        subprocess.run(["npm", "install", "--silent", "kafkajs@2.2.4"], cwd=directory, check=True)
        return [
            "node",
            str(HERE / "readers.js"),
            f"{directory}/node_modules/kafkajs",
            address,
            *topics,
        ]
    arguments = f"--bootstrap-server {address} --include {'|'.join(topics)} --from-beginning "
    arguments += "--isolation-level read_committed --formatter-property print.offset=true"
    return java.command(
        "4.3", "org.apache.kafka.tools.consumer.ConsoleConsumer", *arguments.split()
    )


@pytest.mark.parametrize("library", [*GO, *PYTHON, "kafkajs", "java"])
def test_a_client_reads_each_record_once_and_then_idles(
    library: str, copied: dict[str, list[int]], old: BrokerProcess, tmp_path: Path
) -> None:
    output, wanted = tmp_path / "output", sorted(n for each in copied.values() for n in each)

    def offsets() -> list[int]:  # kafka-go also prints markers, as it does on the source
        return sorted(map(int, re.findall(r"(\d+)\s\d{100}\n", output.read_text())))

    def fetches() -> int:  # that returned batches
        reading = ConnectionOptions(old.bootstrap, None, {}).run(read_only_broker)
        return sum(each.fetches for each in reading.partitions.values())

    async def read_only_broker(client):
        return await read_broker(client, min(await client.brokers()))

    def is_idle() -> bool:
        before = fetches()
        time.sleep(2)
        return fetches() == before

    arguments, earlier = command(library, old.bootstrap, [*copied], tmp_path), fetches()
    with output.open("w") as file, subprocess.Popen(arguments, stdout=file) as process:
        try:
            wait_for(
                "all records", lambda: process.poll() or len(offsets()) >= len(wanted), timeout=120
            )
            wait_for("an idle client", is_idle)
            assert process.poll() is None
        finally:
            process.kill()
    assert offsets() == wanted
    assert 0 < fetches() - earlier < 200
    assert library == "java" or output.read_text().count("table ") == len(copied["table"])


def test_a_user_without_cluster_permissions_copies_its_topics(
    kafka: SimpleNamespace, old: BrokerProcess, tmp_path: Path
) -> None:
    must(kafka, "acls --add --allow-principal User:ann --operation All --topic own --group own")
    fill(kafka, "own")
    commit(kafka, "own", "own", 7)
    file = secured.client_file("ann", tmp_path / "client.properties")
    for target in (old, tmp_path / "backup"):
        report = copy(kafka.sasl, target, "--from-config", str(file), "--topic", "own")
        assert (report["topics"]["own"]["records"], report["groups"]) == (20, ["own"])
        assert "pass --acls" in report["not_copied"][-1]
