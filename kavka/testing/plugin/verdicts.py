"""The rules that say what went wrong in a run under chaos."""

import logging
import queue
import re
import sys
import sysconfig
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from numbers import Number
from pathlib import PurePath
from traceback import format_exception_only, walk_tb
from types import FrameType
from typing import Any, Final

import pytest

from kavka.testing.chaos import registry_outage
from kavka.testing.chaos.consequences import CLIENT_BUG, DUPLICATES, LOST
from kavka.testing.chaos.losses import CHECK_WRITES, READ_BY_CONSUMER, READ_BY_TEST, WRITE_ERRORS
from kavka.testing.chaos.plan import Event, parse_event
from kavka.testing.faults.fault_rules import ChaosOutcome
from kavka.testing.sweep import short_waits
from kavka.testing.sweep.findings import CRASH, HANG, KINDS, WRONG_RESULT, Verdict

_LINE_LENGTH: Final = 240
_LIBRARY_FOLDERS: Final = tuple(map(sysconfig.get_path, ("stdlib", "purelib", "scripts")))
_HARNESS_MODULES: Final = ("kavka.", "_pytest.", "pluggy.")  # may be installed in other folders
_WAITING_PACKAGES: Final = sys.stdlib_module_names | {"anyio", "async_timeout", "kavka"}
_FAILED_CHECKS: Final = (AssertionError, pytest.fail.Exception)
_UNITTEST_COMPARISONS: Final = (
    "TestCase.assertEqual",
    "TestCase.assertCountEqual",
    "TestCase.assertDictEqual",
    "TestCase.assertSequenceEqual",
)
_EMPTY_RESULT_ERRORS: Final = (AttributeError, LookupError, StopIteration, TypeError, ValueError)
_REPEAT_EARLY: Final = (Event.EXPEL, Event.REBALANCE, Event.ANOTHER_MEMBER)
"""The events that a sweep causes between a group's first record and its second."""
_LOGGED_MAX: Final = 100
_OBJECT_ADDRESS: Final = re.compile(r" at 0x\w+")
_BROKER_ERROR: Final = re.compile(r'(?<=code=)[A-Z]\w+|(?<=Broker: )[^"]+')
"""librdkafka's name and text for an error code, which differ between events that fail one call."""


class OverdueError(TimeoutError):
    """A run has reached the sweep's time limit."""


class ErrorLog(logging.Handler):
    """The first distinct errors that an application logs, apart from the ``usual`` ones."""

    def __init__(self, usual: Iterable[str] = ()) -> None:
        super().__init__(logging.ERROR)
        self.lines: list[str] = []
        self._known = set(map(_without_numbers, usual))

    def emit(self, record: logging.LogRecord) -> None:
        """Keep the first line of a message and of its exception."""
        if record.name.partition(".")[0] == "kavka" or len(self.lines) >= _LOGGED_MAX:
            return
        with suppress(Exception):  # pytest's own handler reports a malformed message
            line = record.getMessage().partition("\n")[0]
            if record.exc_info and (error := record.exc_info[1]) is not None:
                line += f" ({_whole_first_line(error)})"
            if (pattern := _without_numbers(line)) not in self._known:
                self._known.add(pattern)
                self.lines.append(line)


def judge(
    outcome: ChaosOutcome,
    errors: Sequence[BaseException],
    surplus_places: Container[str] = (),
    logged: Sequence[str] = (),
    is_aimed: bool = False,
) -> Verdict | None:
    """Return what went wrong in a run, if anything. The first case that applies decides.

    ``errors`` is empty if the test passed. ``surplus_places`` has the :func:`place` of each
    ``assert`` statement whose comparison :func:`shows_surplus`. ``logged`` has the errors that
    were logged in this run, but not in the undisturbed one. ``is_aimed`` says how the event was
    caused.
    """
    if problem := unnoticed_loss(outcome, errors):
        return Verdict(LOST, problem, _without_numbers(problem), CHECK_WRITES)
    if problem := skipped_records(outcome, errors):
        symptom = f"{problem}. Then: {summary(errors[0])}" if errors else problem
        return Verdict(LOST, symptom, problem, registry_outage.ADVICE)
    if not errors:
        return None
    has_stopped = not any(isinstance(each, OverdueError) for each in errors)
    if has_stopped and (outcome.lost or outcome.unacknowledged):
        return None  # the right reaction to a write that has failed for good

    errors = [leaf for each in errors for leaf in _leaves(each)]
    # Subtests, threads and fixtures fail separately. A mild failure must not hide a serious one.
    crashes = list(filter(_is_crash, errors))
    is_early = repeats_early(next(iter(outcome.events), None), is_aimed)
    judged = [(_kind(each, outcome, surplus_places, is_early), each) for each in crashes or errors]
    kind, error = min(judged, key=lambda each: KINDS.index(each[0]))
    return _describe(kind, error, _likely_cause(kind, outcome), logged)


