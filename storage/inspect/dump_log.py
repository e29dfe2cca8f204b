"""Formatting of a ``.log`` file's batches and records, as in ``DumpLogSegments`` of Kafka 4.x."""

import os
import re
from collections.abc import Callable, Iterator
from struct import Struct
from typing import Final, NamedTuple

from kavka.protocol.errors import KafkaError
from kavka.protocol.records import legacy
from kavka.protocol.records.batch import NO_SEQUENCE, BatchHeader, advance_sequence
from kavka.protocol.records.compression import NAMES
from kavka.protocol.records.control import parse_control_record
from kavka.protocol.records.record import Record
from kavka.storage.inspect.batches import Batch, LogReader
from kavka.storage.inspect.decoders import Decoded, RecordDecoder

# Characters that would break the line or control the terminal. Tabs do neither.
_CONTROL: Final = re.compile("[\x00-\x08\x0a-\x1f\x7f-\x9f\ud800-\udfff]")


def printable_bytes(data: bytes) -> str:
    """Decode UTF-8 bytes into text in which control characters are escaped.

    Invalid bytes become U+FFFD, as in Java.
    """
    return printable(data.decode("utf-8", "replace"))


def printable(text: str) -> str:
    """Return ``text`` with its control characters escaped."""
    return _CONTROL.sub(_escape, text)


def _escape(found: re.Match[str]) -> str:
    return found[0].encode("unicode_escape").decode()


UNBOUNDED: Final = 2**63 - 1

_TIMESTAMP_TYPES: Final = ("CreateTime", "LogAppendTime")
_CONTROL_TYPE: Final = Struct(">xxh")
_CONTROL_NAMES: Final = (
    *("ABORT", "COMMIT", "LEADER_CHANGE"),
    *("SNAPSHOT_HEADER", "SNAPSHOT_FOOTER", "KRAFT_VERSION", "KRAFT_VOTERS"),
)


class LogDumpOptions(NamedTuple):
    """The options for dumping a ``.log`` file."""

    deep: bool = False  # print a line for each record
    data: bool = False  # print keys and values; implies deep
    metadata: bool = True  # print each record's metadata
    decoder: RecordDecoder | None = None  # None prints keys and values as text
    max_bytes: int = UNBOUNDED  # per file; batches that end past it are omitted


class OffsetJump(NamedTuple):
    """A pair of non-consecutive offsets."""

    offset: int
    followed_by: int


def as_text(record: Record) -> Decoded:
    """Decode a record's key and value as UTF-8."""
    return Decoded(
        None if record.key is None else printable_bytes(record.key),
        None if record.value is None else printable_bytes(record.value),
    )


class LogDump:
    """The dump of one log file.

    Afterwards, ``jumps`` lists the gaps between record offsets, and ``damaged`` is true if the
    records of any batch could not be read. ``is_active`` returns whether the file is a segment that
    a broker may append to.
    """

    def __init__(
        self,
        reader: LogReader,
        options: LogDumpOptions,
        warn: Callable[[str], None],
        is_active: Callable[[], bool],
    ) -> None:
        self._reader = reader
        self._options = options
        self._warn = warn
        self._is_active = is_active
        self._last_offset: int | None = None
        self.jumps: list[OffsetJump] = []
        self.damaged = False

    def lines(self) -> Iterator[str]:
        """Yield all output lines."""
        reader, options = self._reader, self._options
        is_last_batch_valid = True
        for batch in reader.batches():
            if batch.position + batch.size > options.max_bytes:
                return
            is_last_batch_valid = reader.checksum_ok(batch)
            yield _batch_line(batch, is_last_batch_valid)
            if options.deep or options.data:
                yield from self._record_lines(batch)
        has_tail = reader.end < reader.size <= options.max_bytes
        # A write that is torn inside preallocated space leaves an invalid batch, and then zeros.
        if has_tail and not (is_last_batch_valid and self._is_tail_preallocated()):
            yield (
                f"Found {reader.size - reader.end} invalid bytes at the end of "
                f"{os.path.basename(reader.path)}"
            )

    def _is_tail_preallocated(self) -> bool:
        reader = self._reader
        if reader.only_zeros(reader.end) and self._is_active():
            return True
        return reader.has_end_changed()  # a running broker has used the space during the dump

    def _record_lines(self, batch: Batch) -> Iterator[str]:
        try:
            if batch.header is None:
                for message in self._reader.messages(batch):
                    self._follow(message.offset)
                    yield self._record_line(batch, legacy.as_record(message), message)
            else:
                for record in self._reader.records(batch):
                    self._follow(record.offset)
                    yield self._record_line(batch, record, None)
        except KafkaError as error:
            self.damaged = True
            self._warn(
                f"The records of the batch at position {batch.position} of {self._reader.path} "
                f"cannot be read: {error}"
            )

    def _follow(self, offset: int) -> None:
        last, self._last_offset = self._last_offset, offset
        if last is not None and offset != last + 1:
            self.jumps.append(OffsetJump(last, offset))

    def _record_line(self, batch: Batch, record: Record, message: legacy.Message | None) -> str:
        parts = ["|"]
        if self._options.metadata:
            parts.append(_metadata(batch, record, message))
        if self._options.data and not (batch.header and batch.header.is_control):
            decoded = (self._options.decoder or as_text)(record)
            if decoded.key is not None:
                parts.append(f"key: {printable(decoded.key)}")
            if decoded.payload is not None:
                parts.append(f"payload: {printable(decoded.payload)}")
        return " ".join(parts) if len(parts) > 1 else ""


