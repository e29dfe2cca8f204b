"""The process in which a sweep runs a test, and the two files through which they talk.

Each run has a process of its own. A failed test leaves consumers and threads behind, which would
fail the next run too. And only a process can be stopped while it hangs inside a client's C code.
"""

import json
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

import pytest

from kavka.runtime.atomic_file import write_file
from kavka.runtime.clock import real_monotonic
from kavka.testing.sweep import supervisor
from kavka.testing.sweep.attempts import PLAIN, Coverage
from kavka.testing.sweep.findings import CRASH, HANG, Verdict

JOB_FILE: Final = "job.json"
RESULT_FILE: Final = "result.json"
_START_SECONDS: Final = 120.0  # for pytest to start and to import the test
_OUTPUT_BYTES: Final = 20_000


class Job(NamedTuple):
    """The work of one process."""

    test: str
    run: str | None  # such as "expel@2"; None only counts the occasions
    seconds: float  # the time limit
    worker: Mapping[str, Any] | None  # the identity of the pytest-xdist worker that asks for it
    threads_must_survive: bool = False  # even if the test passes
    usual_errors: Sequence[str] = ()  # those that the undisturbed run has logged
    usual_exits: Sequence[str] = ()  # of the subprocesses that have failed in that run too
    mode: str = PLAIN


class Result(NamedTuple):
    """The outcome of one run of a test."""

    verdict: Verdict | None
    report: str  # the traceback, the captured output and the broker's state
    needs_sweep: bool = True  # to be repeated: an ordinary session would hang, end or pass
    has_fired: bool = True
    occasions: Mapping[str, int] = {}
    seconds: float = 0.0
    has_thread_errors: bool = False
    logged_errors: Sequence[str] = ()
    untried: Mapping[str, str] = {}  # this field and the next are those of its ChaosOutcome
    gave_up: str = ""
    exits: Sequence[str] = ()  # describe the subprocesses that have failed, except the usual ones
    has_broker: bool = False
    had_early_clients: bool = False  # which a fixture has started
    expired_wait: float | None = None  # its seconds at most, if that was the only failure
    has_own_chaos: bool = False  # the test has started or stopped chaos itself
    missed_ports: Sequence[str] = ()  # of the brokers that had clients, and could not be disturbed
    subjects: int = 0  # the topics or groups that can have had an event in turn
    has_failed: bool = False  # which need not lead to a verdict
    is_in_doubt: bool = False  # the application may be right, despite the verdict
    coverage: Coverage = Coverage()


class Launcher:
    """A starter of pytest processes with this session's options and original environment."""

    def __init__(self, config: pytest.Config, environment: Mapping[str, str]) -> None:
        self._directory = config.invocation_params.dir
        self._environment = environment
        self._arguments = list(map(str, config.invocation_params.args))
        if getattr(config.option, "cov_source", None):  # pytest-cov would erase this session's data
            self._arguments.insert(0, "--no-cov")
        # Unlike `pytest`, `python -m pytest` imports from the current directory.
        self._flags = [] if {"", str(self._directory)} & set(sys.path) else ["-P"]

    def run(self, job: Job) -> Result:
        """Run a job in a new process."""
        with TemporaryDirectory(prefix="kavka-", ignore_cleanup_errors=True) as name:
            folder = Path(name)
            write_file(folder / JOB_FILE, json.dumps(job._asdict(), default=str).encode())
            (folder / RESULT_FILE).touch()
            options = [f"--kavka-sweep-folder={folder}"]
            status = self._call(options, folder / "output", job.seconds + _START_SECONDS)
            if text := (folder / RESULT_FILE).read_text():
                verdict, *rest, coverage = json.loads(text)
                result = Result(verdict and Verdict(*verdict), *rest)
                return result._replace(coverage=Coverage(*coverage))
            output = (folder / "output").read_bytes()[-_OUTPUT_BYTES:].decode(errors="replace")
        if status is None:
            symptom = "The process stopped responding"
            return Result(Verdict(HANG, symptom, ""), output)
        symptom = f"The process ended with status {status} before the test did"
        return Result(Verdict(CRASH, symptom, symptom), output)

    def _call(self, options: Sequence[str], output: Path, seconds: float) -> int | None:
        """Run pytest, and return its exit status, or None if it had to be stopped."""
        deadline = real_monotonic() + seconds
        return supervisor.run(
            [sys.executable, *self._flags, "-m", "pytest", *options, *self._arguments],
            self._environment,
            output,
            must_stop=lambda: real_monotonic() > deadline,
            directory=self._directory,
            is_pytest=True,
        )
