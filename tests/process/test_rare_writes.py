"""Files outside the partition logs survive a power loss, once anything relies on them."""

import base64
import errno
import filecmp
import os
import shutil
import subprocess
from contextlib import suppress

import psutil
import pytest

from kavka.management.instances import zookeeper
from kavka.protocol.messages import k22_init_producer_id as k22
from kavka.storage.encryption.keys import LOCATION
from tests.support.broker_process import BrokerProcess, free_port, running_broker, wait_for
from tests.support.cli import kavka, run
from tests.support.logs import batch, records
from tests.support.registry_client import RegistryClient
from tests.support.tls_broker import tls_broker
from tests.support.volumes import mounted, remount, shut_down
from tests.support.wire import WireClient


@pytest.fixture
def volume(tmp_path):
    with mounted("ext4", tmp_path, 256) as path:
        yield path


def has_open_files(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1
    return False


def cut_power(volume, broker=None):
    shut_down(volume, flush=False)
    if broker is not None:
        children = psutil.Process(broker.pid).children()
        broker.kill()
        wait_for("the console's exit", lambda: not any(map(has_open_files, children)))
    remount(volume)


def succeed(broker, command):
    done = kavka(broker, command)
    assert done.returncode == 0, done.stderr


def add_key(path):
    with path.open("ab") as file:
        file.write(base64.b64encode(os.urandom(32)) + b"\n")


def write(broker, topic):
    with WireClient(broker.port) as client:
        client.create_topics(topic, flush_messages="1", retention_ms="-1")
        client.produce(topic, bytes(batch("value")[1]))


def read(broker, topic):
    with WireClient(broker.port) as client:
        data = client.fetch(topic, 0).responses[0].partitions[0].records
    return [each.value for each in records(data)]


def test_a_key_survives_with_its_records(volume, tmp_path):
    keys = volume / "keys"
    add_key(keys)
    settings = {"log.encryption.enable": "true", LOCATION: str(keys)}
    with running_broker(tmp_path / "data", settings) as broker:
        write(broker, "first")
        cut_power(volume, broker)
        broker.start()
        add_key(keys)
        succeed(broker, f"configs alter --broker 1 --add-config {LOCATION}={keys}")
        wait_for("the rotation", lambda: broker.log().count("Encryption keys loaded") == 3)
        write(broker, "rotated")
        cut_power(volume, broker)
        broker.start()
        assert read(broker, "first") == read(broker, "rotated") == [b"value"]


def test_the_key_of_an_offline_encryption_survives(volume, tmp_path):
    with running_broker(tmp_path / "data") as broker:
        write(broker, "t")
    keys = volume / "keys"
    add_key(keys)
    written = keys.read_bytes()
    assert run("encrypt", str(broker.data_dir), "--encryption-keys", str(keys)).returncode == 0
    cut_power(volume)
    assert keys.read_bytes() == written


def test_a_key_store_survives_with_the_setting_that_names_it(volume, tmp_path):
    with tls_broker(tmp_path) as tls:
        broker = tls.process
        copy = shutil.copy(broker.settings["ssl.keystore.location"], volume)
        setting = f"listener.name.ssl.ssl.keystore.location={copy}"
        succeed(broker, f"configs alter --broker 1 --add-config {setting}")
        cut_power(volume, broker)
    assert filecmp.cmp(copy, broker.settings["ssl.keystore.location"], shallow=False)


def test_the_metadata_of_a_standalone_broker_survives(volume):
    def new_producer_id():
        request = k22.InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=0)
        with WireClient(broker.port) as client:
            return client.call(request, k22.InitProducerIdResponse, 1).producer_id

    with running_broker(volume / "data") as broker:
        write(broker, "t")
        succeed(broker, "topics delete t")
        write(broker, "t")
        topic_id = (broker.data_dir / "t-0/partition.metadata").read_text()
        earlier = new_producer_id()
        cut_power(volume, broker)
        assert read(broker.start(), "t") == [b"value"]
        assert new_producer_id() > earlier
        assert (broker.data_dir / "t-0/partition.metadata").read_text() == topic_id


def test_the_audit_log_has_every_acknowledged_change(volume, monkeypatch):
    monkeypatch.setattr(BrokerProcess, "fork_console", False)  # so that it is the broker's child
    registry = f"127.0.0.1:{free_port()}"
    settings = {
        "management.listener": f"127.0.0.1:{free_port()}",
        "schema.registry.listener": registry,
    }
    with running_broker(volume / "data", settings) as broker:
        write(broker, "t")
        succeed(broker, "topics delete t")
        RegistryClient(f"http://{registry}").register("orders", '"int"')
        cut_power(volume, broker)
    assert "DeleteTopics done resource=Topic:t " in (broker.data_dir / "audit.log").read_text()
    assert "orders" in (broker.data_dir / "audit-console.log").read_text()


@pytest.mark.long
@pytest.mark.java
def test_the_first_snapshot_of_a_zookeeper_survives(volume):
    # By default, ext4 happens to write the file early, because ZooKeeper overwrites it.
    subprocess.run(["mount", "-o", "remount,noauto_da_alloc", volume], check=True)
    home, port = volume / "zookeeper", free_port()
    zookeeper.configure(home, port)
    with zookeeper.start(home, port) as process:
        process.kill()
    snapshot = home / "data/version-2/snapshot.0"
    written = snapshot.read_bytes()
    cut_power(volume)
    assert snapshot.read_bytes() == written


def test_a_zookeeper_whose_snapshot_cannot_be_synced_is_not_left_running(tmp_path, monkeypatch):
    started = []

    def fail(home, pid, port):
        started.append(psutil.Process(pid))
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(zookeeper, "command", lambda home: ["sleep", "600"])
    monkeypatch.setattr(zookeeper, "confirm_start", fail)
    try:
        with pytest.raises(RuntimeError, match="Input/output error"):
            zookeeper.start(tmp_path, free_port())
        assert not started[0].is_running()
    finally:
        with suppress(psutil.NoSuchProcess):
            started[0].kill()
