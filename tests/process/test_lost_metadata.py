"""A standalone broker whose metadata is not in its first log directory, or is lost."""

import asyncio
import base64
import os
import shutil
from contextlib import closing

import pytest
from confluent_kafka import Consumer, ShareConsumer, TopicPartition

from kavka.broker.server import Server, StartupError
from kavka.config import load
from kavka.replication import znodes
from kavka.replication.store.local import LocalStore
from kavka.runtime.clock import SystemClock
from kavka.storage.directories import meta
from kavka.storage.fs import FileSystem
from tests.support.broker_process import BrokerProcess, free_port, running_broker, wait_for
from tests.support.cli import run
from tests.support.logs import batch, records
from tests.support.unreadable import make_unreadable
from tests.support.wire import WireClient
from tests.unit.storage.cleaner_support import keyed_batch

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


def test_a_start_does_not_hide_unreadable_metadata_behind_a_new_file(data, tmp_path, monkeypatch):
    async def start_and_stop():  # in this thread, because an embedded broker ignores patches
        server = Server(load.from_mapping(settings, {}).config)
        await server.start()
        await server.stop()

    settings = SETTINGS | {
        "log.dirs": f"{tmp_path / 'new'},{data}",
        "listeners": f"PLAINTEXT://127.0.0.1:{free_port()}",
    }
    make_unreadable(data / "metadata.db", monkeypatch)
    with pytest.raises(StartupError, match=f"{data}/metadata.db: Input/output error"):
        asyncio.run(start_and_stop())
    assert not (tmp_path / "new/metadata.db").exists()


def test_a_command_does_not_hide_unreadable_metadata_behind_a_new_file(data, tmp_path, monkeypatch):
    make_unreadable(data / "metadata.db", monkeypatch)
    result = run("users", "list", "--set", f"log.dirs={tmp_path / 'new'},{data}")
    assert not (tmp_path / "new/metadata.db").exists()
    assert result.returncode == 1
    assert "Input/output error" in result.stderr


def test_an_unreadable_directory_does_not_bar_the_metadata_in_another(data, tmp_path, monkeypatch):
    make_unreadable(tmp_path / "failed", monkeypatch)
    assert run("users", "list", "--set", f"log.dirs={tmp_path / 'failed'},{data}").returncode == 0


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


def recover(data, *options):
    return run("cluster", "recover", "--standalone", "--set", f"log.dirs={data}", *options)


def refusal_to_start(data):
    broker = BrokerProcess(data)
    with pytest.raises(AssertionError, match="did not become ready"):
        broker.start()
    broker.kill()
    return broker.log().splitlines()[-1]


def work_until(broker, marker):
    """Write ``marker`` until the share group gets it, and return all that the group got."""
    received = []
    worker = ShareConsumer({"bootstrap.servers": broker.bootstrap, "group.id": "workers"})

    def has_marker():
        client.produce("t", bytes(batch(marker)[1]))
        received.extend(each.value().decode() for each in worker.poll(0.2))
        return marker in received

    with closing(worker), WireClient(broker.port) as client:
        worker.subscribe(["t"])
        wait_for(marker, has_marker)
        worker.commit_sync()
    return received


def test_a_recovery_keeps_old_records_and_a_share_groups_backlog(data):
    settings = SETTINGS | {
        "offsets.topic.num.partitions": "2",
        "share.coordinator.state.topic.num.partitions": "2",
        "group.share.heartbeat.interval.ms": "1000",
    }
    del settings["cluster.id"]
    with running_broker(data, settings) as broker, WireClient(broker.port) as client:
        client.create_topics("unwritten", partitions=2)
        work_until(broker, "first")
        client.produce("t", bytes(batch("waiting")[1]))
    (data / "metadata.db").unlink()
    assert "run kavka cluster recover --standalone" in refusal_to_start(data)
    assert "Rebuilt topic unwritten: partitions 2" in recover(data).stdout
    with running_broker(data, settings) as broker, WireClient(broker.port) as client:
        await_retention_check(client)
        assert values(client, "t")[0] == b"old"
        assert set(work_until(broker, "last")) - {"first"} == {"waiting", "last"}
        client.produce("unwritten", bytes(batch("new")[1]))
        assert values(client, "unwritten") == [b"new"]


def test_a_recovery_brings_back_a_topic_that_was_recreated_too_early(data):
    (data / "metadata.db").unlink()
    with running_broker(data, SETTINGS) as broker, WireClient(broker.port) as client:
        client.create_topics("t", partitions=2)
        client.produce("t", bytes(batch("new")[1]), partition=1)
    stray = next(data.glob("t-0.*-stray"))
    with running_broker(data, SETTINGS) as broker:
        assert f"may hold the only copy of its records path={stray}" in broker.log()
        assert "can be deleted" not in broker.log()
    assert f"Left out {stray}" in recover(data).stdout
    shutil.rmtree(data / "t-0")
    stray.rename(data / "t-0")
    assert "t-0 belong to an earlier topic" in recover(data).stderr
    shutil.rmtree(data / "t-1")
    assert recover(data).returncode == 0
    with running_broker(data, SETTINGS) as broker, WireClient(broker.port) as client:
        assert values(client, "t") == [b"old"]


