"""Query parameters that hold a Unix timestamp, and also take the times that commands take."""

from time import time_ns
from typing import Final, get_args

import msgspec

from kavka.management.problems import Problem
from kavka.runtime import times
from kavka.runtime.texts import tr

TIME_IN_MS: Final = msgspec.Meta(extra={"unit_ms": 1})
TIME_IN_SECONDS: Final = msgspec.Meta(extra={"unit_ms": 1000})
_EXAMPLE: Final = "2026-03-01T12:00Z"


def as_timestamp(text: str, kind: object, name: str) -> int | None:
    """Return None unless ``kind`` is a time and ``text`` is not a number. Raises Problem."""
    unit_ms = _unit_ms(kind)
    is_number = text.removeprefix("-").isdecimal()  # already in the parameter's unit
    if unit_ms is None or is_number:
        return None
    try:
        return parse_plain_time(text) // unit_ms
    except ValueError:
        raise invalid_time(text, name, _EXAMPLE) from None


def parse_plain_time(text: str) -> int:
    """Parse a time into milliseconds. Raises ValueError, also if it could be misread."""
    # A space before the time of day is the unescaped "+" of a zone, or comes from a local log.
    has_inner_space = " " in text.removesuffix(" UTC")
    if has_inner_space or not times.has_plain_form(text):
        raise ValueError(f"Invalid time {text!r}")
    return times.parse_time(text, time_ns() // 1_000_000)


def invalid_time(text: str, name: str, example: str) -> Problem:
    """Return the error for the parameter or form field ``name``."""
    message = tr("Invalid time %(value)s. Use the format %(form)s", value=repr(text), form=example)
    return Problem(400, "INVALID_REQUEST", message, name)


def _unit_ms(kind: object) -> int | None:
    if isinstance(kind, msgspec.Meta):
        return (kind.extra or {}).get("unit_ms")
    return next(filter(None, map(_unit_ms, get_args(kind))), None)
