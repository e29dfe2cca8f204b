"""The stop of several brokers per machine, and of ``kavka cluster up``, at a reboot."""

import signal

import pytest

from tests.cluster.cluster_up import free_row, up
from tests.process.lifecycle import launched, serve_command
from tests.support.broker_process import free_port, wait_for
from tests.support.reboot import REBOOT, await_exit, clean_directories, family, send

pytestmark = pytest.mark.cluster


@pytest.fixture(autouse=True)
def without_nohup():
    previous = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, previous)


@pytest.fixture
def machine(zookeeper, tmp_path):
    settings = {
        "zookeeper.connect": zookeeper.chroot(),
        "broker.id": "1",
        "listeners": f"PLAINTEXT://127.0.0.1:{free_port(100)}",
        "brokers.per.machine": "2",
    }
    with launched(tmp_path, serve_command(settings)) as running:
        yield running


@pytest.mark.parametrize(
    ("order", "numbers", "statuses"),
    [
        (list, REBOOT, (0, -signal.SIGHUP)),
        (reversed, REBOOT, (0, -signal.SIGHUP)),
        (list, [signal.SIGHUP], [-signal.SIGHUP]),
    ],
    ids=["supervisor first", "brokers first", "closed terminal"],
)
def test_a_machines_brokers_stop_cleanly(machine, tmp_path, order, numbers, statuses):
    machine.await_output("is ready")
    processes = family(machine.process.pid)
    send([*order(processes)], *numbers)
    assert machine.process.wait(60) in statuses
    await_exit(processes)
    assert clean_directories(tmp_path) == 2


def test_a_reboot_during_a_machines_start_is_no_failure(machine):
    wait_for("the brokers' processes", lambda: len(family(machine.process.pid)) == 3)
    processes = family(machine.process.pid)
    send(processes, signal.SIGTERM)
    assert machine.process.wait(60) == 0
    await_exit(processes)


def test_a_second_signal_kills_a_machines_brokers(machine):
    machine.await_output("is ready")
    _, *brokers = family(machine.process.pid)
    send(brokers, signal.SIGSTOP)
    try:
        machine.process.terminate()
        machine.await_output("Stopping all brokers")
        machine.process.terminate()
        assert machine.process.wait(60) == 1
        await_exit(brokers)
    finally:
        send(brokers, signal.SIGKILL)


def test_a_closed_terminal_stops_a_local_cluster(zookeeper, tmp_path):
    with up(tmp_path, free_row(1), "--brokers", "1", "--zookeeper", zookeeper.chroot()) as process:
        assert any("The cluster is ready" in line for line in process.stdout)
        processes = family(process.pid)
        try:
            process.send_signal(signal.SIGHUP)  # the brokers are in sessions of their own
            assert process.wait(60) == 0
            await_exit(processes)
        finally:
            send(processes, signal.SIGKILL)
    assert clean_directories(tmp_path) == 1


def test_a_local_cluster_under_nohup_sends_its_brokers_no_second_sigterm(zookeeper, tmp_path):
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    with up(tmp_path, free_row(1), "--brokers", "1", "--zookeeper", zookeeper.chroot()) as process:
        assert any("The cluster is ready" in line for line in process.stdout)
        process.terminate()
        assert process.wait(60) == 0
    [log] = tmp_path.rglob("broker-*.log")
    assert "signal=SIGHUP" in log.read_text()
    assert clean_directories(tmp_path) == 1
