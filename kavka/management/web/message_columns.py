"""Columns of a message table, which the user picks from JSON fields and headers.

A column is written like a field in a filter, such as ``customer.country`` or ``$headers.trace``.
"""

import re
from collections import Counter, deque
from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from kavka.client.consumer.filter_parser import parse_field
from kavka.client.consumer.filters import Subject
from kavka.client.json_layout import compact
from kavka.management.problems import Problem
from kavka.runtime.decimal_fields import DecimalFields
from kavka.runtime.texts import tr

_COLUMNS_MAX: Final = 12
_NAME_CHARACTERS_MAX: Final = 200
_SUGGESTIONS_MAX: Final = 16
_VALUES_MAX: Final = 100  # values of a key or value that are looked at for suggestions
_ENTRY: Final = re.compile(r"""(?:"(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+'|[^,])++""")
_PLAIN_NAME: Final = re.compile(r"[\w-]+")


class Column(NamedTuple):
    """A field that is shown as a column. ``name`` is the field as the user wrote it."""

    name: str
    path: tuple[str, ...]

    def values(self, subject: Subject) -> list[object]:
        """Return the field's values in a record. A path through a list can select several."""
        values = subject.select(self.path) or []
        return [each.text if isinstance(each, DecimalFields) else each for each in values]


def parse_columns(text: str) -> list[Column]:
    """Parse a list of fields that are separated by commas. Raises Problem."""
    names = list(dict.fromkeys(filter(None, map(str.strip, _ENTRY.findall(text)))))
    if len(names) > _COLUMNS_MAX:
        message = tr("Choose at most %(limit)s columns", limit=_COLUMNS_MAX)
        raise Problem(400, "INVALID_REQUEST", message, "columns")
    columns = []
    for name in names:
        if len(name) > _NAME_CHARACTERS_MAX or (path := parse_field(name)) is None:
            message = tr(
                "Invalid column %(name)s. Example: customer.country, $headers.trace",
                name=repr(name[:_NAME_CHARACTERS_MAX]),
            )
            raise Problem(400, "INVALID_REQUEST", message, "columns")
        columns.append(Column(name, path))
    return columns


def cell_text(values: list[object]) -> str:
    """Return a column's values as text: one string as it is, and anything else as JSON."""
    if len(values) != 1:
        return compact(values) if values else ""
    return values[0] if isinstance(values[0], str) else compact(values[0])


def suggested_columns(subject: Subject) -> list[str]:
    """Return the names of some columns that have a value in this record."""
    record, key, value = subject.record, subject.key, subject.value
    paths = [
        *(each for each in _leaves(value and value.value) if each),
        *(("$key", *each) for each in _leaves(key and key.value) if each),
        *(("$headers", name) for name, _ in record.headers[:_VALUES_MAX]),
    ]
    names = dict.fromkeys(_name_of(each) for each in paths if _can_be_typed(each))
    return [each for each in names if len(each) <= _NAME_CHARACTERS_MAX]


def most_useful(suggestions: list[list[str]], chosen: list[Column]) -> list[str]:
    """Return the columns that the most records suggest, without those that are shown already."""
    counts = Counter(name for each in suggestions for name in each)
    shown = {each.path for each in chosen}
    unused = (name for name, _ in counts.most_common() if parse_field(name) not in shown)
    return list(islice(unused, _SUGGESTIONS_MAX if len(chosen) < _COLUMNS_MAX else 0))


def _leaves(root: object) -> Iterator[tuple[str, ...]]:
    """Yield the paths of the values that are neither objects nor lists, shallow ones first."""
    queue: deque[tuple[tuple[str, ...], object]] = deque([((), root)])
    for _ in range(_VALUES_MAX):
        if not queue:
            return
        path, value = queue.popleft()
        if isinstance(value, dict) and not isinstance(value, DecimalFields):
            fields = islice(value.items(), _VALUES_MAX - len(queue))
            queue += (((*path, name), each) for name, each in fields)
        elif isinstance(value, list):
            queue += ((path, each) for each in value[:1])
        else:
            yield path


def _can_be_typed(path: tuple[str, ...]) -> bool:
    return all(len(name) <= _NAME_CHARACTERS_MAX and name.isprintable() for name in path)


def _name_of(path: tuple[str, ...]) -> str:
    steps = []
    for name in path:
        if _PLAIN_NAME.fullmatch(name) or name in ("$key", "$headers"):
            steps.append(f".{name}")
        else:
            escaped = name.replace("\\", "\\\\").replace('"', '\\"')
            steps.append(f'["{escaped}"]')
    return "".join(steps).removeprefix(".")
