"""The supervisor as a systemd service: takeover, restarts, shutdown and log rotation."""

import asyncio
import shlex
import signal
import subprocess
from pathlib import Path

import pytest

from kavka.management.instances import files, operations, supervisor_status
from kavka.management.instances.home import Folder, Home
from kavka.management.instances.process import find
from kavka.management.instances.states import State
from tests.instances.conftest import finish, free_ports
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
