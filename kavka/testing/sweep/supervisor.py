"""The process that runs a test command, and then ends the processes that the command has started.

It stops the command early when its own standard input closes. So the same path serves a time
limit, Ctrl-C, and a sweep that was killed.
"""

import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

from kavka.runtime import platform
from kavka.testing.stop_request import StopRequest

EXIT_SECONDS: Final = 5.0  # for a process to clean up, before it gets the next signal
_POLL_SECONDS: Final = 0.25
_CANNOT_RUN: Final = 127  # as in a shell
SHELL_SIGNAL_BASE: Final = 128  # a shell or a JVM adds it to the number of a signal
_PYTEST, _COMMAND = "pytest", "command"


def run(
    command: Sequence[str],
    environment: Mapping[str, str],
    output: Path,
    must_stop: Callable[[], bool],
    *,
    directory: Path | None = None,
    is_pytest: bool = False,
) -> int | None:
    """Run a command under a supervisor. Return its ``returncode``, or None if it had to stop.

    With ``is_pytest``, a command that has to stop first gets SIGINT, on which pytest tears its
    fixtures down. Its daemons are spared, because a fixture may share them between runs.
    """
    with output.open("wb") as file:
        supervisor = subprocess.Popen(
            [*_supervisor_command(), _PYTEST if is_pytest else _COMMAND, *command],
            cwd=directory,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=file,
            start_new_session=True,
        )
    try:
        while supervisor.returncode is None:
            if must_stop():
                return None
            with suppress(subprocess.TimeoutExpired):
                supervisor.wait(_POLL_SECONDS)
    finally:
        printed, _ = supervisor.communicate()  # closes its input, and waits
    return supervisor.returncode or int(printed.split()[-1])  # a sitecustomize can print too


def _supervisor_command() -> list[str]:
    """Return the command that runs this module, also if only pytest's ``pythonpath`` finds it.

    PYTHONPATH would reach the test command, and let a user's files hide the standard library.
    """
    folders = [str(each) for each in sys.path if each]
    program = f"import sys; sys.path += {folders!a}; from {__name__} import main; main()"
    return [sys.executable, "-P", "-c", program]


class _Descendants:
    """The processes below this one. They are remembered, since only Linux lets it adopt orphans."""

    def __init__(self, command: "subprocess.Popen[bytes]", *, spares_daemons: bool) -> None:
        self._command = command
        self._spares_daemons = spares_daemons
        self._known: set[psutil.Process] = set()

    def refresh(self) -> None:
        """Note new processes, and reap those that have ended."""
        self._known.update(psutil.Process().children(recursive=True))
        self._known = set(filter(self._is_running, self._known))

    def _is_running(self, process: psutil.Process) -> bool:
        if process.pid == self._command.pid:  # Popen must get its status
            return self._command.poll() is None
        with suppress(psutil.Error):
            process.wait(0)
        return bool(process.is_running())

    def _is_daemon(self, process: psutil.Process) -> bool:
        """Return whether a process has left the command's process group. Windows has none."""
        if platform.WINDOWS:
            return bool(process.pid != self._command.pid)
        with suppress(ProcessLookupError):
            return os.getpgid(process.pid) != self._command.pid
        return False

    def end(self) -> None:
        """Terminate all, and kill those that remain or were started meanwhile."""
        for stop in (psutil.Process.terminate, psutil.Process.kill, psutil.Process.kill):
            self.refresh()
            spared = filter(self._is_daemon, self._known) if self._spares_daemons else ()
            ending = self._known.difference(spared)
            for each in ending:
                with suppress(psutil.Error):
                    stop(each)
            psutil.wait_procs(ending, EXIT_SECONDS)
        if not platform.WINDOWS:  # on macOS, an orphan may never have been seen
            with suppress(ProcessLookupError, PermissionError):  # none is left
                os.killpg(self._command.pid, signal.SIGKILL)


def _stop_request() -> StopRequest:
    """Return a flag that a stop signal or the end of standard input sets."""
    stop = StopRequest()

    def watch_input() -> None:
        os.read(sys.stdin.fileno(), 1)
        stop.set()

    threading.Thread(target=watch_input, daemon=True).start()
    return stop


def _supervise(kind: str, program: str, *arguments: str) -> int:
    is_pytest = kind == _PYTEST
    platform.adopt_orphans()
    if is_pytest:  # a shell's background job ignores SIGINT, and the command would inherit that
        signal.signal(signal.SIGINT, signal.default_int_handler)
    path = shutil.which(program) or program  # on Windows, npm and mvn are .cmd files
    try:
        command = subprocess.Popen(
            [path, *arguments], stdin=subprocess.DEVNULL, stdout=sys.stdout, start_new_session=True
        )
    except OSError as error:
        print(f"Cannot run {program}: {error.strerror}", file=sys.stderr)
        return _CANNOT_RUN
    stop = _stop_request()
    descendants = _Descendants(command, spares_daemons=is_pytest)
    while command.returncode is None and not stop.is_set:
        descendants.refresh()
        with suppress(subprocess.TimeoutExpired):
            command.wait(_POLL_SECONDS)
    status = -signal.SIGTERM if command.returncode is None else command.returncode
    if is_pytest and not platform.WINDOWS:
        command.send_signal(signal.SIGINT)  # does nothing if the command has ended
        with suppress(subprocess.TimeoutExpired):
            command.wait(EXIT_SECONDS)
    descendants.end()
    return status


def main() -> None:
    """Supervise the command in the arguments, and print its ``returncode``."""
    to_sweep = os.dup(sys.stdout.fileno())
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # all other output belongs to the run
    status = _supervise(*sys.argv[1:])
    with suppress(BrokenPipeError):  # the sweep was killed
        os.write(to_sweep, f"\n{status}".encode())
