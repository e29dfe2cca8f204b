"""The course of a command's sweep: the undisturbed run, the runs under events, and the report."""

import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final

from kavka.testing.chaos.plan import Event, Selection
from kavka.testing.sweep.attempts import (
    PLAIN,
    UNDISTURBED,
    Attempt,
    Coverage,
    Run,
    advice_on_untried,
)
from kavka.testing.sweep.findings import Finding
from kavka.testing.sweep.report import OptionNames, conclusion
from kavka.testing.sweep.runs import Summary, Sweep
from kavka.testing.sweep_command import output, verdicts
from kavka.testing.sweep_command.jobs import side_by_side
from kavka.testing.sweep_command.launcher import Conditions, Launcher, Result

_NAMES: Final = OptionNames("--events", "--accept")
_NO_CLIENT: Final = (
    "No {} read or wrote records on the sweep's broker. The tests must connect to "
    "$KAVKA_BOOTSTRAP_SERVER, or to the address that --env or --port gives them, instead of "
    "starting a broker. They must be neither skipped nor cached: for Gradle, add --rerun"
)
_FAILS_NOW: Final = (
    "The command now fails undisturbed too. It is flaky, or depends on what an earlier run has "
    "left in files or databases"
)


class SweepError(Exception):
    """A reason why a sweep can say nothing about a command."""


class Session:
    """The sweep of one command. It keeps the output of each failed run in ``folder``."""

    def __init__(
        self,
        launcher: Launcher,
        rules: Sweep,
        selection: Selection,
        folder: Path,
        repeat: Callable[..., str],
        show: Callable[[str], None],
    ) -> None:
        """Prepare a sweep. ``repeat`` returns its command line with other options."""
        self._launcher = launcher
        self._rules = rules
        self._selection = selection
        self._folder = folder
        self._repeat = repeat
        self._show = show
        self._numbers = count(1)
        self._aborted = threading.Event()

    def sweep(self) -> bool:
        """Make all runs, and return whether there is a new finding. Raises SweepError."""
        undisturbed = self._run_undisturbed("The command fails undisturbed")
        summary = Summary(output.WHOLE_COMMAND)
        is_limited = bool(self._selection.events)
        runs = self._rules.choose_runs(summary, self._selection, undisturbed.occasions, is_limited)
        if not runs:
            raise SweepError("The command has no occasion for a selected event")

        reports = self._make_runs(summary, runs, undisturbed)
        for report in dict.fromkeys(reports.values()):
            self._show(f"\n{report}")
        self._show("")
        omissions = self._later_occasions(runs, undisturbed.occasions)
        for line in conclusion([summary], self._rules.accepted, _NAMES, omissions, "command"):
            self._show(line)
        self._require_conclusive(summary)
        return bool(reports)

    def _make_runs(
        self, summary: Summary, runs: Sequence[str], undisturbed: Result
    ) -> dict[Finding, str]:
        """Make the runs under events, and return the report of each new finding."""
        attempt = partial(self._attempt, undisturbed)
        trial = partial(self._rules.trial, attempt=attempt)
        jobs = self._rules.jobs
        early_runs = runs if jobs > 1 else ()
        reports: dict[Finding, str] = {}
        with closing(side_by_side(jobs, early_runs, trial, self._aborted.set)) as concurrent:
            findings = self._rules.new_findings(summary, runs, attempt, self._show, concurrent)
            for finding, report in findings:
                if not reports:
                    self._run_undisturbed(_FAILS_NOW)
                reports[finding] = report
        return reports

    def _later_occasions(self, runs: Sequence[str], occasions: Mapping[str, int]) -> Iterator[str]:
        """Count the occasions beyond the sweep's depth, and give the command that tries them."""
        depth = max(occasions.values(), default=0)
        all_runs = self._selection.single_runs(occasions, depth)
        # The command would name refused-write, and so turn its questions into failures.
        possible = Counter(str(Run(each).event) for each in all_runs if not self._only_asks(each))
        made = Counter(str(Run(each).event) for each in runs)
        if not (events := list(possible - made)):
            return
        counts = ", ".join(f"{each} {made[each]} of {possible[each]}" for each in events)
        yield f"Tried only the first occasions: {counts}"
        yield "  If tests share a topic or group, the later tests did not get these events."
        needed = [possible[each] for each in events]
        command = self._repeat(f"--events={','.join(events)}", f"--depth={max(needed)}")
        yield f"  To try all, in {sum(needed)} runs: {command}"

    def _only_asks(self, run: str) -> bool:
        event = Run(run).event
        return event is Event.REFUSED_WRITE and not self._selection.allows(event)

    def _require_conclusive(self, summary: Summary) -> None:
        # The short wait of one test must not let another test's bug pass.
        if runs := sorted(set(summary.impatient_runs)):
            raise SweepError(
                f"Cannot judge the failures after {', '.join(runs)}, because a test stopped "
                "waiting too soon. Let the tests wait longer, or --exclude these events"
            )
        if not summary.has_reached_tests:
            raise SweepError("No event has reached the tests")

    def _run_undisturbed(self, complaint: str) -> Result:
        self._show("Running the command undisturbed")
        selection = self._selection._replace(events=UNDISTURBED.events, exclude=UNDISTURBED.exclude)
        limit = self._rules.undisturbed_limit()
        result = self._run("undisturbed", selection, lambda _: limit)
        if result.status != 0:
            self._show(_end_of_output(result))
            if result.status is None:
                complaint = f"The undisturbed command still runs after {limit:.0f} s. See --timeout"
            raise SweepError(complaint)
        result.output.unlink()
        return result

    def _attempt(self, undisturbed: Result, run: Run) -> Attempt:
        def limit(subjects: int) -> float:
            # An application that restarts for ever can have new groups for ever.
            return self._rules.limit(run, undisturbed.seconds, min(subjects, undisturbed.subjects))

        name = run.name if run.mode == PLAIN else f"{run.name}-{run.mode}"
        result = self._run(name, run.selection(self._selection), limit)
        failures = verdicts.judge(result, result.limit, self._only_asks(run.name))
        has_fired = any(each.events for each in result.outcomes)
        report = (
            f"{_end_of_output(result)}\n--- Broker after {run.name} ---\n{result.broker_report}"
        )
        attempt = Attempt(
            failures,
            has_fired,
            self._repeat(f"--events={run.full_name}"),
            report,
            advice_on_untried(result.outcomes),
            verdicts.impatience(run.name, result, failures.values()),
            Coverage.of(result.outcomes),
            is_unjudged=result.status != 0 and not failures,
            is_question=verdicts.is_skip_in_doubt(run.name, result),
        ).allowing_stops(run, self._selection)
        is_shown = bool(attempt.failures) or (attempt.is_unjudged and attempt.is_named)
        if not is_shown or self._aborted.is_set():
            result.output.unlink()
        return attempt

    def _run(self, name: str, selection: Selection, limit: Callable[[int], float]) -> Result:
        """Run the command. Raises SweepError if it passes without using the broker."""
        path = self._folder / f"{next(self._numbers):02}-{name}.log"
        result = self._launcher.run(Conditions(selection, limit, self._aborted), path)
        if result.status == 0 and not result.has_clients:
            self._show(_end_of_output(result))
            is_selective = selection.clients or selection.exclude_clients
            raise SweepError(_NO_CLIENT.format("selected client" if is_selective else "client"))
        return result


def _end_of_output(result: Result) -> str:
    return f"--- End of {result.output} ---\n{output.tail(output.read(result.output))}"
