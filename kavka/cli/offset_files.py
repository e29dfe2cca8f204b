"""The CSV file of ``kavka groups --reset-offsets --from-file``.

Kafka's format is ``[GROUP,]TOPIC,PARTITION,OFFSET``. A header row may name the columns instead.
"""

import re
from collections.abc import Sequence
from typing import Final

import click

from kavka.cli.output import sanitize
from kavka.config.text_files import Row, TextError, read_text, rows
from kavka.protocol.topics import TopicPartition, topic_name_problem

_COLUMNS: Final = ("group", "topic", "partition", "offset")
_COLUMN_ALIASES: Final = {
    "groupid": "group",
    "consumergroup": "group",
    "topicname": "topic",
    "partitionid": "partition",
    "newoffset": "offset",
}
# Allow a fraction of .0 or .00, but not .000, where the point could be a thousands separator.
_WHOLE_NUMBER: Final = re.compile(r"([+-]?\d{1,19})(?:[.,]00?)?")
_NAMES_SHOWN: Final = 5

OffsetsByGroup = dict[str, dict[TopicPartition, int]]


def read_offsets(path: str, groups: Sequence[str]) -> OffsetsByGroup:
    """Read the offsets of ``groups``, and warn about other groups in the file.

    Raises ClickException if the file is invalid, or has no offset for any of the groups.
    """
    try:
        found = _parse(path, list(rows(read_text(path), exact=set(groups))), groups)
    except TextError as error:
        raise click.ClickException(f"Cannot read {path}: {error}") from None
    if not found:
        raise click.ClickException(f"{path} contains no offsets, so there is nothing to reset")
    selected = {group: found[group] for group in groups if group in found}
    others = [group for group in found if group not in selected]
    if not selected:
        raise click.ClickException(
            f"{path} has no offsets for {_groups(groups)}, only for {_groups(others)}. Lines with "
            "four values are read as GROUP,TOPIC,PARTITION,OFFSET, so check the group's spelling, "
            "and remove any thousands separators"
        )
    if others:
        click.echo(f"WARN: Ignoring the offsets of {_groups(others)} in {path}", err=True)
    if missing := [group for group in groups if group not in selected]:
        click.echo(f"WARN: {path} has no offsets for {_groups(missing)}", err=True)
    return selected


def _parse(path: str, table: list[Row], groups: Sequence[str]) -> OffsetsByGroup:
    columns, table = _split_header(_cleaned(table))
    if not table:
        return {}
    columns = columns or _kafkas_columns(table[0], groups)
    if "group" not in columns and len(groups) != 1:
        raise click.ClickException(f"{path} needs a GROUP column to reset several groups")
    offsets: OffsetsByGroup = {}
    for line, cells in table:
        where = f"Line {line} of {path}"
        values = _values_by_column(cells, columns, where)
        tp = TopicPartition(values["topic"], _number(values, "partition", where))
        offset = _number(values, "offset", where)
        group = values["group"] if "group" in values else groups[0]
        if group in groups and (problem := topic_name_problem(tp.topic)):
            raise click.ClickException(f"{where} has an invalid topic: {sanitize(problem)}")
        of_group = offsets.setdefault(group, {})
        if of_group.setdefault(tp, offset) != offset:
            raise click.ClickException(f"{where} gives {sanitize(str(tp))} a second offset")
    return offsets


def _cleaned(table: list[Row]) -> list[Row]:
    """Drop comments, and split the rows of the space-aligned table that a dry run prints."""
    cleaned = []
    for line, cells in table:
        row = Row(line, cells if len(cells) > 1 else cells[0].split())
        is_comment = row.cells[0].startswith("#") and not _is_data(row)
        if not is_comment:
            cleaned.append(row)
    return cleaned


def _kafkas_columns(first: Row, groups: Sequence[str]) -> list[str]:
    """Return the columns of a file without a header row."""
    has_group = len(groups) != 1 or len(first.cells) >= len(_COLUMNS)
    return list(_COLUMNS if has_group else _COLUMNS[1:])


def _values_by_column(cells: Sequence[str], columns: list[str], where: str) -> dict[str, str]:
    """Name a row's cells. Only unknown columns at its end may be missing."""
    required = 1 + max(columns.index(name) for name in _COLUMNS if name in columns)
    if not required <= len(cells) <= len(columns):
        raise click.ClickException(
            f"{where} must have the form {','.join(columns).upper()}, but has {len(cells)} "
            f"value{'s' * (len(cells) != 1)}"
        )
    values = dict(zip(columns, cells, strict=False))
    if not values["topic"]:
        raise click.ClickException(f"{where} has no topic")
    return values


def _split_header(table: list[Row]) -> tuple[list[str], list[Row]]:
    """Return the column names from the header row, and the rows below that row.

    Rows above the header, such as a title, are dropped. If there is no header, return no names and
    all rows.
    """
    for at, row in enumerate(table):
        if _is_data(row):
            break
        names = [re.sub(r"[\W_]", "", cell.lower()) for cell in row.cells]
        names = [_COLUMN_ALIASES.get(name, name) for name in names]
        if all(names.count(name) == 1 for name in _COLUMNS[1:]):
            return names, [each for each in table[at + 1 :] if each.cells != row.cells]
    return [], table


def _is_data(row: Row) -> bool:
    return len(row.cells) > 2 and all(map(_WHOLE_NUMBER.fullmatch, row.cells[-2:]))


def _number(values: dict[str, str], column: str, where: str) -> int:
    match = _WHOLE_NUMBER.fullmatch(values[column])
    if match is None:
        raise click.ClickException(
            f"{where} has the {column} {values[column][:40]!r}. Write a whole number without "
            "separators, or name the columns topic, partition and offset in a header row"
        )
    return int(match[1])


def _groups(names: Sequence[str]) -> str:
    shown = ", ".join(map(repr, names[:_NAMES_SHOWN]))
    more = f" and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else ""
    return f"group{'s' * (len(names) != 1)} {shown}{more}"
