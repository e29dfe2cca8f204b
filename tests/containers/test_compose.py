"""Compose files for Kafka's images work when only the image is changed.

The files in ``compose/`` are our own. Each names the published files whose patterns it has. Their
ZooKeeper is a process on the containers' host.
"""

import json
import os
import time
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient

from tests.containers import clients
from tests.containers.podman import podman, run, states
from tests.drills.network import CLIENTS
from tests.support.broker_process import wait_for

pytestmark = pytest.mark.long

FILES = Path(__file__).with_name("compose")
WITH_INITIAL_TOPIC = ("bitnami-kraft", "confluent-zookeeper", "wurstmeister")
WITH_REGISTRY = ("broker-as-registry", "confluent-registry")


def client_settings(name, secrets):
    return {
        "apache-tls": {
            "security.protocol": "SSL",
            "ssl.ca.location": str(secrets / "ca.pem"),
            "ssl.certificate.location": str(secrets / "client.pem"),
            "ssl.key.location": str(secrets / "client.key"),
        },
        "apache-sasl": clients.sasl("SASL_PLAINTEXT", "PLAIN"),
        "bitnami-scram": clients.sasl("SASL_PLAINTEXT", "SCRAM-SHA-512"),
        "bitnami-zookeeper": clients.sasl("SASL_PLAINTEXT", "PLAIN"),
    }.get(name, {}) | {"bootstrap.servers": "localhost:9092"}


def await_services():
    """Wait until each init container has succeeded and each other container is healthy."""

    def are_ready():
        time.sleep(1)  # polling faster would slow the containers down
        ready = []
        for name, state in states().items():
            is_init = "-init-" in name
            has_exited = state["Status"] == "exited"
            assert not has_exited or (is_init and state["ExitCode"] == 0), name
            ready.append(has_exited if is_init else state["Health"]["Status"] == "healthy")
        return all(ready)

    wait_for("the services", are_ready, timeout=45)


@pytest.mark.parametrize("name", sorted(each.stem for each in FILES.glob("*.yaml")))
def test_records_and_offsets_survive_down_and_up(
    compose_program, engine, zookeeper, secrets, tmp_path, name
):
    os.chown(tmp_path, 1000, 1000)
    variables = {
        "ZOOKEEPER": zookeeper.chroot().replace("127.0.0.1", CLIENTS),
        "SECRETS": str(secrets),
        "HOST_DIRECTORY": str(tmp_path),
    }

    def compose(*arguments):
        file = FILES / f"{name}.yaml"
        return run(compose_program, "-p", "test", "-f", file, *arguments, env=variables).stdout

    def registry(path, *options):
        url = f"http://schema-registry:8081{path}"
        return json.loads(podman("exec", "test-kafka-1", "curl", "-sS", url, *options))

    client = client_settings(name, secrets)
    try:
        compose("up", "--detach")
        await_services()
        if name in WITH_INITIAL_TOPIC:
            assert len(AdminClient(client).list_topics(timeout=60).topics["made"].partitions) == 2
        if name in WITH_REGISTRY:
            assert registry("/subjects/a/versions", "-d", r'{"schema": "\"int\""}')["id"] == 1
        clients.create_topic(client)
        clients.produce(client, b"first", b"second")
        assert clients.consume_one(client) == b"first"

        compose("down")
        compose("up", "--detach")
        await_services()
        assert clients.consume_one(client) == b"second"
        if name in WITH_REGISTRY:
            assert registry("/subjects") == ["a"]
    finally:
        log = compose("logs")
        print(log)
    assert "not in the volume" not in log
