"""A busy broker switches to the compiled walk, and stays interpreted if that fails."""

import asyncio
import gc
import logging
import os
import subprocess
import sys
import threading
from contextlib import suppress
from importlib.util import find_spec
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from urllib.request import urlopen

import psutil
import pytest

from kavka.broker.produce import walk_compiler
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30000_describe_statistics import (
    DescribeStatisticsRequest,
    DescribeStatisticsResponse,
)
from kavka.protocol.records.batch import HEADER_SIZE, Record, assemble_batch, build_batch
from kavka.protocol.records.compression import ZSTD
from kavka.protocol.records.walker import INTERPRETED, WalkState, walker
from kavka.runtime import pacer
from tests.support.broker_process import free_port, running_broker, until, wait_for
from tests.support.cli import kavka
from tests.support.wire import WireClient

pytestmark = pytest.mark.skipif(
    find_spec("numba") is None and not os.environ.get("CI"), reason="numba is not installed"
)

RECORDS = 10_000  # of one batch


def state_of(client):
    response = client.call(DescribeStatisticsRequest(), DescribeStatisticsResponse, 0)
    return response.broker.walk_state


def error_of(client, batch):
    return client.produce("t", batch, version=9).responses[0].partition_responses[0].error_code


def metrics_of(broker):
    with suppress(OSError), urlopen(f"{broker.console}/metrics") as response:
        return response.read().decode()
    return ""


def growth_by_refusals(client, process):
    """Return the bytes by which the broker grows while it refuses 10,000 batches of 900 kB."""
    records = (Record(n, 0, None, bytes(9000)) for n in range(100))
    payload = build_batch(records, base_offset=0)[HEADER_SIZE:]
    header = {"base_offset": 0, "attributes": 0, "first_timestamp": 0, "max_timestamp": 0}
    malformed = [
        assemble_batch(payload + end, last_offset_delta=100, records_count=101, **header)
        for end in (b"", b"\x0c\0\0\0\3\1\0")  # fails in a bounds check, and in a helper
    ]
    sizes = []
    for rounds in (10, 5000):
        for batch in malformed * rounds:
            assert error_of(client, batch) == ErrorCode.INVALID_RECORD
        sizes.append(process.memory_info().rss)
    return sizes[1] - sizes[0]


