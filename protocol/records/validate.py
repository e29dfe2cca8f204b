"""Validation of produced records before the leader appends them.

The rules are Kafka's (``ProduceRequest.validateRecords``, the structural checks of ``Log.append``,
and ``LogValidator``). Every record is parsed, because one that is malformed stops consumers.

One pass checks the header, parses the records and, if they cannot be stored as they were sent, has
:mod:`kavka.protocol.records.convert` rebuild them. All but the header's checks are charged to the
caller's budgets.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

from kavka.config.limits import CONVERTED_RECORDS_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.append_rules import FIRST_ZSTD_VERSION, AppendRules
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
from kavka.protocol.records.budget import BATCH_COST, SCANNED_BYTES_PER_COST, UNLIMITED, Budget
from kavka.protocol.records.compression import ZSTD, decompress
from kavka.protocol.records.crc import crc32c
from kavka.protocol.records.record import MIN_RECORD_SIZE
from kavka.protocol.records.record_checks import check_records, invalid, too_large, too_many_records
from kavka.protocol.records.walk import Payload
from kavka.protocol.records.walker import walker

_FIRST_MAGIC_2_VERSION: Final = 3  # from this Produce version on: exactly one batch, in format 2
_NEWER_CODES: Final = (ErrorCode.INVALID_RECORD, ErrorCode.UNSUPPORTED_COMPRESSION_TYPE)

_Batch = tuple[BatchHeader, memoryview]


class ValidatedAppend(NamedTuple):
    """Valid batches in writable views, ready to be assigned offsets and a leader epoch."""

    batches: list[_Batch]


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
    batches: Sequence[_Batch], rules: AppendRules, now_ms: int, budget: Budget, parsing: Budget
) -> ValidatedAppend:
    """Parse batches whose headers are valid, and rebuild those that cannot be stored as sent.

    Only Produce v0 to v2 allow several batches. The limits apply to all of them together.
    """
    if len(batches) > 1:
        budget.require_unlimited()  # each is changed in place, so the work cannot be repeated
        if sum(header.records_count for header, _ in batches) > CONVERTED_RECORDS_MAX:
            raise too_many_records()
    validated = []
    remaining = rules.decompressed_limit
    for header, data in batches:
        count = header.records_count
        sent_codec = header.attributes & CODEC_MASK
        stored_codec = sent_codec if rules.codec is None else rules.codec
        work = parsing if stored_codec == sent_codec else budget
        scan_cost = len(data) // SCANNED_BYTES_PER_COST + count * walker.form.record_cost
        work.spend(BATCH_COST + scan_cost)
        if count > CONVERTED_RECORDS_MAX:
            raise too_many_records()

        payload: Payload = data[HEADER_SIZE:]
        if sent_codec:
            payload = decompress(sent_codec, payload, remaining, 2, work)
        remaining = max(remaining - len(payload), 0)
        facts = check_records(payload, header, rules, now_ms, work)

        if stored_codec != sent_codec or not facts.sequential:
            from kavka.protocol.records.convert import rebuild_batch  # keeps start-up fast

            header, data = rebuild_batch(header, bytes(payload), facts, stored_codec, rules, budget)
        validated.append(_with_timestamp(header, data, facts.max_timestamp, rules, now_ms))
    return ValidatedAppend(validated)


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
    budget: Budget,
    parsing: Budget,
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
        return _validate_records(batches, rules, now_ms, budget, parsing)
    from kavka.protocol.records.convert import up_convert  # keeps start-up fast

    return ValidatedAppend([up_convert(data, entries, rules, now_ms, budget)])


def validate(
    data: memoryview,
    rules: AppendRules,
    now_ms: int,
    produce_version: int,
    budget: Budget = UNLIMITED,
    parsing: Budget | None = None,
) -> ValidatedAppend:
    """Validate the records that a Produce request carries for one partition.

    ``data`` must be writable, because a batch's timestamp and checksum are updated in place. Up to
    Produce v2, an empty message set is valid and yields no batch.

    ``budget`` is charged for all work. If there is a separate budget for ``parsing``, that pays for
    decompressing and parsing a batch that keeps its codec.

    Raises KafkaError CORRUPT_MESSAGE, INVALID_RECORD (CORRUPT_MESSAGE below Produce v3),
    MESSAGE_TOO_LARGE, INVALID_TIMESTAMP or UNSUPPORTED_COMPRESSION_TYPE. The error is a
    :class:`RecordsRejected` if individual records caused it. Raises OverBudget, with ``data``
    unchanged, if the work exceeds a budget.
    """
    parsing = parsing or budget
    try:
        size = len(data)
        if size >= HEADER_SIZE and data[MAGIC_OFFSET] == 2:
            header = read_header(data)
            if header.batch_length == size - LOG_OVERHEAD:
                _check_zstd(header, produce_version)
                _check_header(header, data, size, rules)
                return _validate_records(((header, data),), rules, now_ms, budget, parsing)
        return _validate_entries(data, rules, now_ms, produce_version, budget, parsing)
    except KafkaError as error:
        error.code = error_code_for_version(produce_version, error.code)
        raise
