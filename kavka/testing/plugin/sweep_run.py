"""The pytest plugin inside a process that makes one run of a sweep."""

import faulthandler
import json
import logging
import os
import signal
import sys
import threading
import traceback
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from types import FrameType
from typing import Any, Final

import pytest

from kavka.runtime.clock import real_monotonic
from kavka.testing.chaos.plan import SWEEP_SEED, Selection
from kavka.testing.faults.fault_rules import ChaosOutcome
from kavka.testing.plugin import hooks, sweep_brokers, verdicts
from kavka.testing.plugin.sweep_chaos import RunChaos
from kavka.testing.plugin.sweep_children import Children
from kavka.testing.plugin.sweep_process import JOB_FILE, RESULT_FILE, Job, Result
from kavka.testing.sweep.attempts import AIMED, UNDISTURBED, Coverage, Run, advice_on_untried
from kavka.testing.sweep.supervisor import EXIT_SECONDS

_STDERR: Final = 2
_FRAMES_SHOWN: Final = 12
_OVERRIDES: Final = {
    # A run is one test in one process, with nobody at its terminal.
    "dist": "no",
    "numprocesses": 0,
    "lf": False,
    "stepwise": False,
    "stepwise_skip": False,
    "stepwise_reset": False,
    "reruns": 0,
    "usepdb": False,
    "trace": False,
    # These files belong to the sweep's own session.
    "cacheclear": False,
    "xmlpath": None,
    "htmlpath": None,
    "report_log": None,
    "allure_report_dir": None,
    "log_file": os.devnull,
}


def pytest_configure(config: pytest.Config) -> None:
    """Turn the sweep's command line into that of one run."""
    folder = Path(config.option.kavka_sweep_folder)
    job = Job(**json.loads((folder / JOB_FILE).read_text()))
    config.args[:] = [job.test]
    vars(config.option).update(_OVERRIDES, basetemp=str(folder / "tmp"))
    selection = UNDISTURBED if job.run is None else Run(job.run, job.mode).selection(Selection())
    config.option.kavka_chaos_seed = SWEEP_SEED
    config.option.kavka_chaos_events = list(selection.events)
    config.option.kavka_chaos_exclude = list(selection.exclude)
    chaos = RunChaos(sweep_brokers.watch(config))
    config.pluginmanager.register(chaos)
    config.pluginmanager.register(_Run(job, folder / RESULT_FILE, chaos))


