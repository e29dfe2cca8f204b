"""The pytest plugin of a sweep, which runs each test once for each event of chaos.

All tests first run as usual, which shows which of them use a broker. Their other runs follow when
the session's fixtures have ended and freed their ports and databases, each in a process of its own.
A test remains one test to pytest, and fails if it has a new finding.
"""

import sys
from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import islice
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol

from kavka.runtime.clock import real_monotonic
from kavka.testing.chaos.plan import NEED_NO_CLIENT, SWEEP_SEED, Event
from kavka.testing.plugin import hooks, sweep_brokers
from kavka.testing.plugin.sweep_process import Job, Launcher, Result
from kavka.testing.sweep import short_waits
from kavka.testing.sweep.attempts import Attempt, Run
from kavka.testing.sweep.findings import (
    CRASH,
    HANG,
    NEW,
    WRONG_RESULT,
    Acceptance,
    Finding,
    Verdict,
)
from kavka.testing.sweep.progress import Progress
from kavka.testing.sweep.report import OptionNames, conclusion, failure_text
from kavka.testing.sweep.runs import TIMEOUT_MAX, Summary, Sweep

_NAMES: Final = OptionNames("--kavka-chaos-events", "kavka_chaos_accept")
_TESTS_SHOWN: Final = 10  # without -v

_OBSTACLE: Final = pytest.StashKey[str]()
_FAILS: Final = "fails undisturbed"
_FAILS_ALONE: Final = "fails undisturbed when it runs alone"
_SKIPPED: Final = "is skipped or expected to fail"
_NO_OCCASION: Final = "has no occasion for a selected event"
_NO_BROKER: Final = "has no broker when it runs alone"
_OWN_CHAOS: Final = "starts or stops chaos itself"
_OUT_OF_REACH: Final = "uses a broker that the sweep cannot disturb"
_REMEDY: Final = (
    "Start the broker with Kavka(), Kavka(process=True) or KavkaCluster() in the process that runs "
    "the test, or exempt the test with @pytest.mark.kavka_chaos(False)."
)
_NOTHING_TRIED: Final = (
    "The sweep fails, because no event has reached a test. A client must read or write records on "
    "a broker of the test, such as kavka.bootstrap_servers."
)


def pytest_configure(config: pytest.Config) -> None:
    """Validate the options, and start the sweep."""
    try:
        _check_options(config.option)
        accepted = [Acceptance.parse(each) for each in config.getini("kavka_chaos_accept")]
    except (TypeError, ValueError) as error:
        raise pytest.UsageError(f"Kavka: {error}") from None
    config.pluginmanager.register(_Sweep(config, accepted))
    config.pluginmanager.register(_Reporter(accepted))


def _check_options(options: Any) -> None:
    if options.kavka_chaos_seed is not None or options.kavka_chaos_runs is not None:
        raise ValueError("a sweep takes neither --kavka-chaos-seed nor --kavka-chaos-runs")
    if options.kavka_chaos_depth is not None and options.kavka_chaos_depth < 1:
        raise ValueError("--kavka-chaos-depth must be at least 1")
    seconds = options.kavka_chaos_timeout
    if seconds is not None and not 0 < seconds <= TIMEOUT_MAX:
        raise ValueError(f"--kavka-chaos-timeout must be above 0 and at most {TIMEOUT_MAX}")


