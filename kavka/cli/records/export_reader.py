"""Readers for the files that ``kavka export`` writes, and for the output of ``consume --json``.

The readers stream, so a file of any size takes little memory. They accept a text file that another
program has saved again with a different separator or line end. If the data of a record is
invalid, they raise an error instead of guessing what was meant.
"""

import binascii
import csv
import io
import json
import re
import tarfile
from base64 import b64decode
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from itertools import chain, islice
from operator import itemgetter
from typing import IO, Annotated, Any, Final, Literal

import msgspec

from kavka.client.consumer.batches import Fetched, split_batches
from kavka.client.consumer.found import Outcome
from kavka.client.csv_cells import from_cell
from kavka.client.csv_tables import Layout, Table, TableError, Warn, whole_number
from kavka.client.producer import ProducerRecord
from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.management.tasks.formats import (
    COLUMNS,
    JsonData,
    JsonHeaders,
    data_from_json,
    headers_from_json,
    headers_from_pairs,
)
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k01_fetch import PartitionData
from kavka.protocol.records.batch import LOG_OVERHEAD, NO_PRODUCER_ID, crc_ok, iter_batches
from kavka.protocol.records.record import INT64_MAX, INT64_MIN

_HEAD_LINES: Final = 20  # the first text among these tells JSON Lines from CSV
_CELL_BYTES_MAX: Final = 2**31 - 1
_TAR_MAGIC: Final = slice(257, 262)
_GZIP_MAGIC: Final = b"\x1f\x8b"
_SEGMENT_NAME: Final = re.compile(r"(?:.*/)?[^/]+-(\d{1,9})/(\d{20})\.log")
_LAYOUT: Final = Layout((*COLUMNS, "decoded_key", "decoded_value"), ("value",), is_exact=True)
_NEEDED_CELLS: Final = frozenset(COLUMNS) - {"headers", "transaction"}  # a short row is cut off
_OUTCOMES: Final[Mapping[str, Outcome | None]] = {
    "": None,
    "committed": "committed",
    "aborted": "aborted",
    "open": "open",
    "unknown": "unknown",
}
_CONSUME_FIELDS: Final = ("topic", "partition", "offset", "timestamp", "key", "value", "headers")
"""The first fields of every line that ``kavka consume --json`` writes, in their order."""
_READ_CELLS: Final = (
    "partition", "timestamp", "key", "key_encoding", "value", "value_encoding", "headers",
    "transaction",
)  # fmt: skip
_SAFE_DIGITS: Final = 18  # any such number fits into 64 bits

_new_record: Final = partial(tuple.__new__, ProducerRecord)  # faster than its constructor

DataEncoding = Literal["text", "base64"]


class ExportError(ValueError):
    """A file that is not a valid export. The message gives the place and the cause."""


class ExportedRecord(msgspec.Struct, gc=False):
    """A record from an export file."""

    partition: int | None
    record: ProducerRecord
    transaction: Outcome | None
    place: str  # such as "line 7", for error messages


def read_export(
    file: IO[bytes],
    encoding: str | None = None,
    data_encoding: DataEncoding | None = None,
    warn: Warn = lambda _: None,
) -> Iterator[ExportedRecord]:
    """Yield the records of an export file in any of the export formats. Raises ExportError.

    ``file`` must be seekable, and is read from its start. A text file must be UTF-8, unless
    ``encoding`` is given. ``data_encoding`` says what the strings of a JSON Lines file hold.
    ``warn`` is told which parts of a CSV file are ignored.
    """
    file.seek(0)
    start = file.read(tarfile.BLOCKSIZE)
    file.seek(0)
    if start[_TAR_MAGIC] == b"ustar" or start == bytes(tarfile.BLOCKSIZE):
        _reject_data_encoding(data_encoding)
        return _read_segments(file)
    if start.startswith(_GZIP_MAGIC):
        raise ExportError("it is compressed; unpack it with gunzip first")
    return _read_text(file, encoding or "UTF-8", data_encoding, warn)


def _reject_data_encoding(data_encoding: DataEncoding | None) -> None:
    if data_encoding is not None:
        raise ExportError("--data-encoding applies only to JSON Lines")


def _read_text(
    file: IO[bytes], encoding: str, data_encoding: DataEncoding | None, warn: Warn
) -> Iterator[ExportedRecord]:
    # Undecodable bytes become surrogates, so that the error can name their line.
    text = io.TextIOWrapper(file, encoding, "surrogateescape", newline="")
    try:
        lines = _checked_lines(text, encoding)
        head = list(islice(lines, _HEAD_LINES))
        first = next((line.lstrip() for line in head if line.strip()), "{")
        if first.startswith("["):
            raise ExportError("it is a JSON array; an export has one JSON object per line")
        if first.startswith("{"):
            yield from _read_json_lines(chain(head, lines), data_encoding)
        else:
            _reject_data_encoding(data_encoding)
            yield from _read_csv(chain(head, lines), warn)
    finally:
        if not file.closed:
            text.detach()


