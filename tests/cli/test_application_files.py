"""An application's client file has no effect that the command does not mention."""

import json

import pytest
from confluent_kafka import Producer

from kavka.testing import Kavka
from tests.support.cli import kavka, run
from tests.support.record_samples import read


@pytest.fixture
def file(broker, tmp_path, monkeypatch):
    """The path for a client file. The broker is at the default address."""
    monkeypatch.setattr("kavka.client.settings.DEFAULT_SERVERS", broker.bootstrap)
    return tmp_path / "application.properties"


@pytest.mark.parametrize(
    ("option", "text", "warns"),
    [
        ("--command-config", "spring.kafka.bootstrap-servers={other}", True),
        ("--command-config", "security.protocol=PLAINTEXT", True),
        ("--command-config", "bootstrap.servers={own}\nproducer.bootstrap.servers={other}", True),
        ("--context", "[a]\nbootstrap.servers={other}\n[b]\nbootstrap.servers={own}", True),
        ("--command-config", "bootstrap.servers={own}\nmetadata.broker.list={own}", False),
    ],
)
def test_an_uncertain_target_is_named(broker, closed_address, file, option, text, warns):
    file.write_text(text.format(own=broker.bootstrap, other=closed_address))
    done = run("topics", "list", option, str(file))
    assert (done.returncode, broker.bootstrap in done.stderr) == (0, warns)
    assert kavka(broker, "topics list", "--command-config", str(file)).stderr == ""


@pytest.mark.parametrize("address", ["${vault:brokers}", "${vault:host}:PORT"])
def test_an_unresolved_address_needs_a_replacement(broker, file, monkeypatch, address):
    address = address.replace("PORT", str(broker.port))
    file.write_text(f"config.providers=vault\nbootstrap.servers={address}")
    line = ("topics", "list", "--command-config", str(file))
    done = run(*line)
    assert (done.returncode, "Cannot resolve bootstrap.servers" in done.stderr) == (1, True)
    assert run(*line, "-b", broker.bootstrap).returncode == 0
    monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", broker.bootstrap)
    assert run(*line).returncode == 0


def test_a_named_registry_needs_no_resolved_brokers(file):
    file.write_text("config.providers=vault\nbootstrap.servers=${vault:brokers}")
    options = ("--command-config", str(file))
    for command in ("schemas list", "doctor", "produce orders --value a"):
        done = run(*command.split(), *options)
        assert (done.returncode, "Cannot resolve bootstrap.servers" in done.stderr) == (1, True)
    with Kavka() as k:
        done = run("schemas", "list", *options, "--schema-registry-url", k.schema_registry_url)
    assert done.returncode == 0, done.stderr


def test_a_group_from_the_file_is_named(broker, topic, file):
    kavka(broker, "produce", "--topic", topic, "--value", "a")
    file.write_text(f"bootstrap.servers={broker.bootstrap}\ngroup.id=billing")
    line = ("consume", topic, "-n", "0", "--command-config", str(file))
    assert "the group billing" in run(*line).stderr
    assert "the group" not in run(*line, "--group", "mine").stderr


def test_an_option_beats_a_contexts_start_position(broker, topic, file):
    kavka(broker, "produce", "--topic", topic, "--value", "a")
    file.write_text(f"bootstrap.servers={broker.bootstrap}\nauto.offset.reset=latest")
    line = ("consume", topic, "--context", str(file))
    assert run(*line, "--from-beginning", "-n", "1").stdout == "a\n"
    assert run(*line, "--share", "-n", "0").returncode == 0
    explicit = ("--command-property", "auto.offset.reset=latest")
    assert run(*line, "--from-beginning", *explicit).returncode == 2


@pytest.mark.parametrize(
    ("partitioner", "key_hash"),
    [(None, "crc32"), ("consistent", "crc32"), ("fnv1a_random", "fnv1a"), ("murmur2", "murmur2")],
)
def test_keys_go_where_librdkafka_puts_them(broker, file, partitioner, key_hash):
    topic = f"placed-by-{partitioner}"
    kavka(broker, "topics --create", "--topic", topic, "--partitions", "7")
    settings = {"metadata.broker.list": broker.bootstrap}
    if partitioner:
        settings["partitioner"] = partitioner
    file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    keys = [f"user-{number}" for number in range(30)]
    places = {}

    def note(_, record):
        places[record.key().decode()] = record.partition()

    producer = Producer(settings)
    for key in keys:
        producer.produce(topic, "old", key, on_delivery=note)
    assert producer.flush(60) == 0

    line = ["produce", topic, "--context", str(file), "--json"]
    assert run(*line, "--value", "no key").stderr == ""
    line += ["--property", "parse.key=true", *(f"--value={key}\tnew" for key in keys)]
    by_option = [*line[:2], "-b", broker.bootstrap, *line[4:], "--partitioner", key_hash]
    for done in (run(*line), run(*by_option)):
        found = [json.loads(each)["partition"] for each in done.stdout.splitlines()]
        assert (found, done.stderr) == ([places[key] for key in keys], "")

    records = file.with_name("records.csv")
    records.write_text("key,value\n" + "".join(f"{key},imported\n" for key in keys))
    run("import", topic, "--context", str(file), "--input", str(records)).check_returncode()
    imported = [each for each in read(broker, topic) if each.value == b"imported"]
    assert {each.key.decode(): each.partition for each in imported} == places


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ("partitioner=murmur3", "Choose from"),
        ("compression.codec=none\nkey.serializer=org.example.Keys", "Add partitioner=murmur2"),
    ],
)
def test_keys_are_not_placed_by_a_guess(broker, file, lines, message):
    topic = f"unplaced-{len(lines)}"
    kavka(broker, "topics --create", "--topic", topic)
    file.write_text(f"bootstrap.servers={broker.bootstrap}\n{lines}\n")
    line = ["produce", topic, "--context", str(file), "--value", "v"]
    refused = run(*line, "--key", "k")
    assert refused.returncode == 1 and message in refused.stderr
    assert not read(broker, topic)
    run(*line).check_returncode()
    run(*line, "--key", "k", "--partitioner", "crc32").check_returncode()
    run(*line, "--key", "k", "--command-property", "partitioner=murmur2").check_returncode()
