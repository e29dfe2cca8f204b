"""The reader for CSV files, as people type them and spreadsheets save them.

It finds the separator and the header row, and then streams the rows. It does not change a cell's
text, so a caller that reads names or numbers strips the cells itself.
"""

import csv
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Final, NamedTuple

from kavka.config.spelling import closest_name
from kavka.runtime.texts import enumeration, tr

_SEPARATORS: Final = ",;\t|"
_SEPARATOR_HINT: Final = re.compile(r'sep=([^"\r\n])\s*', re.IGNORECASE)  # Excel's first line
_QUOTED: Final = re.compile(r'"[^"]*"')
_WORD: Final = re.compile(r"[^\W_]+")
_HEAD_LINES: Final = 50  # the header is among these
_HEADER_CHARACTERS_MAX: Final = 1 << 15
_COLUMNS_MAX: Final = 256
_NAME_CHARACTERS_MAX: Final = 100
_STEM_LETTERS: Final = 6  # "replicas" and "replication" share as many
_TELLING_CELLS: Final = 3  # fewer cells can match by chance

# This leaves out a single point or comma before three digits, which could start a fraction.
_WHOLE_NUMBER: Final = re.compile(
    r"""(?P<digits>[+-]?(?:
        \d{1,19}
        | \d{1,3} (?:[ \xa0\u202f']\d{3}){1,6}
        | \d{1,3} (?P<mark>[.,])\d{3} (?:(?P=mark)\d{3}){1,5}
    )) (?:[.,]00?)?""",
    re.VERBOSE,
)
_AMBIGUOUS_NUMBER: Final = re.compile(r"[+-]?\d{1,3}[.,]\d{3}")
_WITH_EXPONENT: Final = re.compile(r"([+-]?\d)(?:[.,](\d{1,30}))?e\+?(\d{1,2})", re.IGNORECASE)

type Warn = Callable[[str], object]


class TableError(ValueError):
    """An invalid table. The message gives the line and the cause, but does not name the file."""

    @classmethod
    def at(cls, line: int, reason: object) -> TableError:
        """Return the error for a line."""
        return cls(tr("Line %(line)s: %(reason)s", line=line, reason=reason))


class Layout(NamedTuple):
    """The columns of one kind of file.

    With ``is_exact``, the cells hold data. A space after a separator then belongs to the cell,
    unless the header has such spaces too, and no text may follow a closing quote.
    """

    columns: Sequence[str]
    required: Sequence[str]
    aliases: Mapping[str, str] = frozendict()
    is_exact: bool = False


class _Header(NamedTuple):
    line: int
    separator: str
    cells: list[str]
    columns: list[str]  # the layout's name for each cell, or ""

    @property
    def known(self) -> int:
        return sum(map(bool, self.columns))


