"""Expanding a standalone broker to a cluster keeps its data.

``tests/cluster/instances.py`` tests the same under load.
"""

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from kazoo.client import KazooClient

from kavka.management.instances import operations, ports, supervisor_status
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.home import Folder
from kavka.management.instances.states import Operation
from tests.instances.conftest import created, finish
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.console_pages import submit
from tests.support.zookeeper import needs_zookeeper, running_zookeeper


@pytest.mark.long
@pytest.mark.cluster
@needs_zookeeper
def test_one_broker_becomes_two(browser: Browser, instance: Folder) -> None:
    folder = created(instance.home, "grown", brokers=1, max_brokers=2)
    servers = {"bootstrap.servers": folder.read().addresses, "log_level": 0}
    admin = AdminClient(servers)
    admin.create_topics([NewTopic("t", 1, 1, config={"retention.ms": "86400000"})])["t"].result(60)
    producer = Producer({**servers, "acks": "all"})
    producer.produce("t", b"before")
    assert producer.flush(60) == 0
    submit(browser, "/instances/grown", do="brokers", brokers="2")
    finish(folder)
    producer.produce("t", b"after")
    assert producer.flush(60) == 0

    found = folder.read()
    assert (found.state, len(found.nodes), found.storage, found.extended) == ("RUNNING", 2, 1200, 0)
    assert 300 <= found.zookeeper - found.nodes[0].clients < 310
    consumer = Consumer({**servers, "group.id": "g"})
    consumer.assign([TopicPartition("t", 0, 0)])
    assert [each.value() for each in consumer.consume(2, 60)] == [b"before", b"after"]
    consumer.close()
    assert [*wait_for("both", lambda: len(b := admin.list_topics(timeout=9).brokers) == 2 and b)]
    admin.create_topics([NewTopic("later", 1, 2)])["later"].result(60)
    resource = ConfigResource(ConfigResource.Type.TOPIC, "t")
    assert admin.describe_configs([resource])[resource].result()["retention.ms"].value == "86400000"


@pytest.mark.cluster
@needs_zookeeper
@pytest.mark.long
def test_a_foreign_zookeeper_on_the_chosen_port_is_not_used(home, tmp_path, monkeypatch) -> None:
    folder = created(home, "outrun", brokers=1, max_brokers=2)
    with running_zookeeper(tmp_path) as other:
        with monkeypatch.context() as patch:
            patch.setattr(ports, "first_zookeeper", lambda *_: other.port)
            promised = operations.extend(folder, "me", brokers=2)
        assert {other.port, promised.work.size.nodes[1].clients} <= ports.taken_by([promised])
        with pytest.raises(InstanceError, match=f"Port {other.port} is in use"):
            list(supervisor_status.progress(folder, promised))
        operations.recover_extension(folder, Operation.RETRY, "me")
        finish(folder)
        assert (folder.read().state, len(folder.read().nodes)) == ("RUNNING", 2)
        client = KazooClient(other.address)
        client.start(60)
        try:
            assert client.get_children("/") == ["zookeeper"]
        finally:
            client.stop()
            client.close()
