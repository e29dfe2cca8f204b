"""The environments of published Compose files start a working broker, outside a container.

Each environment is loaded as published. Its hosts, ports and data directory are then replaced, so
that the broker uses only loopback addresses and the tests' own ZooKeeper.
"""

import os
import tomllib
from datetime import UTC, datetime
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from kavka.broker.embed import EmbeddedBroker
from kavka.config import images, load
from kavka.security.tls.generate import (
    CertificateGenerator,
    CertificateSubject,
    certificate_pem,
    key_pem,
)
from tests.support.broker_process import free_port, wait_for
from tests.support.image import image_environment, move_image_files

COMPOSE = tomllib.loads(Path(__file__).with_name("compose_environments.toml").read_text())
STORE_PASSWORD = "store-secret"


@pytest.fixture(scope="module")
def secrets(tmp_path_factory):
    """Create the files that the Compose files mount, and the client's certificate."""
    directory = tmp_path_factory.mktemp("secrets")
    maker = CertificateGenerator(datetime.now(UTC), 1, os.urandom)
    authority = maker.authority("Test CA", elliptic=True)
    issued = maker.issue(authority, CertificateSubject("localhost", ("127.0.0.1",)), elliptic=True)
    password = f"{STORE_PASSWORD}\n".encode()
    files = {
        "kafka01.keystore.jks": maker.key_jks([("broker", issued)], authority, STORE_PASSWORD),
        "kafka.truststore.jks": maker.trust_jks([authority.certificate], STORE_PASSWORD),
        "kafka_keystore_creds": password,
        "kafka_ssl_key_creds": password,
        "kafka_truststore_creds": password,
        "ca.pem": certificate_pem(authority.certificate),
        "client.pem": certificate_pem(issued.certificate),
        "client.key": key_pem(issued.key),
        "broker_jaas.conf": b"""// The broker's users
            KafkaServer {
              org.apache.kafka.common.security.scram.ScramLoginModule required;
              org.apache.kafka.common.security.plain.PlainLoginModule required
              user_carol="carol-secret";
            };""",
    }
    for name, content in files.items():
        (directory / name).write_bytes(content)
    return directory


def client_settings(protocol, secrets):
    return {
        "PLAINTEXT": {},
        "SSL": {
            "ssl.ca.location": str(secrets / "ca.pem"),
            "ssl.certificate.location": str(secrets / "client.pem"),
            "ssl.key.location": str(secrets / "client.key"),
        },
        "SASL_PLAINTEXT": {
            "sasl.mechanism": "PLAIN",
            "sasl.username": "carol",
            "sasl.password": "carol-secret",
        },
    }[protocol] | {"security.protocol": protocol}


def round_trip(client):
    """Auto-create a topic, produce, consume and commit; return the cluster's metadata."""
    producer = Producer(client)
    producer.produce("orders", b"first")
    assert producer.flush(60) == 0
    consumer = Consumer({**client, "group.id": "billing", "fetch.wait.max.ms": 10})
    try:
        consumer.assign([TopicPartition("orders", 0, 0)])
        message = wait_for("the record", lambda: consumer.consume(1, 0.1))[0]
        assert message.value() == b"first"
        assert consumer.commit(message, asynchronous=False)[0].error is None
    finally:
        consumer.close()
    return producer.list_topics(timeout=60)


@pytest.mark.parametrize("name", COMPOSE)
def test_a_compose_environment_starts_a_broker(name, secrets, tmp_path, monkeypatch, request):
    compose = COMPOSE[name]
    variables = dict(
        pair.split("=", 1) for pair in compose["variables"].format(secrets=secrets).split()
    )
    mounted = tmp_path / "server.properties"
    if "properties" in compose:
        mounted.write_text("\n".join(compose["properties"].format(secrets=secrets).split()))
    move_image_files(monkeypatch, tmp_path)
    monkeypatch.setattr(images, "MOUNTED_FILES", (str(mounted),))
    monkeypatch.setattr(images, "SECRETS_DIR", str(secrets))

    loaded = load.read(None, {**image_environment(), **variables})
    config = loaded.config
    assert [str(each) for each in config.listeners] == compose["listeners"].split()
    ignored = compose.get("ignored", "").split()
    assert len(loaded.warnings) == len(ignored), loaded.warnings
    assert all(part in warning for part, warning in zip(ignored, loaded.warnings, strict=True))

    listeners = [each._replace(host="127.0.0.1", port=free_port()) for each in config.listeners]
    settings = {**config.static, "log.dirs": str(tmp_path / "data")}
    settings["listeners"] = settings["advertised.listeners"] = ",".join(map(str, listeners))
    if not config.embedded:
        settings["zookeeper.connect"] = request.getfixturevalue("zookeeper").chroot()
    with EmbeddedBroker(settings):
        for listener in {each.protocol: each for each in listeners}.values():
            client = client_settings(listener.protocol, secrets)
            metadata = round_trip({**client, "bootstrap.servers": f"127.0.0.1:{listener.port}"})
    assert len(metadata.topics["orders"].partitions) == 1
    assert metadata.cluster_id == variables.get("CLUSTER_ID", metadata.cluster_id)
    assert config.broker_id == -1 or list(metadata.brokers) == [config.broker_id]


def test_an_existing_cluster_keeps_its_id(tmp_path, caplog):
    for configured in ("first", "second"):
        with EmbeddedBroker({"cluster.id": configured}, data_dir=str(tmp_path)) as broker:
            assert broker.parts.cluster_id == "first"
    assert "configured=second actual=first" in caplog.text
