"""The rules that keep a replica from missing tombstones and transaction markers (*deletions*).

* A broker sends its log's compaction bounds to a replica that is behind, with the records.
* That replica appends no gap that may hide a deletion of its own records. Its log is replaced.
* Log cleaners keep deletions while a replica copies, so that a slow copy ends.

Only the last rule depends on time, and it only saves work.
"""

from typing import Final

from kavka.protocol.messages.k01_fetch import PartitionData
from kavka.protocol.records.batch import iter_batches, read_header
from kavka.storage.log.compaction_bounds import Bounds
from kavka.storage.log.log import Log
from kavka.storage.log.txn_index import AbortedTxn

_NO_PRODUCERS: Final = (-1, -2)


def encode_bounds(log: Log) -> list[AbortedTxn] | None:
    """Return a log's bounds as aborted transactions, which Kafka's replicas and ours ignore.

    Replicas fetch with the version of Kafka 2.3, which has no tagged fields.
    """
    bounds = log.bounds.value
    if not (log.config.compact or any(bounds)):
        return None
    return [AbortedTxn(*each, 0, 0) for each in zip(_NO_PRODUCERS, bounds, strict=True)]


def source_bounds(log: Log, data: PartitionData) -> Bounds:
    """Return the bounds of the replica that sent ``data``, or the worst ones if it sent none."""
    sent = {each.producer_id: each.first_offset for each in data.aborted_transactions or ()}
    unknown = data.high_watermark if log.config.compact else 0
    return Bounds(*(sent.get(each, unknown) for each in _NO_PRODUCERS))


def admit(log: Log, records: memoryview, source: Bounds) -> bool:
    """Return whether ``records`` may continue the log, and if so store the resulting bounds.

    Raises KafkaError.
    """
    end, bounds = log.log_end_offset, log.bounds.value
    if not log.size or source == bounds:  # a copy begins, or its source has not changed
        bounds = source
    elif _has_gap(records, end, max(end, bounds.clean_to), source.purged_to):
        return False
    elif bounds.clean_to > end:  # an unfinished copy, whose source may have changed
        clean_to = min(bounds.clean_to, max(end, source.clean_to))
        bounds = Bounds(min(max(bounds.purged_to, source.purged_to), clean_to), clean_to)
    if bounds != log.bounds.value:
        before, log.bounds.value = log.bounds.value, bounds
        try:  # A new disk starts many copies at once. Without the file, loading assumes the worst.
            log.bounds.save(sync=log.segments.last.exists or not log.config.compact)
        except OSError as error:
            log.bounds.value = before
            raise log.health.handle_error(error, "store the compaction bounds of") from error
    return True


def _has_gap(records: memoryview, offset: int, first: int, end: int) -> bool:
    """Return whether the records, fetched from ``offset``, may lack one in ``[first, end)``."""
    for at, _, magic in iter_batches(records) if first < end else ():
        if magic != 2 or offset >= end:
            break
        header = read_header(records, at)
        if header.next_offset > first and header.records_count < header.next_offset - offset:
            return True
        offset = header.next_offset
    return False


def lacks_marker(log: Log, data: PartitionData) -> bool:
    """Return whether a follower has caught up, but has a transaction open that its leader ended.

    The bounds cannot show this: a commit marker goes once later records supersede those before it.
    """
    is_decided = log.last_stable_offset < min(data.last_stable_offset, log.bounds.value.clean_to)
    return is_decided and log.high_watermark >= data.high_watermark
