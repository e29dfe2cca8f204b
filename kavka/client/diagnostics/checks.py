"""Result type and text formatting shared by the diagnostics."""

from collections.abc import Iterable
from typing import Final

import msgspec

from kavka.runtime.texts import enumeration, tr

SLOW_DISK_ADVICE: Final = tr(
    "Another process may be using the disk, or the disk is failing. Check `iostat -x` and `dmesg`"
)


class CheckResult(msgspec.Struct, frozen=True):
    """Result of one diagnostic check. ``good`` is null if the result is unknown or inconclusive."""

    question: str
    good: bool | None
    text: str
    advice: str | None = None


def format_number(value: float) -> str:
    """Format a number with thousands separators, and one decimal for fractions below 10."""
    return f"{value:,.0f}" if value >= 10 or value == int(value) else f"{value:,.1f}"


def format_list(names: Iterable[str], most: int = 3) -> str:
    """List the first ``most`` names and count the rest."""
    found = list(names)
    listed = enumeration(found[:most] or [""])
    if len(found) <= most:
        return listed
    return tr("%(names)s and %(count)s more", names=listed, count=len(found) - most)