class _Sweep:
    """The hooks that run the tests. Under pytest-xdist, each worker sweeps whole tests."""

    def __init__(self, config: pytest.Config, accepted: list[Acceptance]) -> None:
        self._config = config
        self._brokers = sweep_brokers.watch(config)
        self._launcher = Launcher(config, self._brokers.environment)
        self._broker_fixtures: set[str] = set()  # the names of those that have started one
        self._broker_tests: set[pytest.Item] = set()  # those during which one has started
        self._waiting: list[tuple[pytest.Item, list[pytest.TestReport]]] = []
        depth = config.option.kavka_chaos_depth or 1
        timeout = config.option.kavka_chaos_timeout
        self._rules = Sweep(depth, timeout, accepted, estimates_time=False)

    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool:
        """Run a test as usual. If it is to be swept, hold its reports back."""
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        self._brokers.forget_traffic()
        self._brokers.on_ready = lambda _: self._broker_tests.add(item)
        reports = runtestprotocol(item, log=False, nextitem=nextitem)
        has_clients = bool(self._brokers.used_ports()) and hooks.leaves_chaos_to_sweep(item)
        if item.config.option.setuponly or not (has_clients or hooks.holds_broker(item)):
            _publish(item, reports)
        elif _OBSTACLE in item.stash and not self._may_pass_alone(item):
            _publish(item, reports, Summary(item.nodeid, item.stash[_OBSTACLE]))
        else:
            self._waiting.append((item, reports))
        return True

    # As the outermost wrapper, it is outside the time limits that other plugins set for one test.
    @pytest.hookimpl(specname="pytest_runtest_protocol", hookwrapper=True, tryfirst=True)
    def pytest_sweep_after_last_test(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, Any]:
        """Sweep the waiting tests after the last test, or after one that stops the session."""
        was_interrupted = (yield).excinfo is not None
        session = item.session
        is_last = nextitem is None or _is_stopping(session)
        if was_interrupted or not is_last or not self._waiting:
            return
        try:
            # Only a stopping session has fixtures left, and it fails in any case.
            with suppress(Exception, pytest.fail.Exception):
                session._setupstate.teardown_exact(None)
            self._sweep_waiting(session)
        except KeyboardInterrupt:  # this kind of wrapper must not raise
            session.shouldstop = "KeyboardInterrupt"

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, Any]:
        """Note if any phase or subtest of the usual run does not pass."""
        report = (yield).get_result()
        if report.failed:
            item.stash[_OBSTACLE] = _FAILS
        elif report.skipped or hasattr(report, "wasxfail"):
            item.stash.setdefault(_OBSTACLE, _SKIPPED)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any) -> Generator[None, Any]:
        """Note if a fixture starts a broker."""
        before = set(self._brokers.running())
        yield
        if not before.issuperset(self._brokers.running()):
            self._broker_fixtures.add(fixturedef.argname)

    @pytest.hookimpl(tryfirst=True)
    def pytest_sessionfinish(self) -> None:
        """Report the failures that are still held back, if the session was stopped."""
        for item, reports in self._waiting:
            if _OBSTACLE in item.stash:
                with _as_current_test(item):
                    _publish(item, reports, Summary(item.nodeid, _FAILS))

    def _requests_broker(self, item: pytest.Item) -> bool:
        fixtures = getattr(item, "fixturenames", ())
        has_broker_fixture = not self._broker_fixtures.isdisjoint(fixtures)
        return hooks.holds_broker(item) or has_broker_fixture or item in self._broker_tests

    def _may_pass_alone(self, item: pytest.Item) -> bool:
        """Return whether a test may have failed on what an earlier one left, and need not stop."""
        has_failed = item.stash[_OBSTACLE] == _FAILS
        may_stop = self._config.option.maxfail or self._config.getoption("stepwise", False)
        return has_failed and bool(self._waiting) and not may_stop

    def _sweep_waiting(self, session: pytest.Session) -> None:
        earlier_failures = session.testsfailed
        progress = Progress(len(self._waiting))
        with self._brokers.offline():
            while self._waiting:
                self._sweep_and_publish(*self._waiting[0])
                del self._waiting[0]
                if _is_stopping(session) and session.testsfailed > earlier_failures:
                    return
                if left := progress.step():
                    self._show(f"Swept {progress.done} of {progress.total} tests ({left})")

    def _sweep_and_publish(self, item: pytest.Item, reports: list[pytest.TestReport]) -> None:
        summary = Summary(item.nodeid)
        report = reports[-2]  # of the call, or of a failed setup
        start = real_monotonic()
        failure = self._sweep(item, summary)
        report.duration += real_monotonic() - start
        if failure and not report.passed:
            report.sections.append(("Kavka chaos sweep", failure))
        elif failure:
            report.outcome = "failed"
            report.longrepr = failure
            report.sections = []  # the output of the run that passed would mislead
        with _as_current_test(item):
            _publish(item, reports, summary)

    def _sweep(self, item: pytest.Item, summary: Summary) -> str:
        """Sweep a test and fill in its summary. Return the text of its failure, or ""."""
        worker = getattr(self._config, "workerinput", None)
        job = Job(hooks.address(item), None, self._rules.undisturbed_limit(), worker)
        undisturbed = self._launcher.run(job)
        if undisturbed.verdict is not None and _OBSTACLE in item.stash:
            summary.obstacle = _FAILS
            return ""
        if not undisturbed.has_broker and not self._requests_broker(item):
            summary.obstacle = _NO_BROKER  # the clients were those of other tests' fixtures
            return ""
        if undisturbed.verdict is not None:
            summary.obstacle = _FAILS_ALONE
            return f"The test {_FAILS_ALONE}\n\n{undisturbed.report}"
        if undisturbed.missed_ports:
            summary.obstacle = _OUT_OF_REACH
            ports = ", ".join(undisturbed.missed_ports)
            return f"The test {_OUT_OF_REACH} (port {ports}).\n{_REMEDY}"

        runs = self._choose_runs(item, undisturbed.occasions, summary)
        if not runs:
            summary.obstacle = _why_no_runs(undisturbed)
        job = job._replace(
            threads_must_survive=not undisturbed.has_thread_errors,
            usual_errors=undisturbed.logged_errors,
            usual_exits=undisturbed.exits,
        )

        def attempt(run: Run) -> Attempt:
            seconds = self._rules.limit(run, undisturbed.seconds, undisturbed.subjects)
            result = self._launcher.run(job._replace(run=run.name, mode=run.mode, seconds=seconds))
            result = result._replace(verdict=self._verdict(item, run.name, result))
            command = self._command(item, run, result)
            failures = {item.nodeid: result.verdict} if result.verdict else {}
            excuse = short_waits.excuse(run.name, result.expired_wait) if result.has_fired else ""
            gave_up = excuse or result.gave_up
            return Attempt(
                failures,
                result.has_fired,
                command,
                result.report,
                result.untried,
                gave_up,
                result.coverage,
                is_unjudged=result.has_failed and not failures,
                is_question=_is_question(run, result),
            ).allowing_stops(run, hooks.selection_of(item))

        def show(progress: str) -> None:
            self._show(f"{item.name} {progress}")

        findings = self._rules.new_findings(summary, runs, attempt, show)
        if self._config.option.maxfail == 1:
            findings = islice(findings, 1)
        reports = dict(findings)
        has_clients = not set(map(Event.named, undisturbed.occasions)) <= NEED_NO_CLIENT
        summary.has_reached_tests &= has_clients
        return failure_text(reports)

    def _verdict(self, item: pytest.Item, run: str, result: Result) -> Verdict | None:
        """Return a run's verdict, or the crash of a subprocess if that explains the failure."""
        verdict = result.verdict
        if verdict is None or verdict.kind not in (HANG, WRONG_RESULT) or not result.exits:
            return verdict
        finding = Finding(item.nodeid, run, "", NEW, *verdict)
        if any(each.matches(finding) for each in self._rules.accepted):
            return verdict
        crash = result.exits[0]
        # An exit status does not show whether two crashes have the same cause.
        return Verdict(CRASH, f"{crash}, and then: {verdict.symptom}", signature="")

    def _choose_runs(
        self, item: pytest.Item, occasions: Mapping[str, int], summary: Summary
    ) -> list[str]:
        selection = hooks.selection_of(item)
        # The marker of a regression test, such as "expel@2", must not hide the other events.
        names_whole_events = any("@" not in each for each in selection.events)
        is_limited = names_whole_events or bool(self._config.option.kavka_chaos_events)
        return self._rules.choose_runs(summary, selection, occasions, is_limited)

    def _command(self, item: pytest.Item, run: Run, result: Result) -> str:
        options = []
        if result.needs_sweep:
            options.append("--kavka-chaos-sweep")
            if self._rules.timeout:
                options.append(f"--kavka-chaos-timeout={self._rules.timeout:g}")
        else:
            options.append(f"--kavka-chaos-seed={SWEEP_SEED}")
        return hooks.command(item, *options, events=[run.full_name])

    def _show(self, line: str) -> None:
        terminal = self._config.pluginmanager.get_plugin("terminalreporter")
        if terminal is None or hasattr(self._config, "workerinput"):
            sys.stderr.write(f"{line}\n")  # pytest-xdist discards a worker's standard output
            return
        terminal.ensure_newline()
        if self._config.get_terminal_writer().width_of_current_line:  # the dots of -q
            terminal.write("\n")
        terminal.write(f"{line}\n", flush=True)


