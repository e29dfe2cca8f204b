"""API tokens and schema ids at a broker that has lost ZooKeeper."""

from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient

from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.registry_client import RegistryClient, avro
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.long, needs_zookeeper]


def test_tokens_are_suspended_and_schema_ids_are_saved_later(tmp_path: Path) -> None:
    with running_zookeeper(tmp_path / "zookeeper") as zookeeper:
        settings = {
            "broker.id": "1",
            "zookeeper.connect": zookeeper.chroot(),
            "offsets.topic.replication.factor": "1",
            "management.listener": f"127.0.0.1:{free_port()}",
            "management.login.outage.seconds": "2",
            "schema.registry.listener": f"127.0.0.1:{free_port()}",
        }
        with running_broker(tmp_path / "data", settings) as broker:
            # Without users, the registry would ignore the token.
            scram = "--add-config=SCRAM-SHA-512=[password=Correct-horse-1]"
            kavka(broker, "configs", "--alter", "--user=alice", scram).check_returncode()
            browser = Browser(broker.console)
            registry = RegistryClient(f"http://{settings['schema.registry.listener']}")
            token = browser.send("POST", "/api/v1/tokens", {}).json["token"]
            bearer = {"authorization": f"Bearer {token}"}
            assert browser.get("/api/v1/me", **bearer).status == 200
            assert registry.register("s", avro("a")) == 1

            zookeeper.stop()
            wait_for("a refusal", lambda: "verified" in browser.get("/api/v1/me", **bearer).text)
            assert "kavka_zookeeper_connected" in browser.get("/metrics", **bearer).text
            assert registry.send("GET", "/subjects", None, bearer).status >= 500
            assert registry.register("s", avro("a", "b")) == 2

            zookeeper.start()
            wait_for("the token", lambda: browser.get("/api/v1/me", **bearer).status == 200)
            admin = AdminClient({"bootstrap.servers": broker.bootstrap})
            admin.delete_topics(["_schemas"], operation_timeout=60)["_schemas"].result()
            assert registry.register("other", avro("c")) == 3
            broker.stop()
            broker.start()
            assert registry.get("/subjects") == ["other"]