def _checked_lines(text: Iterable[str], encoding: str) -> Iterator[str]:
    number = 1
    try:
        for line in text:
            if not line.isascii():
                line.encode()
            if number == 1:
                if "\0" in line:  # UTF-16 without its mark is valid in many encodings
                    raise UnicodeError
                line = line.removeprefix("\ufeff")
            yield line
            number += 1
    except UnicodeError:
        raise ExportError(
            f"line {number} is not valid {encoding}; save the file as UTF-8, or name its encoding "
            "with --input-encoding, such as cp1252 or utf-16"
        ) from None


# -- JSON Lines -----------------------------------------------------------------------------


class _Line(msgspec.Struct, forbid_unknown_fields=True):
    """One line of a JSON Lines export, or of the output of ``kavka consume --json``."""

    value: JsonData | None
    key: JsonData | None = None
    headers: JsonHeaders = []
    partition: Annotated[int, msgspec.Meta(ge=0)] | None = None
    timestamp: Annotated[int, msgspec.Meta(ge=INT64_MIN, le=INT64_MAX)] | None = None
    transaction: Literal["committed", "aborted", "open", "unknown"] | None = None
    topic: str | msgspec.UnsetType | None = msgspec.UNSET
    offset: object = None
    delivery_count: object = None
    decoded_key: object = None
    decoded_value: object = None


_LINE: Final = msgspec.json.Decoder(_Line)


def _read_json_lines(
    lines: Iterable[str], data_encoding: DataEncoding | None
) -> Iterator[ExportedRecord]:
    for number, text in enumerate(lines, 1):
        if text.isspace() or not text:
            continue
        place = f"line {number}"
        try:
            line, encoding = _read_line(text, data_encoding)
            is_base64 = encoding == "base64"
            value = data_from_json(line.value, is_base64)
            key = data_from_json(line.key, is_base64)
            headers = headers_from_pairs(line.headers, is_base64) if line.headers else ()
        except binascii.Error:
            raise ExportError(
                f"{place} has data that is not base64; if it is text, add --data-encoding text"
            ) from None
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise ExportError(f"{place} is not an exported record: {error}") from None
        if encoding is None and _has_strings(line):
            raise ExportError(
                f"{place} has a topic, but not the exact form of consume --json, so its data may "
                "be text or base64; add --data-encoding text or --data-encoding base64"
            )
        record = _new_record((value, key, headers, line.timestamp))
        yield ExportedRecord(line.partition, record, line.transaction, place)


def _read_line(text: str, encoding: DataEncoding | None) -> tuple[_Line, DataEncoding | None]:
    """Parse a line. Also return what its strings hold, or None if that is unclear.

    An export has text and no topic. ``consume --json`` writes base64, and its fields in one order.
    """
    try:
        line = _LINE.decode(text)
    except msgspec.DecodeError:
        pass  # the slower way below reads more, and words the error
    else:
        if encoding is not None or not isinstance(line.topic, str):
            return line, encoding or "text"
    fields = _parse_line(text.lstrip("\ufeff"))  # concatenated files have several BOMs
    line = msgspec.convert(fields, _Line)
    if encoding is not None or not isinstance(line.topic, str):
        return line, encoding or "text"
    is_from_consume = tuple(fields)[: len(_CONSUME_FIELDS)] == _CONSUME_FIELDS
    return line, "base64" if is_from_consume else None


def _has_strings(line: _Line) -> bool:
    """Return whether the data of a line depends on what its strings hold."""
    parts = (line.key, line.value, *(value for _, value in line.headers))
    return any(each and isinstance(each, str) for each in parts)


def _parse_line(text: str) -> Any:
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        # consume --json writes invalid UTF-8 in header names as lone surrogates, which msgspec
        # rejects.
        if "\\udc" not in text:
            raise
        return json.loads(text)


# -- CSV ------------------------------------------------------------------------------------


def _read_csv(lines: Iterable[str], warn: Warn) -> Iterator[ExportedRecord]:
    csv.field_size_limit(_CELL_BYTES_MAX)
    try:
        table = Table(lines, _LAYOUT, warn)
        columns = table.columns
        if not columns:
            raise ExportError(
                "it is not an export: expected JSON Lines, a tar archive, or CSV with a column "
                "named value"
            )
        needed = max(index for index, name in enumerate(columns) if name in _NEEDED_CELLS) + 1
        absent = len(columns)  # the index of an empty cell, which the padding provides
        pick = itemgetter(*(columns.index(n) if n in columns else absent for n in _READ_CELLS))
        padding = [""] * (absent + 1)
        for line, cells in table:
            place = f"line {line}"
            try:
                if len(cells) < needed:
                    raise ValueError(f"it has {len(cells)} cells, and the header {len(columns)}")
                record = _csv_record(pick(cells + padding), place)
            except ValueError as error:
                raise ExportError(f"{place} is not an exported record: {error}") from None
            yield record
    except TableError as error:
        raise ExportError(str(error)) from None


