"""The rules that say what went wrong in a run of a command."""

from collections.abc import Iterable

from kavka.testing.chaos import registry_outage
from kavka.testing.chaos.consequences import CLIENT_BUG, LOST
from kavka.testing.chaos.losses import CHECK_WRITES, INPUT_COMMITTED, WRITE_ERRORS
from kavka.testing.sweep import short_waits
from kavka.testing.sweep.findings import CRASH, FAILED, HANG, KINDS, Verdict
from kavka.testing.sweep_command import output
from kavka.testing.sweep_command.launcher import Result
from kavka.testing.sweep_command.output import WHOLE_COMMAND


def judge(result: Result, limit: float, only_asks: bool = False) -> dict[str, Verdict]:
    """Return the verdict on each test that has failed. The first case that applies decides.

    If a lost record is only a question, as ``only_asks`` says, weaker evidence is enough.
    """
    if loss := _unnoticed_loss(result) or (only_asks and _likely_loss(result)):
        return {WHOLE_COMMAND: Verdict(LOST, loss, "", CHECK_WRITES)}
    for each in result.outcomes:
        if skip := registry_outage.describe_skip(each, has_failed=result.status != 0):
            return {WHOLE_COMMAND: Verdict(LOST, skip, "", registry_outage.ADVICE)}
    if result.status == 0:
        return {}
    if result.status is None:
        symptom = f"Still running after {limit:.0f} s"
        return {WHOLE_COMMAND: Verdict(HANG, symptom, "", _cause(result, HANG))}
    if any(each.lost or each.unacknowledged for each in result.outcomes):
        return {}  # the right reaction to a write that has failed for good
    return _failures_in_output(result)


def _failures_in_output(result: Result) -> dict[str, Verdict]:
    """Return a verdict on each test that the output names as failed, or on the whole command."""
    text = output.read(result.output)
    named = output.failed_tests(text)
    messages = (output.command_failures(text) | named) or {WHOLE_COMMAND: ""}
    verdicts = {}
    for test, message in messages.items():
        signature = f"{test}\n{message}" if message else ""
        symptom = message or f"The command ended with status {result.status}"
        kind = CRASH if output.is_crash(message) else FAILED
        alias = "" if test in named else WHOLE_COMMAND
        verdicts[test] = Verdict(kind, symptom, signature, _cause(result, kind), alias)
    return verdicts


def is_skip_in_doubt(run: str, result: Result) -> bool:
    """Return whether an application may be right, despite the signs of skipped records.

    The sweep sees no exceptions, so a commit may be that of a consumer that has stopped.
    """
    signs = {each.skipped for each in result.outcomes if each.skipped}
    if not signs:
        return False
    if result.status == 0 or registry_outage.WENT_ON not in signs:
        return True
    messages = _failure_messages(result)
    has_raised = any(map(registry_outage.ERRORS.search, messages))
    waits = map(output.expired_wait, messages)
    return has_raised or any(short_waits.describe(run, each) for each in waits)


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


def _likely_loss(result: Result) -> str:
    """Describe a lost record that a failed command has looked for, unless it names the error."""
    ignored = [each for each in result.outcomes if each.ignored]
    if not ignored or any(map(WRITE_ERRORS.search, _failure_messages(result))):
        return ""
    return f"{ignored[0].lost}, but {ignored[0].ignored}"


def _failure_messages(result: Result) -> list[str]:
    """Return the messages of the failed tests, or else the command's last line."""
    text = output.read(result.output)
    messages = output.command_failures(text) | output.failed_tests(text)
    return list(messages.values()) or text.strip().splitlines()[-1:]


def _cause(result: Result, failure: str) -> str:
    """Return the most serious consequence that can explain a kind of failure, or ""."""
    # Many events cause duplicates, which seldom explain a crash or a hang.
    for kind in (LOST, CLIENT_BUG) if failure in (CRASH, HANG) else KINDS:
        for each in result.outcomes:
            if kind in each.consequences:
                return " ".join(each.consequences[kind].split())
    return ""
