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

One pass checks the header, parses the records and, if they cannot be stored as they were sent, has
:mod:`kavka.protocol.records.convert` rebuild them. All of this is charged to the caller's budget,
except the header's checks and the *short scan* of a small uncompressed batch.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from kavka.config.limits import CONVERTED_RECORDS_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.append_rules import (
    ANY_COUNT,
    DISTRUSTED,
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
    read_header,
    set_log_append_time,
    set_max_timestamp,
)
from kavka.protocol.records.budget import BATCH_COST, RECORD_COST, UNLIMITED, Budget, OverBudget
from kavka.protocol.records.compression import ZSTD, TooLargeToParse, decompress
from kavka.protocol.records.crc import crc32c
from kavka.protocol.records.record import MIN_RECORD_SIZE
from kavka.protocol.records.record_checks import check_records, invalid, too_large, too_many_records

SHORT_SCAN_BYTES: Final = 32 * 1024
SHORT_SCAN_RECORDS: Final = 200  # about 0.2 ms of parsing

_FIRST_MAGIC_2_VERSION: Final = 3  # from this Produce version on: exactly one batch, in format 2
_NEWER_CODES: Final = (ErrorCode.INVALID_RECORD, ErrorCode.UNSUPPORTED_COMPRESSION_TYPE)

_Batch = tuple[BatchHeader, memoryview]


class ValidatedAppend:
    """Validated record batches in writable views, ready to be assigned offsets and a leader epoch.

    ``parsed`` counts the format 2 records that were parsed. ``corrected`` is set if a batch's
    records disagreed with its header.
    """

    __slots__ = ("batches", "corrected", "parsed")

    def __init__(self, batches: list[_Batch]) -> None:
        self.batches = batches
        self.parsed = 0
        self.corrected = False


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
    batches: Sequence[_Batch], rules: AppendRules, now_ms: int, trusted_records: int, budget: Budget
) -> ValidatedAppend:
    """Validate the records of batches whose headers are valid."""
    try:
        if len(batches) > 1:
            return _validate_together(batches, rules, now_ms, trusted_records, budget)
        return _validate_each(batches, rules, now_ms, trusted_records, budget)
    except TooLargeToParse:
        # A batch that would be accepted later must not fail for being a connection's first.
        if trusted_records != DISTRUSTED:
            # The batches before it may have been corrected in place.
            current = [(read_header(data), data) for _, data in batches]
            with suppress(OverBudget):
                return _validate_each(current, rules, now_ms, ANY_COUNT, Budget(0))
        raise


def _validate_together(
    batches: Sequence[_Batch], rules: AppendRules, now_ms: int, trusted_records: int, budget: Budget
) -> ValidatedAppend:
    """Validate one partition's several batches, which only Produce v0 to v2 allow.

    If one of them needs more than a short scan, none is trusted.
    """
    budget.require_unlimited()  # each is changed in place, so the work cannot be repeated
    with suppress(OverBudget):
        return _validate_each(batches, rules, now_ms, trusted_records, Budget(0))
    if sum(header.records_count for header, _ in batches) > CONVERTED_RECORDS_MAX:
        raise too_many_records()
    return _validate_each(batches, rules, now_ms, DISTRUSTED, budget)


