"""A log directory returns with the log of a topic that was recreated while it was offline."""

import errno
import os

import pytest

from kavka.protocol.messages import k20_delete_topics as k20
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition
from kavka.storage.log.topic_id import PARTITION_METADATA, write_topic_id
from tests.simulator.blackouts.client import SYNCED, Client
from tests.simulator.blackouts.site import Site

pytestmark = pytest.mark.simulator

TP = TopicPartition("t", 0)


def fail_directory(node, partition=TP):
    logs = node.process.broker.logs
    node.process.stop = node.process.loop.create_future  # postpones the operator's restart
    error = OSError(errno.EIO, os.strerror(errno.EIO))
    node.process.loop.call_soon(logs.directories.failed, logs.directory_of(partition), error)


def delete_topic(site):
    deletion = k20.DeleteTopicsRequest(topic_names=["t"], timeout_ms=2000)
    site.run(Client(site).call(None, deletion, k20.DeleteTopicsResponse, 4))


def test_a_deletion_in_an_offline_directory_survives_a_power_loss():
    site = Site(1, 0, log_dirs="/data,/more")
    client, node = Client(site), site.nodes[1]
    site.run(client.create("t", SYNCED))
    site.run(client.produce("t", b"old"))
    fail_directory(node)
    delete_topic(site)
    site.run(client.create("t", SYNCED))
    site.run(client.produce("t", b"new"))
    site.cut_power("coordinators")
    site.power_on()
    site.wait_until_ready()
    assert site.run(client.read("t")) == [b"new"]


def test_a_coordinator_with_an_offline_log_hides_the_offsets_of_a_deleted_topic():
    site = Site(1, 0, log_dirs="/data,/more")
    client, node = Client(site), site.nodes[1]
    site.run(client.find_coordinators())
    for topic in ("t", "other"):
        site.run(client.create(topic, {}))
        site.run(client.produce(topic, b"old"))
        site.run(client.commit(topic, 1))
    site.write_back()
    fail_directory(node, TopicPartition(GROUP_METADATA_TOPIC, 0))
    delete_topic(site)
    site.run(client.create("t", {}))
    site.run(client.produce("t", b"new"))
    assert site.run(client.committed("t")) == -1
    assert site.run(client.committed("other")) == 1

    site.cut_power("coordinators")
    site.power_on()
    site.wait_until_ready()
    assert site.run(client.committed("t")) == -1
    assert site.run(client.committed("other")) == 1


def test_a_disk_that_cannot_sync_is_not_asked_again_for_other_deletions(monkeypatch):
    site = Site(1, 0, log_dirs="/data,/more")
    client, node = Client(site), site.nodes[1]
    site.run(client.create("t", {}))
    fail_directory(node)
    site.sleep(1)
    sync_dir = node.fs.sync_dir
    failures = []

    def sync_unless_failed(path):
        if path == "/data":
            failures.append(path)
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        sync_dir(path)

    monkeypatch.setattr(node.fs, "sync_dir", sync_unless_failed)
    delete_topic(site)
    site.run(client.create("t", {}))
    delete_topic(site)
    assert len(failures) == 1


@pytest.mark.parametrize(
    ("old_id", "new_id", "starts"),
    [
        ("deleted", "current", True),
        ("deleted", None, True),
        (None, "current", True),
        (None, None, False),
        ("current", "current", False),
        ("deleted", "deleted", False),
    ],
)
def test_the_broker_starts_if_the_topic_ids_leave_one_log(old_id, new_id, starts):
    site = Site(1, 0, log_dirs="/data,/more")
    client, node = Client(site), site.nodes[1]
    ids = {"deleted": site.run(client.create("t", {}))}
    site.run(client.produce("t", b"old"))
    old_path = node.log(TP).directory
    fail_directory(node)
    delete_topic(site)
    ids["current"] = site.run(client.create("t", {}))
    site.run(client.produce("t", b"new"))
    new_path = node.log(TP).directory
    node.kill(power=False)
    (deleted,) = (each for each in node.fs.listdir("/data") if each.endswith("-delete"))
    node.fs.rename(f"/data/{deleted}", old_path)  # the failed disk has not stored the deletion
    for path, name in ((old_path, old_id), (new_path, new_id)):
        node.fs.unlink(f"{path}/{PARTITION_METADATA}", missing_ok=True)
        if name:
            write_topic_id(node.fs, path, ids[name])

    site.power_on()
    site.wait(lambda: node.is_ready or "two log directories" in str(site.world.trace))
    assert node.is_ready == starts
    names = node.fs.listdir("/data")
    assert any(each.endswith("-stray") for each in names) == starts
    if starts:
        assert site.run(client.read("t")) == [b"new"]
