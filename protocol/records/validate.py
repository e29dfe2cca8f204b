"""Validation of produced records before the leader appends them.

The rules are Kafka's (``ProduceRequest.validateRecords``, the structural checks of ``Log.append``,
and ``LogValidator``), but Kavka avoids reading the records where it can. In the common case, the
61-byte header and the checksum are enough. Individual records are parsed only in these cases:

* the header's timestamps are implausible, so the max timestamp has to be recomputed;
* the batch has more records than its connection is trusted with, or ``validate.all.batches`` is
  set;
* the codec's frame header is unusual, so only decompression can show that consumers can read it;
* the topic is compacted, so every record needs a key;
* ``message.timestamp.before.max.ms`` or ``message.timestamp.difference.max.ms`` is finite, or the
  header's max timestamp is too far in the future;
* the topic's ``compression.type`` differs from the batch's codec.

Small uncompressed batches are parsed inline. Batches that are larger or need decompression,
recompression or up-conversion from formats 0 and 1 are only marked with :attr:`needs_conversion`.
:func:`kavka.protocol.records.convert.convert_append` then processes them.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final

from kavka.config.limits import CONVERTED_RECORDS_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.append_rules import (
    ANY_COUNT,
    FIRST_ZSTD_VERSION,
    AppendRules,
    has_unusual_compression,
)
from kavka.protocol.records.batch import (
    CODEC_MASK,
    CONTROL_MASK,
    CRC_START,
    HEADER_SIZE,
    LOG_APPEND_TIME,
    LOG_OVERHEAD,
    MAGIC_OFFSET,
    NO_TIMESTAMP,
    TIMESTAMP_TYPE_MASK,
    BatchHeader,
    iter_batches,
    named_header,
    read_header,
    set_log_append_time,
    set_max_timestamp,
)
from kavka.protocol.records.compression import ZSTD, TooLargeToParse
from kavka.protocol.records.crc import crc32c
from kavka.protocol.records.record import MIN_RECORD_SIZE
from kavka.protocol.records.record_checks import RecordFacts, check_records, invalid

INLINE_WALK_BYTES: Final = 32 * 1024
INLINE_WALK_RECORDS: Final = 200  # about 0.2 ms of parsing; more is left to convert_append

_FIRST_MAGIC_2_VERSION: Final = 3  # from this Produce version on: exactly one batch, in format 2
_NEWER_CODES: Final = (ErrorCode.INVALID_RECORD, ErrorCode.UNSUPPORTED_COMPRESSION_TYPE)


class ValidatedAppend:
    """Validated record batches in writable views, ready to be assigned offsets and a leader epoch.

    ``log_append_time`` goes into the Produce response: it is the broker's time on LogAppendTime
    topics, and otherwise -1. If ``needs_conversion`` is set, ``batches`` is empty, and the caller
    must finish the validation with ``convert_append``. ``parsed`` counts the format 2 records that
    were parsed. ``corrected`` is set if a batch's records disagreed with its header.
    """

    __slots__ = ("batches", "corrected", "log_append_time", "needs_conversion", "parsed")

    def __init__(
        self,
        batches: list[tuple[BatchHeader, memoryview]],
        log_append_time: int = NO_TIMESTAMP,
        needs_conversion: bool = False,
    ) -> None:
        self.batches = batches
        self.log_append_time = log_append_time
        self.needs_conversion = needs_conversion
        self.parsed = 0
        self.corrected = False

    def note_parsed(self, header: BatchHeader, facts: RecordFacts) -> None:
        """Count a batch's records as ``parsed``; set ``corrected`` if they contradict
        ``header``.
        """
        self.parsed += header.records_count
        self.corrected |= facts.contradicts(header)


class NotAllowedInVersion(KafkaError):
    """The error for records that are not allowed in this version of the Produce request.

    The error does not depend on the topic's configuration.
    """


def error_code_for_version(produce_version: int, code: ErrorCode) -> ErrorCode:
    """Return the error code to send to a client that uses ``produce_version``.

    Clients below Produce v3 do not know some newer codes, and get CORRUPT_MESSAGE instead.
    """
    if produce_version < _FIRST_MAGIC_2_VERSION and code in _NEWER_CODES:
        return ErrorCode.CORRUPT_MESSAGE
    return code


def too_large(size: int, rules: AppendRules) -> KafkaError:
    return KafkaError(
        ErrorCode.MESSAGE_TOO_LARGE,
        f"the record batch size of {size} bytes exceeds the maximum configured value of "
        f"{rules.max_message_bytes} (max.message.bytes)",
    )


def too_many_records() -> KafkaError:
    return TooLargeToParse(
        ErrorCode.MESSAGE_TOO_LARGE,
        f"too many records for one partition: the broker parses at most {CONVERTED_RECORDS_MAX}",
    )


def _check_header(header: BatchHeader, data: memoryview, size: int, rules: AppendRules) -> None:
    """Run all checks of a produced batch that need only its header and checksum."""
    if header.base_offset != 0:
        raise invalid(
            f"the baseOffset of the record batch in the append should be 0, but it is "
            f"{header.base_offset}"
        )
    if size > rules.max_message_bytes:
        raise too_large(size, rules)
    if crc32c(data[CRC_START:size]) != header.crc:
        raise KafkaError(
            ErrorCode.CORRUPT_MESSAGE, f"the record batch is corrupt (stored crc = {header.crc})"
        )
    count = header.records_count
    if count <= 0 or count != header.last_offset_delta + 1:
        raise invalid(
            f"inconsistent batch: count of records {count}, last offset delta "
            f"{header.last_offset_delta}"
        )
    attributes = header.attributes
    if attributes & CONTROL_MASK:
        raise invalid("clients are not allowed to write control records")
    if header.producer_id >= 0 and header.base_sequence < 0:
        raise invalid(
            f"invalid sequence number {header.base_sequence} in record batch with producerId "
            f"{header.producer_id}"
        )
    codec = attributes & CODEC_MASK
    if codec > ZSTD:
        raise KafkaError(
            ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, f"unknown compression codec {codec}"
        )
    max_payload = rules.decompressed_limit if codec else size - HEADER_SIZE
    if count * MIN_RECORD_SIZE > max_payload:  # a false count would leave an offset gap in the log
        raise invalid(f"a record batch of {size} bytes cannot hold {count} records")
    if attributes & TIMESTAMP_TYPE_MASK and (
        rules.timestamp_type == LOG_APPEND_TIME or header.max_timestamp == NO_TIMESTAMP
    ):  # in the other cases Kafka resets the batch to CreateTime
        raise KafkaError(
            ErrorCode.INVALID_TIMESTAMP,
            "producers should not set the timestamp type to LogAppendTime",
        )


def _validate_records(
    checked: Sequence[tuple[BatchHeader, memoryview]],
    rules: AppendRules,
    now_ms: int,
    trusted_records: int,
) -> ValidatedAppend:
    """Validate the records of batches whose headers are valid.

    If the work would take too long on the event loop, return an empty result with
    ``needs_conversion`` set instead.
    """
    result = ValidatedAppend([], reported_time(rules, now_ms))
    size = 0
    for header, data in checked:
        max_timestamp, count = header.max_timestamp, header.records_count
        if (
            count > trusted_records
            or rules.must_parse_records(header, now_ms)
            or has_unusual_compression(header.attributes, data)
        ):
            size += len(data)
            if (
                header.attributes & CODEC_MASK
                or rules.codec
                or result.parsed + count > INLINE_WALK_RECORDS
                or size > INLINE_WALK_BYTES
            ):
                return ValidatedAppend([], needs_conversion=True)
            facts = check_records(bytes(data[HEADER_SIZE:]), header, rules, now_ms)
            if not facts.sequential:  # the batch must be rebuilt with offsets 0, 1, 2…
                return ValidatedAppend([], needs_conversion=True)
            result.note_parsed(header, facts)
            max_timestamp = facts.max_timestamp
        result.batches.append(finalize_timestamp(data, header, max_timestamp, rules, now_ms))
    return result


def finalize_timestamp(
    data: memoryview, header: BatchHeader, max_timestamp: int, rules: AppendRules, now_ms: int
) -> tuple[BatchHeader, memoryview]:
    """Set the batch's final timestamp type and max timestamp, updating the checksum if needed."""
    if rules.timestamp_type == LOG_APPEND_TIME:
        set_log_append_time(data, 0, len(data), now_ms)
    elif max_timestamp != header.max_timestamp or header.attributes & TIMESTAMP_TYPE_MASK:
        set_max_timestamp(data, 0, len(data), max_timestamp)
    else:
        return header, data
    return read_header(data), data


