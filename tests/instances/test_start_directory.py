"""An instance outlives the directory in which it was created."""

import os
from contextlib import chdir
from pathlib import Path

import psutil
import pytest

from kavka.management.instances import operations, zookeeper
from kavka.management.instances.home import Home
from kavka.management.instances.process import find
from kavka.management.instances.states import Operation, State
from tests.instances.conftest import created, finish
from tests.support.browser import Browser


@pytest.mark.cluster
def test_an_instance_restarts_after_its_start_directory_is_deleted(home, tmp_path):
    checkout = tmp_path / "checkout"
    checkout.mkdir()
    with chdir(checkout):
        folder = created(Home(Path(os.path.relpath(home.path))), "o", brokers=2, max_brokers=2)
    broker = psutil.Process(find(folder.path / "broker-1.pid").pid)
    assert checkout.samefile(broker.cwd()), "relative paths in settings must keep their meaning"
    checkout.rmdir()
    assert Browser(folder.read().consoles[0]).get("/").status == 200
    operations.submit(folder, Operation.RESTART, "me")
    finish(folder)
    assert folder.read().state is State.RUNNING
    assert not broker.is_running()


def test_a_relative_zookeeper_home_becomes_absolute(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    found = zookeeper.locations({"ZOOKEEPER_HOME": "../zookeeper", "JAVA_HOME": ""})
    assert found == {"ZOOKEEPER_HOME": str(tmp_path.parent / "zookeeper")}
