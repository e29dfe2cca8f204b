"""Escapes that keep the text in a CSV cell from starting a formula in a spreadsheet.

A spreadsheet may split at semicolons or tabs instead of commas. It then overlooks a cell's quotes,
so that a line break ends the cell too. It may also drop spaces, quotes and NULs before a formula.
"""

import re
from typing import Final

# Both also match text that looks escaped, so that no two texts get the same cell.
_AT_START: Final = re.compile(r"['\t\r]|[ \0]*+[=+@-]")
_INSIDE: Final = re.compile(r"""(?<=[;\t\r\n])[ "'\0]*+[=+@-]""")


def as_cell(text: str) -> str:
    """Put an apostrophe wherever a formula could start, and before a leading apostrophe."""
    escaped = _INSIDE.sub(r"'\g<0>", text)
    return f"'{escaped}" if _AT_START.match(text) else escaped


def from_cell(cell: str) -> str:
    """Undo :func:`as_cell` for a text that is :func:`is_reversible`."""
    return cell[1:] if cell.startswith("'") and _AT_START.match(cell, 1) else cell


def is_reversible(text: str) -> bool:
    """Return whether :func:`as_cell` changes at most the start of a text.

    An apostrophe inside a cell may be data, so :func:`from_cell` must keep it.
    """
    return _INSIDE.search(text) is None


def json_cell(json: str) -> str:
    """Return a JSON array or object on one line as a cell, which still has the same value."""
    return _INSIDE.sub(lambda found: f"{found[0][:-1]}\\u{ord(found[0][-1]):04x}", json)