def _check_version_rules(entries: list[tuple[int, int, int]], produce_version: int) -> None:
    """Check that a Produce v3+ request has exactly one record batch, in format 2."""
    if produce_version < _FIRST_MAGIC_2_VERSION:
        return
    if not entries:
        rule = "must have at least one record batch"
    elif entries[0][2] != 2:
        rule = "are only allowed to contain record batches with magic version 2"
    elif len(entries) > 1:
        rule = "are only allowed to contain exactly one record batch"
    else:
        return
    raise NotAllowedInVersion(
        ErrorCode.INVALID_RECORD, f"produce requests with version {produce_version} {rule}"
    )


def _check_zstd(header: BatchHeader, produce_version: int) -> None:
    if (
        header.attributes & CODEC_MASK == ZSTD
        and _FIRST_MAGIC_2_VERSION <= produce_version < FIRST_ZSTD_VERSION
    ):
        raise NotAllowedInVersion(
            ErrorCode.UNSUPPORTED_COMPRESSION_TYPE,
            f"produce requests with version {produce_version} are not allowed to use ZStandard "
            "compression",
        )


def _validate_several(
    data: memoryview, rules: AppendRules, now_ms: int, produce_version: int, trusted_records: int
) -> ValidatedAppend:
    """Validate produced data that is not exactly one complete record batch.

    It may be a legacy message set, or truncated or invalid data.
    """
    entries = list(islice(iter_batches(data), CONVERTED_RECORDS_MAX + 1))
    if len(entries) > CONVERTED_RECORDS_MAX:
        raise too_many_records()
    if entries and entries[0][2] == 2:
        _check_zstd(read_header(data), produce_version)  # Kafka checks this first
    _check_version_rules(entries, produce_version)
    checked: list[tuple[BatchHeader, memoryview]] = []
    for pos, size, magic in entries:
        if magic == 2:
            view = data[pos : pos + size]
            header = read_header(view)
            _check_header(header, view, size, rules)
            checked.append((header, view))
    if len(checked) < len(entries):  # message sets are checked while they are converted
        return ValidatedAppend([], needs_conversion=True)
    return _validate_records(checked, rules, now_ms, trusted_records)