class Table:
    """The rows of a CSV file, which can be iterated once. Raises TableError.

    ``lines`` must keep their line ends. ``warn`` is told what the table ignores.

    ``columns`` has the layout's name for each column, and "" for the unknown ones, whose own names
    are in ``ignored``. It is empty if the file has no header; then all lines are rows.
    """

    def __init__(self, lines: Iterable[str], layout: Layout, warn: Warn) -> None:
        rest = iter(lines)
        head = list(islice(rest, _HEAD_LINES))
        if hint := _SEPARATOR_HINT.fullmatch(head[0] if head else ""):
            head[0] = "\n"
        separators = hint[1] if hint else _separators(head, layout)
        header = _find_header(head, separators, layout)
        self.columns: list[str] = []
        self.ignored: list[str] = []
        self._header: list[str] = []
        self._separator = separators[0]
        self._skips_spaces = not layout.is_exact
        self._is_strict = layout.is_exact
        self._lines_above = 0
        self._has_ended = False
        if header is not None:
            self.columns = header.columns
            self.ignored = _ignored_columns(header, layout)
            self._header = [*map(_folded, header.cells)]
            self._separator = header.separator
            self._skips_spaces |= f"{header.separator} " in head[header.line - 1]
            self._lines_above = header.line
            if _has_title(head, header):
                warn(tr("Ignoring the text above the header in line %(line)s", line=header.line))
        if self.ignored:
            warn(tr("Ignoring unknown columns: %(columns)s", columns=enumeration(self.ignored)))
        self._lines = chain(head[self._lines_above :], rest, self._end())

    def __iter__(self) -> Iterator[tuple[int, list[str]]]:
        """Yield the number of each row's first line, and its cells. Empty rows are skipped."""
        reader = csv.reader(
            self._lines,
            delimiter=self._separator,
            skipinitialspace=self._skips_spaces,
            strict=self._is_strict,
        )
        line = self._lines_above + 1
        has_named_first = bool(self._header) and not self._header[0].isdecimal()
        width = len(self._header)
        try:
            for cells in reader:
                if self._has_ended:
                    raise TableError.at(line, tr("a quote is not closed"))
                # Most rows of a large file are such, and need no closer look.
                is_plain = has_named_first and len(cells) == width and cells[0].isdecimal()
                if is_plain or (any(map(str.strip, cells)) and self._is_data(line, cells)):
                    yield line, cells
                line = self._lines_above + reader.line_num + 1
        except csv.Error as error:
            raise TableError.at(line, tr("it is not valid CSV (%(error)s)", error=error)) from None

    def _end(self) -> Iterator[str]:
        """Note that the reader has asked for a line after the last one."""
        self._has_ended = True
        yield from ()

    def _is_data(self, line: int, cells: list[str]) -> bool:
        """Check a row against the header. Return False if it repeats it, as in joined files."""
        header = self._header
        if not header:
            return True
        width = len(header)
        surplus = cells[width:] if self._is_strict else map(str.strip, cells[width:])
        if any(surplus):
            raise TableError.at(line, tr("it has more cells than the header"))
        starts_alike = _folded(cells[0]) == header[0]  # which spares most rows the comparison
        if not starts_alike or [*map(_folded, cells[:width])] != header:
            return True
        if width < _TELLING_CELLS:
            reason = tr("it repeats the header. Remove the line, or add a column if it is data")
            raise TableError.at(line, reason)
        return False


def whole_number(cell: str, column: str) -> int:
    """Return the integer in a cell. Raises ValueError unless there is one way to read it."""
    text = cell.strip()
    if text.isdecimal() and len(text) < 20:
        return int(text)
    if plain := _WHOLE_NUMBER.fullmatch(text):
        return int(re.sub(r"[^\d-]", "", plain["digits"]))
    shown = tr("the %(column)s %(value)s", column=column, value=repr(text[:40]))
    if _AMBIGUOUS_NUMBER.fullmatch(text):
        reason = tr(
            "%(cell)s may have a fraction or a thousands separator. Write only its digits",
            cell=shown,
        )
        raise ValueError(reason)
    if scientific := _WITH_EXPONENT.fullmatch(text):
        first, fraction, exponent = scientific[1], scientific[2] or "", int(scientific[3])
        if len(fraction) < exponent:
            reason = tr("%(cell)s may have been rounded. Write all its digits", cell=shown)
            raise ValueError(reason)
        if not fraction[exponent:].strip("0"):
            return int(first + fraction[:exponent])
    raise ValueError(tr("%(cell)s is not a whole number", cell=shown))


def _folded(cell: str) -> str:
    """Return a cell as it is compared with the header. Joined files have several BOMs."""
    return cell[:_NAME_CHARACTERS_MAX].strip(" \t\ufeff").lower()


def _key(name: str) -> str:
    """Return a column's name without case, spaces and punctuation."""
    return "".join(_WORD.findall(name[:_NAME_CHARACTERS_MAX].lower()))


