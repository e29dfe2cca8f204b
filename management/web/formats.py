"""Numbers and times as people read them. What is not known is a dash."""

import re
from collections.abc import Sequence
from datetime import UTC, datetime

import msgspec
from markupsafe import Markup, escape

UNKNOWN = "–"
_FOR_EVER = 1 << 62
_UNITS = ("B", "KiB", "MiB", "GiB", "TiB", "PiB")
_DIRECTION = re.compile(r"[\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]")
_TEXT = re.compile(r"(<textarea[^>]*>[^<]*|<[^>]*>)|[^<]+")


def count(value: float | None) -> str:
    """``1234567`` as ``1,234,567``."""
    return UNKNOWN if value is None else f"{value:,.0f}"


def size(value: float | None) -> str:
    """Bytes, in the unit that leaves one to three digits."""
    if value is None:
        return UNKNOWN
    for unit in _UNITS:
        if abs(value) < 1024 or unit == _UNITS[-1]:
            return f"{value:.0f} {unit}" if unit == "B" or value >= 100 else f"{value:.1f} {unit}"
        value /= 1024
    raise AssertionError


def rate(value: float | None, unit: str = "") -> str:
    """Something a second."""
    if value is None:
        return UNKNOWN
    if unit == "bytes":
        return f"{size(value)}/s"
    return f"{value:,.0f}/s" if value >= 10 or value == 0 else f"{value:.1f}/s"


def share(value: float | None) -> str:
    """A percentage."""
    return UNKNOWN if value is None else f"{value:.0f} %" if value >= 10 else f"{value:.1f} %"


def time(ms: float | None) -> Markup:
    """A time, in UTC for those without the script, which shows the browser's zone."""
    if ms is None:
        return Markup(UNKNOWN)
    try:
        at = datetime.fromtimestamp(ms / 1000, UTC)
    except (OverflowError, ValueError, OSError):  # a client may write any number
        return escape(f"{ms} ms")
    iso = at.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return Markup('<time datetime="{}">{}</time>').format(iso, f"{at:%Y-%m-%d %H:%M:%S} UTC")


def duration(seconds: float | None) -> str:
    """The largest two units."""
    if seconds is None:
        return UNKNOWN
    left = int(seconds)
    parts: list[str] = []
    for name, length in (("d", 86_400), ("h", 3_600), ("min", 60), ("s", 1)):
        if left >= length or (name == "s" and not parts):
            parts.append(f"{left // length} {name}")
            left %= length
    return " ".join(parts[:2])


def ranges(numbers: Sequence[int]) -> str:
    """``0–2, 5`` for 0, 1, 2, 5: brokers lead hundreds of partitions."""
    found: list[list[int]] = []
    for number in numbers:
        if found and number == found[-1][-1] + 1:
            found[-1][1:] = [number]
        else:
            found.append([number])
    return ", ".join("–".join(map(str, each)) for each in found)


def meaning(value: str | None, name: str) -> str:
    """The number of a setting as people say it: ``3 d`` for ``retention.ms``; empty where that
    tells nothing new."""
    if value is None or not value.isascii() or not value.isdigit() or int(value) >= _FOR_EVER:
        return ""
    if name.endswith(".ms") and int(value) >= 1000:
        return duration(int(value) / 1000)
    return size(int(value)) if name.endswith(".bytes") and int(value) >= 1024 else ""


def pretty(value: bytes | str) -> str | None:
    """JSON with a line for each of its parts; None for what is not an object or a list."""
    data = value.encode() if isinstance(value, str) else value
    if data[:1] not in (b"[", b"{"):
        return None
    try:
        return msgspec.json.format(data, indent=2).decode()
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None


def with_marks_named(html: str) -> str:
    """A page whose text has ``[U+202E]`` for marks of direction, which would turn names and the
    sentences around them. What forms send back stays as it is."""
    if not _DIRECTION.search(html):
        return html

    def named(mark: re.Match[str]) -> str:
        return f"[U+{ord(mark[0]):04X}]"

    return _TEXT.sub(lambda part: part[1] or _DIRECTION.sub(named, part[0]), html)
