"""The rules that keep a replica from missing tombstones and transaction markers (*deletions*).

* A broker sends its log's compaction bounds to a replica that is behind, with the records.
* That replica appends no gap that hides a deletion of its own records. Its log is replaced.
* Where the bounds are unknown, a gap counts as hiding one only after a long absence
  (``absence.py``). Otherwise the replica continues, as Kafka's would.
* Log cleaners keep deletions while a replica copies, so that a slow copy ends.
"""

from enum import Enum, auto
from typing import Final

from kavka.protocol.messages.k01_fetch import PartitionData
from kavka.protocol.records.replicated import iter_headers
from kavka.storage.log.compaction_bounds import Bounds
from kavka.storage.log.log import Log
from kavka.storage.log.txn_index import AbortedTxn

# The producer ids that carry the bounds. 0.7.0 knows only the first two.
_COMPLETE_FROM: Final = -1
_CLEAN_TO: Final = -2
_PURGED_TO: Final = -3


class Continuation(Enum):
    """The cases of appending another replica's records to a log. The first that fits decides."""

    EMPTY_LOG = auto()  # it has nothing to delete
    SAME_BOUNDS = auto()  # the source has not changed since this copy began
    GAP_AFTER_ABSENCE = auto()  # the source may have removed deletions there, and had time to
    PURGED_GAP = auto()  # the source is known to have removed deletions that far
    NO_SUSPECT_GAP = auto()  # nothing suggests that a deletion is missing

    @property
    def hides_deletion(self) -> bool:
        """Whether the records cannot continue the log, because they lack a deletion for it."""
        return self in (Continuation.GAP_AFTER_ABSENCE, Continuation.PURGED_GAP)


def encode_bounds(log: Log) -> list[AbortedTxn] | None:
    """Return a log's bounds as aborted transactions, which Kafka's replicas and ours ignore.

    Replicas fetch with the version of Kafka 2.3, which has no tagged fields.
    """
    if not log.may_be_compacted:
        return None
    bounds = log.bounds.value
    return [
        AbortedTxn(_COMPLETE_FROM, bounds.complete_from, 0, 0),
        AbortedTxn(_CLEAN_TO, bounds.clean_to, 0, 0),
        AbortedTxn(_PURGED_TO, bounds.purged_to, 0, 0),
    ]


def source_bounds(log: Log, data: PartitionData) -> Bounds:
    """Return the bounds of the replica that sent ``data``."""
    sent = {each.producer_id: each.first_offset for each in data.aborted_transactions or ()}
    if not sent and log.may_be_compacted:
        return Bounds(unknown_to=data.high_watermark)
    complete_from = sent.get(_COMPLETE_FROM, 0)
    purged_to = sent.get(_PURGED_TO, complete_from)
    unknown_to = complete_from if complete_from > purged_to else 0
    return Bounds(purged_to, sent.get(_CLEAN_TO, 0), unknown_to)


def continuation(
    log: Log, records: memoryview, source: Bounds, *, was_absent: bool
) -> Continuation:
    """Return the case that decides whether ``records`` can continue the log.

    A replica ``was_absent`` if it has been behind for longer than ``delete.retention.ms``. Gaps
    are then suspect up to ``complete_from``, which also covers the offsets with unknown bounds.
    """
    own = log.bounds.value
    if not log.size:
        return Continuation.EMPTY_LOG
    if source == own:
        return Continuation.SAME_BOUNDS
    if was_absent and _has_gap(log, records, own.clean_to, source.complete_from):
        return Continuation.GAP_AFTER_ABSENCE
    if not was_absent and _has_gap(log, records, own.clean_to, source.purged_to):
        return Continuation.PURGED_GAP
    return Continuation.NO_SUSPECT_GAP


def inherit_bounds(log: Log, records: memoryview, source: Bounds) -> None:
    """Store the bounds that the log will have with ``records``. Raises KafkaError."""
    own = log.bounds.value
    if source == own:
        return
    with log.health.during("store the compaction bounds of"):
        if log.size:
            has_gap = _has_gap(log, records, own.unknown_to, source.unknown_to)
            log.bounds.continue_copy(source, log.log_end_offset, has_unknown_gap=has_gap)
        else:
            # A new disk starts many copies at once. If this file is lost, its bounds are unknown.
            is_new = log.config.compact and not log.segments.last.exists
            log.bounds.begin_copy(source, sync=not is_new)


def _has_gap(log: Log, records: memoryview, first: int, end: int) -> bool:
    """Return whether the records that follow the log may lack one in ``[first, end)``."""
    offset = log.log_end_offset
    if max(first, offset) >= end:
        return False
    for _, header in iter_headers(records, offset):
        if offset >= end:
            break
        lacks_records = header.records_count < header.next_offset - offset
        if lacks_records and header.next_offset > first:
            return True
        offset = header.next_offset
    return False


def missing_markers(log: Log, records: memoryview, data: PartitionData) -> frozenset[int]:
    """Return the transactions that the leader has ended, but that would stay open in a follower.

    Each is named by its first offset. The result is empty unless the follower catches up with
    ``records``. Call this before appending them, because the follower then joins the ISR.

    The bounds cannot show this: a commit marker goes once later records supersede those before it.
    """
    compacted_to = max(log.bounds.value)
    ended_before = min(data.last_stable_offset, compacted_to)
    # A transaction that began before the log start holds the last stable offset there.
    if max(log.last_stable_offset, data.log_start_offset) >= ended_before:
        return frozenset()
    unended = {
        producer_id: first_offset
        for first_offset, producer_id in log.producers.open_transactions()
        if first_offset < ended_before
    }
    end = log.log_end_offset
    for _, header in iter_headers(records, end):
        end = header.next_offset
        if header.is_control and header.records_count:
            unended.pop(header.producer_id, None)
    has_caught_up = end >= data.high_watermark
    return frozenset(unended.values()) if has_caught_up else frozenset()
