"""Log cleaner workers, which run a job in a separate process or in the calling thread.

:class:`kavka.storage.compaction.cleaner.LogCleaner` drives each worker from a dedicated thread.
"""

import contextlib
import pickle
import subprocess
from threading import Event, Lock
from typing import IO, Final, Protocol

from kavka.runtime import children
from kavka.runtime.clock import Clock
from kavka.storage.compaction.job import (
    CONTINUE,
    CleanedLog,
    CleanerControl,
    CleaningAborted,
    CleaningFailed,
    CleaningJob,
    Throttle,
    WorkerDied,
)
from kavka.storage.compaction.rewrite import Events, Rewriter, remove_cleaned
from kavka.storage.fs import FileSystem

_EXIT_TIMEOUT: Final = 5.0  # seconds to wait for a process to exit


class Worker(Protocol):
    """A worker that cleans one log at a time."""

    def run(self, job: CleaningJob, aborted: Event) -> Events:
        """Run a job, yielding a ``CleanedGroup`` per new segment and then a ``CleanedLog``.

        *Blocks.* Raises CleaningAborted and CleaningFailed. No ``.cleaned`` file is left behind
        after an error, or if the generator is closed.
        """

    def interrupt(self) -> None:
        """Interrupt the job. Called from another thread after ``aborted`` has been set."""

    def release(self) -> None:
        """Release the worker's resources while it is idle. May block briefly."""


class ThreadWorker:
    """Worker that runs in the calling thread, for file systems that exist only in this process."""

    def __init__(self, fs: FileSystem, clock: Clock) -> None:
        self._fs = fs
        self._clock = clock

    def run(self, job: CleaningJob, aborted: Event) -> Events:
        control = CleanerControl(Throttle(job.bytes_per_second, self._clock), aborted)
        try:
            yield from Rewriter(job, self._fs, control).run()
        except CleaningAborted, CleaningFailed:
            raise
        except Exception as error:
            raise CleaningFailed.of(error) from error

    def interrupt(self) -> None:
        """Do nothing; the job polls the ``aborted`` event."""

    def release(self) -> None:
        """Do nothing; this worker holds no resources."""


class ProcessWorker:
    """Worker that runs jobs in a child process.

    The process starts with the first job, and runs until :meth:`release` is called.
    """

    def __init__(self, fs: FileSystem) -> None:
        self._fs = fs
        self._lock = Lock()  # another thread may kill the process
        self._process: subprocess.Popen[bytes] | None = None

    def run(self, job: CleaningJob, aborted: Event) -> Events:
        with self._lock:
            if aborted.is_set():
                raise CleaningAborted
            if self._process is None:
                self._process = _start()
            process = self._process
        assert process.stdin is not None
        assert process.stdout is not None
        done = False
        try:
            _send(process.stdin, job)
            while True:
                event = pickle.load(process.stdout)
                if isinstance(event, CleaningFailed):
                    raise event
                if isinstance(event, CleanedLog):
                    done = True
                    break
                yield event
                _send(process.stdin, CONTINUE)
        except (EOFError, BrokenPipeError, pickle.UnpicklingError) as error:
            if aborted.is_set():
                raise CleaningAborted from error
            raise WorkerDied(f"the log cleaner process exited: {_status(process)}") from error
        finally:
            if not done:
                self.interrupt()
                self.release()
                remove_cleaned(self._fs, job.directory)
        yield event

    def interrupt(self) -> None:
        with self._lock:
            if self._process is not None:
                self._process.kill()

    def release(self) -> None:
        with self._lock:
            process, self._process = self._process, None
        if process is None:
            return
        for stream in (process.stdin, process.stdout):
            assert stream is not None
            # buffered input that the process did not read
            with contextlib.suppress(BrokenPipeError):
                stream.close()
        try:
            process.wait(_EXIT_TIMEOUT)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _start() -> "subprocess.Popen[bytes]":
    environment = children.helper_environment()
    command = children.python_command("kavka.storage.compaction.process")
    try:
        return subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment
        )
    except OSError as error:
        raise CleaningFailed(f"cannot start the log cleaner process: {error}", True) from error


def _send(stream: IO[bytes], value: object) -> None:
    pickle.dump(value, stream)
    stream.flush()


def _status(process: "subprocess.Popen[bytes]") -> str:
    try:
        code = process.wait(_EXIT_TIMEOUT)
    except subprocess.TimeoutExpired:
        return "it stopped responding"
    return f"killed by signal {-code}" if code < 0 else f"exit status {code}"