def _csv_record(cells: tuple[str, ...], place: str) -> ExportedRecord:
    """Return the record with the cells that ``_READ_CELLS`` names."""
    partition, timestamp, key, key_encoding, value, value_encoding, headers, transaction = cells
    outcome = _outcome(transaction.strip()) if transaction else None
    record = _new_record(
        (
            _cell_bytes(value, value_encoding, "value"),
            _cell_bytes(key, key_encoding, "key"),
            headers_from_json(pairs) if (pairs := headers.strip()) else (),
            _integer(timestamp, "timestamp", INT64_MIN),
        )
    )
    return ExportedRecord(_integer(partition, "partition", 0), record, outcome, place)


def _outcome(text: str) -> Outcome | None:
    if text.lower() not in _OUTCOMES:
        raise ValueError(f"{text!r} is not the outcome of a transaction")
    return _OUTCOMES[text.lower()]


def _cell_bytes(cell: str, encoding: str, name: str) -> bytes | None:
    text = from_cell(cell)
    if encoding == "text":  # the usual case
        return text.encode()
    encoding = encoding.strip().lower()
    if not text and (encoding == "null" or (not encoding and name == "key")):
        return None
    if encoding in ("text", ""):
        return text.encode()
    if encoding != "base64":
        raise ValueError(f"the {name} {text[:40]!r} cannot have the encoding {encoding!r}")
    try:
        return b64decode(text.strip(), validate=True)
    except ValueError:
        raise ValueError(f"the {name} is not valid base64") from None


def _integer(cell: str, name: str, minimum: int) -> int | None:
    if cell.isdecimal() and len(cell) <= _SAFE_DIGITS:  # the usual case
        return int(cell)
    text = cell.strip()
    if not text:
        return None
    number = whole_number(text, name)
    if not minimum <= number <= INT64_MAX:
        raise ValueError(f"the {name} {number} is out of range")
    return number


# -- segments -------------------------------------------------------------------------------


def _read_segments(file: IO[bytes]) -> Iterator[ExportedRecord]:
    try:
        with tarfile.open(fileobj=file, mode="r:") as archive:
            members = [each for each in archive if each.isfile()]
            file.seek(archive.offset)
            if file.read(tarfile.BLOCKSIZE) != bytes(tarfile.BLOCKSIZE):
                raise ExportError("the archive is truncated or damaged")
            for member in members:
                name = _SEGMENT_NAME.fullmatch(member.name)
                segment = archive.extractfile(member)
                if name is None or segment is None:
                    raise ExportError(f"{member.name} in the archive is not a log segment")
                yield from _read_segment(segment, int(name[1]), int(name[2]))
    except (tarfile.TarError, KafkaError) as error:
        raise ExportError(f"the archive is truncated or damaged: {error}") from None


def _read_segment(segment: IO[bytes], partition: int, start: int) -> Iterator[ExportedRecord]:
    """Yield the records of a segment whose offset is at least ``start``.

    The segment's first batch may also contain earlier records, which are skipped.
    """
    markers: defaultdict[int, deque[Outcome]] = defaultdict(deque)  # by producer id
    for fetched in _batches(segment, start):
        for producer, marker in fetched.markers.items():
            markers[producer].append(marker)
    for fetched in _batches(segment, start):
        for producer in fetched.markers:
            markers[producer].popleft()
        for batch in fetched.batches:
            outcome: Outcome | None = None
            if batch.producer != NO_PRODUCER_ID:
                outcome = next(iter(markers[batch.producer]), "open")
            for offset, timestamp, key, value, headers in batch.records()[0]:
                record = ProducerRecord(value, key, headers, timestamp)
                place = f"offset {offset} of partition {partition}"
                yield ExportedRecord(partition, record, outcome, place)


def _batches(segment: IO[bytes], start: int) -> Iterator[Fetched]:
    """Yield each batch of a segment, after verifying its checksum."""
    segment.seek(0)
    while prefix := segment.read(LOG_OVERHEAD):
        length = int.from_bytes(prefix[8:], "big")
        batch = prefix + segment.read(min(length, DECOMPRESSED_BATCH_BYTES_MAX))
        found = next(iter_batches(batch), None)
        if found is None or (found[2] >= 2 and not crc_ok(batch, 0, len(batch))):
            offset = int.from_bytes(prefix[:8], "big")
            raise ExportError(f"the batch at offset {offset} is truncated or damaged")
        yield split_batches(PartitionData(records=batch), start)
