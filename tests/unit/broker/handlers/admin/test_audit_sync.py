"""The response to an administrative change waits until the audit log has it on disk."""

import asyncio
import errno
import logging
import os
import threading
import time
from importlib import import_module
from inspect import getsource

import pytest

from kavka.audit import files
from kavka.audit.log import audit_console_user
from kavka.broker.requests.apis import HANDLERS, PRIVATE_HANDLERS
from kavka.broker.requests.deferred import respond_after
from kavka.broker.requests.dispatch import AUDITED
from kavka.broker.requests.request import Pending
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k19_create_topics as k19
from tests.unit.broker.handlers.admin.harness import Admin, run


class SlowDisk:
    """A stand-in for the platform's syncs, which remembers what they have covered."""

    def __init__(self):
        self.synced = b""
        self.directories = []
        self.delay = lambda: time.sleep(0.1)  # lets a response overtake a sync that nobody awaits

    def sync_data(self, descriptor):
        content = os.pread(descriptor, 1 << 20, 0)
        self.delay()
        self.synced += content

    def sync_directory(self, path):
        self.directories.append(path)


@pytest.fixture
def disk(tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.INFO, "kavka.audit")
    monkeypatch.setattr(logging.getLogger("kavka.audit"), "handlers", [])
    monkeypatch.setattr(files, "platform", SlowDisk())
    files.add_audit_file(str(tmp_path), files.BROKER_AUDIT_FILE)
    return files.platform


def create_topic(directory, check=lambda: True):
    admin = Admin(directory)

    async def scenario():
        topic = k19.CreatableTopic(name="t", num_partitions=1, replication_factor=1)
        request = k19.CreateTopicsRequest(topics=[topic], timeout_ms=60_000)
        response = await admin.call(2, request, k19.CreateTopicsResponse)
        assert not response.topics[0].error_code
        assert check()

    run(admin, scenario)


def test_a_response_follows_the_sync_of_its_line(disk, tmp_path):
    create_topic(tmp_path, lambda: b"CreateTopics done" in disk.synced)
    assert disk.directories == [str(tmp_path)]


def test_a_stalled_disk_does_not_withhold_the_response(disk, tmp_path, monkeypatch):
    monkeypatch.setattr(files, "_SYNC_SECONDS", 0.01)
    recovered = threading.Event()
    disk.delay = lambda: recovered.wait(60)
    create_topic(tmp_path, lambda: not disk.synced)
    recovered.set()


def test_a_failed_sync_does_not_fail_the_change(disk, tmp_path):
    def fail():
        raise OSError(errno.EIO, "failed")

    disk.delay = fail
    create_topic(tmp_path)


def test_lines_share_a_sync_which_covers_a_rotated_file(disk, tmp_path, monkeypatch):
    monkeypatch.setattr(files, "AUDIT_FILE_BYTES_MAX", 10_000)
    logged = threading.Event()
    disk.delay = logged.wait
    count = 0
    while not (tmp_path / "audit.log.1").exists():
        audit_console_user("alice", "host", "Change", f"Topic:{count}")
        count += 1
    logged.set()
    asyncio.run(files.audit_synced())
    assert all(1 <= disk.synced.count(b"Topic:%d " % each) <= 2 for each in range(count))


def test_a_denial_causes_no_sync(disk, tmp_path):
    audit_console_user("alice", "host", "Change", "Topic:t", ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    asyncio.run(files.audit_synced())
    assert "denied" in (tmp_path / "audit.log").read_text()
    assert not disk.synced


def test_a_disconnect_still_releases_a_parked_request(tmp_path):
    admin, parked, released = Admin(tmp_path), Pending(), []
    parked.on_disconnect(lambda: released.append(True))

    async def scenario():
        respond_after(admin.broker, parked, files.audit_synced).cancel()
        assert released
        await asyncio.gather(*admin.broker.background_tasks)

    run(admin, scenario)


def test_every_api_that_logs_changes_waits():
    def logs_changes(entry):
        source = getsource(import_module(f"kavka.broker.handlers.{entry.module}"))
        return "kavka.audit" in source or "handlers.k33_alter_configs" in source

    stored_data = {key: each for key, each in PRIVATE_HANDLERS.items() if "stored" in each.module}
    handlers = HANDLERS | stored_data
    assert {key for key, entry in handlers.items() if logs_changes(entry)} == AUDITED
