"""A failed creation leaves no process behind."""

import asyncio
import errno
import os

import psutil
import pytest

from kavka.management.instances import operations, process
from kavka.management.instances.home import Home
from kavka.management.instances.runtime import InstanceRuntime
from kavka.management.instances.states import State
from kavka.management.instances.supervisor import Supervisor
from tests.instances.conftest import free_ports


def cannot_watch(pid):
    os.kill(pid, 0)  # like the real call, raise ProcessLookupError if the process has gone
    raise OSError(errno.EMFILE, "injected")


def cannot_finish(runtime, node):
    raise RuntimeError("injected")


@pytest.mark.parametrize(
    "fault",
    [
        (process, "ProcessHandle", cannot_watch),
        (InstanceRuntime, "_store_cluster_id", cannot_finish),
    ],
    ids=["when the broker is spawned", "when the broker is ready"],
)
def test_a_failed_creation_leaves_no_broker(tmp_path, monkeypatch, fault):
    # The supervisor runs in this process.
    monkeypatch.setattr(operations, "wake", lambda folder: None)
    spec = operations.InstanceSpec(name="orders", brokers=1, unit="MB")
    folder = operations.create(Home(tmp_path), spec, "me", port=free_ports())
    monkeypatch.setattr(*fault)
    before = set(psutil.Process().children())
    try:
        asyncio.run(Supervisor(folder).run())
    finally:
        orphans = set(psutil.Process().children()) - before
        for orphan in orphans:
            orphan.kill()
    assert not orphans
    assert folder.read().state is State.CREATEFAILED
    assert "injected" in folder.read().past[-1].error
