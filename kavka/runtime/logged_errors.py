"""The standing problems that the log shows: a failed import, and any error that keeps recurring.

Work that is retried forever, or that fails for every request, thus needs no reporting of its own.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

from kavka.runtime.standing_problems import Kind, StandingProblems

PUBLISHED_SECONDS: Final = 45.0
"""The time for which a problem stands after :func:`publish_problems` last passed it on."""
_PUBLISH_INTERVAL_SECONDS: Final = 10.0
_LASTING_SECONDS: Final = 120.0
_LASTING_COUNT: Final = 3
_RETRY_GAP_SECONDS: Final = 70.0  # an expected error recurs at least once a minute while it lasts
_QUIET_SECONDS: Final = 360.0  # longer than the default interval of retention checks
_SERIES_MAX: Final = 200


class _Series(NamedTuple):
    """The occurrences of one error, in event loop time."""

    first: float
    last: float
    lines: int


class LoggedErrors(logging.Handler):
    """A log handler that reports lasting errors. Create it on the event loop."""

    def __init__(self, problems: StandingProblems) -> None:
        super().__init__(logging.ERROR)
        self._problems = problems
        self._loop = asyncio.get_running_loop()
        self._series: dict[object, _Series] = {}

    def emit(self, record: logging.LogRecord) -> None:
        with suppress(RuntimeError):  # a thread can log after the event loop has closed
            self._loop.call_soon_threadsafe(self._note, record)

    def _note(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        if error is not None and _is_from_import(error):
            self._problems.set(Kind.IMPORT_FAILED, [f"{type(error).__name__}: {error}"])
        elif self._is_lasting(record, error):
            line = record.getMessage().partition("\n")[0]
            detail = line if error is None else f"{line} ({type(error).__name__})"
            self._problems.set(Kind.RECURRING_ERROR, [detail], seconds=_QUIET_SECONDS)

    def _is_lasting(self, record: logging.LogRecord, error: BaseException | None) -> bool:
        """Count an error, and return whether it has recurred for long enough."""
        template = str(record.msg).partition(" (")[0]  # without the rate limit's remark
        key = record.name, template if error is None else type(error)
        longest_gap = _RETRY_GAP_SECONDS if error is None else _QUIET_SECONDS
        now = self._loop.time()
        series = self._series.pop(key, None)
        if series is None or now - series.last > longest_gap:
            series = _Series(now, now, 0)
        series = self._series[key] = _Series(series.first, now, series.lines + 1)
        if len(self._series) > _SERIES_MAX:
            del self._series[next(iter(self._series))]
        return series.lines >= _LASTING_COUNT and now - series.first >= _LASTING_SECONDS


async def publish_problems(
    problems: StandingProblems, publish: Callable[[dict[Kind, list[str]]], Awaitable[None]]
) -> None:
    """Add this process's lasting errors to ``problems``, and keep passing on those that stand.

    The receiver lets them expire, so they also end with this process.
    """
    errors = LoggedErrors(problems)
    logging.getLogger().addHandler(errors)
    try:
        while True:
            await asyncio.sleep(_PUBLISH_INTERVAL_SECONDS)
            if current := dict(problems):
                with suppress(OSError):  # the next round tries again
                    await publish(current)
    finally:
        logging.getLogger().removeHandler(errors)


def _is_from_import(error: BaseException) -> bool:
    """Return whether a module is missing, or does not fit the modules that are loaded."""
    if isinstance(error, OSError | MemoryError):  # the next attempt may succeed
        return False
    frame = error.__traceback__
    while frame is not None and frame.tb_frame.f_code.co_name != "<module>":
        frame = frame.tb_next
    return frame is not None or isinstance(error, ImportError | SyntaxError)
