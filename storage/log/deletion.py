"""Deletion of a log's oldest segments, for retention or to free disk space.

``retention.py`` decides which segments have expired.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import groupby, islice
from typing import Final

from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import NO_TIMESTAMP
from kavka.runtime.loggers import get_logger
from kavka.runtime.time_slicing import SlicedWork
from kavka.storage.log.damage import save_damage
from kavka.storage.log.files import SegmentDeletion
from kavka.storage.log.log import Log
from kavka.storage.log.replay import forget_deleted_transactions
from kavka.storage.log.retention import LogBounds, RetentionRules, committed, deletable
from kavka.storage.log.segment import MAX_RELATIVE_OFFSET, Segment

logger = get_logger("kavka.storage.log.log")

SEGMENTS_AT_ONCE: Final = 4  # per event loop iteration; renaming their files takes 1 to 3 ms
_BATCHES_AT_ONCE: Final = 128
_WORTH_ROLLING_BYTES: Final = 1024 * 1024
_SNAPSHOTS_AT_ONCE: Final = 32  # one deletion removes the snapshots of at most this many segments
_SNAPSHOT_RENAMES_MAX: Final = 64  # per event loop iteration


def old_segments(log: Log, now_ms: int, at_most: int | None = None) -> list[str]:
    """Return the reason for deleting each expired segment, oldest segment first.

    The length of the list is the number of expired segments. Raises KAFKA_STORAGE_ERROR.
    """
    log.health.require_online()
    config = log.config
    rules = RetentionRules(
        "delete" in config.cleanup_policy, config.retention_ms, config.retention_bytes
    )
    with log.health.during("read"):
        return deletable(log.segments, rules, _bounds(log), now_ms, at_most, _unindexed_timestamp)


def _unindexed_timestamp(segment: Segment) -> int:
    """Return the newest batch timestamp that is missing from a segment's time index, or -1.

    The time index omits any batch whose header has a max timestamp of -1. For such a batch, this
    function uses the header's first timestamp instead. Sarama before 1.45.1 sends such batches, and
    earlier Kavka releases stored them unchanged. Only the segment's last batches are examined.
    Damaged batches count as being as new as their file.
    """
    newest = segment.mtime_ms if segment.damage else NO_TIMESTAMP
    with suppress(KafkaError):  # a damaged segment must still expire
        for batch in segment.batches_from(segment.base_offset + MAX_RELATIVE_OFFSET):
            header = batch.header
            if header and header.max_timestamp < 0 and header.delete_horizon is None:
                newest = max(newest, header.first_timestamp)
    return newest


def confirm_ages(log: Log, reasons: list[str]) -> SlicedWork[None]:
    """Compare the time index of each segment that is about to expire by age with its batches.

    Only the batches from the index's last entry can be newer than that entry, usually a few.
    ``reasons`` is the result of :func:`old_segments`. Raises KAFKA_STORAGE_ERROR.
    """
    for segment, reason in [*zip(log.segments, reasons, strict=False)]:
        offset = segment.max_timestamp_offset if reason.startswith("retention.ms") else None
        while offset is not None and segment is log.segments.floor(segment.base_offset):
            log.health.require_online()
            with log.health.during("read"):
                offset = _confirm_age(segment, offset)
            if offset is not None:
                yield


def _confirm_age(segment: Segment, offset: int) -> int | None:
    """Check some batches from ``offset``; return where to continue, or None at the end."""
    with suppress(KafkaError):  # a damaged segment must still expire
        position = segment.find_position(offset)
        batches = [*islice(segment.batches(position, skip_damage=True), _BATCHES_AT_ONCE)]
        for batch in batches:
            segment.raise_max_timestamp(batch.max_timestamp, batch.last_offset)
        if len(batches) == _BATCHES_AT_ONCE:
            return max(batches[-1].last_offset, offset) + 1
    return None


def roll_if_mostly_deleted(log: Log) -> None:
    """Roll the active segment if at least half of its records are below the log start offset.

    Only a rolled segment can be deleted, so a purge would otherwise free up to ``segment.bytes``
    too little. A small segment that still has records stays: rolling it would free next to nothing.
    Raises KAFKA_STORAGE_ERROR.
    """
    active = log.segments.last
    deleted = log.deleted_before - active.base_offset
    kept = log.log_end_offset - log.deleted_before
    if deleted > 0 and deleted >= kept and (kept == 0 or active.size >= _WORTH_ROLLING_BYTES):
        log.roll()


def prepare_deletion(log: Log, count: int) -> bool:
    """Prepare to delete the ``count`` oldest segments; return whether to flush the log first.

    Rolls a new segment if all segments are to be deleted. Raises KAFKA_STORAGE_ERROR.

    The result is True if the directory entry of the first remaining segment is not durable yet.
    That entry must be synced before the deletion, or a power loss could leave no segment and the
    log would restart at offset 0. If the caller does not flush, the deletion syncs the directory
    itself, which blocks.
    """
    if count == len(log.segments):
        log.roll()
    return log.unsynced.may_lose_name(log.segments[count])


def delete_old_segments(log: Log, now_ms: int, at_most: int | None = None) -> list[SegmentDeletion]:
    """Remove the expired segments from the log and rename their files to ``.deleted``.

    Renaming is slow, so callers on the event loop limit the number of segments with ``at_most``.
    Each returned object unlinks one segment's renamed files: the caller must run the object in a
    thread once its ``delay_ms`` has passed. Raises KAFKA_STORAGE_ERROR.
    """
    reasons = old_segments(log, now_ms, at_most)
    return _delete(log, reasons) if reasons else []


def delete_oldest(log: Log, count: int, reason: str) -> list[SegmentDeletion]:
    """Remove up to ``count`` of the oldest segments, regardless of retention.

    Records at or past the high watermark are never deleted. If all segments are deleted, a new one
    is rolled first. The caller runs the returned deletions as for :func:`delete_old_segments`.
    Raises KAFKA_STORAGE_ERROR.
    """
    log.health.require_online()
    count = min(count, committed(log.segments, _bounds(log)))
    return _delete(log, [reason] * count) if count else []


def _bounds(log: Log) -> LogBounds:
    return LogBounds(log.deleted_before, log.high_watermark, log.log_end_offset)


def _delete(log: Log, reasons: Sequence[str]) -> list[SegmentDeletion]:
    unsynced_names = prepare_deletion(log, len(reasons))
    deletions: list[SegmentDeletion] = []
    had_damage = any(each.damage for each in log.segments[: len(reasons)])
    with log.health.during("delete a segment of"):
        log.unsynced.complete_segments(log.segments[len(reasons)].base_offset)
        if unsynced_names:
            log.fs.sync_dir(log.directory)
        for reason in reasons:
            gone = log.files.remove_first(reason)
            deletions.append(gone)
            logger.info(
                "Segment deleted partition=%s base_offset=%d next_offset=%d bytes=%d %s",
                log.topic_partition,
                gone.base_offset,
                gone.next_offset,
                gone.size,
                reason,
            )
    log.start_at_first_segment()
    if had_damage:
        forget_deleted_damage(log)
    reach = log.segments[min(_SNAPSHOTS_AT_ONCE, len(log.segments) - 1)].base_offset
    deletions[-1].add(set_old_snapshots_aside(log, reach))
    if log.on_flush_due is not None:  # the leader epochs must show that this was no loss
        log.on_flush_due(log)
    return deletions


def forget_deleted_damage(log: Log) -> None:
    """Drop the effects of damage whose segments are gone, because no repair will undo them."""
    save_damage(log.fs, log.directory, log.segments)
    forget_deleted_transactions(log.producers, log.segments)
    log.raise_start(log.log_start_offset)  # wakes the fetches that wait for the last stable offset


def set_old_snapshots_aside(log: Log, below: int | None = None) -> list[str]:
    """Rename the producer snapshots that are no longer needed to ``.deleted``.

    A snapshot is no longer needed if neither log recovery nor truncation can use it. If ``below``
    is given, only snapshots below that offset are renamed. A large backlog takes several calls.
    Returns the new paths, which the caller must unlink in a thread, because unlinking a file can
    block until its pending writes have reached the disk. Raises KAFKA_STORAGE_ERROR.
    """
    log.health.require_online()  # a deleted log's directory may belong to a new log by now
    snapshots = log.producers.snapshots
    with log.health.during("delete a snapshot of"):
        obsolete = _obsolete_snapshots(log, snapshots.offsets())
        due = [offset for offset in obsolete if below is None or offset < below]
        return [snapshots.set_aside(offset) for offset in due[:_SNAPSHOT_RENAMES_MAX]]


def _obsolete_snapshots(log: Log, offsets: list[int]) -> list[int]:
    """Return the snapshots among the ascending ``offsets`` that the log can do without."""
    segments = log.segments
    needed_from = min(
        segments.before(segments.last).base_offset,
        segments.floor(max(log.recovery_point, log.log_start_offset)).base_offset,
    )
    obsolete = [offset for offset in offsets if offset < needed_from]
    # A merged segment spans the snapshots of all its sources. Recovery starts from the snapshot at
    # its base. The last snapshot serves a truncation across the next roll, and stands in for that
    # roll's snapshot if a power loss has left it empty.
    in_rolled = (offset for offset in offsets if needed_from <= offset < segments.last.base_offset)
    for segment, group in groupby(in_rolled, segments.floor):
        inside = [offset for offset in group if offset > segment.base_offset]
        obsolete += inside[:-1]
    return obsolete
