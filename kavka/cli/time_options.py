"""Options that take a time, and the notes that say which time a command has understood."""

import re
import time
from contextlib import suppress
from typing import Final

import click

from kavka.cli.output import format_time, sanitize
from kavka.runtime import times

TIME_FORMS: Final = "2020-09-13T12:26:40 (UTC), epoch milliseconds, now, or an age such as 1h30m"

_COMPACT_DATE: Final = r"((?:19|20)\d{6})((?:\d\d){0,3})"  # YYYYMMDD[hh[mm[ss]]]
_UNITS_PER_SECOND: Final = {"seconds": 1, "microseconds": 10**6, "nanoseconds": 10**9}
_LIKELY_SECONDS: Final = range(946_684_800, 4_102_444_800)  # the years 2000 to 2099


def parse_time(text: str | None) -> int | None:
    """Parse a time argument into milliseconds since the epoch. Raises UsageError."""
    if text is None:
        return None
    try:
        return times.parse_time(text, now_ms())
    except ValueError:
        raise click.UsageError(
            f"Invalid time {text}: use the format {TIME_FORMS}, in {times.DURATION_UNITS}"
        ) from None


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def explain_time(
    option: str, text: str | None, time_ms: int | None, *, only_if_doubtful: bool = False
) -> None:
    """Print the time that an argument, if given, was parsed to.

    Call this after the usage checks, because programs expect a usage error to be the only line.
    """
    if text is None:
        return
    meaning = sanitize(f"{option} {text} means {format_time(time_ms)}")
    if other := _other_reading(text):
        kind, other_ms = other
        click.echo(
            f"Warning: {meaning}, because digits are milliseconds since 1970. These look like "
            f"{kind}. For that, write {format_time(other_ms)}",
            err=True,
        )
    elif not only_if_doubtful:
        click.echo(meaning, err=True)


def reject_doubtful_digits(option: str, text: str) -> None:
    """Raise UsageError for digits that do not look like milliseconds."""
    if other := _other_reading(text):
        kind, other_ms = other
        raise click.UsageError(
            f"{option} {text} looks like {kind}. For that, write {format_time(other_ms)}"
        )


def _other_reading(text: str) -> tuple[str, int] | None:
    """Return what digits resemble more than milliseconds, and the time that they would then be."""
    if not text.isdecimal():
        return None
    if match := re.fullmatch(_COMPACT_DATE, text):
        day, time_of_day = match.groups()
        with suppress(ValueError):
            return "a date", times.parse_iso_time(f"{day}T{time_of_day or '00'}")
    for unit, per_second in _UNITS_PER_SECOND.items():
        if int(text) // per_second in _LIKELY_SECONDS:
            return unit, int(text) * 1000 // per_second
    return None
