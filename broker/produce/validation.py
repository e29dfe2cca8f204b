"""Validation of batches that cannot be accepted by their header alone.

Kafka parses every record of every batch. That is too slow in Python, so a connection's batches are
accepted by header and checksum once it has shown that its client encodes them correctly.
``Connection.trusted_records`` is the largest record count that is accepted that way:

* 0 for a new connection, so its first batch is parsed.
* 1 after a correct batch of one record, which says nothing about offset and timestamp deltas.
* ``ANY_COUNT`` after a correct batch of several records.
* ``DISTRUSTED`` after any batch that was malformed or had to be corrected. Such a client may also
  write headers that are wrong but plausible, so all its later batches are parsed.

The batches of a request are validated in order, so the outcome does not depend on which of them
were left to a thread.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.broker.produce.write import ProduceServices, Write
from kavka.broker.requests.conversions import share_trips
from kavka.config.limits import RECORDS_PARSED_PER_TIME_SLICE_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.append_rules import ANY_COUNT, DISTRUSTED, AppendRules
from kavka.protocol.records.batch import SYNC_MASK
from kavka.protocol.records.budget import RECORD_COST, Budget, OverBudget
from kavka.protocol.records.record_checks import RecordsRejected
from kavka.protocol.records.validate import ValidatedAppend, validate
from kavka.runtime.loggers import get_logger
from kavka.runtime.tracebacks import without_frames

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection

log = get_logger("kavka.produce")

_MALFORMED: Final = (ErrorCode.INVALID_RECORD, ErrorCode.CORRUPT_MESSAGE)


def validate_inline(
    broker: ProduceServices,
    connection: "Connection",
    writes: list[Write],
    now_ms: int,
    version: int,
) -> list[Write]:
    """Validate as many writes as the event loop can afford now, and return the others.

    The outcome is stored in each write: ``batches`` if the records are valid, or else ``error``.
    If a thread must go on, the first returned write has ``needs_thread`` set.
    """
    return broker.conversions.with_budget(_validate_within, connection, writes, now_ms, version)


def _validate_within(
    connection: "Connection", writes: list[Write], now_ms: int, version: int, budget: Budget
) -> list[Write]:
    work = 0  # in records
    for done, write in enumerate(writes):
        if work >= RECORDS_PARSED_PER_TIME_SLICE_MAX:
            return writes[done:]
        records, rules = write.records, write.partition.append_rules
        trusted = connection.trusted_records
        write.header = rules.try_fast_path(records, now_ms, version, trusted)
        if write.header is not None:
            continue
        # A record with many headers costs as much as several without.
        work_by_size = len(records) // RECORD_COST
        try:
            validated = validate(records, rules, now_ms, version, trusted, budget)
        except OverBudget:
            write.needs_thread = True
            return writes[done:]
        except KafkaError as error:
            _store(connection, write, error)
            work += work_by_size
        else:
            _store(connection, write, validated)
            if validated.parsed:
                work += max(validated.parsed, work_by_size)
    return []


async def validate_rest(
    broker: ProduceServices,
    connection: "Connection",
    writes: Sequence[Write],
    now_ms: int,
    version: int,
) -> None:
    """Validate the writes that have not been accepted or rejected yet.

    This happens on the event loop, with pauses that let other requests run, until a write needs a
    thread. All later writes share its trip.
    """
    rest = [write for write in writes if write.error is None and write.batches is None]
    while rest:
        if rest[0].needs_thread:
            await _validate_in_thread(broker, connection, rest, now_ms, version)
            return
        if rest := validate_inline(broker, connection, rest, now_ms, version):
            await asyncio.sleep(0)


async def _validate_in_thread(
    broker: ProduceServices,
    connection: "Connection",
    writes: Sequence[Write],
    now_ms: int,
    version: int,
) -> None:
    trusted = connection.trusted_records  # the thread's copy

    def validate_next(write: Write, rules: AppendRules) -> ValidatedAppend | KafkaError:
        nonlocal trusted
        try:
            validated = validate(write.records, rules, now_ms, version, trusted)
        except KafkaError as error:
            trusted = _trust_after(trusted, error)
            return without_frames(error)  # they keep the decompressed records
        trusted = _trust_after(trusted, validated)
        return validated

    jobs = (partial(validate_next, write, write.partition.append_rules) for write in writes)
    outcomes = await share_trips(broker.conversions.run, jobs, broker.clock.monotonic)
    for write, outcome in zip(writes, outcomes, strict=True):
        _store(connection, write, outcome)


def _trust_after(trusted: int, outcome: ValidatedAppend | KafkaError) -> int:
    """Return a connection's ``trusted_records`` after a write with this outcome."""
    if not isinstance(outcome, ValidatedAppend):
        is_malformed = outcome.code in _MALFORMED and not isinstance(outcome, RecordsRejected)
        return DISTRUSTED if is_malformed else trusted
    if outcome.corrected:
        return DISTRUSTED
    if trusted in (ANY_COUNT, DISTRUSTED) or not outcome.parsed:
        return trusted
    several = any(header.records_count > 1 for header, _ in outcome.batches)
    return ANY_COUNT if several else 1


def _suits_append_fast_path(write: Write, validated: ValidatedAppend) -> bool:
    """Return whether a write is one batch, valid where it was received, without the sync flag."""
    if not validated.batches:
        return False
    header, batch = validated.batches[0]
    return batch is write.records and not header.attributes & SYNC_MASK


def _store(connection: "Connection", write: Write, outcome: ValidatedAppend | KafkaError) -> None:
    """Accept or reject a write, and update the trust in its connection."""
    if not isinstance(outcome, ValidatedAppend):
        write.reject_records(outcome)
    elif _suits_append_fast_path(write, outcome):
        write.header, _ = outcome.batches[0]
    else:
        write.validated = outcome.batches
    before = connection.trusted_records
    connection.trusted_records = _trust_after(before, outcome)
    if connection.trusted_records == DISTRUSTED and before != DISTRUSTED:
        log.info(
            "Client sent an incorrect batch; all later batches on this connection will be "
            "fully validated: %s topic=%s peer=%s client_id=%.100r",
            str(write.error or "wrong max timestamp or offset deltas"),
            write.topic,
            connection.peer,
            connection.client_id,
        )
