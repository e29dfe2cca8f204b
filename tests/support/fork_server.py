"""Fork servers that start Kavka's processes without importing Kavka each time.

The tests start hundreds of short-lived processes, which would spend most of their time on imports.
Each test runner therefore has two servers that import once and fork for every process: one for
brokers, and one for consoles and commands. ``tests/process``, ``tests/manual`` and
``tests/console/test_process.py`` also cover the real start.
"""

import atexit
import contextlib
import fcntl
import functools
import gc
import json
import os
import pkgutil
import runpy
import secrets
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path
from typing import IO, Any, NoReturn

_FILES_MAX = 32
_CONSOLE_SERVER_FD = 3  # in a broker, the socket of the server that forks its console
# Random values that must differ between processes.
_DRAWN_ON_IMPORT = {
    "kavka.broker.console_host.trust": "STARTUP_TOKEN",
    "kavka.management.tasks.console_restart": "_THIS_PROCESS",
}


class Forked:
    """A child of a fork server, with the part of the ``subprocess.Popen`` API that tests need."""

    stdin: IO[bytes] | None = None
    stdout: IO[str] | None = None

    def __init__(
        self, server: socket.socket, argv: Sequence[str], files: Mapping[int, int]
    ) -> None:
        """Run the module ``argv[0]``. ``files`` maps the child's descriptors to ours."""
        request = [list(argv), str(Path.cwd()), dict(os.environ), list(files)]
        ours, theirs = socket.socketpair()
        with ours, theirs:
            # A single byte cannot interleave with the messages of other threads and processes.
            socket.send_fds(server, [b"."], [theirs.fileno(), *files.values()])
            ours.sendall(json.dumps(request).encode() + b"\n")
            self._status = os.fdopen(ours.detach(), "rb", buffering=0)
        self.pid = int(self._status.readline())
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """Return the exit status, or None while the process is running."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process and return its exit status, or raise TimeoutExpired."""
        if self.returncode is None:
            poller = select.poll()  # select() fails for descriptors above 1023
            poller.register(self._status, select.POLLIN)
            if not poller.poll(None if timeout is None else timeout * 1000):
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0)
            self.returncode = int(self._status.readline())
            self._status.close()
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):  # its status is still on the way
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def fork_broker(arguments: Sequence[str], log: IO[str], *, fork_console: bool) -> Forked:
    """Run ``kavka`` with its stderr in ``log``. A forked console is not the broker's child."""
    files = {_CONSOLE_SERVER_FD: _server("tools").fileno()} if fork_console else {}
    out, written = os.pipe()
    files |= {1: written, 2: log.fileno()}
    process = Forked(_server("brokers"), ["kavka", *arguments], files)
    os.close(written)
    process.stdout = os.fdopen(out, encoding="utf-8")
    return process


def run_command(arguments: Sequence[str], stdin: bytes) -> tuple[int, bytes, bytes]:
    """Run ``kavka`` to its end, and return its exit status, stdout and stderr."""
    with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        files = {1: out.fileno(), 2: err.fileno()}
        process = _fork_with_stdin(_server("tools"), ["kavka", *arguments], files)
        try:
            with contextlib.suppress(BrokenPipeError), process.stdin as pipe:
                pipe.write(stdin)
            status = process.wait(120)
        finally:
            process.kill()
        out.seek(0)
        err.seek(0)
        return status, out.read(), err.read()


def _fork_with_stdin(server: socket.socket, argv: list[str], files: Mapping[int, int]) -> Forked:
    read, written = os.pipe()
    process = Forked(server, argv, {0: read, **files})
    os.close(read)
    process.stdin = os.fdopen(written, "wb")
    return process


@functools.cache
def _server(kind: str) -> socket.socket:
    """Start one of this runner's fork servers, and return its socket once it is ready."""
    ours, theirs = socket.socketpair()
    cache = tempfile.TemporaryDirectory(prefix="kavka-fork-server-")
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.support.fork_server", kind, str(theirs.fileno()), cache.name],
        stdin=subprocess.DEVNULL,
        pass_fds=[theirs.fileno()],
        cwd=Path(__file__).parents[2],
    )
    theirs.close()

    def end() -> None:
        with cache, ours:
            ours.shutdown(socket.SHUT_WR)  # a leftover broker may have a copy of the socket
            process.wait()

    atexit.register(end)
    assert ours.recv(1), "the fork server failed to start"
    return ours


# -- the server and its children ----------------------------------------------------------------


