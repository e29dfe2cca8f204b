"""A standalone broker with the managed profile and a key store, set up as the manual says."""

import socket
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from kavka.config.profiles import CROSS_VPC, INTERNAL_PLAIN, INTERNAL_SASL_SSL, PORTS, REPLICATION
from tests.process.lifecycle import launched, serve_command
from tests.support.broker_process import free_port, wait_for
from tests.support.cli import run

PASSWORD = "Nests-in-9-chimneys"


@pytest.fixture(scope="module")
def ports():
    return {name: free_port() for name in PORTS}


@pytest.fixture(scope="module")
def folder(tmp_path_factory, ports):
    """Run the broker in the returned directory. Only the numbers of its ports are replaced."""
    folder = tmp_path_factory.mktemp("managed")
    file, certs, password = folder / "server.properties", folder / "certs", folder / "password"
    file.write_text(f"profile=managed\nmanagement.listener=\nlog.dirs={folder / 'data'}")
    assert run("certs", "generate", "--dir", str(certs), "--config", str(file)).returncode == 0
    file.write_text(file.read_text() + (certs / "server.tls.properties").read_text())
    password.write_text(PASSWORD)
    added = run("users", "set", "alice", "--config", str(file), "--password-file", str(password))
    assert added.returncode == 0, added.stderr
    patch = f"from kavka.config.profiles import PORTS\nPORTS.update({ports})"
    command = [word for word in serve_command(patch=patch) if not word.startswith("--set=")]
    with launched(folder, [*command, "--config", str(file)]) as broker:
        broker.await_output("is ready")
        yield folder


def test_the_appended_settings_have_left_the_last_line_intact(folder):
    assert (folder / "data" / "meta.properties").exists()


def test_the_plaintext_port_is_closed(folder, ports):
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", ports[INTERNAL_PLAIN])).close()


@pytest.mark.parametrize("listener", [REPLICATION, INTERNAL_SASL_SSL, CROSS_VPC])
def test_every_open_port_serves_only_users(folder, ports, listener):
    anonymous = {"bootstrap.servers": f"127.0.0.1:{ports[listener]}", "log_level": 0}
    with pytest.raises(KafkaException):
        AdminClient(anonymous).list_topics(timeout=1)
    alice = anonymous | {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(folder / "certs" / "ca.crt"),
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "alice",
        "sasl.password": PASSWORD,
    }
    producer = Producer(alice)
    producer.produce(listener, b"confidential", partition=0)
    assert producer.flush(60) == 0
    with closing(Consumer(alice | {"group.id": "g"})) as consumer:
        consumer.assign([TopicPartition(listener, 0, 0)])
        assert wait_for("the record", lambda: consumer.poll(0.2)).value() == b"confidential"
