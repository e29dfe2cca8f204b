"""The course of a command's sweep: the undisturbed run, the runs under events, and the report."""

from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Final

from kavka.testing.chaos.plan import Event, Selection
from kavka.testing.sweep.findings import UNCONFIRMED, Finding
from kavka.testing.sweep.report import OptionNames, conclusion
from kavka.testing.sweep.runs import Attempt, Summary, Sweep
from kavka.testing.sweep_command import output, verdicts
from kavka.testing.sweep_command.launcher import Launcher, Result

_NAMES: Final = OptionNames("--events", "--accept")
_NO_CLIENT: Final = (
    "No {} read or wrote records on the sweep's broker. The tests must connect to "
    "$KAVKA_BOOTSTRAP_SERVER, or to the address that --env or --port gives them, instead of "
    "starting a broker. They must be neither skipped nor cached: for Gradle, add --rerun"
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
        repeat: Callable[[str], str],
        show: Callable[[str], None],
    ) -> None:
        """Prepare a sweep. ``repeat`` returns the command line that repeats a run."""
        self._launcher = launcher
        self._rules = rules
        self._selection = selection
        self._folder = folder
        self._repeat = repeat
        self._show = show
        self._numbers = count(1)
        self._impatient_runs: set[str] = set()

    def sweep(self) -> bool:
        """Make all runs, and return whether there is a new finding. Raises SweepError."""
        undisturbed = self._run_undisturbed("The command fails undisturbed")
        summary = Summary(output.WHOLE_COMMAND)
        is_limited = bool(self._selection.events)
        runs = self._rules.choose_runs(summary, self._selection, undisturbed.occasions, is_limited)
        if not runs:
            raise SweepError("The command has no occasion for a selected event")

        limit = self._rules.limit(undisturbed.seconds)
        reports: dict[Finding, str] = {}
        for finding, report in self._rules.new_findings(
            summary, runs, lambda run: self._attempt(run, limit), self._show
        ):
            if not reports:
                self._run_undisturbed(
                    "The command now fails undisturbed too. It is flaky, or depends on what an "
                    "earlier run has left in files or databases"
                )
            reports[finding] = report

        for report in dict.fromkeys(reports.values()):
            self._show(f"\n{report}")
        self._show("")
        for line in conclusion([summary], self._rules.accepted, _NAMES, unit="command"):
            self._show(line)
        self._require_conclusive(summary)
        return bool(reports)

    def _require_conclusive(self, summary: Summary) -> None:
        # The short wait of one test must not let another test's bug pass.
        unconfirmed = {each["run"] for each in summary.findings if each["status"] == UNCONFIRMED}
        if runs := sorted(unconfirmed & self._impatient_runs):
            raise SweepError(
                f"Cannot judge the failures after {', '.join(runs)}, because a test stopped "
                "waiting too soon. Let the tests wait longer, or --exclude these events"
            )
        if not any(summary.runs.values()):
            raise SweepError("No event has reached the tests")

    def _run_undisturbed(self, complaint: str) -> Result:
        self._show("Running the command undisturbed")
        selection = self._selection._replace(exclude=tuple(map(str, Event)))
        limit = self._rules.undisturbed_limit()
        result = self._run("undisturbed", selection, limit)
        if result.status != 0:
            self._show(_end_of_output(result))
            if result.status is None:
                complaint = f"The undisturbed command still runs after {limit:.0f} s. See --timeout"
            raise SweepError(complaint)
        result.output.unlink()
        return result

    def _attempt(self, run: str, limit: float) -> Attempt:
        result = self._run(run, self._selection._replace(events=(run,)), limit)
        failures = verdicts.judge(result, limit)
        has_fired = any(each.events for each in result.outcomes)
        report = f"{_end_of_output(result)}\n--- Broker after {run} ---\n{result.broker_report}"
        if not failures:
            result.output.unlink()
        gave_up = verdicts.impatience(run, result, failures.values())
        if failures and gave_up:
            self._impatient_runs.add(run)
        return Attempt(failures, has_fired, self._repeat(run), report, result.untried, gave_up)

    def _run(self, name: str, selection: Selection, limit: float) -> Result:
        """Run the command. Raises SweepError if it passes without using the broker."""
        path = self._folder / f"{next(self._numbers):02}-{name}.log"
        result = self._launcher.run(selection, path, limit)
        if result.status == 0 and not result.has_clients:
            self._show(_end_of_output(result))
            is_selective = selection.clients or selection.exclude_clients
            raise SweepError(_NO_CLIENT.format("selected client" if is_selective else "client"))
        return result


def _end_of_output(result: Result) -> str:
    return f"--- End of {result.output} ---\n{output.tail(output.read(result.output))}"