def _separators(head: list[str], layout: Layout) -> str:
    """Return the possible separators: first the one that is on most lines, and most often."""
    sample = [_QUOTED.sub("", line[:_HEADER_CHARACTERS_MAX]) for line in head]

    def frequency(separator: str) -> tuple[int, int]:
        counts = [line.count(separator) for line in sample]
        return sum(map(bool, counts)), sum(counts)

    ranked = sorted(_SEPARATORS, key=frequency, reverse=True)
    has_several_columns = len(layout.required) > 1
    if has_several_columns and frequency(ranked[0]) == (0, 0):
        return " "  # a table as the commands print it
    return "".join(ranked)


def _split(line: str, separator: str) -> list[str]:
    """Return the stripped cells of a line above the rows, without the empty ones at its end."""
    start = line[:_HEADER_CHARACTERS_MAX]
    reader = csv.reader([start], delimiter=separator, skipinitialspace=True)
    cells = [each.strip() for each in next(reader, [])]
    while cells and not cells[-1]:
        cells.pop()
    return cells


def _find_header(head: list[str], separators: str, layout: Layout) -> _Header | None:
    """Return the first line that names the required columns.

    A line with one known name beside other text may be a part of the title, as in
    ``Name,Production``. It is the header only if no better line follows, or if the cells hold
    data, which can resemble any header.
    """
    names = {_key(name): name for name in layout.columns}
    names |= {_key(alias): name for alias, name in layout.aliases.items()}
    usual = "," if "," in separators else separators  # a lone column's cells may hold the others
    doubtful = None
    for number, line in enumerate(head, 1):
        readings = []
        for separator in [each for each in separators if each in line] or [usual]:
            cells = _split(line, separator)[: _COLUMNS_MAX + 1]
            columns = [names.get(_key(each), "") for each in cells]
            readings.append(_Header(number, separator, cells, columns))
        header = max(readings, key=lambda each: each.known)
        if set(layout.required) <= set(header.columns):
            may_be_title = header.known == 1 and len(header.cells) > 1
            if layout.is_exact or not may_be_title:
                return header
            doubtful = doubtful or header
    return doubtful


def _has_title(head: list[str], header: _Header) -> bool:
    """Return whether there is text above the header. Raises TableError if it looks like a row."""
    has_title = False
    for number, line in enumerate(head[: header.line - 1], 1):
        filled = [each for each in _split(line, header.separator) if each]
        is_wide = len(filled) >= min(len(header.cells), _TELLING_CELLS)
        if is_wide and any(map(str.isdecimal, filled)):
            raise TableError.at(number, tr("it looks like data, but is above the header"))
        has_title |= bool(filled)
    return has_title


def _ignored_columns(header: _Header, layout: Layout) -> list[str]:
    """Return the names of the unknown columns, or for a nameless one its position.

    Raises TableError for a column that is repeated, or that may be meant as a known one.
    """
    if len(header.cells) > _COLUMNS_MAX:
        reason = tr("it has more than %(count)s columns", count=_COLUMNS_MAX)
        raise TableError.at(header.line, reason)
    missing = [each for each in layout.columns if each not in header.columns]
    ignored = []
    for position, (cell, column) in enumerate(zip(header.cells, header.columns, strict=True), 1):
        name = cell[:_NAME_CHARACTERS_MAX]
        if not column:
            if similar := closest_name(name, layout.columns) or _sharing_a_word(name, missing):
                reason = tr(
                    "the column %(name)s resembles %(known)s. Rename or remove it",
                    name=repr(name),
                    known=similar,
                )
                raise TableError.at(header.line, reason)
            ignored.append(name or f"#{position}")
        elif header.columns.count(column) > 1:
            raise TableError.at(header.line, tr("the column %(name)s is repeated", name=column))
    return ignored


def _sharing_a_word(name: str, columns: list[str]) -> str | None:
    """Return the first of ``columns`` that has a word of ``name``, as in ``num_partitions``."""
    stems = _stems(name)
    return next((each for each in columns if stems & _stems(each)), None)


def _stems(name: str) -> set[str]:
    words = _WORD.findall(re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).lower())
    return {word[:_STEM_LETTERS] for word in words if len(word) > len("ms")}
