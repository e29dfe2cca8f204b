"""A broker subprocess, for tests that use real clients, send signals or simulate crashes."""

import asyncio
import functools
import os
import random
import re
import select
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.support.fork_server import Forked, fork_broker

# These ports are below the kernel's ephemeral range. Otherwise a client that reconnects to a killed
# broker could be assigned the broker's port and connect to itself. Those from 29,000 are left to
# programs with fixed ports, such as the checks in tests/process/test_released.py.
PORTS = range(20_000, 29_000)
_PORTS_LOCK = threading.Lock()

# Multiplier for timeouts, which only exist to end hanging tests. On a busy machine a JVM can take
# 90 s to start.
TIMEOUT_FACTOR = 4

_HTTP_LISTENERS = ("management.listener", "schema.registry.listener")

READY = re.compile(r"(?:(?<!_)PLAINTEXT|INTERNAL_PLAIN)://(?P<host>[\d.]+):(?P<port>\d+)")


@functools.cache
def _own_ports() -> dict[int, None]:
    """Return this process's ports, with the most recently allocated ones last.

    Each xdist worker has its own range, so the port of a restarting broker stays free.
    """
    share = len(PORTS) // int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    first = share * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:])
    return dict.fromkeys(random.sample(PORTS[first : first + share], share))


def free_port(*distances: int) -> int:
    """Allocate the least recently used free port of :data:`PORTS`.

    The ports at the given ``distances`` from it are also free, and are allocated with it. They are
    the least recently used ones too, because a port that was just allocated may not be bound yet.
    """
    offsets = {0, *distances}
    with _PORTS_LOCK:
        own, oldest = _own_ports(), set()
        for newest in list(own):
            oldest.add(newest)
            for first in (newest - offset for offset in offsets):
                ports = {first + offset for offset in offsets}
                if ports <= oldest and all(map(_is_free, ports)):
                    for each in ports:
                        own[each] = own.pop(each)
                    return first
    raise AssertionError("no port is free")


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


class BrokerProcess:
    """``kavka serve`` on a free port and a data directory that outlives the process."""

    fork_console = True
    """Whether the console comes from the fork server. If not, the broker starts it as usual."""

    def __init__(self, data_dir: Path, settings: Mapping[str, str] | None = None) -> None:
        self.data_dir = data_dir
        self.settings = {
            "listeners": f"PLAINTEXT://127.0.0.1:{free_port()}",
            "log.dirs": str(data_dir),
            "group.initial.rebalance.delay.ms": "0",
            "management.listener": "",
            **(settings or {}),
        }
        self.log_path = data_dir.with_suffix(".log")
        self.port = 0
        self.ready_line = ""
        self.console = ""  # the console's URL, if it is enabled
        self.process: Forked | None = None

    @property
    def bootstrap(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def start(self) -> "BrokerProcess":
        """Start the broker and wait until it is ready."""
        self.launch()
        self.await_ready()
        return self

    def launch(self) -> None:
        """Start the broker without waiting for it."""
        arguments = ["serve"]
        for name, value in self.settings.items():
            arguments += ["--set", f"{name}={value}"]
        serves_http = any(map(self.settings.get, _HTTP_LISTENERS))
        with self.log_path.open("a") as log:
            self.process = fork_broker(
                arguments, log, fork_console=self.fork_console and serves_http
            )

    def await_ready(self) -> None:
        """Wait for the launched broker's "is ready" line."""
        self.ready_line = self._first_line(180.0)
        match = READY.search(self.ready_line)
        assert match, f"no address in the ready line; log:\n{self.log()}"
        self.port = int(match["port"])
        self.console = (re.findall(r" console=(\S+)", match.string) or [""])[0]

    def _first_line(self, timeout: float) -> str:
        assert self.process is not None and self.process.stdout is not None
        readable, _, _ = select.select([self.process.stdout], [], [], timeout)
        line = self.process.stdout.readline() if readable else ""
        assert line, f"the broker did not become ready; log:\n{self.log()}"
        return line

    def log(self) -> str:
        return self.log_path.read_text() if self.log_path.exists() else ""

    def stop(self) -> int:
        """Shut the broker down gracefully and return its exit status."""
        return self._end(signal.SIGTERM)

    def kill(self) -> None:
        """Kill the broker with SIGKILL to simulate a crash."""
        self._end(signal.SIGKILL)

    def _end(self, how: signal.Signals) -> int:
        assert self.process is not None
        self.process.send_signal(how)
        try:
            status = self.process.wait(timeout=60)
        finally:
            self.process.kill()  # a broker that hangs must not outlive its test
        assert self.process.stdout is not None
        self.process.stdout.close()
        self.process = None
        return status


@contextmanager
def running_broker(
    data_dir: Path, settings: Mapping[str, str] | None = None
) -> Iterator[BrokerProcess]:
    """Run a broker for the duration of the block, and assert that it shuts down cleanly."""
    broker = BrokerProcess(data_dir, settings).start()
    try:
        yield broker
    finally:
        if broker.process is not None:
            assert broker.stop() == 0, broker.log()


def freeze(process: subprocess.Popen[bytes]) -> bool:
    """Send SIGSTOP, and wait until all threads have stopped. Return False if the process has ended.

    A JVM's other threads serve requests until the one that got the signal is scheduled.
    """
    os.kill(process.pid, signal.SIGSTOP)  # send_signal() would reap a process that has ended
    state = os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
    return state.si_code == os.CLD_STOPPED


def wait_for[T](what: str, condition: Callable[[], T], timeout: float = 30.0) -> T:
    """Poll until ``condition()`` returns a true value, and return that value.

    Choose ``timeout`` for an idle machine: it is multiplied by ``TIMEOUT_FACTOR``.
    """
    timeout *= TIMEOUT_FACTOR
    started = time.monotonic()
    while (waited := time.monotonic() - started) < timeout:
        if result := condition():
            return result
        time.sleep(min(0.02 + waited / 20, 0.1))  # polls take CPU from what they wait for
    raise AssertionError(f"timed out after {timeout} s waiting for {what}")


async def until[T](condition: Callable[[], T]) -> T:
    """Run the event loop until ``condition()`` returns a true value, and return that value."""
    async with asyncio.timeout(30 * TIMEOUT_FACTOR):
        while not (result := condition()):
            await asyncio.sleep(0.002)  # polling interval
    return result
