"""A fork server that starts brokers without importing Kavka each time.

The tests start hundreds of brokers, and a short-lived broker spends half of its time on imports.
Each test runner therefore has one server process that imports Kavka once and forks for every
``kavka serve``. ``tests/process`` also covers starting the real command.
"""

import atexit
import contextlib
import functools
import gc
import importlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import IO, NoReturn


class Forked:
    """A child of the fork server, with the part of the ``subprocess.Popen`` API that tests need."""

    def __init__(self, arguments: Sequence[str], log: IO[str]) -> None:
        """Run ``kavka`` with ``arguments``, redirecting its stderr to ``log``."""
        out, written = os.pipe()
        ended, status_fd = os.pipe()
        request = json.dumps([list(arguments), str(Path.cwd()), dict(os.environ)]).encode()
        lock, server = _fork_server()
        with lock:
            server.send(len(request).to_bytes(4, "big"))
            socket.send_fds(server, [request[:1]], [written, log.fileno(), status_fd])
            server.sendall(request[1:])
        os.close(written)
        os.close(status_fd)
        self.stdout = os.fdopen(out, encoding="utf-8")
        self._ended = os.fdopen(ended, encoding="ascii")
        self.pid = int(self._ended.readline())
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """Return the exit status, or None while the process is running."""
        if self.returncode is None and select.select([self._ended], [], [], 0)[0]:
            self.wait()
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process and return its exit status, or raise TimeoutExpired."""
        if self.returncode is None:
            if not select.select([self._ended], [], [], timeout)[0]:
                raise subprocess.TimeoutExpired(f"broker {self.pid}", timeout or 0)
            self.returncode = int(self._ended.readline())
            self._ended.close()
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)


@functools.cache
def _fork_server() -> tuple[threading.Lock, socket.socket]:
    """Start this runner's fork server and return its socket. Closing the socket stops it."""
    ours, theirs = socket.socketpair()
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.support.fork_server", str(theirs.fileno())],
        pass_fds=[theirs.fileno()],
        cwd=Path(__file__).parents[2],
    )
    theirs.close()

    def end() -> None:
        ours.close()
        process.wait()

    atexit.register(end)
    return threading.Lock(), ours


def _serve(requests: socket.socket) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # reap the supervisor processes automatically
    while size := requests.recv(4, socket.MSG_WAITALL):
        first, files, _, _ = socket.recv_fds(requests, 1, 3)
        rest = requests.recv(int.from_bytes(size, "big") - 1, socket.MSG_WAITALL)
        if os.fork() == 0:
            requests.close()
            _supervise(*json.loads(first + rest), *files)
        for each in files:
            os.close(each)


def _supervise(
    arguments: list[str],
    folder: str,
    environment: dict[str, str],
    out: int,
    log: int,
    status_fd: int,
) -> NoReturn:
    """Fork the broker, then write its pid and later its exit status to ``status_fd``."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    child = os.fork()
    if child == 0:
        os.close(status_fd)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.dup2(out, 1)
        os.dup2(log, 2)
        os.closerange(3, max(out, log) + 1)
        os.chdir(folder)
        os.environ.clear()
        os.environ.update(environment)
        sys.argv = ["kavka", *arguments]
        from kavka.__main__ import main

        main()
    os.close(out)
    os.close(log)
    os.write(status_fd, b"%d\n" % child)
    _, status = os.waitpid(child, 0)
    os.write(status_fd, b"%d\n" % os.waitstatus_to_exitcode(status))
    os._exit(0)


def _load() -> None:
    """Import the modules that a broker needs."""
    from kavka.broker.requests.dispatch import HANDLERS

    for each in HANDLERS.values():
        importlib.import_module(f"kavka.broker.handlers.{each.module}")
    for name in ("kavka.broker.server", "kavka.cli.main"):
        importlib.import_module(name)
    with contextlib.suppress(ImportError):
        importlib.import_module("uvloop")
    gc.freeze()


if __name__ == "__main__":
    _load()
    _serve(socket.socket(fileno=int(sys.argv[1])))