def _batch_line(batch: Batch, valid: bool) -> str:
    header = batch.header
    front = f"offset: {batch.last_offset}" if header is None else _header_fields(header)
    codec = NAMES[batch.codec] if batch.codec < len(NAMES) else f"unknown({batch.codec})"
    return (
        f"{front} position: {batch.position} {_timestamp_type(batch)}: {batch.max_timestamp} "
        f"size: {batch.size} magic: {batch.magic} compresscodec: {codec} crc: {batch.crc} "
        f"isvalid: {_java(valid)}{' encrypted: true' if batch.encrypted else ''}"
    )


def _header_fields(header: BatchHeader) -> str:
    horizon = optional_long(header.delete_horizon)
    return (
        f"baseOffset: {header.base_offset} lastOffset: {header.last_offset} "
        f"count: {header.records_count} baseSequence: {header.base_sequence} "
        f"lastSequence: {header.last_sequence} producerId: {header.producer_id} "
        f"producerEpoch: {header.producer_epoch} partitionLeaderEpoch: {header.leader_epoch} "
        f"isTransactional: {_java(header.is_transactional)} "
        f"isControl: {_java(header.is_control)} deleteHorizonMs: {horizon}"
    )


def _metadata(batch: Batch, record: Record, message: legacy.Message | None) -> str:
    text = (
        f"offset: {record.offset} {_timestamp_type(batch)}: {record.timestamp} "
        f"keySize: {_size(record.key)} valueSize: {_size(record.value)}"
    )
    header = batch.header
    if header is None:
        assert message is not None
        return text
    sequence = NO_SEQUENCE
    if header.base_sequence >= 0:
        sequence = advance_sequence(header.base_sequence, record.offset - header.base_offset)
    names = ",".join(printable(name) for name, _ in record.headers)
    text = f"{text} sequence: {sequence} headerKeys: [{names}]"
    return f"{text} {_control(record)}" if header.is_control else text


def _control(record: Record) -> str:
    marker = parse_control_record(record.key, record.value)
    if marker is not None:
        return f"endTxnMarker: {marker.type.name} coordinatorEpoch: {marker.coordinator_epoch}"
    assert record.key is not None
    (kind,) = _CONTROL_TYPE.unpack_from(record.key)
    name = _CONTROL_NAMES[kind] if 0 <= kind < len(_CONTROL_NAMES) else "UNKNOWN"
    return f"controlType: {name}({kind})"


def _timestamp_type(batch: Batch) -> str:
    return "NoTimestampType" if batch.magic == 0 else _TIMESTAMP_TYPES[batch.timestamp_type]


def optional_long(value: int | None) -> str:
    """Format ``value`` like Java's ``OptionalLong``."""
    return "OptionalLong.empty" if value is None else f"OptionalLong[{value}]"


def _size(data: bytes | None) -> int:
    return -1 if data is None else len(data)


def _java(value: bool) -> str:
    return "true" if value else "false"