class _Run:
    """An observer of the test that writes its result, at its end or at the time limit."""

    def __init__(self, job: Job, result: Path, chaos: RunChaos) -> None:
        self._job = job
        self._file = result.open("w")  # now, because the test may patch the file system
        self._lock = threading.Lock()  # of the file
        self._chaos = chaos
        self._children = Children()
        self._expired_wait: float | None = None
        self._exits: list[str] = []
        self._errors: list[BaseException] = []
        self._thread_errors: list[BaseException] = []
        self._log = verdicts.ErrorLog(job.usual_errors)
        self._report: list[str] = []
        self._failed_places: set[str] = set()
        self._is_surplus: dict[str, bool] = {}  # by the place of a failed comparison

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self, session: pytest.Session) -> None:
        """Stand in for the sweep's session, without touching what it remembers for ``--lf``."""
        config = session.config
        if last_failed := config.pluginmanager.get_plugin("lfplugin"):
            config.pluginmanager.unregister(last_failed)
        if self._job.worker is not None:  # fixtures name their databases and ports after it
            vars(config).update(workerinput=self._job.worker, workeroutput={})

    @pytest.hookimpl(optionalhook=True)
    def pytest_timeout_set_timer(self) -> bool:
        """Turn pytest-timeout off. Its limit leaves no time for the delays of an event."""
        return True

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, Any]:
        """Run the test under the time limit."""
        watchdog = threading.Timer(self._job.seconds, self._give_up, [item])
        watchdog.daemon = True
        watchdog.start()
        start = real_monotonic()
        logging.root.addHandler(self._log)
        was_interrupted = (yield).excinfo is not None
        logging.root.removeHandler(self._log)
        watchdog.cancel()
        if not was_interrupted:
            self._write_result(real_monotonic() - start, needs_sweep=not self._errors)

    def pytest_assertrepr_compare(self, op: str, left: object, right: object) -> None:
        """Note whether duplicates can explain every failure of an ``assert`` statement."""
        place = _place_of(sys._getframe())
        is_upper_bound = op in ("==", "<=", "<")
        is_early = verdicts.repeats_early(self._job.run, self._job.mode == AIMED)
        is_surplus = is_upper_bound and verdicts.shows_surplus(left, right, is_early)
        if place in self._failed_places:  # in an earlier subtest, and not only in a retry loop
            is_surplus &= self._is_surplus.get(place, False)
        self._is_surplus[place] = is_surplus

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: Any) -> Generator[None, Any]:
        """Keep the failures, and what the brokers have seen before the teardown resets them."""
        # The test's deadline is unknown, but no wait was longer than the test.
        elapsed = self._chaos.test_seconds()
        report = (yield).get_result()
        if report.when == "call" or (report.when == "setup" and report.failed):
            self._observe(item)
        if report.failed:
            logging.root.removeHandler(self._log)  # later errors cannot be the cause
            error = verdicts.error_of(call, report)
            self._errors.append(error)
            if verdicts.is_own_timeout(error, item):
                self._expired_wait = elapsed
            self._failed_places.add(verdicts.place(traceback.walk_tb(error.__traceback__)))
            self._report.append(report.longreprtext)
            self._report += [f"--- {title} ---\n{text}" for title, text in report.sections]

    @pytest.hookimpl(hookwrapper=True)
    def pytest_unconfigure(self) -> Generator[None, Any]:
        """Exit even if the test has left a thread running."""
        yield
        self._file.close()
        _exit_soon()

    def _observe(self, item: pytest.Item) -> None:
        self._chaos.observe(item)
        usual = self._job.usual_exits
        self._exits = [each for each in self._children.failures() if each not in usual]
        self._thread_errors = hooks.thread_errors(item) or self._thread_errors

    def _give_up(self, item: pytest.Item) -> None:
        """Report where the test hangs, and interrupt it so that its fixtures can clean up."""
        main_thread = threading.main_thread().ident or 0
        frame = sys._current_frames()[main_thread]
        text = f"Still running after {self._job.seconds:.0f} s{_place_of(frame)}"
        self._errors.append(verdicts.OverdueError(text))
        self._report += [text, "".join(traceback.format_stack(frame, _FRAMES_SHOWN))]
        self._report += [hooks.describe_run(item, each) for each in hooks.brokers_of(item)]
        self._observe(item)
        self._write_result(self._job.seconds, needs_sweep=True)
        _exit_soon()
        os.kill(os.getpid(), signal.SIGINT)

    def _write_result(self, seconds: float, needs_sweep: bool) -> None:
        errors = list(self._errors)
        if errors or self._job.threads_must_survive:
            errors += self._thread_errors
        outcomes = self._chaos.outcomes()
        outcome = max(outcomes, key=_significance, default=ChaosOutcome())
        occasions: Counter[str] = Counter()
        for each in outcomes:
            occasions |= Counter(each.occasions)
        tracebacks = ["".join(traceback.format_exception(each)) for each in self._thread_errors]
        surplus_places = [place for place, is_so in self._is_surplus.copy().items() if is_so]
        result = Result(
            verdicts.judge(
                outcome, errors, surplus_places, self._log.lines, self._job.mode == AIMED
            ),
            "\n".join(tracebacks + self._report + self._chaos.ended_reports),
            needs_sweep or self._chaos.exceeds_options,
            has_fired=bool(outcome.events) or not outcomes,  # a stopped broker cannot tell
            occasions=occasions,
            seconds=seconds,
            has_thread_errors=bool(self._thread_errors),
            logged_errors=self._log.lines,
            untried=advice_on_untried(outcomes),
            gave_up=outcome.gave_up,
            exits=self._exits,
            has_broker=self._chaos.has_broker(),
            had_early_clients=self._chaos.had_early_clients,
            expired_wait=self._expired_wait if len(errors) == 1 else None,
            has_own_chaos=self._chaos.has_own_chaos,
            missed_ports=self._chaos.missed_ports(),
            subjects=sum(each.subjects for each in outcomes),
            coverage=Coverage.of(outcomes),
            has_failed=bool(errors),
            is_in_doubt=verdicts.is_skip_in_doubt(outcome, errors, self._expired_wait),
        )
        with self._lock:
            if not self._file.closed:
                self._file.write(json.dumps(result))
                self._file.close()


def _place_of(frame: FrameType) -> str:
    return verdicts.place(reversed(list(traceback.walk_stack(frame))))


def _significance(outcome: ChaosOutcome) -> tuple[bool, ...]:
    """Rank the outcomes of a test that has several brokers."""
    losses = outcome.ignored, outcome.skipped, outcome.lost
    return tuple(map(bool, (*losses, outcome.consequences, outcome.events, outcome.occasions)))


def _exit_soon() -> None:
    """End the process after a while, with a timer that does not need the interpreter."""
    faulthandler.dump_traceback_later(EXIT_SECONDS, exit=True, file=_STDERR)
