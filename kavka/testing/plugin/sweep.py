"""The pytest plugin of a sweep, which runs each test once for each event of chaos.

A test first runs as usual, which shows whether it uses a broker. Its other runs have processes of
their own. It remains one test to pytest, and fails if it has a new finding.
"""

import faulthandler
import sys
from collections import Counter
from collections.abc import Generator, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol

from kavka.runtime.clock import real_monotonic
from kavka.testing.chaos.plan import ALL, parse_event
from kavka.testing.plugin import hooks
from kavka.testing.plugin.findings import (
    ACCEPTED,
    NEW,
    UNCONFIRMED,
    Acceptance,
    Finding,
    merge,
    table,
)
from kavka.testing.plugin.sweep_process import Job, Launcher, Result

_HANG_SECONDS: Final = 40.0  # longer than the fixture waits under chaos, since it explains more
_HANG_FACTOR: Final = 3  # times the undisturbed run, in addition
_UNDISTURBED_SECONDS: Final = 600.0  # includes the session's fixtures, whose time is unknown
_TIMEOUT_MAX: Final = 86_400
_TESTS_SHOWN: Final = 10  # without -v

_OBSTACLE: Final = pytest.StashKey[str]()
_FAILS: Final = "fails undisturbed"
_FAILS_ALONE: Final = "fails undisturbed when it runs alone"
_SKIPPED: Final = "is skipped or expected to fail"
_NO_OCCASION: Final = "has no occasion for a selected event"


@dataclass
class _Summary:
    """The sweep of one test. It travels in the test's report, and so has only plain values."""

    test: str
    obstacle: str = ""  # why the test was not swept
    runs: dict[str, bool] = field(default_factory=dict)  # whether the event of each has fired
    findings: list[dict[str, str]] = field(default_factory=list)
    has_optional_events: bool = False  # which had an occasion, and were not tried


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
    if seconds is not None and not 0 < seconds <= _TIMEOUT_MAX:
        raise ValueError(f"--kavka-chaos-timeout must be above 0 and at most {_TIMEOUT_MAX}")


class _Sweep:
    """The hooks that run the tests. Under pytest-xdist, each worker sweeps whole tests."""

    def __init__(self, config: pytest.Config, accepted: list[Acceptance]) -> None:
        self._config = config
        self._accepted = accepted
        self._launcher = Launcher(config)
        self._depth: int = config.option.kavka_chaos_depth or 1
        self._timeout: float | None = config.option.kavka_chaos_timeout

    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool:
        """Run a test as usual, and hold its reports back until it has been swept."""
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        reports = runtestprotocol(item, log=False, nextitem=nextitem)
        if hooks.is_swept(item) and not item.config.option.setuponly:
            summary = _Summary(item.nodeid, item.stash.get(_OBSTACLE, ""))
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

    def _sweep(self, item: pytest.Item, summary: _Summary) -> str:
        """Sweep a test and fill in its summary. Return the text of its failure, or ""."""
        worker = getattr(self._config, "workerinput", None)
        job = Job(hooks.address(item), None, max(_UNDISTURBED_SECONDS, self._timeout or 0), worker)
        undisturbed = self._launcher.run(job)
        if undisturbed.verdict is not None:
            summary.obstacle = _FAILS_ALONE
            return f"The test {_FAILS_ALONE}\n\n{undisturbed.report}"

        runs = self._choose_runs(item, undisturbed.occasions, summary)
        if not runs:
            summary.obstacle = _NO_OCCASION
        seconds = self._timeout or _HANG_SECONDS + _HANG_FACTOR * undisturbed.seconds
        job = job._replace(seconds=seconds, threads_must_survive=not undisturbed.has_thread_errors)
        jobs = [job._replace(run=each, usual_errors=undisturbed.logged_errors) for each in runs]
        return _failure_text(dict(self._new_findings(item, jobs, summary)))

    def _choose_runs(
        self, item: pytest.Item, occasions: Mapping[str, int], summary: _Summary
    ) -> list[str]:
        """Name a test's runs, and note in its summary whether optional events would add any."""
        selection = hooks.selection_of(item)

        def runs_with(*events: str) -> list[str]:
            return selection._replace(events=events).single_runs(occasions, self._depth)

        runs = runs_with(*selection.events)
        # The marker of a regression test, such as "expel@2", must not hide the other events.
        is_limited = any("@" not in each for each in selection.events)
        if is_limited or self._config.option.kavka_chaos_events:
            return runs
        runs += [each for each in runs_with() if each not in runs]
        summary.has_optional_events = any(each not in runs for each in runs_with(ALL))
        return runs

    def _new_findings(
        self, item: pytest.Item, jobs: list[Job], summary: _Summary
    ) -> Iterator[tuple[Finding, str]]:
        """Run the jobs, and yield each new finding with its report."""
        for number, job in enumerate(jobs, 1):
            result = self._launcher.run(job)
            summary.runs[str(job.run)] = result.has_fired
            progress = f"{item.name} [{number}/{len(jobs)}] {job.run}"
            if result.verdict is None:
                self._show(f"{progress}: {'ok' if result.has_fired else 'did not fire'}")
                continue
            finding = self._confirm(item, job, result)
            summary.findings.append(finding._asdict())
            self._show(f"{progress}: {finding.kind} ({finding.status})")
            if finding.status == NEW:
                yield finding, result.report
                if self._config.option.maxfail == 1:
                    return

    def _confirm(self, item: pytest.Item, job: Job, result: Result) -> Finding:
        """Return the finding of a failed run. It is new only if a second run fails too."""
        assert job.run is not None
        assert result.verdict is not None
        command = self._command(item, job.run, result)
        finding = Finding(item.nodeid, job.run, command, NEW, *result.verdict)
        if any(each.matches(finding) for each in self._accepted):
            return finding._replace(status=ACCEPTED)
        second = self._launcher.run(job)
        is_confirmed = result.has_fired and second.has_fired and second.verdict is not None
        return finding if is_confirmed else finding._replace(status=UNCONFIRMED)

    def _command(self, item: pytest.Item, run: str, result: Result) -> str:
        options = []
        if result.needs_sweep:
            options.append("--kavka-chaos-sweep")
            if self._timeout:
                options.append(f"--kavka-chaos-timeout={self._timeout:g}")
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


