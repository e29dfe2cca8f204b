"""An instance's stop when all its processes get the signals of a reboot."""

import signal

import psutil
import pytest

from kavka.management.instances.process import find
from kavka.management.instances.states import State
from tests.instances.conftest import created
from tests.support.broker_process import wait_for
from tests.support.cli import run
from tests.support.reboot import REBOOT, await_exit, clean_directories, family, send
from tests.support.zookeeper import needs_zookeeper


def processes_of(folder):
    """Return the supervisor, and all the processes that it has started."""
    supervisor, *others = family(find(folder.path / "supervisor.pid").pid)
    return supervisor, others


def boot(folder):
    for path in folder.path.rglob(".kavka_boot"):
        path.write_text("00000000-0000-4000-8000-000000000000")
    done = run("instance", "unfreeze", folder.read().name, "--home", str(folder.home.path))
    assert done.returncode == 0, done.stderr


def assert_no_alarm(folder):
    address = f"127.0.0.1:{folder.read().nodes[0].clients}"
    report = run("doctor", "--bootstrap-server", address).stdout
    assert "ok" in report
    assert "been lost" not in report
    assert "crashed" not in report


@pytest.mark.parametrize("order", [list, reversed], ids=["supervisor first", "broker first"])
def test_a_reboot_is_no_crash(instance, order):
    address = f"127.0.0.1:{instance.read().nodes[0].clients}"
    assert run("topics", "create", order.__name__, "--bootstrap-server", address).returncode == 0
    supervisor, others = processes_of(instance)
    send([*order([supervisor, *others])], *REBOOT)
    await_exit([supervisor, *others])
    assert clean_directories(instance.path) == 1
    boot(instance)
    assert_no_alarm(instance)


def test_sighup_alone_does_not_stop_the_supervisor(instance):
    supervisor, others = processes_of(instance)
    send([supervisor, *others], signal.SIGHUP)
    await_exit(others)
    wait_for("a new broker", lambda: find(instance.path / "broker-1.pid"))
    wait_for("its start", lambda: "is ready" in (instance.path / "broker-1.out").read_text())
    wait_for("the state", lambda: instance.read().state is State.RUNNING)
    assert processes_of(instance)[0] == supervisor
    assert_no_alarm(instance)


@needs_zookeeper
@pytest.mark.cluster
@pytest.mark.parametrize("turn", ["same time", "supervisor first", "supervisor last"])
def test_a_cluster_stops_cleanly_whenever_its_supervisor_is_signalled(home, turn):
    folder = created(home, "pair", brokers=2)
    supervisor, others = processes_of(folder)
    zookeeper = psutil.Process(find(folder.path / "zookeeper.pid").pid)
    logs = sorted(folder.path.glob("broker-*.log"))
    if turn == "same time":
        send([supervisor, *others], *REBOOT)
    else:
        groups = [[supervisor], others]
        first, second = groups if turn == "supervisor first" else reversed(groups)
        zookeeper.suspend()  # the brokers' stop waits for it
        try:
            send(first, *REBOOT)
            wait_for("the stop", lambda: all("stop signal" in each.read_text() for each in logs))
            send(second, *REBOOT)
        finally:
            zookeeper.resume()
    await_exit([supervisor, *others])
    assert not any(map(find, folder.path.glob("*.pid")))
    assert clean_directories(folder.path) == 2
    boot(folder)
    assert_no_alarm(folder)
