"""SIGTERM for a container's first process, which gets only the signals that it handles."""

import os
import sys
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from kavka.cli.image import layout
from tests.process.lifecycle import IN_RECOVERY, launched, serve_command, unshare
from tests.support.broker_process import free_port

TERMINATED = 143

IN_IMPORTS = """
import sys
sys.addaudithook(lambda event, args: event == "import" and args[0] == "click" and held(int)())
"""
IN_SHUTDOWN = """
from kavka.storage.manager import LogManager
LogManager.stop = held(LogManager.stop)
"""
AFTER_FAILED_START = """
import threading
open("data", "w").close()
threading.Thread(target=lambda: threading.main_thread().join() or held(int)()).start()
"""
CONNECTING = """
from kavka.replication.store.zookeeper_client import KazooAdapter
KazooAdapter.start = lambda *args, start=KazooAdapter.start: start(*args) or print("held", flush=1)
"""


@contextmanager
def first_process(folder, command, until="held"):
    with launched(folder, [*unshare("--pid", "--fork", "--kill-child"), *command]) as running:
        running.await_output(until)
        [first] = psutil.Process(running.process.pid).children()
        yield running, first


@pytest.mark.parametrize(
    ("patch", "status"),
    [(IN_IMPORTS, TERMINATED), (IN_RECOVERY, 0), (AFTER_FAILED_START, TERMINATED)],
    ids=["imports", "recovery", "failed"],
)
def test_sigterm_ends_a_start(tmp_path, patch, status):
    with first_process(tmp_path, serve_command(patch=patch)) as (running, first):
        first.terminate()
        assert running.process.wait(60) == status
    assert not (tmp_path / "data/.kafka_cleanshutdown").exists()


def test_sigterm_ends_the_wait_for_zookeeper(tmp_path):
    settings = {
        "zookeeper.connect": f"127.0.0.1:{free_port()}",
        "zookeeper.connection.timeout.ms": "600000",
    }
    with first_process(tmp_path, serve_command(settings, CONNECTING)) as (running, first):
        first.terminate()
        assert running.process.wait(60) == 0


def test_a_stuck_zookeeper_connection_does_not_delay_the_exit(tmp_path):
    patch = """
from kavka.replication.store.zookeeper_handler import ConnectionHandler
ConnectionHandler.create_connection = held(ConnectionHandler.create_connection)
"""
    settings = {
        "zookeeper.connect": f"127.0.0.1:{free_port()}",
        "zookeeper.connection.timeout.ms": "100",
    }
    with launched(tmp_path, serve_command(settings, patch)) as running:
        assert running.process.wait(60) == 1
        assert "ZooKeeper did not respond" in running.output()


def test_a_second_sigterm_ends_a_shutdown(tmp_path):
    with first_process(tmp_path, serve_command(patch=IN_SHUTDOWN), "is ready") as (running, first):
        first.terminate()
        running.await_output("held")
        first.terminate()
        assert running.process.wait(60) == TERMINATED


def test_sigterm_ends_a_command_of_the_start_script(tmp_path, monkeypatch):
    layout.install(tmp_path)
    monkeypatch.setenv("HOSTNAME_COMMAND", "echo held >&2; sleep 600")
    with first_process(tmp_path, ["usr/local/bin/kavka-start"]) as (running, first):
        first.terminate()
        assert running.process.wait(60) == TERMINATED


@pytest.mark.parametrize("script", ["usr/local/bin/kavka-start", "usr/bin/kafka-server-start"])
def test_sigterm_is_not_lost_while_python_starts(tmp_path, monkeypatch, script):
    layout.install(tmp_path)
    (tmp_path / "sitecustomize.py").write_text("import os; os.kill(os.getpid(), 15)")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    with launched(tmp_path, [*unshare("--pid", "--fork"), script, "--help"]) as running:
        assert running.process.wait(60) == TERMINATED