def _serve(requests: socket.socket) -> None:
    # Ctrl+C reaches the whole process group, and the tests' cleanup still needs the exit statuses.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGCHLD, _reap)
    requests.send(b".")
    while files := socket.recv_fds(requests, 1, _FILES_MAX)[1]:
        if os.fork() == 0:
            requests.close()
            _supervise(*files)
        for each in files:
            os.close(each)


def _reap(*_: object) -> None:
    """Wait for the supervisors. With SIG_IGN, ``time`` would not count their children's CPU."""
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _supervise(channel: int, *files: int) -> NoReturn:
    """Fork the requested process, then write its pid and later its exit status to ``channel``."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    with open(channel, "rb", closefd=False) as request:
        argv, folder, environment, numbers = json.loads(request.readline())
    child = os.fork()
    if child == 0:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        os.close(channel)
        _renumber(files, numbers)
        os.chdir(folder)
        os.environ.clear()
        os.environ.update(environment)
        sys.argv = argv
        for module, name in _DRAWN_ON_IMPORT.items():
            if module in sys.modules:
                _replace(sys.modules[module], name, f"kavka_{secrets.token_hex(32)}")
        if argv[0] == "kavka" and _CONSOLE_SERVER_FD in numbers:
            _fork_consoles_from(socket.socket(fileno=_CONSOLE_SERVER_FD))
        _run_and_exit(argv[0])
    for each in files:
        os.close(each)
    with contextlib.suppress(ConnectionError):  # the broker of a console may have been killed
        os.write(channel, b"%d\n" % child)
        _, status = os.waitpid(child, 0)
        os.write(channel, b"%d\n" % os.waitstatus_to_exitcode(status))
    os._exit(0)


def _run_and_exit(module: str) -> NoReturn:
    """Run a module, and exit without freeing its objects, which would copy the server's memory."""
    status = 0
    try:
        runpy.run_module(module, run_name="__main__")
    except SystemExit as ending:
        if not isinstance(ending.code, int | None):
            raise
        status = ending.code or 0
    threading._shutdown()
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):  # its reader is gone, or it is closed
            stream.flush()
    os._exit(status)


def _renumber(files: Sequence[int], numbers: Sequence[int]) -> None:
    """Move the descriptors ``files`` to ``numbers``. The two may overlap."""
    copies = [fcntl.fcntl(each, fcntl.F_DUPFD, max(numbers) + 1) for each in files]
    for each in files:
        os.close(each)
    for copy, number in zip(copies, numbers, strict=True):
        os.dup2(copy, number)
        os.close(copy)


def _replace(module: Any, name: str, value: object) -> None:
    assert hasattr(module, name), name
    setattr(module, name, value)


def _fork_consoles_from(server: socket.socket) -> None:
    """Make this broker ask ``server`` for its management processes."""
    from kavka.broker.console_host import child

    def launch(params: bytes, descriptors: Sequence[int]) -> Forked:
        files = {1: 2, 2: 2} | {each: each for each in descriptors}
        process = _fork_with_stdin(server, ["kavka.management"], files)
        child._write(process, params)
        return process

    _replace(child, "_launch", launch)


def _import_all(*packages: str) -> None:
    for name in packages:
        for module in pkgutil.walk_packages(import_module(name).__path__, f"{name}."):
            if not module.name.endswith("__main__"):
                import_module(module.name)


def _load_broker() -> None:
    """Import the broker, and the parts that it would import on their first use."""
    import_module("kavka.broker.server")
    import_module("kavka.cli.commands.serve")
    import_module("kazoo.client")
    parts = ("cluster", "groups", "handlers", "share", "statistics", "transactions")
    _import_all("kavka.protocol", "kavka.replication", *(f"kavka.broker.{each}" for each in parts))
    assert "kavka.broker.console_host.child" not in sys.modules, "its secret would be shared"


def _load_tools(cache: str) -> None:
    """Import the console and the commands, and let consoles share their compiled templates."""
    from jinja2 import FileSystemBytecodeCache

    from kavka.management.web import languages, page

    _import_all("kavka.management", "kavka.cli.commands", "kavka.protocol")
    for each in languages.LANGUAGES:
        page._environment(each).bytecode_cache = FileSystemBytecodeCache(cache, f"{each}-%s")


def _main(kind: str, descriptor: str, cache: str) -> None:
    gc.disable()
    import_module("kavka.cli.main")
    with contextlib.suppress(ImportError):
        import_module("uvloop")
    if kind == "brokers":
        _load_broker()
    else:
        _load_tools(cache)
    gc.freeze()
    gc.enable()
    _serve(socket.socket(fileno=int(descriptor)))


if __name__ == "__main__":
    _main(*sys.argv[1:])
