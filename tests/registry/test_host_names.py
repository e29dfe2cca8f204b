"""The names under which a replacement for Confluent's image is reached."""

import pytest

from kavka.config import load
from tests.support.broker_process import free_port, running_broker
from tests.support.registry_client import RegistryClient

IMAGE = {"KAVKA_KAFKA_ENV": "true", "SCHEMA_REGISTRY_KAFKASTORE_BOOTSTRAP_SERVERS": "127.0.0.1:1"}
SERVICES = ("schemaregistry", "host.docker.internal", "registry.kafka.svc.cluster.local.")
WEBSITES = ("example.org", "a.internal.example.org", "example.notinternal")


def statuses(address, path, names):
    client = RegistryClient(f"http://{address}")
    return {client.send("GET", path, None, {"Host": f"{name}:8081"}).status for name in names}


@pytest.mark.parametrize(("own", "status"), [([], 200), (["management.hosts=proxy"], 421)])
def test_only_the_registry_accepts_service_names_by_default(tmp_path, own, status):
    registry, console = (f"127.0.0.1:{free_port()}" for _ in range(2))
    settings = {
        "management.hosts": ",".join(load.load(None, IMAGE, own).get_list("management.hosts")),
        "management.listener": console,
        "schema.registry.listener": registry,
    }
    with running_broker(tmp_path / "data", settings):
        assert statuses(registry, "/", SERVICES) == {status}
        assert statuses(registry, "/", WEBSITES) == {421}
        assert statuses(console, "/livez", SERVICES) == {421}
