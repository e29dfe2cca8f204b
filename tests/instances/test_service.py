"""The supervisor as a systemd service: takeover, restarts, shutdown and log rotation."""

import asyncio
import os
import shlex
import signal
import socket
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from kavka.cli.main import execute
from kavka.management.instances import (
    files,
    operations,
    process_supervisor,
    readiness,
    supervisor_status,
    systemd,
)
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.home import Folder, Home
from kavka.management.instances.instance import Node
from kavka.management.instances.process import find
from kavka.management.instances.states import Operation, State
from tests.instances.conftest import created, finish, free_ports
from tests.instances.samples import PASSWORD
from tests.support.broker_process import wait_for


def test_the_service_takes_over_and_stops_all_processes_on_shutdown(home: Home) -> None:
    spec = operations.InstanceSpec(name="served", brokers=1, unit="MB")
    folder = operations.create(home, spec, "me", port=free_ports())
    finish(folder)
    broker = find(folder.path / "broker-1.pid")
    assert broker is not None
    unit = (folder.path / "kavka-served.service").read_text()
    (command,) = [line for line in unit.splitlines() if line.startswith("ExecStart=")]
    service = subprocess.Popen(shlex.split(command.removeprefix("ExecStart=")))

    def who_runs_it() -> int | None:
        process = find(folder.path / "supervisor.pid")
        return None if process is None else process.pid

    wait_for("the service", lambda: who_runs_it() == service.pid)
    assert find(folder.path / "broker-1.pid").pid == broker.pid  # the broker was not restarted

    service.send_signal(signal.SIGTERM)
    assert service.wait(60) == 0
    assert find(folder.path / "broker-1.pid") is None
    supervisor_status.wake(folder)
    wait_for("the broker", lambda: find(folder.path / "broker-1.pid"))


def test_the_wait_ends_with_a_ready_failing_or_frozen_instance(home: Home) -> None:
    folder = created(home, "booted", brokers=1)
    port = folder.read().nodes[0].clients

    def shut_down() -> None:
        supervisor = find(folder.path / "supervisor.pid")
        supervisor.signal(signal.SIGTERM)
        asyncio.run(asyncio.wait_for(supervisor.ended(), 60))

    def boot() -> None:
        supervisor_status.wake(folder)
        wait_for("the supervisor", lambda: supervisor_status.is_supervised(folder))
        readiness.wait(folder, find(folder.path / "supervisor.pid").pid)

    shut_down()
    boot()
    socket.create_connection(("127.0.0.1", port)).close()
    shut_down()
    with socket.create_server(("127.0.0.1", port)):
        with pytest.raises(InstanceError, match="has exited"):
            boot()
        shut_down()
    # As after a reboot without the service.
    assert execute(["instance", "unfreeze", "booted", "--home", str(home.path)]) == 0
    socket.create_connection(("127.0.0.1", port)).close()
    operations.submit(folder, Operation.FREEZE, "me")
    finish(folder)
    boot()


def test_a_long_recovery_is_not_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process_supervisor, "READY_SECONDS", 0)
    script = f"echo >> {tmp_path}/starts; sleep 0.3; echo kavka is ready; exec sleep 60"
    program = files.broker_program(tmp_path, Node(1, 0, 0, 0))._replace(
        command=["sh", "-c", script]
    )

    async def recover() -> None:
        processes = process_supervisor.ProcessSupervisor(tmp_path, lambda: None)
        with pytest.raises(InstanceError, match="not ready"):
            await processes.start_again(program)
        while processes.failures:
            await asyncio.sleep(0.05)
        await processes.stop([program.name])

    asyncio.run(asyncio.wait_for(recover(), 30))
    assert (tmp_path / "starts").read_text() == "\n"


@pytest.mark.parametrize("is_link", [False, True])
def test_only_an_instances_own_unit_is_to_be_removed(instance, tmp_path, monkeypatch, is_link):
    monkeypatch.setattr(systemd, "_SYSTEM_UNITS", tmp_path)
    deleted = tmp_path / "home" / "orders"
    assert systemd.removal_commands(deleted) == []
    installed = tmp_path / "kavka-orders.service"
    if is_link:
        installed.symlink_to(deleted / installed.name)
    else:
        installed.write_text(systemd.unit(deleted, instance.read()))
    assert systemd.removal_commands(deleted)[0] == f"sudo rm {installed}"
    assert systemd.removal_commands(tmp_path / "another" / "orders") == []


def test_creation_from_a_project_with_a_piped_password_survives_ctrl_c(home, tmp_path):
    (tmp_path / "secrets.py").write_text("raise SystemExit('imported from the project')")
    arguments = f"instance create piped --brokers 1 --user alice --port {free_ports()}".split()
    with subprocess.Popen(
        [sys.executable, "-P", "-m", "kavka", *arguments, "--home", home.path],
        cwd=tmp_path,
        env={**os.environ, "KAVKA_CONTEXT": "another"},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # a shell may ignore it
    ) as command:
        command.stdin.write(f"{PASSWORD}\n")
        command.stdin.close()
        assert command.stdout.readline().startswith("piped: ")
        command.send_signal(signal.SIGINT)
        assert "continues in the background" in command.stdout.read()
    folder = home.find("piped")
    finish(folder)
    assert "KAVKA_CONTEXT" not in psutil.Process(find(folder.path / "broker-1.pid").pid).environ()


def test_a_killed_broker_is_restarted(instance: Folder) -> None:
    before = find(instance.path / "broker-1.pid")
    assert before is not None
    seen = []

    def is_back() -> bool:
        found = instance.read()
        seen.append((found.state, found.error))
        process = find(instance.path / "broker-1.pid")
        return process is not None and process.pid != before.pid and found.state is State.RUNNING

    before.signal(signal.SIGKILL)
    wait_for("the broker", is_back)
    reasons = [error for state, error in seen if state is State.ERROR]
    assert any("broker-1 exited (" in (error or "") for error in reasons), seen


def test_processes_stop_when_the_instance_directory_is_removed(home: Home, tmp_path: Path) -> None:
    spec = operations.InstanceSpec(name="lost", brokers=1, unit="MB")
    folder = operations.create(home, spec, "me", port=free_ports())
    finish(folder)
    processes = [find(folder.path / f"{name}.pid") for name in ("supervisor", "broker-1")]
    folder.path.rename(tmp_path / "gone")  # atomic: a broker would keep writing during an rmtree
    assert processes[0] is not None
    processes[0].signal(supervisor_status.WAKE)  # do not wait for its periodic check
    for process in processes:
        assert process is not None
        asyncio.run(asyncio.wait_for(process.ended(), 60))


def test_large_logs_are_rotated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "INSTANCE_LOG_BYTES_MAX", 10)
    log = tmp_path / "broker-1.log"
    with log.open("ab", buffering=0) as written:
        written.write(b"short")
        files.rotate_logs(tmp_path)
        assert log.read_bytes() == b"short"
        written.write(b" and more")
        files.rotate_logs(tmp_path)
        written.write(b"next")
    assert log.read_bytes() == b"next"
    assert log.with_suffix(".log.1").read_bytes() == b"short and more"


def test_only_the_owner_gets_an_instances_unit(instance, monkeypatch, capsys):
    arguments = ["instance", "unit", instance.path.name, "--home", str(instance.home.path)]
    assert execute(arguments) == 0
    assert "User=" in capsys.readouterr().out
    monkeypatch.setattr(os, "getuid", lambda: instance.path.stat().st_uid + 1)
    assert execute(arguments) == 1
    assert "who owns" in capsys.readouterr().err
