"""Validation of batches that cannot be accepted by their header alone.

Kafka parses every record of every batch. That is too slow in Python, so a connection's batches are
accepted by header and checksum once it has shown that its client encodes them correctly.
``Connection.trusted_records`` is the largest record count that is accepted that way:

* 0 for a new connection, so its first batch is parsed.
* 1 after a correct batch of one record, which says nothing about offset and timestamp deltas.
* ``ANY_COUNT`` after a correct batch of several records.
* ``DISTRUSTED`` after any batch that was malformed or had to be corrected. Such a client may also
  write headers that are wrong but plausible, so all its later batches are parsed.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.produce.write import Write
from kavka.config.limits import RECORDS_PARSED_PER_TIME_SLICE_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.append_rules import ANY_COUNT
from kavka.protocol.records.compression import TooLargeToParse
from kavka.protocol.records.record_checks import RecordsRejected
from kavka.protocol.records.validate import ValidatedAppend, validate, validate_slow_path
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.broker.requests.conversions import Conversions

log = get_logger("kavka.produce")

DISTRUSTED: Final = -1

_MALFORMED: Final = (ErrorCode.INVALID_RECORD, ErrorCode.CORRUPT_MESSAGE)
_BYTES_PER_RECORD: Final = 128  # a record with many headers costs as much as several without


def validate_inline(connection: "Connection", write: Write, now_ms: int, version: int) -> int:
    """Validate one partition's records now, unless that is too expensive for the event loop.

    The outcome is stored in ``write``: ``batches`` if the records are valid, ``error`` if they are
    not, or ``needs_conversion`` if a thread must finish the job. Return the amount of work done, as
    a number of parsed records.
    """
    records, rules = write.records, write.partition.append_rules
    try:
        validated = validate_slow_path(records, rules, now_ms, version, connection.trusted_records)
    except KafkaError as error:
        _reject(connection, write, error)
        return len(records) // _BYTES_PER_RECORD
    if validated.needs_conversion:
        write.needs_conversion = True
        return 0
    _accept(connection, write, validated)
    return validated.parsed and max(validated.parsed, len(records) // _BYTES_PER_RECORD)


async def validate_rest(
    conversions: "Conversions",
    connection: "Connection",
    writes: Sequence[Write],
    now_ms: int,
    version: int,
) -> None:
    """Validate the writes that have not been accepted or rejected yet.

    Small writes are validated on the event loop, with pauses that let other requests run. Writes
    that are large or need conversion are validated in a thread.
    """
    work = 0
    for write in writes:
        if write.error is not None or write.batches is not None:
            continue
        # An earlier partition of this request may have earned the connection its trust.
        rules = write.partition.append_rules
        header = rules.try_fast_path(write.records, now_ms, version, connection.trusted_records)
        if header is not None:
            write.header = header
            continue
        if not write.needs_conversion:
            work += validate_inline(connection, write, now_ms, version)
        if write.needs_conversion:
            try:
                validated = await _convert(conversions, connection, write, now_ms, version)
            except KafkaError as error:
                _reject(connection, write, error)
            else:
                _accept(connection, write, validated)
        elif work >= RECORDS_PARSED_PER_TIME_SLICE_MAX:
            work = 0
            await asyncio.sleep(0)


async def _convert(
    conversions: "Conversions", connection: "Connection", write: Write, now_ms: int, version: int
) -> ValidatedAppend:
    from kavka.protocol.records.convert import convert_append  # keeps start-up fast

    arguments = (write.records, write.partition.append_rules, now_ms, version)
    try:
        return await conversions.run(partial(convert_append, *arguments))
    except TooLargeToParse:
        # A batch that would be accepted later must not fail for being a connection's first.
        if connection.trusted_records != DISTRUSTED:
            by_header = validate(*arguments)
            if not by_header.needs_conversion:
                return by_header
        raise


def _accept(connection: "Connection", write: Write, validated: ValidatedAppend) -> None:
    write.validated = validated.batches
    if validated.corrected:
        _distrust(connection, write, "wrong max timestamp or offset deltas")
    elif validated.parsed and connection.trusted_records not in (DISTRUSTED, ANY_COUNT):
        several = any(header.records_count > 1 for header, _ in validated.batches)
        connection.trusted_records = ANY_COUNT if several else 1


def _reject(connection: "Connection", write: Write, error: KafkaError) -> None:
    write.reject_records(error)
    if error.code in _MALFORMED and not isinstance(error, RecordsRejected):
        _distrust(connection, write, str(error))


def _distrust(connection: "Connection", write: Write, reason: str) -> None:
    if connection.trusted_records != DISTRUSTED:
        connection.trusted_records = DISTRUSTED
        log.info(
            "Client sent an incorrect batch; all later batches on this connection will be "
            "fully validated: %s topic=%s peer=%s client_id=%.100r",
            reason,
            write.topic,
            connection.peer,
            connection.client_id,
        )