def _is_stopping(session: pytest.Session) -> bool:
    return bool(session.shouldfail or session.shouldstop)


def _is_question(run: Run, result: Result) -> bool:
    """Return whether a consumer that seems to have skipped records may have stopped instead."""
    return run.event is Event.REGISTRY_OUTAGE and (result.is_in_doubt or bool(result.exits))


def _why_no_runs(undisturbed: Result) -> str:
    if undisturbed.has_own_chaos:
        return _OWN_CHAOS
    if undisturbed.had_early_clients and not undisturbed.occasions:
        return f"{_NO_OCCASION}: its clients ran only in fixtures. Build those on the fixture kavka"
    return _NO_OCCASION


def _publish(
    item: pytest.Item, reports: list[pytest.TestReport], summary: Summary | None = None
) -> None:
    if summary is not None:
        vars(reports[0])["kavka_sweep"] = vars(summary)
    for report in reports:
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)


@contextmanager
def _as_current_test(item: pytest.Item) -> Iterator[None]:
    """Let a worker of pytest-xdist, which reports only its current test, report an earlier one."""
    with pytest.MonkeyPatch.context() as patch:
        for plugin in item.config.pluginmanager.get_plugins():
            if type(plugin).__name__ == "WorkerInteractor":
                patch.setattr(plugin, "item_index", item.session.items.index(item))
        yield