def reported_time(rules: AppendRules, now_ms: int) -> int:
    """Return the log append time to report in the response."""
    return now_ms if rules.timestamp_type == LOG_APPEND_TIME else NO_TIMESTAMP


def validate(
    data: memoryview, rules: AppendRules, now_ms: int, produce_version: int
) -> ValidatedAppend:
    """Validate the records that a Produce request carries for one partition.

    ``data`` must be writable, because on LogAppendTime topics the timestamp and checksum are
    updated in place. Up to Produce v2, an empty message set is valid and yields no batch.

    Raises KafkaError CORRUPT_MESSAGE, INVALID_RECORD (CORRUPT_MESSAGE below Produce v3),
    MESSAGE_TOO_LARGE, INVALID_TIMESTAMP or UNSUPPORTED_COMPRESSION_TYPE. The error is a
    :class:`RecordsRejected` if individual records caused it.
    """
    header = rules.try_fast_path(data, now_ms, produce_version)
    if header is not None:
        return ValidatedAppend([(named_header(header), data)])
    return validate_slow_path(data, rules, now_ms, produce_version)


def validate_slow_path(
    data: memoryview,
    rules: AppendRules,
    now_ms: int,
    produce_version: int,
    trusted_records: int = ANY_COUNT,
) -> ValidatedAppend:
    """Validate the records that a Produce request carries for one partition.

    This is :func:`validate` without its first step, which tries to accept the batch by its header
    and checksum alone. If a batch has more than ``trusted_records`` records, the records are always
    parsed.
    """
    try:
        if len(data) >= HEADER_SIZE and data[MAGIC_OFFSET] == 2:
            header = read_header(data)
            if header.batch_length == len(data) - LOG_OVERHEAD:
                _check_zstd(header, produce_version)
                _check_header(header, data, len(data), rules)
                return _validate_records(((header, data),), rules, now_ms, trusted_records)
        return _validate_several(data, rules, now_ms, produce_version, trusted_records)
    except KafkaError as error:
        error.code = error_code_for_version(produce_version, error.code)
        raise
