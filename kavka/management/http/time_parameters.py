"""Query parameters that hold a Unix timestamp, and also take the times that commands take."""

from datetime import UTC, datetime
from time import time_ns
from typing import Any, Final, get_args

import msgspec

from kavka.management.problems import Problem
from kavka.runtime import times
from kavka.runtime.texts import tr

TIME_IN_MS: Final = msgspec.Meta(extra={"unit_ms": 1})
END_IN_MS: Final = msgspec.Meta(extra={"unit_ms": 1, "is_end": True})
TIME_IN_SECONDS: Final = msgspec.Meta(extra={"unit_ms": 1000})
TIME_OF_DELETION: Final = msgspec.Meta(extra={"unit_ms": 1, "needs_zone": True})
_EXAMPLE: Final = "2026-03-01T12:00Z"


def as_timestamp(text: str, kind: object, name: str) -> int | None:
    """Return None unless ``kind`` is a time and ``text`` is not a number. Raises Problem."""
    unit_ms: int | None = _extra(kind, "unit_ms")
    is_number = text.removeprefix("-").isdecimal()  # already in the parameter's unit
    if unit_ms is None or is_number:
        return None
    try:
        time_ms = parse_plain_time(text)
    except ValueError:
        raise _invalid_time(text, name, _EXAMPLE) from None
    if _extra(kind, "needs_zone") and times.as_local_time(text) is not None:
        message = tr(
            "The time %(value)s needs a zone, because the broker's machine is not in UTC. For UTC, "
            "append Z",
            value=repr(text),
        )
        raise Problem(400, "INVALID_REQUEST", message, name)
    if _extra(kind, "is_end"):
        time_ms = times.end_of(text, time_ms)
    return time_ms // unit_ms


def check_timestamp(value: object, kind: object, name: str) -> None:
    """Raise Problem if ``kind`` is a time in milliseconds, and ``value`` looks like none."""
    if isinstance(value, int) and _extra(kind, "unit_ms") == 1:
        try:
            times.require_milliseconds(value)
        except times.DoubtfulTime as doubt:
            raise _doubtful_time(str(value), name, doubt) from None


def parse_plain_time(text: str) -> int:
    """Parse a time in a URL into milliseconds. Raises ValueError, also if it could be misread."""
    # A space before the time of day is the unescaped "+" of a zone, or comes from a local log.
    if " " in text.removesuffix(" UTC"):
        raise ValueError(f"Invalid time {text!r}")
    return times.parse_time(text, time_ns() // 1_000_000)


def parse_field(text: str, name: str, example: str) -> int:
    """Parse the time in the form field ``name`` into milliseconds. Raises Problem."""
    try:
        return times.parse_time(text, time_ns() // 1_000_000)
    except times.DoubtfulTime as doubt:
        raise _doubtful_time(text, name, doubt) from None
    except ValueError:
        raise _invalid_time(text, name, example) from None


def _invalid_time(text: str, name: str, example: str) -> Problem:
    message = tr("Invalid time %(value)s. Use the format %(form)s", value=repr(text), form=example)
    return Problem(400, "INVALID_REQUEST", message, name)


def _doubtful_time(text: str, name: str, doubt: times.DoubtfulTime) -> Problem:
    message = tr(
        "The time %(value)s does not look like milliseconds since 1970. For %(time)s, write "
        "%(number)s",
        value=text,
        time=f"{datetime.fromtimestamp(doubt.meant_ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}",
        number=doubt.meant_ms,
    )
    return Problem(400, "INVALID_REQUEST", message, name)


def _extra(kind: object, key: str) -> Any:
    """Return a value from the metadata of an annotated type, or None."""
    if isinstance(kind, msgspec.Meta):
        return (kind.extra or {}).get(key)
    return next(filter(None, (_extra(each, key) for each in get_args(kind))), None)