def _likely_cause(kind: str, outcome: ChaosOutcome) -> str:
    """Return the event's consequence that best explains a failure, on one line."""
    seen = outcome.consequences
    # Many events cause duplicates, which seldom explain a crash or a hang.
    relevant = (LOST, CLIENT_BUG) if kind in (CRASH, HANG) else KINDS
    cause = next((seen[each] for each in relevant if each in seen), "")
    return " ".join(cause.split())


def _describe(kind: str, error: BaseException, cause: str, logged: Sequence[str]) -> Verdict:
    """Build a verdict, with the exception or the logged errors that have led to a failure."""
    symptom = summary(error)
    evidence = []
    if kind == CRASH and (origin := _chain(error)[-1]) is not error:
        symptom += f", after {_first_line(origin)}"
        evidence = [signature(origin)]
    elif kind not in (CRASH, DUPLICATES) and logged:
        symptom += f", after logging: {_shortened(logged[0])}"
        evidence = sorted(set(map(_without_details, logged)))
    if _is_timeout(error):  # the same wait times out whatever has stopped the application
        if not evidence and not cause:
            return Verdict(kind, symptom, "")
        evidence.append(_without_numbers(cause))
    elif kind not in (CRASH, DUPLICATES):  # different bugs fail one check with different values
        evidence.append(_OBJECT_ADDRESS.sub("", "".join(format_exception_only(error))))
    return Verdict(kind, symptom, "\n".join([signature(error), *evidence]), cause)


def _kind(
    error: BaseException, outcome: ChaosOutcome, surplus_places: Container[str], is_early: bool
) -> str:
    """Classify an error, given what the broker has seen."""
    seen = outcome.consequences
    if _is_crash(error):
        return CRASH
    if LOST in seen:
        return LOST
    if CLIENT_BUG in seen:
        return CLIENT_BUG
    if _is_timeout(error):
        return HANG
    if DUPLICATES in seen and _is_surplus(error, surplus_places, is_early):
        return DUPLICATES
    return WRONG_RESULT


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
    if outcome.ignored == READ_BY_CONSUMER and _has_raised(errors):
        return ""
    return f"{outcome.lost}, but {outcome.ignored}"


def skipped_records(outcome: ChaosOutcome, errors: Sequence[BaseException]) -> str:
    """Describe the records that a consumer may have skipped in the registry's outage, or ""."""
    # A consumer fetches in the background, even if its thread has died.
    if outcome.skipped == registry_outage.KEPT_FETCHING and _has_raised(errors):
        return ""
    return registry_outage.describe_skip(outcome, has_failed=bool(errors))


def is_skip_in_doubt(
    outcome: ChaosOutcome, errors: Sequence[BaseException], expired_wait: float | None = None
) -> bool:
    """Return whether an application may be right, despite the signs of skipped records."""
    if not outcome.skipped:
        return False
    if not errors or _has_raised(errors):
        return True
    if outcome.skipped == registry_outage.COMMITTED:  # the test may have closed it during a retry
        return bool(short_waits.describe(str(Event.REGISTRY_OUTAGE), expired_wait))
    return outcome.skipped == registry_outage.KEPT_FETCHING


def _has_raised(errors: Sequence[BaseException]) -> bool:
    """Return whether any error is more than a test's reaction to a missing result."""
    crashes = (leaf for each in errors for leaf in _leaves(each) if _is_crash(leaf))
    return any(not isinstance(each, _EMPTY_RESULT_ERRORS) for each in crashes)


def repeats_early(event: str | None, is_aimed: bool) -> bool:
    """Return whether an event, such as ``expel@1``, repeats a first record ahead of the others."""
    return event is not None and (is_aimed or parse_event(event)[0] in _REPEAT_EARLY)


def shows_surplus(actual: Any, expected: Any, is_early: bool = False) -> bool:
    """Return whether repeated records can be the only difference between two values.

    ``is_early`` is the result of :func:`repeats_early`.
    """
    with suppress(Exception):  # the values are the user's, and may refuse a comparison
        if isinstance(actual, Mapping):
            changed = [key for key in expected if actual.get(key) != expected[key]]
            has_same_keys = actual.keys() == expected.keys()
            return has_same_keys and all(shows_surplus(actual[k], expected[k]) for k in changed)
        if isinstance(actual, list | tuple):
            if is_early and _is_filled_by_repeats(actual, expected):
                return True
            lacks_none = all(each in actual for each in expected)
            has_no_others = all(each in expected for each in actual)
            return len(actual) > len(expected) and lacks_none and has_no_others
        if isinstance(actual, Number) and not isinstance(expected, bool):
            return bool(actual > expected)
    return False