class _Reporter:
    """The hooks that collect the summaries of the tests, and print the result."""

    def __init__(self, accepted: list[Acceptance]) -> None:
        self._accepted = accepted
        self._summaries: list[Summary] = []
        self._has_missed_broker = False
        self._has_run_tests = False
        self._has_tried_nothing = False
        self._unfinished: set[str] = set()

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        """Note that a test has begun."""
        self._unfinished.add(nodeid)
        self._has_run_tests = True

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        """Note that a test has been reported."""
        self._unfinished.discard(nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Keep a test's summary."""
        if hasattr(report, "kavka_sweep"):
            self._summaries.append(Summary(**report.kavka_sweep))

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Fail if nothing was tried, or if workers have used a broker of the main process."""
        config = session.config
        has_workers = config.pluginmanager.has_plugin("dsession")
        self._has_missed_broker = has_workers and bool(sweep_brokers.watch(config).used_ports())
        if session.exitstatus != pytest.ExitCode.OK:
            return
        has_reached_tests = any(each.has_reached_tests for each in self._summaries)
        self._has_tried_nothing = self._must_try_events(config) and not has_reached_tests
        if self._has_missed_broker or self._has_tried_nothing:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def _must_try_events(self, config: pytest.Config) -> bool:
        is_worker = hasattr(config, "workerinput")  # it sees only its share of the tests
        return self._has_run_tests and not is_worker and not config.option.setuponly

    def pytest_terminal_summary(self, terminalreporter: Any, config: pytest.Config) -> None:
        """Print the table, what the sweep has left out, and the totals."""
        if config.option.collectonly or config.option.setuponly:
            return
        omissions = self._omissions(config.option.verbose > 0)
        terminalreporter.section("Kavka chaos sweep")
        for line in conclusion(self._summaries, self._accepted, _NAMES, omissions):
            terminalreporter.write_line(line)
        if self._has_tried_nothing:
            terminalreporter.write_line(_NOTHING_TRIED, red=True, bold=True)

    def _omissions(self, is_verbose: bool) -> Iterator[str]:
        if self._has_missed_broker:
            yield "Not swept: a broker of pytest-xdist's main process, which fails the sweep"
            yield "  Start it in a fixture, or sweep without -n."
        elif self._unfinished:
            yield f"Not swept: {len(self._unfinished)} that had begun when the session stopped"
        elif not self._summaries:
            yield "Not swept: no test used a Kavka broker that this session started"
        unswept = [each for each in self._summaries if each.obstacle]
        unswept.sort(key=lambda each: each.obstacle not in (_FAILS, _FAILS_ALONE, _OUT_OF_REACH))
        shown = unswept if is_verbose else unswept[:_TESTS_SHOWN]
        for summary in shown:
            yield f"Not swept: {summary.test} {summary.obstacle}"
        if len(shown) < len(unswept):
            yield f"Not swept: {len(unswept) - len(shown)} more, which -v lists"