def _failure_text(reports: dict[Finding, str]) -> str:
    """Describe a test's new findings, with one report for those that are equal."""
    parts = []
    for group in merge(list(reports)):
        first = group[0]
        runs = ", ".join(each.run for each in group)
        parts.append(f"{first.kind} after {runs}: {first.symptom}\nRepeat: {first.command}")
        parts.append(reports[first])
    return "\n\n".join(parts)


class _Reporter:
    """The hooks that collect the summaries of the tests, and print the result."""

    def __init__(self, accepted: list[Acceptance]) -> None:
        self._accepted = accepted
        self._summaries: list[_Summary] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Keep a test's summary."""
        if hasattr(report, "kavka_sweep"):
            self._summaries.append(_Summary(**report.kavka_sweep))

    def pytest_terminal_summary(self, terminalreporter: Any, config: pytest.Config) -> None:
        """Print the table, what the sweep has left out, and the totals."""
        if config.option.collectonly or config.option.setuponly:
            return
        findings = [Finding(**each) for summary in self._summaries for each in summary.findings]
        lines = [*table(findings), *self._omissions(config.option.verbose > 0)]
        for each in self._accepted:
            if not any(map(each.matches, findings)):
                lines.append(f"No finding matches this line of kavka_chaos_accept: {each.line}")
        terminalreporter.section("Kavka chaos sweep")
        for line in (*lines, self._totals(findings)):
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
        if idle := self._idle_events():
            yield f"Never fired, as the tests ended first: {', '.join(idle)}"
            yield "  Write more input after the first result, and wait for its result too."
            yield "  For a rebalance, also lower the consumer's heartbeat.interval.ms."
        if any(each.has_optional_events for each in self._summaries):
            yield "To try restarts, refused writes and more, add --kavka-chaos-events=all"

    def _idle_events(self) -> list[str]:
        fired: Counter[str] = Counter()
        for summary in self._summaries:
            for run, has_fired in summary.runs.items():
                fired[str(parse_event(run)[0])] += has_fired
        return [event for event, count in fired.items() if not count]

    def _totals(self, findings: list[Finding]) -> str:
        counts = Counter(group[0].status for group in merge(findings))
        runs = [len(each.runs) for each in self._summaries if each.runs]
        parts = [_counted(counts[NEW], "new finding")]
        parts += [f"{counts[each]} {each}" for each in (UNCONFIRMED, ACCEPTED) if counts[each]]
        extent = f"{_counted(sum(runs), 'run')} of {_counted(len(runs), 'test')}"
        return f"{', '.join(parts)} in {extent}"


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
