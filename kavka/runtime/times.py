"""Parsers for the times and durations that users write. All results are in milliseconds."""

import re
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

# Python takes any character for the "T", and so reads 2026-01-31-08-15 as 08:00 in the zone -15.
_DOUBTFUL_ZONE: Final = r"""(?x)
    \d{4} (?: -\d\d-\d\d | \d{4} | -W\d\d (?:-\d(?!\d))? | W\d\d\d? )  # the date
    [^T ] \d\d  # a bare hour
    \D? -
"""

_PLAIN_TIME: Final = r"""(?x)
    \d{4}-\d\d-\d\d
    (?: [T ] \d\d
        (?: :\d\d (?: :\d\d (?: [.,]\d+ )? )?
            # A zone from -12 to +14. After a bare hour, it would resemble minutes.
            (?: (?: [-+]0\d | -1[0-2] | \+1[0-4] ) (?: :?[0-5]\d )? )?
        )?
    )?
    (?: Z | [ ]?UTC )?
"""
_EPOCH_MS: Final = r"\d{12,}"  # since 1973

_ISO_DURATION: Final = r"""(?ix)
    (?P<sign>[-+])? P (?=.)
    (?: (?P<d>\d+) D )?
    (?: T (?=.)
        (?: (?P<h>\d+) H )?
        (?: (?P<min>\d+) M )?
        (?: (?P<s>\d+) (?: [.,] (?P<fraction>\d*) )? S )?
    )?
"""


class AmbiguousZone(ValueError):
    """The part of a time that follows its hour could be minutes or a zone."""


def parse_time(text: str, now_ms: int) -> int:
    """Parse epoch milliseconds, an ISO 8601 time, ``now``, or an age. Raises ValueError."""
    if text == "now":
        return now_ms
    if text.isdecimal():
        return int(text)
    try:
        age = parse_duration(text)
    except ValueError:
        return parse_iso_time(text)
    return max(now_ms - age, 0)  # negative timestamps have special meanings in requests


def has_plain_form(text: str) -> bool:
    """Return whether a time has one of the usual forms.

    ``parse_time`` takes many more, and reads some unexpectedly: ``2026-01-31+08:00`` as 08:00 UTC.
    Only inputs that have been released with those forms should accept them.
    """
    if text == "now" or re.fullmatch(_EPOCH_MS, text) or re.fullmatch(_PLAIN_TIME, text):
        return True
    return _match_duration(text) is not None


def parse_iso_time(text: str) -> int:
    """Parse an ISO 8601 time, which is in UTC unless it has a zone. Raises ValueError."""
    says_utc = text.endswith("UTC")
    if says_utc:
        text = text.removesuffix("UTC").removesuffix(" ")
    if re.match(_DOUBTFUL_ZONE, text):
        raise AmbiguousZone("minutes or a zone may follow the hour. Write it like 2026-01-31T08:15")
    parsed = datetime.fromisoformat(text)
    if says_utc and parsed.utcoffset():
        raise ValueError(f"{text!r} is not in UTC")
    if parsed.tzinfo is None:
        parsed = parsed.replace(tzinfo=UTC)
    return round(parsed.timestamp() * 1000)


def parse_duration(text: str) -> int:
    """Parse a positive duration such as ``30d`` or ``1h30m``. Raises ValueError."""
    match = _match_duration(text)
    if match is None:
        raise ValueError(f"Invalid duration {text!r}")
    total = sum(int(match[unit] or 0) * length for unit, length in _UNIT_MS.items())
    if not total:
        raise ValueError(f"The duration {text!r} is not positive")
    return total


def _match_duration(text: str) -> re.Match[str] | None:
    return re.fullmatch(_DURATION, re.sub(_SHORT_MINUTES, r"\1\2min", text))


def parse_iso_duration(text: str) -> int:
    """Parse ``PnDTnHnMn.nS``, the form of ``java.time.Duration``. Raises ValueError."""
    match = re.fullmatch(_ISO_DURATION, text)
    if match is None:
        raise ValueError(f"Invalid duration {text!r}")
    total = sum(int(match[unit] or 0) * _UNIT_MS[unit] for unit in ("d", "h", "min", "s"))
    fraction = match["fraction"] or ""
    total += int(fraction[:3].ljust(3, "0"))
    return -total if match["sign"] == "-" else total