@pytest.mark.long
def test_a_busy_broker_switches_and_refuses_batches_without_growing(tmp_path):
    records = (Record(n, 0, None, None) for n in range(RECORDS))
    batch = build_batch(records, base_offset=0, codec=ZSTD)
    settings = {"log.retention.ms": "-1", "management.listener": f"127.0.0.1:{free_port()}"}
    with running_broker(tmp_path / "data", settings) as broker, WireClient(broker.port) as client:
        process = psutil.Process(broker.pid)
        client.create_topics("t")
        wait_for("the check for numba", lambda: state_of(client) == WalkState.WAITING)
        assert growth_by_refusals(client, process) < 20 << 20
        assert not any("llvmlite" in each.path for each in process.memory_maps())
        for _ in range(walk_compiler.RECORDS_BEFORE_COMPILING // RECORDS):
            assert not error_of(client, batch)
        wait_for("the compiler", lambda: state_of(client) != WalkState.WAITING, 180)
        assert "By compiled code" in kavka(broker, "doctor", "--broker", "1").stdout, broker.log()
        wait_for("the metric", lambda: "\nkavka_record_checks_compiled 1" in metrics_of(broker))
        assert not error_of(client, batch)
        assert growth_by_refusals(client, process) < 20 << 20


@pytest.fixture
def caches(monkeypatch):
    """The directories that the compiler is given, which starts at once in this process."""
    seen = []
    start = walk_compiler._start_child
    monkeypatch.setattr(walk_compiler, "_start_child", lambda d: seen.append(Path(d)) or start(d))
    monkeypatch.setattr(walk_compiler, "RECORDS_BEFORE_COMPILING", 0)
    monkeypatch.setattr(walk_compiler, "_CHECK_SECONDS", 0)
    monkeypatch.setattr(walker, "form", INTERPRETED)
    monkeypatch.setattr(walker, "state", WalkState.INTERPRETED)
    monkeypatch.setattr(gc, "freeze", lambda: None)
    monkeypatch.setenv("OPENBLAS_NUM_THREADS", "1")
    return seen


def with_compiler(monkeypatch, code):
    command = [sys.executable, "-c", code]
    monkeypatch.setattr(walk_compiler.children, "python_command", lambda _, d: [*command, d])


def test_the_broker_loads_what_its_child_has_written(monkeypatch, caches):
    def load(cache):
        return SimpleNamespace(record_cost=int(Path(cache, "cost").read_text()))

    with_compiler(monkeypatch, "import sys; open(sys.argv[1] + '/cost', 'w').write('7')")
    monkeypatch.setattr(walk_compiler, "compile_walk", load)
    asyncio.run(walk_compiler.compile_when_busy())
    assert (walker.state, walker.form.record_cost) == (WalkState.COMPILED, 7)
    assert not caches[0].exists()


def test_the_collector_runs_during_a_load_and_then_skips_its_objects(monkeypatch, caches):
    events = []
    with_compiler(monkeypatch, "")
    monkeypatch.setattr(walk_compiler, "compile_walk", lambda _: events.append(gc.isenabled()))
    monkeypatch.setattr(gc, "freeze", lambda: events.append("frozen"))
    asyncio.run(walk_compiler.compile_when_busy())
    assert events == [True, "frozen"]


def test_a_load_is_paced_until_the_broker_stops(monkeypatch, caches):
    def load(_):
        wait_for("a slice without a rest", lambda: not is_resting())
        ended.set()

    def is_resting():
        before = len(rests)
        (lambda: None)()
        return len(rests) > before

    async def run():
        task = asyncio.create_task(walk_compiler.compile_when_busy())
        await until(lambda: len(rests) > 10)
        task.cancel()
        await asyncio.wait([task])

    rests, ended = [], threading.Event()
    clock = SimpleNamespace(perf_counter=count(1).__next__, sleep=rests.append)
    monkeypatch.setattr(pacer, "time", clock)
    with_compiler(monkeypatch, "")
    monkeypatch.setattr(walk_compiler, "compile_walk", load)
    asyncio.run(run())
    assert ended.is_set()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux opens them ahead")
def test_the_large_libraries_are_open_before_their_import():
    code = f"""import {walk_compiler.__name__} as compiler
compiler._open_large_libraries()
print(open("/proc/self/maps").read())"""
    mapped = subprocess.check_output([sys.executable, "-c", code], text=True)
    assert "libllvmlite" in mapped
    assert "_multiarray_umath" in mapped


@pytest.mark.parametrize(
    ("code", "free_mib", "reason"),
    [
        ("import missing", 999, "No module named 'missing'"),
        ("import os; os.kill(os.getpid(), 9)", 999, "status is -9"),
        ("", 100, "memory limit"),
    ],
)
def test_a_failure_is_logged_once(monkeypatch, caplog, caches, code, free_mib, reason):
    with_compiler(monkeypatch, code)
    monkeypatch.setattr(walk_compiler.cgroups, "memory_limits", lambda: [(0, free_mib << 20)])
    asyncio.run(walk_compiler.compile_when_busy())
    assert (walker.state, walker.form) == (WalkState.FAILED, INTERPRETED)
    (warning,) = (each for each in caplog.records if each.levelno >= logging.WARNING)
    assert reason in warning.getMessage()
    assert not any(map(Path.exists, caches))


def test_a_stop_ends_the_compiler_and_removes_its_directory(monkeypatch, caches):
    with_compiler(
        monkeypatch,
        "import os, sys, time; os.mkdir(f'{sys.argv[1]}/{os.getpid()}'); time.sleep(600)",
    )

    async def run():
        task = asyncio.create_task(walk_compiler.compile_when_busy())
        (mark,) = await until(lambda: caches and [*caches[0].iterdir()])
        assert caches[0].stat().st_mode & 0o077 == 0
        task.cancel()
        await asyncio.wait([task])
        return int(mark.name)

    assert not psutil.pid_exists(asyncio.run(run()))
    assert not caches[0].exists()


def test_a_stop_leaves_the_directory_until_the_walk_is_loaded(monkeypatch, caches):
    loads, may_end = threading.Event(), threading.Event()
    with_compiler(monkeypatch, "")
    monkeypatch.setattr(walk_compiler, "compile_walk", lambda _: (loads.set(), may_end.wait(60)))

    async def run():
        task = asyncio.create_task(walk_compiler.compile_when_busy())
        await until(loads.is_set)
        task.cancel()
        await asyncio.wait([task], timeout=0.1)
        was_kept = caches[0].exists()
        may_end.set()
        await asyncio.wait([task])
        return was_kept

    assert asyncio.run(run())
    assert not caches[0].exists()
