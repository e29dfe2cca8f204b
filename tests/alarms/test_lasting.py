"""Errors that are logged only once, or by another process, become standing problems."""

import asyncio
import json
import logging
import os
import re
import signal
import socket
import sqlite3
import time
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from confluent_kafka import Consumer

from kavka.broker.console_host.child import ManagementProcess
from kavka.broker.coordination.ownership import PartitionOwnership
from kavka.config.volumes import STORE_FILE
from kavka.management.instances.process import find
from kavka.management.instances.process_supervisor import ProcessSupervisor, Program
from kavka.management.instances.supervisor_problems import SupervisorProblems, published_details
from kavka.management.startup import LocalBroker
from kavka.protocol.messages import k34_alter_replica_log_dirs as k34
from kavka.runtime import logged_errors
from kavka.runtime.standing_problems import Kind, StandingProblems
from kavka.testing import Kavka
from tests.alarms.site import doctor
from tests.support.broker_process import free_port, running_broker, until, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka, on_fixture
from tests.support.wire import WireClient


@pytest.fixture(autouse=True)
def publish_often(monkeypatch) -> None:
    monkeypatch.setattr(logged_errors, "_PUBLISH_INTERVAL_SECONDS", 0.01)


def store_znodes(broker, bodies: dict[str, bytes]) -> None:
    """Restart a broker with other contents in existing znodes."""
    broker.stop()
    with closing(sqlite3.connect(broker.data_dir / STORE_FILE)) as store, store:
        for path, data in bodies.items():
            assert store.execute("UPDATE node SET data = ? WHERE path = ?", (data, path)).rowcount
    broker.start()


def test_invalid_metadata_stands_until_it_is_corrected(tmp_path) -> None:
    quotas = [f"configs alter --user {name} --add-config producer_byte_rate=9" for name in "ab"]
    with running_broker(tmp_path / "data") as broker:
        for command in (*quotas, "topics create orders"):
            kavka(broker, command)
        doctor(broker, 0)
        quota = json.dumps({"version": 1, "config": {"producer_byte_rate": "fast"}}).encode()
        store_znodes(broker, {"/config/users/a": quota})
        assert "producer_byte_rate of users/a" in doctor(broker, 1)
        kavka(broker, quotas[0])
        doctor(broker, 0)
        store_znodes(broker, {"/config/users/b": b"{", "/brokers/topics/orders": b"{"})
        report = doctor(broker, 1)
        assert "/config/users/b" in report and "znode of topic orders" in report


def test_unreadable_topic_configs_do_not_bring_the_default_retention(tmp_path) -> None:
    brief = {
        "log.retention.ms": "1",
        "log.retention.check.interval.ms": "100",
        "log.initial.task.delay.ms": "0",
    }
    with running_broker(tmp_path / "data", brief) as broker:

        def has_first_segment(topic: str) -> bool:
            return (broker.data_dir / f"{topic}-0" / f"{0:020}.log").exists()

        kavka(broker, "topics create kept --partitions 1 --config retention.ms=-1")
        kavka(broker, "produce kept", stdin="one\n")
        store_znodes(broker, {"/config/topics/kept": b"{"})
        kavka(broker, "topics create witness --partitions 1")
        assert kavka(broker, "produce witness", stdin="one\n").returncode == 0
        wait_for("retention", lambda: not has_first_segment("witness"))
        assert has_first_segment("kept")
        assert "topic kept" in doctor(broker, 1)
        kavka(broker, "configs alter --topic kept --add-config retention.ms=-1")
        doctor(broker, 0)


def move(broker, disk) -> None:
    topics = [k34.AlterReplicaLogDirTopic(name="orders", partitions=[0])]
    request = k34.AlterReplicaLogDirsRequest(
        dirs=[k34.AlterReplicaLogDir(path=str(disk), topics=topics)]
    )
    with WireClient(broker.port) as client:
        response = client.call(request, k34.AlterReplicaLogDirsResponse, 1)
    assert response.results[0].partitions[0].error_code == 0


def test_only_a_failed_move_is_reported(tmp_path) -> None:
    disks = [tmp_path / "a", tmp_path / "b"]
    with running_broker(disks[0], {"log.dirs": ",".join(map(str, disks))}) as broker:
        kavka(broker, "topics create orders --partitions 1")
        kavka(broker, "produce orders", stdin="one\n")
        other, home = sorted(disks, key=lambda disk: (disk / "orders-0").exists())
        move(broker, other)
        wait_for("the move", lambda: "move completed" in broker.log())
        assert "move failed" not in doctor(broker, 0)
        (home / "orders-0").symlink_to("missing")  # a plain file would get the request refused
        move(broker, home)
        wait_for("the failure", lambda: "move failed" in broker.log())
        assert "Log directory move failed" in kavka(broker, "doctor").stdout