def _validate_each(
    batches: Sequence[_Batch], rules: AppendRules, now_ms: int, trusted_records: int, budget: Budget
) -> ValidatedAppend:
    """Parse the batches that need it, and rebuild those that cannot be stored as they were sent.

    The limits on decompression and on a short scan apply to all batches together.
    """
    result = ValidatedAppend([])
    remaining = rules.decompressed_limit
    parsed_bytes = 0
    for header, data in batches:
        count = header.records_count
        must_parse = (
            count > trusted_records
            or rules.must_parse_records(header, now_ms)
            or has_unusual_compression(header.attributes, data)
        )
        if not must_parse:
            result.batches.append(
                _with_timestamp(header, data, header.max_timestamp, rules, now_ms)
            )
            continue

        result.parsed += count
        parsed_bytes += len(data)
        sent_codec = header.attributes & CODEC_MASK
        stored_codec = sent_codec if rules.codec is None else rules.codec
        is_small = result.parsed <= SHORT_SCAN_RECORDS and parsed_bytes <= SHORT_SCAN_BYTES
        is_short_scan = is_small and not sent_codec and not stored_codec
        if not is_short_scan:
            budget.spend(BATCH_COST + len(data) + count * RECORD_COST)
        if count > CONVERTED_RECORDS_MAX:
            raise too_many_records()

        body = data[HEADER_SIZE:]
        payload = decompress(sent_codec, body, remaining, 2, budget) if sent_codec else bytes(body)
        remaining = remaining - len(payload) if len(payload) < remaining else 0
        facts = check_records(
            payload, header, rules, now_ms, UNLIMITED if is_short_scan else budget
        )
        result.corrected |= facts.contradicts(header)

        if stored_codec != sent_codec or not facts.sequential:
            from kavka.protocol.records.convert import rebuild_batch  # keeps start-up fast

            header, data = rebuild_batch(header, payload, facts, stored_codec, rules, budget)
        result.batches.append(_with_timestamp(header, data, facts.max_timestamp, rules, now_ms))
    return result


def _with_timestamp(
    header: BatchHeader, data: memoryview, max_timestamp: int, rules: AppendRules, now_ms: int
) -> _Batch:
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


def _validate_entries(
    data: memoryview,
    rules: AppendRules,
    now_ms: int,
    produce_version: int,
    trusted_records: int,
    budget: Budget,
) -> ValidatedAppend:
    """Validate produced data that is not exactly one complete record batch.

    It may be a legacy message set, or truncated or invalid data.
    """
    budget.spend(BATCH_COST + len(data))
    entries = list(islice(iter_batches(data), CONVERTED_RECORDS_MAX + 1))
    if len(entries) > CONVERTED_RECORDS_MAX:
        raise too_many_records()
    if entries and entries[0][2] == 2:
        _check_zstd(read_header(data), produce_version)  # Kafka checks this first
    _check_version_rules(entries, produce_version)
    batches: list[_Batch] = []
    for pos, size, magic in entries:
        if magic == 2:
            view = data[pos : pos + size]
            header = read_header(view)
            _check_header(header, view, size, rules)
            batches.append((header, view))
    if len(batches) == len(entries):
        return _validate_records(batches, rules, now_ms, trusted_records, budget)
    from kavka.protocol.records.convert import up_convert  # keeps start-up fast

    return ValidatedAppend([up_convert(data, entries, rules, now_ms, budget)])


def validate(
    data: memoryview,
    rules: AppendRules,
    now_ms: int,
    produce_version: int,
    trusted_records: int = ANY_COUNT,
    budget: Budget = UNLIMITED,
) -> ValidatedAppend:
    """Validate the records that a Produce request carries for one partition.

    ``data`` must be writable, because a batch's timestamp and checksum are updated in place. Up to
    Produce v2, an empty message set is valid and yields no batch. If a batch has more than
    ``trusted_records`` records, the records are always parsed.

    Raises KafkaError CORRUPT_MESSAGE, INVALID_RECORD (CORRUPT_MESSAGE below Produce v3),
    MESSAGE_TOO_LARGE, INVALID_TIMESTAMP or UNSUPPORTED_COMPRESSION_TYPE. The error is a
    :class:`RecordsRejected` if individual records caused it. Raises OverBudget, with ``data``
    unchanged, if the work exceeds ``budget``.
    """
    try:
        size = len(data)
        if size >= HEADER_SIZE and data[MAGIC_OFFSET] == 2:
            header = read_header(data)
            if header.batch_length == size - LOG_OVERHEAD:
                _check_zstd(header, produce_version)
                _check_header(header, data, size, rules)
                return _validate_records(((header, data),), rules, now_ms, trusted_records, budget)
        return _validate_entries(data, rules, now_ms, produce_version, trusted_records, budget)
    except KafkaError as error:
        error.code = error_code_for_version(produce_version, error.code)
        raise
