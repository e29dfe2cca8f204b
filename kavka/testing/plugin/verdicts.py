"""The rules that say what went wrong in a run under chaos."""

import os
import queue
import re
import sysconfig
from collections.abc import Iterable, Iterator, Sequence
from traceback import format_exception_only, walk_tb
from types import FrameType
from typing import Any, Final, NamedTuple

import pytest

from kavka.testing.chaos.consequences import CLIENT_BUG, DUPLICATES, LOST
from kavka.testing.chaos.losses import READ_BY_CONSUMER, READ_BY_TEST
from kavka.testing.faults.fault_rules import ChaosOutcome

CRASH: Final = "crash"
HANG: Final = "hang"
WRONG_RESULT: Final = "wrong-result"
KINDS: Final = (LOST, CRASH, HANG, WRONG_RESULT, CLIENT_BUG, DUPLICATES)
"""The kinds of findings, most serious first."""

_LINE_LENGTH: Final = 120
_LIBRARY_FOLDERS: Final = tuple(map(sysconfig.get_path, ("stdlib", "purelib", "scripts")))
_FAILED_CHECKS: Final = (AssertionError, pytest.fail.Exception)
_EMPTY_RESULT_ERRORS: Final = (AttributeError, LookupError, StopIteration, TypeError, ValueError)
_WRITE_ERRORS: Final = re.compile(
    r"INVALID_RECORD|InvalidRecord|failed to validate record|_MSG_TIMED_OUT|Message timed out"
    r"|KafkaTimeoutError|NotLeader|NOT_LEADER|kafka\.errors\.UnknownError"
)
"""The clients' words for ``refused-write`` and ``write-timeout``."""


class Verdict(NamedTuple):
    """What went wrong in a run."""

    kind: str
    symptom: str  # what the application did
    signature: str  # equal for equal failures
    cause: str = ""  # what the broker saw


class OverdueError(TimeoutError):
    """A run has reached the sweep's time limit."""


def judge(
    outcome: ChaosOutcome, errors: Sequence[BaseException], has_other_values: bool = False
) -> Verdict | None:
    """Return what went wrong in a run, if anything. The first case that applies decides.

    ``errors`` is empty if the test passed. ``has_other_values`` says that its failed comparison
    shows more than duplicates.
    """
    if problem := unnoticed_loss(outcome, errors):
        return Verdict(LOST, problem, _without_numbers(problem), "Check each write's result")
    if not errors:
        return None
    has_stopped = not any(isinstance(each, OverdueError) for each in errors)
    if has_stopped and (outcome.lost or outcome.unacknowledged):
        return None  # the right reaction to a write that has failed for good

    errors = [leaf for each in errors for leaf in _leaves(each)]
    error = next(filter(_is_crash, errors), errors[0])
    seen = outcome.consequences
    if _is_crash(error):
        kind = CRASH
    elif LOST in seen:
        kind = LOST
    elif CLIENT_BUG in seen:
        kind = CLIENT_BUG
    elif _is_timeout(error):
        kind = HANG
    elif DUPLICATES in seen and not has_other_values:
        kind = DUPLICATES
    else:
        kind = WRONG_RESULT
    cause = next((seen[each] for each in KINDS if each in seen), "")
    symptom = _first_line(error) + place(walk_tb(error.__traceback__))
    return Verdict(kind, symptom, signature(error), " ".join(cause.split()))


def unnoticed_loss(outcome: ChaosOutcome, errors: Sequence[BaseException]) -> str:
    """Describe a lost record without which the application went on, or return ""."""
    if not errors and (outcome.ignored or outcome.is_final):
        return f"{outcome.lost}, but {outcome.ignored or 'the test passed'}"
    if not outcome.ignored:
        return ""
    errors = [leaf for each in errors for leaf in _leaves(each)]
    was_only_read = outcome.ignored in (READ_BY_TEST, READ_BY_CONSUMER)
    if was_only_read and any(map(_names_failed_write, errors)):
        return ""
    # A consumer also fetches in the background, while the application raises an error of its own.
    crashes = filter(_is_crash, errors)
    has_raised = any(not isinstance(each, _EMPTY_RESULT_ERRORS) for each in crashes)
    if outcome.ignored == READ_BY_CONSUMER and has_raised:
        return ""
    return f"{outcome.lost}, but {outcome.ignored}"


def differ_beyond_duplicates(actual: object, expected: object) -> bool:
    """Return whether repeated records cannot be the only difference between two values."""
    collections = (list, tuple, set, frozenset, dict)
    if isinstance(actual, collections) and isinstance(expected, collections):
        is_missing = any(each not in actual for each in expected)
        return is_missing or any(each not in expected for each in actual)
    return type(actual) is int and type(expected) is int and actual < expected


def error_of(call: Any, report: Any) -> BaseException:
    """Return the exception of a failed report. Some plugins fail a test without one."""
    error: BaseException = call.excinfo.value if call.excinfo else AssertionError(report.longrepr)
    return error


def signature(error: BaseException) -> str:
    """Describe an exception without the details that differ from run to run."""
    if isinstance(error, AssertionError) or not error.args:
        return type(error).__name__ + place(walk_tb(error.__traceback__))
    return _without_numbers(_first_line(error).partition(". ")[0])


def place(frames: Iterable[tuple[FrameType, int]]) -> str:
    """Return " at FILE:LINE" for the last frame in the user's own code, or "" if there is none."""
    found = ""
    for frame, line in frames:
        file = frame.f_code.co_filename
        is_kavka = frame.f_globals.get("__name__", "").startswith("kavka.")
        if not is_kavka and not file.startswith(("<", *_LIBRARY_FOLDERS)):
            found = f" at {os.path.basename(file)}:{line}"
    return found


def _is_timeout(error: BaseException) -> bool:
    return isinstance(error, TimeoutError | queue.Empty) or "Timeout" in type(error).__name__


def _is_crash(error: BaseException) -> bool:
    # A line like `(record,) = kavka.records("orders")` is a check too.
    is_count = isinstance(error, ValueError) and "values to unpack" in str(error)
    return not (isinstance(error, _FAILED_CHECKS) or is_count or _is_timeout(error))


def _names_failed_write(error: BaseException) -> bool:
    """Return whether an exception, or one that has led to it, is a producer's."""
    chain = [error]
    while (earlier := chain[-1].__cause__ or chain[-1].__context__) and earlier not in chain:
        chain.append(earlier)
    # The fixture's own timeouts quote the errors that the broker has returned.
    raised = [each for each in chain if type(each) is not TimeoutError]
    return any(_WRITE_ERRORS.search("".join(format_exception_only(each))) for each in raised)


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            yield from _leaves(each)
    else:
        yield error


def _first_line(error: BaseException) -> str:
    if isinstance(error, OverdueError):
        return str(error)
    line = format_exception_only(error)[0].partition("\n")[0]
    return line if len(line) <= _LINE_LENGTH else f"{line[:_LINE_LENGTH]}..."


def _without_numbers(text: str) -> str:
    return re.sub(r"\b[a-f]*\d[\da-f]*\b", "N", text)
