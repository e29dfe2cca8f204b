"""Detached processes that outlive their supervisor and can be adopted by the next supervisor.

Each process has a pid file and inherits a lock on that file. The operating system releases the lock
exactly when the process exits. A pid in a locked file is therefore never stale or reused, and a
program cannot run twice at the same time.
"""

import asyncio
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any, Final

from kavka.runtime.platform import (
    SIGHUP,
    Owner,
    ProcessHandle,
    groups_of,
    lock_file,
)
from kavka.runtime.texts import tr

_SHELL: Final = ("/bin/sh", "-c", 'echo $$ >"$0" && exec "$@"')
_PID_POLL_SECONDS: Final = 0.02  # poll interval while a new process writes its pid


class SupervisedProcess:
    """The handle of a running process.

    Only one event loop may use the handle, but :meth:`signal` may be called from anywhere.
    """

    def __init__(self, pid: int, child: "subprocess.Popen[bytes] | None" = None) -> None:
        """Open a handle for ``pid``. Raises ProcessLookupError if there is no such process."""
        self.pid = pid
        self._handle = ProcessHandle(pid)
        self._child = child

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, unless the process has exited."""
        self._handle.send_signal(number)

    def ask_to_stop(self) -> None:
        """Request a clean stop. SIGTERM would force the exit if a reboot has sent it too."""
        self.signal(SIGHUP)

    async def ended(self) -> str:
        """Wait for the process to exit, and return a message such as "exit status 1"."""
        await self._handle.wait()
        status = None if self._child is None else self._child.wait()
        if status is None:
            return tr("exit status unknown")  # not a child of this process
        return (
            tr("killed by signal %(signal)s", signal=-status)
            if status < 0
            else tr("exit status %(status)s", status=status)
        )


def lock(path: Path) -> IO[str] | None:
    """Lock and empty the pid file for a new process, and return the open file.

    Return None if another process already holds the lock.
    """
    file = path.open("a")
    if not lock_file(file.fileno()):
        file.close()
        return None
    file.truncate(0)
    return file


def is_running(path: Path) -> bool:
    """Return whether a process has locked a pid file and written its pid.

    Unlike :func:`find`, this opens no handle. A command that polls would lose a Ctrl-C that arrives
    while the handle's finalizer runs.
    """
    try:
        with path.open("r+") as file:
            return bool(file.read().strip()) and not lock_file(file.fileno())
    except FileNotFoundError:
        return False


def find(path: Path) -> SupervisedProcess | None:
    """Return the process that has locked a pid file.

    Return None if the file is not locked, or if the process has not written its pid yet.
    """
    try:
        with path.open("r+") as file:
            pid = file.read().strip()
            if not pid:
                return None
            # Open it first: the lock then proves that the pid was not reused.
            process = SupervisedProcess(int(pid))
            return None if lock_file(file.fileno()) else process
    except FileNotFoundError, ProcessLookupError:
        return None


def working_directory() -> str | None:
    """Return the ``cwd`` for a new process: None to inherit it, or the root if it was deleted.

    Java does not start in a deleted directory. An existing directory is kept, because a broker's
    settings may have paths that are relative to it. The root is what systemd gives a service.
    """
    try:
        Path.cwd()
    except OSError:
        return "/"
    return None


def as_user(owner: Owner | None) -> dict[str, Any]:
    """Return the ``subprocess`` arguments with which root runs a program as ``owner``, if any."""
    if owner is None:
        return {}
    groups = groups_of(owner)
    return {"user": owner.uid, "group": groups[0], "extra_groups": groups, "cwd": "/"}


async def spawn_or_find(
    path: Path,
    command: Sequence[str],
    output: Path,
    log: Path,
    environment: Mapping[str, str],
) -> SupervisedProcess:
    """Return the process that has locked the pid file ``path``. If none has, start ``command``.

    The standard output of a new process overwrites the file ``output``. Standard error is appended
    to the file ``log``.
    """
    while True:
        held = lock(path)
        if held is None:
            found = find(path)
            if found is not None:
                return found
            await asyncio.sleep(_PID_POLL_SECONDS)
            continue
        with held, output.open("wb") as out, log.open("ab") as err:
            child = subprocess.Popen(
                [*_SHELL, str(path), *command],
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=err,
                env=environment,
                cwd=working_directory(),
                pass_fds=[held.fileno()],
                start_new_session=True,  # Ctrl-C in the terminal must not reach it
            )
        try:
            return SupervisedProcess(child.pid, child)
        except BaseException:
            child.kill()  # the caller gets no handle, so it could never stop the process
            child.wait()
            raise
