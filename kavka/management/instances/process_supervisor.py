"""The supervision of an instance's processes, which are restarted with backoff when they exit."""

import asyncio
import os
import signal
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from kavka.management.instances.errors import StartFailed
from kavka.management.instances.process import SupervisedProcess, find, spawn_or_find
from kavka.runtime import children
from kavka.runtime.backoff import backoff
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.runtime.texts import tr

log = get_logger("kavka.instances")

READY_SECONDS: Final = 120.0
STOP_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 0.05
_BACKOFF: Final = 0.5
_BACKOFF_MAX: Final = 30.0
_STABLE_SECONDS: Final = 60.0  # uptime after which the backoff is reset
_TAIL_BYTES: Final = 4096
_REASON_LENGTH_MAX: Final = 500


class Program(NamedTuple):
    """Program to keep running."""

    name: str
    command: list[str]
    environment: dict[str, str]  # added to the supervisor's environment
    is_ready: Callable[[int, Path], bool]
    """Readiness check; receives the pid and the path of the standard output file."""
    needs: str | None = None
    """The name of another program that this program depends on.

    This program is not restarted while the named program is down.
    """
    recovers: bool = False
    """Whether a start can take any time. Killing the program would only restart its recovery."""


class ProcessSupervisor:
    """The supervisor of programs whose pid files and log files share one directory.

    Owned by one event loop.
    """

    def __init__(self, directory: Path, on_change: Callable[[], None]) -> None:
        """Create the supervisor. ``on_change`` is called whenever :attr:`failures` changes."""
        self._directory = directory
        self._on_change = on_change
        self._processes: dict[str, SupervisedProcess] = {}
        self._supervised: dict[str, asyncio.Task[None]] = {}
        self.on_exit: dict[str, Callable[[str], None]] = {}
        """Callbacks by program name, which get the reason when a ready program exits unasked."""
        self.failures: dict[str, str] = {}
        """The programs that should be running but are not: a map from name to failure reason."""

    async def start(self, program: Program) -> None:
        """Start a program, wait until it is ready, and then keep it running.

        Once the program has started, it is restarted whenever it exits. If the first start fails,
        StartFailed is raised and the start is not retried.
        """
        if program.name in self._supervised and program.name not in self.failures:
            return
        self._release(program.name)
        self._supervise(program, await self._launch(program, READY_SECONDS))

    async def start_again(self, program: Program) -> None:
        """Start a program and wait until it is ready, but keep trying if the start fails.

        If the first attempt fails, StartFailed is raised, and further attempts continue in the
        background.
        """
        try:
            await self.start(program)
        except StartFailed as error:
            self._mark_failed(program.name, str(error))
            self._supervise(program, None)
            raise

    def supervise(self, program: Program) -> None:
        """Start a program in the background and keep it running. Failed starts are retried."""
        if program.name not in self._supervised:
            self._mark_failed(program.name, tr("%(name)s is starting", name=program.name))
            self._supervise(program, None)

    def _supervise(self, program: Program, process: SupervisedProcess | None) -> None:
        task = start_restarting(partial(self._run, program, process))
        self._supervised[program.name] = task

    async def _run(self, program: Program, process: SupervisedProcess | None) -> None:
        loop = asyncio.get_running_loop()
        timeout = None if program.recovers else READY_SECONDS
        exits = 0
        while True:
            while process is None and program.needs in self.failures:
                await asyncio.sleep(_POLL_SECONDS)
            began = loop.time()
            try:
                process = process or await self._launch(program, timeout)
                self._mark_healthy(program.name)
                failure: str = tr(
                    "%(name)s exited (%(status)s)", name=program.name, status=await process.ended()
                )
                if program.name in self.on_exit:
                    self.on_exit[program.name](failure)
            except StartFailed as error:
                failure = str(error)
            log.warning("%s; restarting it", failure)
            self._mark_failed(program.name, failure)
            process = None
            exits = 0 if loop.time() - began > _STABLE_SECONDS else exits
            await asyncio.sleep(backoff(exits, _BACKOFF, _BACKOFF_MAX))
            exits += 1

    def _mark_healthy(self, name: str) -> None:
        if self.failures.pop(name, None) is not None:
            self._on_change()

    def _mark_failed(self, name: str, reason: str) -> None:
        if self.failures.get(name) != reason:
            self.failures[name] = reason
            self._on_change()

    async def _launch(self, program: Program, timeout: float | None) -> SupervisedProcess:
        """Start the program, wait until it is ready, and return its process.

        If the program is already running, the existing process is used instead of a new one.
        """
        base_path = self._directory / program.name
        output, errors = base_path.with_suffix(".out"), base_path.with_suffix(".log")
        environment = children.command_environment() | program.environment
        process = await spawn_or_find(
            base_path.with_suffix(".pid"), program.command, output, errors, environment
        )
        self._processes[program.name] = process
        end = asyncio.ensure_future(process.ended())
        try:
            async with asyncio.timeout(timeout):
                while not end.done():
                    if await asyncio.to_thread(program.is_ready, process.pid, output):
                        return process
                    await asyncio.wait([end], timeout=_POLL_SECONDS)
            raise StartFailed(
                tr(
                    "%(name)s failed to start: %(reason)s",
                    name=program.name,
                    reason=_last_log_line(errors) or end.result(),
                )
            )
        except TimeoutError:
            if not program.recovers:
                process.signal(signal.SIGKILL)
            raise StartFailed(
                tr(
                    "%(name)s was not ready after %(seconds)s s. See %(log)s",
                    name=program.name,
                    seconds=f"{READY_SECONDS:.0f}",
                    log=errors,
                )
            ) from None
        except OSError as error:  # of the check, which syncs ZooKeeper's snapshots
            message = tr("%(name)s failed to start: %(reason)s", name=program.name, reason=error)
            raise StartFailed(message) from error
        finally:
            end.cancel()

    async def stop(self, names: Collection[str]) -> None:
        """Stop programs concurrently, including any started by a previous supervisor."""
        for name in names:
            self._release(name)
        await asyncio.gather(*map(self._terminate, names))

    def _release(self, name: str) -> None:
        if (task := self._supervised.pop(name, None)) is not None:
            task.cancel()
        self._mark_healthy(name)

    async def _terminate(self, name: str) -> None:
        process = self._processes.pop(name, None) or find(self._directory / f"{name}.pid")
        if process is None:
            return
        process.ask_to_stop()
        try:
            async with asyncio.timeout(STOP_SECONDS):
                await process.ended()
        except TimeoutError:
            log.warning("%s did not stop in time and was killed", name)
            process.signal(signal.SIGKILL)
            await process.ended()


def _last_log_line(errors: Path) -> str:
    """Return the last line of a log, which usually says why the process exited."""
    with errors.open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - _TAIL_BYTES))
        lines = file.read().decode(errors="replace").strip().splitlines()
    return lines[-1][:_REASON_LENGTH_MAX] if lines else ""
