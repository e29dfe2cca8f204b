"""The choice of a sweep's runs, their time limits, and the confirmation of their failures."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kavka.testing.chaos.plan import ALL, Selection, parse_event
from kavka.testing.sweep.findings import ACCEPTED, NEW, UNCONFIRMED, Acceptance, Finding, Verdict

TIMEOUT_MAX: Final = 86_400
_HANG_SECONDS: Final = 40.0  # longer than the fixture waits under chaos, since it explains more
_HANG_FACTOR: Final = 3  # times the undisturbed run, in addition
_UNDISTURBED_SECONDS: Final = 600.0  # includes builds and fixtures, whose time is unknown


@dataclass
class Summary:
    """The sweep of one test. It has only plain values, so that pytest-xdist can send it."""

    test: str
    obstacle: str = ""  # why the test was not swept
    runs: dict[str, bool] = field(default_factory=dict)  # whether the event of each has fired
    findings: list[dict[str, str]] = field(default_factory=list)
    optional_events: list[str] = field(default_factory=list)  # had an occasion, and were not tried


class Attempt(NamedTuple):
    """The result of running a test once under an event."""

    verdict: Verdict | None
    has_fired: bool
    command: str  # repeats the run
    report: str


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
            summary.runs[run] = first.has_fired
            progress = f"[{number}/{len(runs)}] {run}"
            if first.verdict is None:
                show(f"{progress}: {'ok' if first.has_fired else 'did not fire'}")
                continue
            finding = Finding(summary.test, run, first.command, NEW, *first.verdict)
            if any(each.matches(finding) for each in self.accepted):
                finding = finding._replace(status=ACCEPTED)
            elif not (_blames_event(first) and _blames_event(attempt(run))):
                finding = finding._replace(status=UNCONFIRMED)
            summary.findings.append(finding._asdict())
            show(f"{progress}: {finding.kind} ({finding.status})")
            if finding.status == NEW:
                yield finding, first.report


def _blames_event(attempt: Attempt) -> bool:
    return attempt.has_fired and attempt.verdict is not None
