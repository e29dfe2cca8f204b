"""A standalone broker whose metadata is not in its first log directory, or is lost."""

import asyncio
import shutil
from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition

from kavka.replication import znodes
from kavka.replication.store.local import LocalStore
from kavka.runtime.clock import SystemClock
from tests.support.broker_process import running_broker, wait_for
from tests.support.logs import batch, records
from tests.support.wire import WireClient

SETTINGS = {
    "cluster.id": "c3RvcmFnZS1yZXByby0wMQ",
    "auto.create.topics.enable": "false",
    "log.initial.task.delay.ms": "0",
    "log.retention.check.interval.ms": "20",
}


def write_old_record(client, topic, **config):
    client.create_topics(topic, **config)
    client.produce(topic, bytes(batch("old")[1]))


def values(client, topic):
    data = client.fetch(topic, 0).responses[0].partitions[0].records
    return [each.value for each in records(data or b"")]


def await_retention_check(client):
    write_old_record(client, "expiring")
    wait_for("retention", lambda: not values(client, "expiring"))


@pytest.fixture
def data(tmp_path):
    with running_broker(tmp_path / "data", SETTINGS) as broker, WireClient(broker.port) as client:
        write_old_record(client, "t", retention_ms="-1")
    return tmp_path / "data"


def test_a_new_directory_may_be_listed_first(data, tmp_path):
    settings = SETTINGS | {"log.dirs": f"{tmp_path / 'new'},{data}"}
    with running_broker(data, settings) as broker, WireClient(broker.port) as client:
        await_retention_check(client)
        assert values(client, "t") == [b"old"]
        assert "does not know" not in broker.log()
    assert not (tmp_path / "new/metadata.db").exists()
    assert "expiring" in (data / "audit.log").read_text()


@pytest.mark.parametrize("is_recreated", [False, True])
def test_a_topic_outlives_its_metadata_and_can_be_restored(data, is_recreated):
    (data / "metadata.db").unlink()
    with running_broker(data, SETTINGS) as broker, WireClient(broker.port) as client:
        await_retention_check(client)
        assert (data / f"t-0/{0:020}.log").exists()
        if is_recreated:
            client.create_topics("t", retention_ms="-1")
    if is_recreated:
        shutil.rmtree(data / "t-0")
        next(data.glob("t-0.*-stray")).rename(data / "t-0")
    (data / "t-0/partition.metadata").unlink()
    with running_broker(data, SETTINGS) as broker, WireClient(broker.port) as client:
        if not is_recreated:
            client.create_topics("t", retention_ms="-1")
        assert values(client, "t") == [b"old"]
        assert f"applied no retention to it path={data}/t-0" in broker.log()


def test_a_restored_topic_keeps_its_groups_offsets_although_its_id_is_new(data):
    def consumer_of(broker):
        return closing(Consumer({"bootstrap.servers": f"127.0.0.1:{broker.port}", "group.id": "g"}))

    with running_broker(data, SETTINGS) as broker, consumer_of(broker) as consumer:
        consumer.committed([TopicPartition("t", 0)], 30)  # waits for the coordinator
        consumer.commit(offsets=[TopicPartition("t", 0, 1)], asynchronous=False)
    for path in [data / "metadata.db", *data.glob("*/partition.metadata")]:
        path.unlink()
    with running_broker(data, SETTINGS) as broker, WireClient(broker.port) as client:
        client.create_topics("t", retention_ms="-1")
        with consumer_of(broker) as consumer:
            assert consumer.committed([TopicPartition("t", 0)], 30)[0].offset == 1


def test_a_topic_with_an_invalid_config_gets_no_default_retention(data):
    async def bypass_validation():
        store = await LocalStore.open(str(data / "metadata.db"), SystemClock())
        config = znodes.encode_config({"retention.ms": "-1", "segment.ms": "soon"})
        await store.set(znodes.config_path("topics", "t"), config)
        await store.close()

    asyncio.run(bypass_validation())
    with running_broker(data, SETTINGS) as broker, WireClient(broker.port) as client:
        await_retention_check(client)
        assert values(client, "t") == [b"old"]
