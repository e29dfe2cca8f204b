"""The choice of a sweep's runs, their time limits, and the confirmation of their failures."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Final, NamedTuple

from kavka.testing.chaos.plan import AIMED_SUFFIX, ALL, Event, Selection, parse_event
from kavka.testing.chaos.reach import LEFT_GROUP
from kavka.testing.sweep.attempts import AIMED, CONTROL, Attempt, Run
from kavka.testing.sweep.findings import (
    ACCEPTED,
    CRASH,
    NEW,
    QUESTION,
    UNCONFIRMED,
    Acceptance,
    Finding,
    Verdict,
)
from kavka.testing.sweep.progress import Progress
from kavka.testing.sweep.short_waits import patience

type Attempter = Callable[[Run], Attempt]
"""A function that runs the test or the command once."""

type Trial = dict[Run, Attempt]
"""The first attempts at one event and occasion, in their order. The last one counts."""

TIMEOUT_MAX: Final = 86_400
_HANG_SECONDS: Final = 40.0  # longer than the fixture waits under chaos, since it explains more
_HANG_FACTOR: Final = 3  # times the undisturbed run, in addition
_UNDISTURBED_SECONDS: Final = 600.0  # includes builds and fixtures, whose time is unknown
_NAMES_SHOWN: Final = 3
_NEEDS_RECORDS: Final = (
    "A test fails even without the event if its records are held back. Let it poll until it has "
    "them all, for up to {} s"
)


@dataclass
class Summary:
    """The sweep of one test. It has only plain values, so that pytest-xdist can send it."""

    test: str
    obstacle: str = ""  # why the test was not swept
    runs: dict[str, bool] = field(default_factory=dict)  # whether each has tried its event
    advice: dict[str, str] = field(default_factory=dict)  # by an event that a client has missed
    has_reached_tests: bool = False  # with the event of any run
    impatient_runs: list[str] = field(default_factory=list)  # whose failures cannot be judged
    findings: list[dict[str, str]] = field(default_factory=list)
    optional_events: list[str] = field(default_factory=list)  # had an occasion, and were not tried
    lacks_refusal: bool = False  # no run refuses connections, although one could
    unjudged: dict[str, str] = field(default_factory=dict)  # by run; a report if its event is named


class Sweep(NamedTuple):
    """The user's choices for a sweep, and the steps that follow from them."""

    depth: int
    timeout: float | None
    accepted: Sequence[Acceptance]
    jobs: int = 1
    estimates_time: bool = True  # off if the runs are those of one test among others

    def undisturbed_limit(self) -> float:
        """Return the seconds that the undisturbed run may take."""
        return max(_UNDISTURBED_SECONDS, self.timeout or 0)

    def limit(self, run: Run, undisturbed_seconds: float, subjects: int) -> float:
        """Return the seconds after which a run is a hang, if it has so many topics or groups."""
        delays = subjects * patience(run.event)  # each can have the event in turn
        return self.timeout or _HANG_SECONDS + _HANG_FACTOR * undisturbed_seconds + delays

    def choose_runs(
        self, summary: Summary, selection: Selection, occasions: Mapping[str, int], is_limited: bool
    ) -> list[str]:
        """Name the runs of the selected events and, unless ``is_limited``, of the default ones.

        Notes in the summary which optional events would add runs.
        """

        def runs_with(*events: str) -> list[str]:
            return selection._replace(events=events).single_runs(occasions, self.depth)

        runs = runs_with(*selection.events)
        refusal = Event.REFUSED_CONNECTIONS
        may_expect_outage = not is_limited or selection.allows(Event.RESTART)
        if may_expect_outage and not selection.allows(refusal):
            summary.lacks_refusal = bool(runs_with(str(refusal)))
        if is_limited:
            return [each + AIMED_SUFFIX for each in runs] if selection.aimed_event() else runs
        runs += [each for each in runs_with() if each not in runs]
        untried = [str(parse_event(each)[0]) for each in runs_with(ALL) if each not in runs]
        summary.optional_events = list(dict.fromkeys(untried))
        return runs

    def trial(self, name: str, attempt: Attempter) -> Trial:
        """Cause an event at its occasion, and again with held records if a consumer missed it.

        A name like ``restart@1:aimed`` gets only the run with held records.
        """
        plain = Run(name.removesuffix(AIMED_SUFFIX))
        aimed = Run(plain.name, AIMED)
        if name == aimed.full_name:
            return {aimed: attempt(aimed)}
        if plain.event is Event.LONG_OUTAGE:  # too long to spend on a test's producer first
            result = attempt(aimed)
            return {aimed: result} if result.has_fired else {plain: attempt(plain)}
        trial = {plain: attempt(plain)}
        if trial[plain].coverage.can_be_aimed and self._passes(trial):
            trial[aimed] = attempt(aimed)
        return trial

    def new_findings(
        self,
        summary: Summary,
        runs: Sequence[str],
        attempt: Attempter,
        show: Callable[[str], None],
        concurrent: Iterable[tuple[str, Trial]] = (),
    ) -> Iterator[tuple[Finding, str]]:
        """Make the runs, note them in the summary, and yield each new finding with its report.

        ``concurrent`` has trials that ran side by side. Each that has failed is made again alone.
        """
        progress = Progress(len(runs), self.jobs)

        def conclude(name: str, trial: Trial) -> Iterator[tuple[Finding, str]]:
            reports, result = self._judge(summary, trial, attempt)
            left = progress.step()
            line = f"[{progress.done}/{progress.total}] {name}: {result}"
            show(f"{line} ({left})" if left and self.estimates_time else line)
            yield from (each for each in reports.items() if each[0].status == NEW)

        remaining = list(runs)
        for name, trial in concurrent:
            if self._passes(trial):
                remaining.remove(name)
                yield from conclude(name, trial)
            else:
                show(f"{name} failed beside other runs, and will run again alone")
        for name in remaining:
            yield from conclude(name, self.trial(name, attempt))

    def _passes(self, trial: Trial) -> bool:
        """Return whether all failures of a trial are accepted, or only questions."""
        findings = (found for run, each in trial.items() for found in self._findings(run, each))
        return all(each.status != NEW for each in findings)

    def _findings(self, run: Run, attempt: Attempt) -> Iterator[Finding]:
        """Yield a finding for each failed test, as accepted, as a question or as new."""
        status = QUESTION if attempt.is_question else NEW
        for test, verdict in attempt.failures.items():
            finding = Finding(test, run.name, attempt.command, status, *verdict)
            is_accepted = any(each.matches(finding) for each in self.accepted)
            yield finding._replace(status=ACCEPTED) if is_accepted else finding

    def _judge(
        self, summary: Summary, trial: Trial, attempt: Attempter
    ) -> tuple[dict[Finding, str], str]:
        """Note a trial in the summary. Return the report of each finding, and the result."""
        findings: dict[tuple[str, str], tuple[Finding, str]] = {}  # by test and kind
        for run, first in trial.items():
            # No delay makes a consumer commit a record that it could not decode.
            if run.mode == AIMED and run.event is not Event.REGISTRY_OUTAGE:
                first = self._without_side_effects(run, first, attempt)
            summary.has_reached_tests |= _has_reached_tests(run, first)
            if first.is_unjudged:
                summary.unjudged[run.name] = first.report if first.is_named else ""
            for each in self._confirm(summary, run, first, attempt):
                findings[each.test, each.kind] = each, first.report
        reach = _note_reach(summary, run, first)
        reports = dict(findings.values())
        if reports:  # of the aimed run, which has decided what the plain one left open
            summary.unjudged.pop(run.name, None)
        summary.findings += [each._asdict() for each in reports]
        results = dict.fromkeys(f"{each.kind} ({each.status})" for each in reports)
        if run.name in summary.unjudged:
            results["failed, not judged"] = None
        return reports, ", ".join(results) or reach

    def _without_side_effects(self, run: Run, aimed: Attempt, attempt: Attempter) -> Attempt:
        """Drop the failures that holding records back causes by itself, as a control run shows."""
        suspects = [each for each in self._findings(run, aimed) if each.status == NEW]
        if not suspects:
            return aimed
        control = attempt(run._replace(mode=CONTROL)).failures
        failures = dict(aimed.failures)
        for each in suspects:
            if aimed.was_impatient(each.test) or _explains(control.get(each.test), each):
                del failures[each.test]
        if failures == aimed.failures:
            return aimed
        return aimed._replace(
            failures=failures,
            untried={str(run.event): _NEEDS_RECORDS.format(patience(run.event))},
            coverage=aimed.coverage._replace(tried=()),
        )

    def _confirm(
        self, summary: Summary, run: Run, first: Attempt, attempt: Attempter
    ) -> Iterator[Finding]:
        """Yield the findings of a run. One is new only if its test fails a second time."""
        second_attempt = cache(attempt)  # made only if needed, and once for all tests
        for finding in self._findings(run, first):
            test = finding.test
            if finding.status != NEW:
                yield finding
                continue
            latest = second_attempt(run) if first.blames_event(test) else first
            if latest.blames_event(test):
                yield finding
                continue
            if first.gave_up or (latest.failures and latest.gave_up):
                summary.impatient_runs.append(run.name)
            if first.was_impatient(test):
                cause = ". ".join(filter(None, (first.gave_up, finding.cause)))
                finding = finding._replace(cause=cause)
            yield finding._replace(status=UNCONFIRMED)


