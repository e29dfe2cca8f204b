"""The choice of a sweep's runs, their time limits, and the confirmation of their failures."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Final, NamedTuple

from kavka.testing.chaos.consequences import LOST
from kavka.testing.chaos.plan import ALL, Selection, parse_event
from kavka.testing.sweep.findings import (
    ACCEPTED,
    CRASH,
    NEW,
    UNCONFIRMED,
    Acceptance,
    Finding,
    Verdict,
)

TIMEOUT_MAX: Final = 86_400
_HANG_SECONDS: Final = 40.0  # longer than the fixture waits under chaos, since it explains more
_HANG_FACTOR: Final = 3  # times the undisturbed run, in addition
_UNDISTURBED_SECONDS: Final = 600.0  # includes builds and fixtures, whose time is unknown


@dataclass
class Summary:
    """The sweep of one test. It has only plain values, so that pytest-xdist can send it."""

    test: str
    obstacle: str = ""  # why the test was not swept
    runs: dict[str, bool] = field(default_factory=dict)  # whether each has tried its event
    advice: dict[str, str] = field(default_factory=dict)  # by an event that was not tried
    findings: list[dict[str, str]] = field(default_factory=list)
    optional_events: list[str] = field(default_factory=list)  # had an occasion, and were not tried


class Attempt(NamedTuple):
    """The result of running a test or a command once under an event."""

    failures: Mapping[str, Verdict]  # by test
    has_fired: bool
    command: str  # repeats the run
    report: str
    untried: Mapping[str, str] = {}  # this field and the next are those of its ChaosOutcome
    gave_up: str = ""

    def was_impatient(self, test: str) -> bool:
        """Return whether a test may have failed only because it did not wait for its records."""
        verdict = self.failures.get(test)
        return bool(self.gave_up and verdict and verdict.kind not in (CRASH, LOST))

    def blames_event(self, test: str) -> bool:
        """Return whether a test has failed in a way for which the event can be the cause."""
        return self.has_fired and test in self.failures and not self.was_impatient(test)


class Sweep(NamedTuple):
    """The user's choices for a sweep, and the steps that follow from them."""

    depth: int
    timeout: float | None
    accepted: Sequence[Acceptance]

    def undisturbed_limit(self) -> float:
        """Return the seconds that the undisturbed run may take."""
        return max(_UNDISTURBED_SECONDS, self.timeout or 0)

    def limit(self, undisturbed_seconds: float) -> float:
        """Return the seconds after which a run under an event is a hang."""
        return self.timeout or _HANG_SECONDS + _HANG_FACTOR * undisturbed_seconds

    def choose_runs(
        self, summary: Summary, selection: Selection, occasions: Mapping[str, int], is_limited: bool
    ) -> list[str]:
        """Name the runs of the selected events and, unless ``is_limited``, of the default ones.

        Notes in the summary which optional events would add runs.
        """

        def runs_with(*events: str) -> list[str]:
            return selection._replace(events=events).single_runs(occasions, self.depth)

        runs = runs_with(*selection.events)
        if is_limited:
            return runs
        runs += [each for each in runs_with() if each not in runs]
        untried = [str(parse_event(each)[0]) for each in runs_with(ALL) if each not in runs]
        summary.optional_events = list(dict.fromkeys(untried))
        return runs

    def new_findings(
        self,
        summary: Summary,
        runs: Sequence[str],
        attempt: Callable[[str], Attempt],
        show: Callable[[str], None],
    ) -> Iterator[tuple[Finding, str]]:
        """Make the runs, note them in the summary, and yield each new finding with its report."""
        for number, run in enumerate(runs, 1):
            first = attempt(run)
            progress = f"[{number}/{len(runs)}] {run}"
            reach = _note_reach(summary, run, first)
            if not first.failures:
                show(f"{progress}: {reach}")
                continue
            findings = self._confirm(run, first, attempt)
            summary.findings += [each._asdict() for each in findings]
            results = dict.fromkeys(f"{each.kind} ({each.status})" for each in findings)
            show(f"{progress}: {', '.join(results)}")
            yield from ((each, first.report) for each in findings if each.status == NEW)

    def _confirm(
        self, run: str, first: Attempt, attempt: Callable[[str], Attempt]
    ) -> list[Finding]:
        """Return the findings of a failed run. One is new only if its test fails a second time."""
        second_attempt = cache(attempt)  # made only if needed, and once for all tests
        findings = []
        for test, verdict in first.failures.items():
            finding = Finding(test, run, first.command, NEW, *verdict)
            if any(each.matches(finding) for each in self.accepted):
                finding = finding._replace(status=ACCEPTED)
            elif first.was_impatient(test):
                cause = ". ".join(filter(None, (first.gave_up, finding.cause)))
                finding = finding._replace(status=UNCONFIRMED, cause=cause)
            elif not (first.blames_event(test) and second_attempt(run).blames_event(test)):
                finding = finding._replace(status=UNCONFIRMED)
            findings.append(finding)
        return findings


def _note_reach(summary: Summary, run: str, attempt: Attempt) -> str:
    """Note whether a run has tried its event, and return the words for that if it has passed."""
    event = str(parse_event(run)[0])
    advice = ""
    if not attempt.failures:
        advice = attempt.untried.get(event, "")
    elif all(map(attempt.was_impatient, attempt.failures)):
        advice = attempt.gave_up
    if advice:
        summary.runs[run] = False
        summary.advice[event] = advice
        return "not tried"
    summary.runs[run] = attempt.has_fired
    return "ok" if attempt.has_fired else "did not fire"
