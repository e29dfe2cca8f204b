"""The pytest plugin of a sweep, which runs each test once for each event of chaos.

A test first runs as usual, which shows whether it uses a broker. Its other runs have processes of
their own. It remains one test to pytest, and fails if it has a new finding.
"""

import faulthandler
import sys
from collections.abc import Generator, Iterator, Mapping
from itertools import islice
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol

from kavka.runtime.clock import real_monotonic
from kavka.testing.plugin import hooks
from kavka.testing.plugin.sweep_process import Job, Launcher, Result
from kavka.testing.sweep.findings import Acceptance
from kavka.testing.sweep.report import OptionNames, conclusion, failure_text
from kavka.testing.sweep.runs import TIMEOUT_MAX, Attempt, Summary, Sweep

_NAMES: Final = OptionNames("--kavka-chaos-events", "kavka_chaos_accept")
_TESTS_SHOWN: Final = 10  # without -v

_OBSTACLE: Final = pytest.StashKey[str]()
_FAILS: Final = "fails undisturbed"
_FAILS_ALONE: Final = "fails undisturbed when it runs alone"
_SKIPPED: Final = "is skipped or expected to fail"
_NO_OCCASION: Final = "has no occasion for a selected event"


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
        self._launcher = Launcher(config)
        depth = config.option.kavka_chaos_depth or 1
        self._rules = Sweep(depth, config.option.kavka_chaos_timeout, accepted)

    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool:
        """Run a test as usual, and hold its reports back until it has been swept."""
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        reports = runtestprotocol(item, log=False, nextitem=nextitem)
        if hooks.is_swept(item) and not item.config.option.setuponly:
            summary = Summary(item.nodeid, item.stash.get(_OBSTACLE, ""))
            if not summary.obstacle:
                _, call, _ = reports
                _cancel_timeouts(item)
                start = real_monotonic()
                if failure := self._sweep(item, summary):
                    call.outcome = "failed"
                    call.longrepr = failure
                    call.sections = []  # the output of the run that passed would mislead
                call.duration += real_monotonic() - start
            vars(reports[0])["kavka_sweep"] = vars(summary)
        for report in reports:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, Any, None]:
        """Note if any phase or subtest of the usual run does not pass."""
        report = (yield).get_result()
        if report.failed:
            item.stash[_OBSTACLE] = _FAILS
        elif report.skipped or hasattr(report, "wasxfail"):
            item.stash.setdefault(_OBSTACLE, _SKIPPED)

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_teardown(self, item: pytest.Item) -> None:
        """End the fixtures of all scopes, because the runs need their ports and databases."""
        if hooks.is_swept(item) and _OBSTACLE not in item.stash:
            item.session._setupstate.teardown_exact(None)

    def _sweep(self, item: pytest.Item, summary: Summary) -> str:
        """Sweep a test and fill in its summary. Return the text of its failure, or ""."""
        worker = getattr(self._config, "workerinput", None)
        job = Job(hooks.address(item), None, self._rules.undisturbed_limit(), worker)
        undisturbed = self._launcher.run(job)
        if undisturbed.verdict is not None:
            summary.obstacle = _FAILS_ALONE
            return f"The test {_FAILS_ALONE}\n\n{undisturbed.report}"

        runs = self._choose_runs(item, undisturbed.occasions, summary)
        if not runs:
            summary.obstacle = _NO_OCCASION
        job = job._replace(
            seconds=self._rules.limit(undisturbed.seconds),
            threads_must_survive=not undisturbed.has_thread_errors,
            usual_errors=undisturbed.logged_errors,
        )

        def attempt(run: str) -> Attempt:
            result = self._launcher.run(job._replace(run=run))
            command = self._command(item, run, result)
            failures = {item.nodeid: result.verdict} if result.verdict else {}
            return Attempt(failures, result.has_fired, command, result.report)

        def show(progress: str) -> None:
            self._show(f"{item.name} {progress}")

        findings = self._rules.new_findings(summary, runs, attempt, show)
        if self._config.option.maxfail == 1:
            findings = islice(findings, 1)
        return failure_text(dict(findings))

    def _choose_runs(
        self, item: pytest.Item, occasions: Mapping[str, int], summary: Summary
    ) -> list[str]:
        selection = hooks.selection_of(item)
        # The marker of a regression test, such as "expel@2", must not hide the other events.
        names_whole_events = any("@" not in each for each in selection.events)
        is_limited = names_whole_events or bool(self._config.option.kavka_chaos_events)
        return self._rules.choose_runs(summary, selection, occasions, is_limited)

    def _command(self, item: pytest.Item, run: str, result: Result) -> str:
        options = []
        if result.needs_sweep:
            options.append("--kavka-chaos-sweep")
            if self._rules.timeout:
                options.append(f"--kavka-chaos-timeout={self._rules.timeout:g}")
        elif item.get_closest_marker("kavka_chaos"):  # its runs would change the test's id
            options.append("--kavka-chaos-runs=1")
        return hooks.command(item, *options, events=[run])

    def _show(self, line: str) -> None:
        terminal = self._config.pluginmanager.get_plugin("terminalreporter")
        if terminal is None or hasattr(self._config, "workerinput"):
            sys.stderr.write(f"{line}\n")  # pytest-xdist discards a worker's standard output
            return
        terminal.ensure_newline()
        if self._config.get_terminal_writer().width_of_current_line:  # the dots of -q
            terminal.write("\n")
        terminal.write(f"{line}\n", flush=True)


def _cancel_timeouts(item: pytest.Item) -> None:
    """Cancel the time limits of pytest and pytest-timeout, which are meant for a single run."""
    faulthandler.cancel_dump_traceback_later()
    if cancel := getattr(item.config.hook, "pytest_timeout_cancel_timer", None):
        cancel(item=item)


class _Reporter:
    """The hooks that collect the summaries of the tests, and print the result."""

    def __init__(self, accepted: list[Acceptance]) -> None:
        self._accepted = accepted
        self._summaries: list[Summary] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Keep a test's summary."""
        if hasattr(report, "kavka_sweep"):
            self._summaries.append(Summary(**report.kavka_sweep))

    def pytest_terminal_summary(self, terminalreporter: Any, config: pytest.Config) -> None:
        """Print the table, what the sweep has left out, and the totals."""
        if config.option.collectonly or config.option.setuponly:
            return
        omissions = self._omissions(config.option.verbose > 0)
        terminalreporter.section("Kavka chaos sweep")
        for line in conclusion(self._summaries, self._accepted, _NAMES, omissions):
            terminalreporter.write_line(line)

    def _omissions(self, is_verbose: bool) -> Iterator[str]:
        if not self._summaries:
            yield "Not swept: no test got a Kavka or KavkaCluster from a fixture"
        unswept = [each for each in self._summaries if each.obstacle]
        unswept.sort(key=lambda each: each.obstacle not in (_FAILS, _FAILS_ALONE))
        shown = unswept if is_verbose else unswept[:_TESTS_SHOWN]
        for summary in shown:
            yield f"Not swept: {summary.test} {summary.obstacle}"
        if len(shown) < len(unswept):
            yield f"Not swept: {len(unswept) - len(shown)} more, which -v lists"
