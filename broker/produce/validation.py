"""Validation of the batches that the fast path has not accepted, or has had no time for.

A request gets one slice of the event loop at once, and then the scheduler's turns. A batch that is
too much for a slice, or whose conversion exceeds the iteration's budget, goes to a thread.
"""

from collections.abc import Sequence
from functools import partial

from kavka.broker.produce.write import ProduceServices, Write
from kavka.broker.requests.conversions import share_trips
from kavka.protocol.errors import KafkaError
from kavka.protocol.records.append_rules import AppendRules
from kavka.protocol.records.batch import SYNC_MASK
from kavka.protocol.records.budget import SCANNED_BYTES_PER_COST, Budget, OverBudget, Slice
from kavka.protocol.records.validate import ValidatedAppend, validate
from kavka.runtime.time_slicing import SlicedWork
from kavka.runtime.tracebacks import without_frames


def validate_inline(
    broker: ProduceServices, writes: list[Write], now_ms: int, version: int, parsing: Slice
) -> list[Write]:
    """Validate writes until the slice ``parsing`` is over, and return the others.

    The outcome is stored in each write: ``batches`` if the records are valid, or else ``error``.
    If a thread must go on, the first returned write has ``needs_thread`` set.
    """
    return broker.conversions.with_budget(_validate_within, writes, now_ms, version, parsing)


def _validate_within(
    writes: list[Write], now_ms: int, version: int, parsing: Slice, budget: Budget
) -> list[Write]:
    for done, write in enumerate(writes):
        if parsing.is_over:
            return writes[done:]
        records, rules = write.records, write.partition.append_rules
        try:
            _store(write, validate(records, rules, now_ms, version, budget, parsing))
        except OverBudget:
            write.needs_thread = True
            return writes[done:]
        except KafkaError as error:
            _store(write, error)
            parsing.left -= len(records) // SCANNED_BYTES_PER_COST  # a bad header is not charged
    return []


async def validate_rest(
    broker: ProduceServices, writes: Sequence[Write], now_ms: int, version: int
) -> None:
    """Validate the writes that have not been accepted or rejected yet.

    This happens on the event loop, in turns with other requests, until a write needs a thread. All
    later writes share its trip.
    """
    rest = [write for write in writes if write.error is None and write.batches is None]
    while rest and not rest[0].needs_thread:
        rest = await broker.scheduler.complete(_next_slice(broker, rest, now_ms, version))
    if rest:
        await _validate_in_thread(broker, rest, now_ms, version)


def _next_slice(
    broker: ProduceServices, writes: list[Write], now_ms: int, version: int
) -> SlicedWork[list[Write]]:
    yield from ()  # a slice is a whole turn
    return validate_inline(broker, writes, now_ms, version, broker.conversions.new_slice())


async def _validate_in_thread(
    broker: ProduceServices, writes: Sequence[Write], now_ms: int, version: int
) -> None:
    def validate_next(write: Write, rules: AppendRules) -> ValidatedAppend | KafkaError:
        try:
            return validate(write.records, rules, now_ms, version)
        except KafkaError as error:
            return without_frames(error)  # they keep the decompressed records

    jobs = (partial(validate_next, write, write.partition.append_rules) for write in writes)
    outcomes = await share_trips(broker.conversions.run, jobs, broker.clock.monotonic)
    for write, outcome in zip(writes, outcomes, strict=True):
        _store(write, outcome)


def _suits_append_fast_path(write: Write, validated: ValidatedAppend) -> bool:
    """Return whether a write is one batch, valid where it was received, without the sync flag."""
    if not validated.batches:
        return False
    header, batch = validated.batches[0]
    return batch is write.records and not header.attributes & SYNC_MASK


def _store(write: Write, outcome: ValidatedAppend | KafkaError) -> None:
    """Accept or reject a write."""
    if not isinstance(outcome, ValidatedAppend):
        write.reject_records(outcome)
    elif _suits_append_fast_path(write, outcome):
        write.header, _ = outcome.batches[0]
    else:
        write.validated = outcome.batches