def _explains(control: Verdict | None, finding: Finding) -> bool:
    """Return whether a test's failure in the control run accounts for its failure in the event."""
    if control is None:
        return False
    return finding.kind != CRASH or control.kind == CRASH  # no timeout explains a crash


def _has_reached_tests(run: Run, attempt: Attempt) -> bool:
    """Return whether a client has met a run's event, even if it had no work afterwards."""
    if run.event is Event.ADD_PARTITIONS and attempt.untried and not attempt.failures:
        return bool(attempt.coverage.tried)  # no client meets a partition that stays empty
    return attempt.has_fired


def _note_reach(summary: Summary, run: Run, attempt: Attempt) -> str:
    """Note whether a run has tried its event, and return the words for that if it has passed."""
    event = str(run.event)
    advice = ""
    if not attempt.failures:
        advice = attempt.untried.get(event, "")
    elif all(map(attempt.was_impatient, attempt.failures)):
        advice = attempt.gave_up
    if not advice:
        summary.runs[run.name] = attempt.has_fired
        return "ok" if attempt.has_fired else "did not fire"
    is_partly_tried = bool(attempt.coverage.tried) and not attempt.failures
    summary.runs[run.name] = is_partly_tried
    summary.advice[event] = advice
    if advice == LEFT_GROUP and len(set(attempt.coverage.missed)) == 1:
        return "passed, but the consumer left its group after the event"
    if not is_partly_tried:
        return "not tried"
    return f"not tried for {first_few(attempt.coverage.missed)}"


def first_few(names: Iterable[str]) -> str:
    """List the first names, and count the others."""
    distinct = list(dict.fromkeys(names))
    text = ", ".join(distinct[:_NAMES_SHOWN])
    others = len(distinct) - _NAMES_SHOWN
    return f"{text} and {others} more" if others > 0 else text
