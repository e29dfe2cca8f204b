"""The rules that say what went wrong in a run of a command."""

from collections.abc import Iterable
from typing import Final

from kavka.testing.chaos.consequences import LOST
from kavka.testing.chaos.losses import INPUT_COMMITTED
from kavka.testing.chaos.plan import STALL_SECONDS, Event, parse_event
from kavka.testing.sweep.findings import CRASH, FAILED, HANG, KINDS, Verdict
from kavka.testing.sweep_command import output
from kavka.testing.sweep_command.launcher import Result
from kavka.testing.sweep_command.output import WHOLE_COMMAND

_DELAYS: Final = {
    Event.STALL: STALL_SECONDS,
    Event.SLOW_ACK: 2.5,
    Event.SLOW_JOIN: 3.0,
    # These take one or two of the clients' default heartbeats.
    Event.EARLY_REBALANCE: 3.0,
    Event.REBALANCE: 3.0,
    Event.EXPEL: 3.0,
    Event.ANOTHER_MEMBER: 6.0,
}
"""The seconds by which an event can delay the result of a correct application."""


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

    messages = output.failed_tests(output.read(result.output)) or {WHOLE_COMMAND: ""}
    verdicts = {}
    for test, message in messages.items():
        signature = f"{test}\n{message}" if message else ""
        symptom = message or f"The command ended with status {result.status}"
        kind = CRASH if output.is_crash(message) else FAILED
        verdicts[test] = Verdict(kind, symptom, signature, cause)
    return verdicts


def impatience(run: str, result: Result, verdicts: Iterable[Verdict]) -> str:
    """Describe a wait that was too short for a run's event, or return "".

    It puts the whole run in doubt, because the late records of one test can reach the next.
    """
    if result.status is None:  # waiting too briefly does not explain a hang
        return ""
    event, _ = parse_event(run)
    delay = _DELAYS.get(event, 0.0)
    for each in verdicts:
        seconds = output.expired_wait(each.symptom)
        if seconds and seconds <= delay:
            return f"A test waits {seconds:g} s, but {event} takes {delay:g} s. Wait for up to 15 s"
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
