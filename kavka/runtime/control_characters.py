"""Escapes for the characters that can manipulate a terminal or reorder displayed text."""

import re
from typing import Final

CONTROL_BUT_LAYOUT: Final = (
    r"\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069"
)
"""The control characters other than tab and newline, as members of a regex's character class."""

_IN_LINE: Final = re.compile(rf"[\t\n{CONTROL_BUT_LAYOUT}]")
_IN_TEXT: Final = re.compile(f"[{CONTROL_BUT_LAYOUT}]")


def escape_line(text: str) -> str:
    """Escape all control characters."""
    return _IN_LINE.sub(_escape, text)


def escape_text(text: str) -> str:
    """Escape all control characters except tab and newline."""
    return _IN_TEXT.sub(_escape, text)


def _escape(match: re.Match[str]) -> str:
    return match[0].encode("unicode_escape").decode()