def test_a_coordinator_that_cannot_load_is_reported(monkeypatch) -> None:
    monkeypatch.setattr(
        PartitionOwnership, "_loaded", lambda self, load: self._step_done(load, ValueError())
    )
    with Kavka() as broker:
        settings = {"bootstrap.servers": broker.bootstrap_servers, "group.id": "any"}
        with closing(Consumer(settings)):
            wait_for(
                "the failure", lambda: "not be loaded" in on_fixture(broker, "doctor").stdout, 10
            )
        done = on_fixture(broker, "doctor")
        assert done.returncode == 1 and "Groups or transactions unavailable" in done.stdout


def test_a_killed_console_is_advice(tmp_path) -> None:
    console = {"management.listener": f"127.0.0.1:{free_port()}"}
    with running_broker(tmp_path / "data", console) as broker:
        Browser(broker.console).get("/api/v1/heartbeat")
        found = wait_for(
            "the console", lambda: re.search(r"Console started pid=(\d+)", broker.log())
        )
        assert "Console crashed" not in doctor(broker, 0)
        os.kill(int(found[1]), signal.SIGKILL)
        wait_for("the advice", lambda: "Console crashed" in doctor(broker, 0), 10)


def test_a_heartbeat_starts_the_console(tmp_path) -> None:
    console = {"management.listener": f"127.0.0.1:{free_port()}"}
    with running_broker(tmp_path / "data", console) as broker:
        Browser(broker.console).send("PUT", "/api/v1/heartbeat", {"url": f"{broker.console}/livez"})
        broker.stop()
        (broker.data_dir / "figures.db").unlink()
        broker.start()
        wait_for("the console", lambda: broker.log().count("Console started") == 2)


def test_an_error_of_the_console_reaches_its_broker() -> None:
    async def run(ours: socket.socket, theirs: socket.socket) -> None:
        now = 0
        broker = SimpleNamespace(problems=StandingProblems(lambda: now))
        ManagementProcess(broker, Mock(), ours, Mock())
        own, report = StandingProblems(time.monotonic), LocalBroker(1, theirs).report
        publishing = asyncio.create_task(logged_errors.publish_problems(own, report))
        await asyncio.sleep(0)
        logging.getLogger("any").error("Failed", exc_info=ImportError("ž" * 300))
        found = await until(lambda: dict(broker.problems))
        assert re.fullmatch("ImportError: ž+", found[Kind.CONSOLE_ERROR][0])
        publishing.cancel()
        now += 60
        assert not dict(broker.problems)

    ours, theirs = socket.socketpair()
    with ours, theirs:
        asyncio.run(run(ours, theirs))


def test_a_supervisor_reports_repeated_crashes_and_no_planned_stops(tmp_path) -> None:
    pid_file = tmp_path / "zookeeper.pid"
    program = Program("zookeeper", ["sleep", "300"], {}, lambda pid, output: bool(find(pid_file)))

    async def run() -> None:
        problems, changed = SupervisorProblems(tmp_path), asyncio.Queue()
        processes = ProcessSupervisor(tmp_path, lambda: changed.put_nowait(None))
        processes.on_exit[program.name] = problems.on_zookeeper_exit
        publishing = asyncio.create_task(problems.publish())

        async def crash() -> None:
            find(pid_file).signal(signal.SIGKILL)
            for _ in ("down", "up"):
                await changed.get()

        try:
            for _ in range(3):
                await processes.stop([program.name])
                await processes.start(program)
            await crash()
            logging.getLogger("any").error("Failed", exc_info=ImportError("gone"))
            problems.on_failed_operation("restart", "no room")
            await until(lambda: len(published_details(tmp_path, Kind.SUPERVISOR_ERROR)) == 2)
            assert not published_details(tmp_path, Kind.ZOOKEEPER_CRASHING)
            await crash()
            await until(lambda: published_details(tmp_path, Kind.ZOOKEEPER_CRASHING))
        finally:
            publishing.cancel()
            await processes.stop([program.name])

    asyncio.run(run())
    os.utime(tmp_path / "supervisor.problems", (0, time.time() - 60))
    assert not published_details(tmp_path, Kind.ZOOKEEPER_CRASHING)
