"""The procedure for damaged files, with a running broker and real clients."""

from pathlib import Path
from urllib.request import urlopen

import pytest
from confluent_kafka import Producer, TopicPartition

from tests.java import run_tool
from tests.support import secured
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.cli import kavka, run
from tests.support.damage import consumer_of, flip_batches, read_with_librdkafka
from tests.support.kafka_tools import NEW, TOOLS

KEYS = str(Path(__file__).parents[1] / "encryption" / "one.keys")


def read_with_java(broker, count):
    line = (
        f"--bootstrap-server {broker.bootstrap} --topic t --partition 0 --offset 0 "
        f"--isolation-level read_committed --max-messages {count} --timeout-ms 30000"
    )
    return run_tool(NEW, f"{TOOLS}.consumer.ConsoleConsumer", *line.split()).stdout.split()


@pytest.mark.parametrize(
    "read",
    [
        read_with_librdkafka,
        pytest.param(read_with_java, marks=[pytest.mark.java, pytest.mark.long]),
    ],
)
def test_damage_is_found_shown_and_salvaged(tmp_path, read):
    data = tmp_path / "data"
    offline = (str(data), "--encryption-keys", KEYS)
    settings = {
        "log.encryption.enable": "true",
        "log.encryption.key.location": KEYS,
        "offsets.topic.num.partitions": "1",
        "transaction.state.log.num.partitions": "1",
    }
    with running_broker(data, settings) as broker:
        producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": "x"})
        producer.list_topics("t", 30)
        producer.init_transactions(30)

        def transact(value):
            producer.begin_transaction()
            producer.produce("t", value, partition=0)
            producer.flush(30)
            (producer.abort_transaction if value == "aborted" else producer.commit_transaction)(30)

        for value in ("aborted", "a", "aborted", "lost", "b", "lost"):
            transact(value)
        consumer = consumer_of(broker)
        for offset in (1, 2):
            consumer.commit(offsets=[TopicPartition("t", 0, offset)], asynchronous=False)
        consumer.close()
        assert "never" in kavka(broker, "scrub").stdout
        assert run("salvage", *offline).stderr.endswith("stop it first\n")
        broker.stop()
        flip_batches(next(data.glob("t-0/*.log")), 1, 3, 6, 10)
        broker.settings["management.listener"] = f"127.0.0.1:{free_port()}"
        broker.start()
        scrubbed = kavka(broker, "scrub --start --wait")
        assert (scrubbed.returncode, "never" in scrubbed.stdout) == (1, False)
        place = "t-0 offsets 1 to 1, 3 to 3, 6 to 6, 10 to 10 (no other replica)"
        assert place in scrubbed.stderr
        diagnosis = kavka(broker, "doctor").stdout
        assert place in diagnosis
        assert "None has failed, but records are damaged" in diagnosis

        def has_metric():
            with urlopen(f"{broker.console.rstrip('/')}/metrics") as response:
                return b"\nkavka_damaged_partitions 1" in response.read()

        wait_for("the metric", has_metric)
        broker.stop()
        flip_batches(next(data.glob("__consumer_offsets-0/*.log")), 1)
        assert "was not provided" in run("salvage", str(data)).stderr
        assert "A committed offset may be" in run("salvage", *offline).stdout
        assert "Salvaged 2 of" in run("salvage", *offline, "--execute").stdout
        assert len([*data.glob("t-0/truncated-*/*.damaged")]) == 4
        assert b"aborted" not in next(data.glob("t-0/*.log")).read_bytes()
        assert run("check", *offline).returncode == 0
        broker.settings["management.listener"] = ""
        broker.start()
        transact("c")
        consumer = consumer_of(broker)
        assert consumer.committed([TopicPartition("t", 0)], 30)[0].offset == 1
        consumer.close()
        assert read(broker, 3) == ["a", "b", "c"]
        assert kavka(broker, "scrub --start --wait").returncode == 0
    assert run("check", *offline).returncode == 0


def test_scrub_obeys_acls(tmp_path):
    with running_broker(tmp_path / "data", secured.settings(["ann"])) as broker:

        def run_as(user, line):
            file = secured.client_file(user, tmp_path / user)
            address = secured.sasl_address(broker)
            return run(*line.split(), "--bootstrap-server", address, "--command-config", str(file))

        run_as(
            secured.ADMIN, "acls --add --allow-principal User:ann --operation Describe --cluster"
        )
        producer = Producer(secured.client_settings(broker, secured.ADMIN))
        for _ in range(2):
            producer.produce("secret", "value", partition=0)
            producer.flush(30)
        broker.stop()
        flip_batches(next(broker.data_dir.glob("secret-0/*.log")), 0)
        broker.start()
        assert "requires Alter" in run_as("ann", "scrub --start").stderr
        assert "never" in run_as("ann", "scrub --wait").stdout
        assert "secret-0" in run_as(secured.ADMIN, "scrub --start --wait").stderr
        assert run_as("ann", "scrub").stderr.endswith("has damaged partitions: 1\n")
        wait_for("the audit entry", lambda: "StartScrub" in broker.log())
