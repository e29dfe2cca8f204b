"""The rules that say what went wrong in a run of a command."""

from collections.abc import Iterable

from kavka.testing.chaos.consequences import LOST
from kavka.testing.chaos.losses import INPUT_COMMITTED
from kavka.testing.sweep import short_waits
from kavka.testing.sweep.findings import CRASH, FAILED, HANG, KINDS, Verdict
from kavka.testing.sweep_command import output
from kavka.testing.sweep_command.launcher import Result
from kavka.testing.sweep_command.output import WHOLE_COMMAND


def judge(result: Result, limit: float) -> dict[str, Verdict]:
    """Return the verdict on each test that has failed. The first case that applies decides."""
    if loss := _unnoticed_loss(result):
        return {WHOLE_COMMAND: Verdict(LOST, loss, "", "Check each write's result")}
    if result.status == 0:
        return {}
    cause = _cause(result)
    if result.status is None:
        return {WHOLE_COMMAND: Verdict(HANG, f"Still running after {limit:.0f} s", "", cause)}
    if any(each.lost or each.unacknowledged for each in result.outcomes):
        return {}  # the right reaction to a write that has failed for good

    text = output.read(result.output)
    named = output.failed_tests(text)
    messages = (output.command_failures(text) | named) or {WHOLE_COMMAND: ""}
    verdicts = {}
    for test, message in messages.items():
        signature = f"{test}\n{message}" if message else ""
        symptom = message or f"The command ended with status {result.status}"
        kind = CRASH if output.is_crash(message) else FAILED
        alias = "" if test in named else WHOLE_COMMAND
        verdicts[test] = Verdict(kind, symptom, signature, cause, alias)
    return verdicts


def impatience(run: str, result: Result, verdicts: Iterable[Verdict]) -> str:
    """Describe a wait that was too short for a run's event, or return "".

    It puts the whole run in doubt, because the late records of one test can reach the next.
    """
    if result.status is None:  # waiting too briefly does not explain a hang
        return ""
    for each in verdicts:
        if text := short_waits.describe(run, output.expired_wait(each.symptom)):
            return text
    return next((each.gave_up for each in result.outcomes if each.gave_up), "")


def _unnoticed_loss(result: Result) -> str:
    """Describe a lost record without which the application went on, or return ""."""
    for each in result.outcomes:
        passed_without_it = result.status == 0 and (each.ignored or each.is_final)
        # A read proves nothing if the command fails, perhaps with the producer's own error.
        if passed_without_it or each.ignored == INPUT_COMMITTED:
            return f"{each.lost}, but {each.ignored or 'the command passed'}"
    return ""


def _cause(result: Result) -> str:
    """Return the most serious consequence that the broker saw, or ""."""
    for kind in KINDS:
        for each in result.outcomes:
            if kind in each.consequences:
                return " ".join(each.consequences[kind].split())
    return ""
