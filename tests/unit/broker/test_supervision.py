"""Background work that fails is restarted or stops the broker, and its exception is logged."""

import asyncio
import re
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.server import StartupError
from kavka.protocol.messages.k19_create_topics import (
    CreatableTopic,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kavka.replication.controller.controller import Controller
from kavka.replication.controller.override_store import OverrideStore
from kavka.replication.partitions.partition import Partition
from kavka.runtime import supervision
from kavka.runtime.thread_pool import ThreadPool
from kavka.storage.compaction.cleaner import LogCleaner
from kavka.storage.maintenance.scheduler import LogMaintenance
from tests.support.broker_process import wait_for
from tests.unit.broker.raw_client import Client

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ("broker", "replication", "storage", "kavka/runtime")

STARTS = re.compile(
    r"\b(create_task|ensure_future|run_coroutine_threadsafe|create_subprocess_\w+"
    r"|Task|Thread|Timer|Popen|multiprocessing\.\w+)\("
)

SUPERVISED = {
    "kavka/runtime/supervision.py": (3, "is the mechanism"),
    "kavka/runtime/thread_pool.py": (1, "logs a failed job and continues"),
    "kavka/runtime/http_client.py": (2, "ends one request, whose caller gets the error"),
    "kavka/runtime/host_name.py": (1, "falls back to the short name"),
    "kavka/runtime/log_output.py": (2, "catches write errors, and nothing waits long for it"),
    "kavka/runtime/resolver.py": (2, "hands a lookup's error to its callers"),
    "kavka/runtime/native_tasks.py": (1, "only builds the tasks that other code starts"),
    "broker/assembly.py": (1, "awaits the task"),
    "broker/server.py": (3, "awaits the tasks, and its timer only ends the process"),
    "broker/embed.py": (1, "raises the thread's error from start() or stop()"),
    "broker/controlled_time.py": (1, "hands the thread's error to the task that awaits it"),
    "broker/requests/admin_fence.py": (1, "its request awaits the task, or cancels it"),
    "broker/produce/walk_compiler.py": (2, "awaits both, and logs a failed compilation"),
    "broker/logging/watchdog.py": (1, "restarts its loop"),
    "broker/console_host/child.py": (1, "ManagementHost restarts the process"),
    "replication/store/monitor.py": (1, "awaits the task, or reports its failure"),
    "replication/store/local.py": (1, "reports a fatal error"),
    "replication/store/zookeeper_handler.py": (2, "reports a fatal error, or logs a failed close"),
    "storage/compaction/workers.py": (1, "starts another process for the next job"),
    "storage/compaction/process.py": (1, "runs in that process, and ends it"),
}
"""The modules that start tasks, threads or processes themselves: how many, and why that is safe."""


def test_background_work_starts_under_supervision() -> None:
    found = {
        path.relative_to(ROOT).as_posix(): count
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        if (count := len(STARTS.findall(path.read_text())))
    }
    assert found == {name: count for name, (count, _) in SUPERVISED.items()}, (
        "start it with kavka.runtime.supervision, or say in SUPERVISED what happens when it fails"
    )


# -- the mechanism ----------------------------------------------------------------------------


async def raises() -> None:
    raise RuntimeError("a bug")


async def awaits_a_cancelled_future() -> None:
    future = asyncio.get_running_loop().create_future()
    future.cancel()
    await future


def logged_errors(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [repr(record.exc_info[1]) for record in caplog.records if record.exc_info]


@pytest.mark.parametrize("failure", [raises, awaits_a_cancelled_future])
def test_work_restarts_until_it_returns(failure: Any, caplog: pytest.LogCaptureFixture) -> None:
    failures = [failure, failure]

    async def work() -> str:
        if failures:
            await failures.pop()()
        return "done"

    async def scenario() -> str:
        return await supervision.start_restarting(work)

    assert asyncio.run(scenario()) == "done"
    assert len(logged_errors(caplog)) == caplog.text.count("will restart task=") == 2


@pytest.mark.parametrize(
    ("start", "failure", "is_fatal"),
    [
        (supervision.start_logged, raises, False),
        (supervision.start_essential, raises, True),
        (supervision.start_essential, awaits_a_cancelled_future, True),
    ],
)
def test_a_failure_is_logged_while_the_owner_holds_the_task(
    start: Any, failure: Any, is_fatal: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        fatal: list[Exception] = []
        with supervision.handling_fatal_errors(fatal.append):
            task = start(failure())
            await asyncio.wait([task])
        assert len(logged_errors(caplog)) == 1
        assert failure.__name__ in caplog.text
        assert bool(fatal) == is_fatal

    asyncio.run(scenario())


def test_cancelling_a_task_is_no_failure(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        forever = asyncio.Event().wait
        tasks = [supervision.start_restarting(forever)]
        tasks += supervision.start_essential(forever()), supervision.start_logged(forever())
        await asyncio.sleep(0)  # lets them start
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    asyncio.run(scenario())
    assert not caplog.records


def test_a_pool_recovers_from_a_thread_that_could_not_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pool, done = ThreadPool("test", 1), threading.Event()
    with monkeypatch.context() as patch, pytest.raises(RuntimeError):
        fail_once(patch, threading.Thread, "start")
        pool.submit(lambda: None)
    pool.submit(done.set)
    assert done.wait(30)
    pool.stop()


# -- a whole broker ---------------------------------------------------------------------------


def fail_once(patch: pytest.MonkeyPatch, owner: type, name: str) -> Callable[[], bool]:
    """Make a method's first call raise. Return a condition: it has been called again."""
    method, calls = getattr(owner, name), []

    def failing(*arguments: Any, **keywords: Any) -> Any:
        calls.append(name)
        if len(calls) == 1:
            raise RuntimeError("a bug")
        return method(*arguments, **keywords)

    patch.setattr(owner, name, failing)
    return lambda: len(calls) > 1


def create_topic(broker: EmbeddedBroker) -> None:
    topic = CreatableTopic(name="t", num_partitions=1, replication_factor=1)
    client = Client(broker.bootstrap)
    try:
        client.call(4, CreateTopicsRequest(topics=[topic], timeout_ms=100), CreateTopicsResponse)
    finally:
        client.close()


def test_periodic_work_continues_after_a_failure(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    resumed = {
        "retention": fail_once(monkeypatch, LogMaintenance, "check_retention"),
        "compaction": fail_once(monkeypatch, LogCleaner, "_clean_round"),
    }
    with EmbeddedBroker({"log.initial.task.delay.ms": "0"}):
        for name, condition in resumed.items():
            wait_for(name, condition)
    assert logged_errors(caplog) == ["RuntimeError('a bug')"] * len(resumed)


def test_config_changes_are_read_again_after_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    with EmbeddedBroker() as broker:
        resumed = fail_once(monkeypatch, OverrideStore, "_process_changes")
        parts = broker.parts
        notify = partial(parts.store.create, "/config/changes/config_change_", sequence=True)
        parts.loop.call_soon_threadsafe(notify)
        wait_for("another read", resumed)


def test_a_failure_to_become_leader_is_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with suppress(supervision.FatalError), EmbeddedBroker() as broker:
        fail_once(monkeypatch, Partition, "become_leader")
        create_topic(broker)
        wait_for("the log line", lambda: "RuntimeError('a bug')" in logged_errors(caplog))


def test_an_embedded_broker_stops_with_the_cause() -> None:
    broker = EmbeddedBroker().start()
    host, _, port = broker.bootstrap.rpartition(":")
    store: Any = broker.parts.store

    def break_the_store() -> None:
        store._submit(lambda _: 1 // 0).cancel()

    def is_closed() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((host, int(port))) != 0

    try:
        broker.parts.loop.call_soon_threadsafe(break_the_store)
        wait_for("the listener to close", is_closed)
    finally:
        with pytest.raises(supervision.FatalError, match=r"store has failed.*ZeroDivisionError"):
            broker.stop()


def test_a_start_fails_instead_of_waiting_for_a_failed_task(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Controller, "_work", lambda _: raises())
    with pytest.raises(StartupError, match=r"essential task raises failed: RuntimeError"):
        EmbeddedBroker().start()


FAILING_PROCESS = """
import asyncio, os, sys, threading
from kavka.broker import server
from kavka.config import load
from kavka.runtime.supervision import start_essential

async def bug():
    raise RuntimeError("a bug")

server.LoopWatchdog = lambda *_: start_essential(bug())  # runs when the broker has started
if sys.argv[2] == "blocked":
    os.dup2(os.pipe()[1], 2)
    threading.Thread(target=os.write, args=(2, bytes(4 << 20)), daemon=True).start()
if sys.argv[2] != "clean":
    server._FATAL_SHUTDOWN_SECONDS = 0.2
    server.Server.stop = lambda _: asyncio.Event().wait()
settings = {"listeners": "PLAINTEXT://127.0.0.1:0", "management.listener": ""}
sys.exit(server.run(load.from_mapping({"log.dirs": sys.argv[1], **settings}, {}).config))
"""


@pytest.mark.parametrize("shutdown", ["clean", "hanging"])
def test_the_process_exits_with_the_cause(tmp_path: Path, shutdown: str) -> None:
    command = [sys.executable, "-P", "-c", FAILING_PROCESS, str(tmp_path), shutdown]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == 1
    assert "Shutting down: The essential task bug failed: RuntimeError('a bug')" in ended.stderr
    assert (tmp_path / ".kafka_cleanshutdown").exists() == (shutdown == "clean")


def test_a_full_pipe_does_not_prevent_the_forced_exit(tmp_path: Path) -> None:
    command = [sys.executable, "-P", "-c", FAILING_PROCESS, str(tmp_path), "blocked"]
    ended = subprocess.run(command, capture_output=True, timeout=60, check=False)
    assert (ended.returncode, ended.stderr) == (1, b"")
