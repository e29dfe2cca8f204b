"""What a leader checks of a client's record data before it appends it.

The rules are Kafka's (``ProduceRequest.validateRecords``, the structural part of ``Log.append``
and ``LogValidator``), the work is not: for the ordinary request, one record batch on a topic that
neither compacts nor recompresses nor bounds timestamps downwards, everything is decided by the
61 bytes of header and one checksum. Records are looked at only where a rule needs them:

* a header with implausible timestamps, whose maximum is then recomputed,
* a batch of more records than its connection is trusted with, and ``validate.all.batches``,
* compacted topics (every record needs a key),
* finite ``message.timestamp.before.max.ms`` or ``…difference.max.ms``, or a header whose largest
  timestamp lies beyond the bound on the future,
* a forced ``compression.type`` other than the batch's.

Small uncompressed batches are walked at once; what needs decompression, recompression, a longer
walk or conversion from message formats 0 and 1 is only marked (:attr:`needs_conversion`), for
:func:`kavka.protocol.records.convert.convert_append` to do off the event loop.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final

from kavka.config.limits import CONVERTED_RECORDS_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.append_rules import ANY_COUNT, FIRST_ZSTD_VERSION, AppendRules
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
from kavka.protocol.records.compression import ZSTD, TooLargeToParse
from kavka.protocol.records.crc import crc32c
from kavka.protocol.records.record import MIN_RECORD_SIZE
from kavka.protocol.records.record_checks import RecordFacts, check_records, invalid

INLINE_WALK_BYTES: Final = 32 * 1024
INLINE_WALK_RECORDS: Final = 200  # some 0.2 ms of walking; what takes longer leaves the event loop

_FIRST_MAGIC_2_VERSION: Final = 3  # of Produce: exactly one record batch, of format 2
_NEWER_CODES: Final = (ErrorCode.INVALID_RECORD, ErrorCode.UNSUPPORTED_COMPRESSION_TYPE)


class ValidatedAppend:
    """Record batches that keep the rules, in writable views, ready for offset and epoch.

    ``log_append_time`` is what the response reports: the broker's time on LogAppendTime topics,
    else -1. With ``needs_conversion`` the list is empty and the work is not done yet.
    ``parsed`` counts the records of format 2 that were parsed; ``corrected`` says that they
    contradicted their header.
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
        """Record the result of parsing the batch that arrived with ``header``."""
        self.parsed += header.records_count
        self.corrected |= facts.contradict(header)


class NotAllowedInVersion(KafkaError):
    """Record data that the request's version may not carry, whatever the topic."""


def code_for(produce_version: int, code: ErrorCode) -> ErrorCode:
    """Return the code for clients of this version: before Produce 3 they know no newer one."""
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
        f"more than {CONVERTED_RECORDS_MAX} records of one partition would have to be looked at",
    )


def _check_header(header: BatchHeader, data: memoryview, size: int, rules: AppendRules) -> None:
    """All checks of a client's record batch that need its header and checksum only."""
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
    room = rules.decompressed_limit if codec else size - HEADER_SIZE
    if count * MIN_RECORD_SIZE > room:  # an offset gap nobody could ever read over
        raise invalid(f"a record batch of {size} bytes cannot hold {count} records")
    if attributes & TIMESTAMP_TYPE_MASK and (
        rules.timestamp_type == LOG_APPEND_TIME or header.max_timestamp == NO_TIMESTAMP
    ):  # otherwise Kafka turns the batch into one of CreateTime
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
    """Finish batches whose headers passed, or mark them for work off the event loop."""
    result = ValidatedAppend([], reported_time(rules, now_ms))
    size = 0
    for header, data in checked:
        max_timestamp, count = header.max_timestamp, header.records_count
        if count > trusted_records or rules.must_look_at_records(header, now_ms):
            size += len(data)
            if (
                header.attributes & CODEC_MASK
                or rules.codec
                or result.parsed + count > INLINE_WALK_RECORDS
                or size > INLINE_WALK_BYTES
            ):
                return ValidatedAppend([], needs_conversion=True)
            facts = check_records(bytes(data[HEADER_SIZE:]), header, rules, now_ms)
            if not facts.sequential:  # to be rebuilt with offsets 0, 1, 2…
                return ValidatedAppend([], needs_conversion=True)
            result.note_parsed(header, facts)
            max_timestamp = facts.max_timestamp
        result.batches.append(settle_timestamp(data, header, max_timestamp, rules, now_ms))
    return result


def settle_timestamp(
    data: memoryview, header: BatchHeader, max_timestamp: int, rules: AppendRules, now_ms: int
) -> tuple[BatchHeader, memoryview]:
    """Write the timestamp type and maximum the log shall keep, and the checksum if one changed."""
    if rules.timestamp_type == LOG_APPEND_TIME:
        set_log_append_time(data, 0, len(data), now_ms)
    elif max_timestamp != header.max_timestamp or header.attributes & TIMESTAMP_TYPE_MASK:
        set_max_timestamp(data, 0, len(data), max_timestamp)
    else:
        return header, data
    return read_header(data), data


def _check_version_rules(entries: list[tuple[int, int, int]], produce_version: int) -> None:
    """What Produce 3 and later may carry: exactly one record batch, of format 2."""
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
    """Validate anything but exactly one whole record batch: old clients, cut tails, nonsense."""
    entries = list(islice(iter_batches(data), CONVERTED_RECORDS_MAX + 1))
    if len(entries) > CONVERTED_RECORDS_MAX:
        raise too_many_records()
    if entries and entries[0][2] == 2:
        _check_zstd(read_header(data), produce_version)  # Kafka's order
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
    """Return the log append time of the response."""
    return now_ms if rules.timestamp_type == LOG_APPEND_TIME else NO_TIMESTAMP


def validate(
    data: memoryview, rules: AppendRules, now_ms: int, produce_version: int
) -> ValidatedAppend:
    """Check the records a client sent for one partition by Produce of ``produce_version``.

    ``data`` must be writable: on LogAppendTime topics timestamp and checksum are patched in
    place. An empty set from Produce ≤ 2 is legal and gives no batch. Raises KafkaError
    CORRUPT_MESSAGE, INVALID_RECORD (from Produce 3 on; before, it is CORRUPT_MESSAGE),
    MESSAGE_TOO_LARGE, INVALID_TIMESTAMP or UNSUPPORTED_COMPRESSION_TYPE; as
    :class:`RecordsRejected` where single records are to blame.
    """
    ordinary = rules.ordinary(data, now_ms, produce_version)
    if ordinary is not None:
        return ValidatedAppend([(ordinary, data)])
    return validate_closely(data, rules, now_ms, produce_version)


def validate_closely(
    data: memoryview,
    rules: AppendRules,
    now_ms: int,
    produce_version: int,
    trusted_records: int = ANY_COUNT,
) -> ValidatedAppend:
    """Do :func:`validate` without its shortcut; parse batches of over ``trusted_records``."""
    try:
        if len(data) >= HEADER_SIZE and data[MAGIC_OFFSET] == 2:
            header = read_header(data)
            if header.batch_length == len(data) - LOG_OVERHEAD:
                _check_zstd(header, produce_version)
                _check_header(header, data, len(data), rules)
                return _validate_records(((header, data),), rules, now_ms, trusted_records)
        return _validate_several(data, rules, now_ms, produce_version, trusted_records)
    except KafkaError as error:
        error.code = code_for(produce_version, error.code)
        raise