def test_a_broker_waits_for_an_interrupted_recovery(data, monkeypatch):
    def fail(*_):
        raise OSError("interrupted")

    (data / "metadata.db").unlink()
    with monkeypatch.context() as fault:
        fault.setattr(znodes, "encode_producer_id_block", fail)
        assert "interrupted" in recover(data).stderr
    assert "has not finished" in refusal_to_start(data)
    assert recover(data).returncode == 0
    with running_broker(data, SETTINGS) as broker, WireClient(broker.port) as client:
        assert values(client, "t") == [b"old"]


def test_a_recovery_refuses_a_running_broker_and_a_member_of_a_cluster(data):
    with running_broker(data, SETTINGS):
        assert "is using the log directory" in recover(data).stderr
    (data / "metadata.db").unlink()
    assert "either" in recover(data, "--brokers", "1").stderr
    assert "is set" in recover(data, "--set", f"zookeeper.connect=127.0.0.1:{free_port()}").stderr
    meta.write_change_count(FileSystem(), str(data), meta.read_meta(FileSystem(), str(data)), 1)
    assert "has run with ZooKeeper" in recover(data).stderr
    assert not (data / "metadata.db").exists()


def test_a_recovery_keeps_encryption_or_says_that_it_cannot_know(data, tmp_path):
    keys = tmp_path / "keys"
    keys.write_bytes(base64.b64encode(os.urandom(32)))
    keys.chmod(0o600)
    settings = SETTINGS | {"log.encryption.key.location": str(keys)}
    with running_broker(data, settings) as broker, WireClient(broker.port) as client:
        write_old_record(client, "secret", retention_ms="-1", encryption_enable="true")
        client.create_topics("empty", encryption_enable="true")
    (data / "metadata.db").write_text("damaged" * 100)
    option = ("--set", f"log.encryption.key.location={keys}")
    assert "move metadata.db* away" in recover(data, *option).stderr
    (data / "metadata.db").unlink()
    report = recover(data, *option).stdout
    assert "secret: partitions 1, replication factor 1.\n  It was encrypted" in report
    assert "whether they were encrypted: empty." in report


def configure(broker, topic, *options):
    done = run(
        "configs", "alter", "--topic", topic, *options, "--bootstrap-server", broker.bootstrap
    )
    assert done.returncode == 0, done.stderr


def write_two_versions(broker, client, topic):
    """Give a key two old values, in segments that the log cleaner may compact."""
    configure(broker, topic, "--add-config", "segment.ms=1")
    for second, pair in enumerate([(b"key", b"1"), (b"key", b"2"), (b"other", b"3")], 1):
        client.produce(topic, bytes(keyed_batch(pair, timestamp=second * 1000)[1]))


def test_a_recovery_infers_compaction_and_pauses_it(data):
    settings = SETTINGS | {"log.cleaner.enable": "false"}
    with running_broker(data, settings) as broker, WireClient(broker.port) as client:
        client.create_topics("state", cleanup_policy="compact", partitions=2)
        write_two_versions(broker, client, "state")
    (data / "metadata.db").unlink()
    (advice,) = [line for line in recover(data).stdout.splitlines() if "inferred" in line]
    settings = SETTINGS | {"log.cleaner.backoff.ms": "20"}
    with running_broker(data, settings) as broker, WireClient(broker.port) as client:
        configure(broker, "state", "--delete-config", "retention.ms,retention.bytes")
        await_retention_check(client)
        client.create_topics("cleaned", cleanup_policy="compact")
        write_two_versions(broker, client, "cleaned")
        wait_for("the log cleaner", lambda: b"1" not in values(client, "cleaned"))
        assert values(client, "state")[0] == b"1"
        configure(broker, *advice.partition("kavka configs alter --topic ")[2].split())
        wait_for("compaction", lambda: values(client, "state")[0] == b"2")


def test_a_stored_policy_outranks_the_traces_of_compaction(data):
    with running_broker(data, SETTINGS) as broker, WireClient(broker.port) as client:
        for policy in ("compact", "delete"):
            configure(broker, "t", "--add-config", f"cleanup.policy={policy}")
    assert "inferred" not in recover(data).stdout
    with running_broker(data, SETTINGS) as broker, WireClient(broker.port) as client:
        client.produce("t", bytes(batch("without a key")[1]))
        assert values(client, "t") == [b"old", b"without a key"]
    (data / "metadata.db").unlink()
    assert "inferred" in recover(data).stdout
