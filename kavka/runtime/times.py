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

_ISO_DURATION: Final = r"""(?ix)
    (?P<sign>[-+])? P (?=.)
    (?: (?P<d>\d+) D )?
    (?: T (?=.)
        (?: (?P<h>\d+) H )?
        (?: (?P<min>\d+) M )?
        (?: (?P<s>\d+) (?: [.,] (?P<fraction>\d*) )? S )?
    )?
"""


def parse_time(text: str, now_ms: int) -> int:
    """Parse epoch milliseconds, an ISO 8601 time, or an age such as ``1h``. Raises ValueError."""
    if text.isdecimal():
        return int(text)
    try:
        age = parse_duration(text)
    except ValueError:
        return parse_iso_time(text)
    return max(now_ms - age, 0)  # negative timestamps have special meanings in requests


def parse_iso_time(text: str) -> int:
    """Parse an ISO 8601 time, which is in UTC unless it has a zone. Raises ValueError."""
    parsed = datetime.fromisoformat(text)
    if parsed.tzinfo is None:
        parsed = parsed.replace(tzinfo=UTC)
    return round(parsed.timestamp() * 1000)


def parse_duration(text: str) -> int:
    """Parse a positive number and a unit, such as ``30d``. Raises ValueError."""
    match = re.fullmatch(r"([1-9][0-9]{0,9})([a-z]+)", text)
    if match is None or match[2] not in _UNIT_MS:
        raise ValueError(f"Invalid duration {text!r}")
    return int(match[1]) * _UNIT_MS[match[2]]


def parse_iso_duration(text: str) -> int:
    """Parse ``PnDTnHnMn.nS``, the form of ``java.time.Duration``. Raises ValueError."""
    match = re.fullmatch(_ISO_DURATION, text)
    if match is None:
        raise ValueError(f"Invalid duration {text!r}")
    total = sum(int(match[unit] or 0) * _UNIT_MS[unit] for unit in ("d", "h", "min", "s"))
    fraction = match["fraction"] or ""
    total += int(fraction[:3].ljust(3, "0"))
    return -total if match["sign"] == "-" else total
