"""Human-readable formatting of numbers, sizes and times. Unknown values appear as a dash."""

import re
from collections.abc import Sequence
from datetime import UTC, datetime

import msgspec
from markupsafe import Markup, escape

from kavka.runtime.texts import byte_size

UNKNOWN = "–"
_UNLIMITED = 1 << 62
_BIDI_CONTROL = re.compile(r"[\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]")
_TEXT = re.compile(r"(<textarea[^>]*>[^<]*|<[^>]*>)|[^<]+")


def count(value: float | None) -> str:
    """Format ``1234567`` as ``1,234,567``."""
    return UNKNOWN if value is None else f"{value:,.0f}"


def size(value: float | None) -> str:
    """Format a byte count with a binary unit, such as ``1.5 MiB``."""
    return UNKNOWN if value is None else byte_size(value)


def rate(value: float | None, unit: str = "") -> str:
    """Format a rate per second."""
    if value is None:
        return UNKNOWN
    if unit == "bytes":
        return f"{size(value)}/s"
    return f"{value:,.0f}/s" if value >= 10 or value == 0 else f"{value:.1f}/s"


def share(value: float | None) -> str:
    """Format a percentage."""
    return UNKNOWN if value is None else f"{value:.0f} %" if value >= 10 else f"{value:.1f} %"


def time(ms: float | None) -> Markup:
    """Format a timestamp as a ``<time>`` element in UTC, which the browser shows in local time."""
    if ms is None:
        return Markup(UNKNOWN)
    try:
        at = datetime.fromtimestamp(ms / 1000, UTC)
    except OverflowError, ValueError, OSError:  # producers can set any timestamp
        return escape(f"{ms} ms")
    iso = at.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return Markup('<time datetime="{}">{}</time>').format(iso, f"{at:%Y-%m-%d %H:%M:%S} UTC")


def duration(seconds: float | None) -> str:
    """Format a duration with its two largest units, such as ``3 h 20 min``."""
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
    """Collapse consecutive numbers, such as partition indexes: 0, 1, 2, 5 becomes ``0–2, 5``."""
    runs: list[list[int]] = []
    for number in numbers:
        if runs and number == runs[-1][-1] + 1:
            runs[-1][1:] = [number]
        else:
            runs.append([number])
    return ", ".join("–".join(map(str, each)) for each in runs)


def setting_hint(value: str | None, name: str) -> str:
    """Format a ``.ms`` or ``.bytes`` setting with a larger unit, such as ``3 d``.

    Return an empty string for other settings, and for values that are small or effectively
    unlimited.
    """
    if value is None or not value.isascii() or not value.isdigit() or int(value) >= _UNLIMITED:
        return ""
    if name.endswith(".ms") and int(value) >= 1000:
        return duration(int(value) / 1000)
    return size(int(value)) if name.endswith(".bytes") and int(value) >= 1024 else ""


def pretty(value: bytes | str) -> str | None:
    """Pretty-print a JSON object or array. Return None for any other value."""
    data = value.encode() if isinstance(value, str) else value
    if data[:1] not in (b"[", b"{"):
        return None
    try:
        return msgspec.json.format(data, indent=2).decode()
    except msgspec.DecodeError, UnicodeDecodeError:
        return None


def escape_bidi_controls(html: str) -> str:
    """Replace Unicode bidirectional controls in a page's text with escapes like ``[U+202E]``.

    If a user-chosen name contained these characters, the browser would reorder the surrounding
    text. HTML tags and the content of textareas are left unchanged, so that forms still submit the
    original values.
    """
    if not _BIDI_CONTROL.search(html):
        return html

    def escaped(mark: re.Match[str]) -> str:
        return f"[U+{ord(mark[0]):04X}]"

    return _TEXT.sub(lambda part: part[1] or _BIDI_CONTROL.sub(escaped, part[0]), html)
