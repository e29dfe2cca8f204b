"""Parsers for the times and durations that users write. All results are in milliseconds."""

import re
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

_DAY_MS: Final = 86_400_000
_UNIT_MS: Final = {
    "s": 1000,
    "min": 60_000,
    "h": 3_600_000,
    "d": _DAY_MS,
    "w": 7 * _DAY_MS,
    # A month and a year are never shorter than in the calendar.
    "mo": 31 * _DAY_MS,
    "y": 366 * _DAY_MS,
}
DURATION_UNITS: Final = "s, min, h, d, w, mo (31 days) or y (366 days)"

# Other tools read "m" as months, so it stands for minutes only beside hours or seconds.
_SHORT_MINUTES: Final = r"(?<=h)([0-9]+)m(?![a-z])|([0-9]{1,10})m(?=[0-9]+s)"
_DURATION: Final = "".join(f"(?:(?P<{unit}>[0-9]{{1,10}}){unit})?" for unit in reversed(_UNIT_MS))

# Python takes many more forms, and misreads some: 2026-01-31+08:00 as 08:00 UTC.
_ISO_TIME: Final = r"""(?x)
    (?P<time> \d{4}-\d\d-\d\d
        (?: [T ] \d\d
            (?: :\d\d (?: :\d\d (?P<fraction> [.,]\d+ )? )?
                # A zone from -12 to +14. After a bare hour, it would resemble minutes.
                (?: [ ]? (?: [-+]0\d | -1[0-2] | \+1[0-4] ) (?: :?[0-5]\d )? )?
            )?
        )?
    )
    (?P<utc> Z | [ ]?UTC )?
"""
_EPOCH_MS: Final = r"0|\d{12,19}"  # since 1973; a shorter number may be a year or an age
_COMPACT_DATE: Final = r"((?:19|20)\d{6})((?:\d\d){0,3})"  # YYYYMMDD[hh[mm[ss]]]
_UNITS_PER_SECOND: Final = {"seconds": 1, "microseconds": 10**6, "nanoseconds": 10**9}
_MILLISECOND_DIGITS: Final = 13
_LIKELY_SECONDS: Final = range(946_684_800, 4_102_444_800)  # the years 2000 to 2099

_ISO_DURATION: Final = r"""(?ix)
    (?P<sign>[-+])? P (?=.)
    (?: (?P<d>\d+) D )?
    (?: T (?=.)
        (?: (?P<h>\d+) H )?
        (?: (?P<min>\d+) M )?
        (?: (?P<s>\d+) (?: [.,] (?P<fraction>\d*) )? S )?
    )?
"""


class DoubtfulTime(ValueError):
    """A time that probably means ``meant_ms``, because it looks like ``kind``."""

    def __init__(self, kind: str, meant_ms: int) -> None:
        super().__init__(f"looks like {kind}")
        self.kind = kind
        self.meant_ms = meant_ms


def parse_time(text: str, now_ms: int) -> int:
    """Parse epoch milliseconds, an ISO 8601 time, ``now``, or an age.

    A time without a zone is in UTC. Raises ValueError, which may be a DoubtfulTime.
    """
    if text == "now":
        return now_ms
    if text.isdecimal():
        require_milliseconds(int(text))
    if re.fullmatch(_EPOCH_MS, text):
        return int(text)
    if (parsed := _as_datetime(text)) is not None:
        return _milliseconds(parsed if parsed.tzinfo else parsed.replace(tzinfo=UTC))
    # Negative timestamps have special meanings in requests.
    return max(now_ms - parse_duration(text), 0)


def end_of(text: str, time_ms: int) -> int:
    """Return the last millisecond of a range that ends at ``text``, which parses as ``time_ms``.

    An ISO 8601 time without a fraction names a whole second, which the range includes.
    """
    match = re.fullmatch(_ISO_TIME, text)
    names_second = match is not None and match["fraction"] is None
    return time_ms + _UNIT_MS["s"] - 1 if names_second else time_ms


def require_milliseconds(number: int) -> None:
    """Raise DoubtfulTime if a timestamp looks like a date, or seems to have another unit."""
    if (date_ms := _as_compact_date(str(number))) is not None:
        raise DoubtfulTime("a date", date_ms)
    for unit, per_second in _UNITS_PER_SECOND.items():
        if number // per_second in _LIKELY_SECONDS:
            raise DoubtfulTime(unit, number * 1000 // per_second)
    has_surplus_digit = len(str(number)) == _MILLISECOND_DIGITS + 1
    if has_surplus_digit and number // 10_000 in _LIKELY_SECONDS:
        raise DoubtfulTime("milliseconds with a digit too many", number // 10)


def as_local_time(text: str) -> int | None:
    """Read a valid time in this machine's zone. Return None if that makes no difference."""
    parsed = _as_datetime(text)
    if parsed is None or parsed.tzinfo is not None:
        return None
    try:
        local_ms = _milliseconds(parsed)
    except ValueError, OverflowError, OSError:  # beyond the system's calendar
        return None
    return None if local_ms == _milliseconds(parsed.replace(tzinfo=UTC)) else local_ms


def _as_datetime(text: str) -> datetime | None:
    """Return None unless ``text`` has the form of an ISO 8601 time. Raises ValueError."""
    match = re.fullmatch(_ISO_TIME, text)
    if match is None:
        return None
    parsed = datetime.fromisoformat(re.sub(" (?=[-+])", "", match["time"]))
    if not match["utc"]:
        return parsed
    if parsed.utcoffset():
        raise ValueError(f"{text!r} is not in UTC")
    return parsed.replace(tzinfo=UTC)


def _as_compact_date(digits: str) -> int | None:
    if match := re.fullmatch(_COMPACT_DATE, digits):
        day, time_of_day = match.groups()
        with suppress(ValueError):
            return _milliseconds(datetime.fromisoformat(f"{day}T{time_of_day or '00'}Z"))
    return None


def _milliseconds(time: datetime) -> int:
    return round(time.timestamp() * 1000)


def parse_duration(text: str) -> int:
    """Parse a positive duration such as ``30d`` or ``1h30m``. Raises ValueError."""
    match = re.fullmatch(_DURATION, re.sub(_SHORT_MINUTES, r"\1\2min", text))
    if match is None:
        raise ValueError(f"Invalid duration {text!r}")
    total = sum(int(match[unit] or 0) * length for unit, length in _UNIT_MS.items())
    if not total:
        raise ValueError(f"The duration {text!r} is not positive")
    return total


def parse_iso_duration(text: str) -> int:
    """Parse ``PnDTnHnMn.nS``, the form of ``java.time.Duration``. Raises ValueError."""
    match = re.fullmatch(_ISO_DURATION, text)
    if match is None:
        raise ValueError(f"Invalid duration {text!r}")
    total = sum(int(match[unit] or 0) * _UNIT_MS[unit] for unit in ("d", "h", "min", "s"))
    fraction = match["fraction"] or ""
    total += int(fraction[:3].ljust(3, "0"))
    return -total if match["sign"] == "-" else total