def _is_filled_by_repeats(actual: Sequence[Any], expected: Sequence[Any]) -> bool:
    """Return whether a test has stopped at the expected count, which repeats reached too soon."""
    distinct = [each for index, each in enumerate(actual) if actual.index(each) == index]
    has_repeats = len(distinct) < len(actual)
    is_beginning = distinct == list(expected[: len(distinct)])
    return len(actual) == len(expected) and has_repeats and is_beginning


def _is_surplus(error: BaseException, surplus_places: Container[str], is_early: bool) -> bool:
    """Return whether a check has failed because it found more than it expected."""
    if isinstance(error, ValueError):
        return "too many values to unpack" in str(error)
    frames = list(walk_tb(error.__traceback__))
    for frame, _ in frames:
        if frame.f_code.co_qualname in _UNITTEST_COMPARISONS:
            _, actual, expected = map(frame.f_locals.get, frame.f_code.co_varnames[:3])
            return shows_surplus(actual, expected, is_early)
    return place(frames) in surplus_places


def error_of(call: Any, report: Any) -> BaseException:
    """Return the exception of a failed report. Some plugins fail a test without one."""
    error: BaseException = call.excinfo.value if call.excinfo else AssertionError(report.longrepr)
    return error


def signature(error: BaseException) -> str:
    """Describe an exception without the details that differ from run to run."""
    if isinstance(error, AssertionError) or not error.args:
        return type(error).__name__ + place(walk_tb(error.__traceback__))
    return _without_details(_whole_first_line(error).partition(". ")[0])


def summary(error: BaseException) -> str:
    """Describe an exception and its place in one line."""
    return _first_line(error) + place(walk_tb(error.__traceback__))


def place(frames: Iterable[tuple[FrameType, int]]) -> str:
    """Return " at FILE:LINE" for the last frame in the user's own code, or "" if there is none."""
    found = ""
    for frame, line in frames:
        file = frame.f_code.co_filename
        is_harness = frame.f_globals.get("__name__", "").startswith(_HARNESS_MODULES)
        if not is_harness and not file.startswith(("<", *_LIBRARY_FOLDERS)):
            path = PurePath(file)
            name = f"{path.parent.name}/{path.name}" if path.name.startswith("__") else path.name
            found = f" at {name}:{line}"
    return found


def is_own_timeout(error: BaseException, item: pytest.Item) -> bool:
    """Return whether a wait in the test function has timed out, and not one in the code it runs."""
    for frame, _ in reversed(list(walk_tb(error.__traceback__))):
        if frame.f_code.co_name == getattr(item, "originalname", None):
            return _is_timeout(error)
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package not in _WAITING_PACKAGES:  # an application may be installed like a library
            break
    return False


def _is_timeout(error: BaseException) -> bool:
    return isinstance(error, TimeoutError | queue.Empty) or "Timeout" in type(error).__name__


def _is_crash(error: BaseException) -> bool:
    # A line like `(record,) = kavka.records("orders")` is a check too.
    is_count = isinstance(error, ValueError) and "values to unpack" in str(error)
    return not (isinstance(error, _FAILED_CHECKS) or is_count or _is_timeout(error))


def _chain(error: BaseException) -> list[BaseException]:
    """Return an exception and those that have led to it, latest first."""
    chain = [error]
    while (earlier := chain[-1].__cause__ or chain[-1].__context__) and earlier not in chain:
        chain.append(earlier)
    return chain


def _names_failed_write(error: BaseException) -> bool:
    """Return whether an exception, or one that has led to it, is a producer's."""
    # The fixture's own timeouts quote the errors that the broker has returned.
    raised = [each for each in _chain(error) if type(each) is not TimeoutError]
    return any(WRITE_ERRORS.search("".join(format_exception_only(each))) for each in raised)


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            yield from _leaves(each)
    else:
        yield error


def _first_line(error: BaseException) -> str:
    return _shortened(_whole_first_line(error))


def _whole_first_line(error: BaseException) -> str:
    if isinstance(error, OverdueError):
        return str(error)
    return format_exception_only(error)[0].partition("\n")[0]


def _shortened(line: str) -> str:
    """Cut the middle out of a long line, because a message often ends with its cause."""
    half = _LINE_LENGTH // 2
    return line if len(line) <= _LINE_LENGTH else f"{line[:half]}...{line[-half:]}"


def _without_details(text: str) -> str:
    return _without_numbers(_BROKER_ERROR.sub("...", text))


def _without_numbers(text: str) -> str:
    return re.sub(r"\b[a-f]*\d[\da-f]*\b", "N", text)
