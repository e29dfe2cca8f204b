"""Log truncation: a follower removes the records that its leader does not have.

These functions destroy records. Unless the leader has deleted those records on purpose, followers
go through ``maintenance/truncated.py``, which sets them aside first.
"""

from collections import deque
from contextlib import suppress
from typing import Final

from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import BatchHeader
from kavka.runtime.time_slicing import SlicedWork
from kavka.storage.log.damage import save_damage
from kavka.storage.log.files import SegmentDeletion
from kavka.storage.log.log import Log
from kavka.storage.log.replay import EndMarker, marker_of, rebuild_producers
from kavka.storage.log.walk import walk
from kavka.storage.producers.entry import ProducerEntry
from kavka.storage.producers.snapshots import CorruptSnapshot, decode_snapshot, encode_snapshot
from kavka.storage.producers.state import ProducerState

_REPLAYED_AT_ONCE: Final = 2_000
"""The number of batches between the truncation point and the producer snapshot taken before it.

``prepare_truncation`` writes the snapshot. The truncation loads it and replays these batches. A
snapshot exactly at the truncation point would not be enough, because a snapshot holds only each
producer's last batch. The broker needs each producer's last five batches to recognize retries as
duplicates.
"""


def prepare_truncation(log: Log, offset: int) -> SlicedWork[None]:
    """Write a producer snapshot shortly before ``offset``, so that :func:`truncate` is quick.

    Without this snapshot, the truncation would replay every batch since the previous checkpoint at
    once. This function is a generator that does a little work each time it is resumed. If the log
    is truncated in the meantime, the caller must not resume the generator.
    """
    if log.log_start_offset + _REPLAYED_AT_ONCE < offset < log.log_end_offset:
        with suppress(KafkaError):  # the truncation hits the same error, or needs no snapshot
            yield from _write_snapshot(log, offset)


def _write_snapshot(log: Log, offset: int) -> SlicedWork[None]:
    log.health.require_online()
    log_start = log.log_start_offset
    producers = log.producers
    with log.health.during("read a snapshot of"):
        start, entries = _snapshot_before(log, offset)
        checkpoint = log.checkpoints.find(log.segments, offset)
    state = ProducerState(producers.name, expiration_ms=producers.expiration_ms)
    if checkpoint is not None and checkpoint.offset >= start:
        start = checkpoint.offset
        state.restore_saved(start, checkpoint.producers)
    else:
        state.restore(entries, start)
    last: deque[tuple[BatchHeader, EndMarker | None]] = deque()
    for segment, batches in walk(log, start, offset):
        with log.health.during("read"):
            if named := [each for each in batches if each.header and each.header.producer_id != -1]:
                reader = segment.reader(named[-1].position + named[-1].size)
                if any(reader.flaw(each, each.base_offset, each.leader_epoch) for each in named):
                    return  # the truncation's own replay marks the damage
            last += [(each.header, marker_of(segment, each)) for each in batches if each.header]
        while len(last) > _REPLAYED_AT_ONCE:
            header, marker = last.popleft()
            if header.has_producer_id:
                state.update(header, header.base_offset, header.max_timestamp, marker)
            state.end_offset = header.next_offset
        state.on_high_watermark(state.end_offset)  # otherwise completed transactions pile up
        yield
        if log.log_start_offset != log_start:  # the scan may now skip batches
            return
    if state.end_offset > start:
        log.health.require_online()
        with log.health.during("write a snapshot of"):
            producers.snapshots.write(state.end_offset, encode_snapshot(state.entries()))


def _snapshot_before(log: Log, offset: int) -> tuple[int, list[ProducerEntry]]:
    """Return the offset and producers of the newest snapshot that is not past ``offset``."""
    snapshots = log.producers.snapshots
    for found in reversed(snapshots.offsets()):
        if log.log_start_offset <= found <= offset:
            with suppress(CorruptSnapshot):
                return found, decode_snapshot(log.fs.read_bytes(snapshots.path(found)))
    return log.log_start_offset, []


def truncate(log: Log, offset: int) -> bool:
    """Remove the batches at and past ``offset``; return whether there were any.

    If ``offset`` is inside a batch, the whole batch is removed, and the batch's base offset becomes
    the log end offset. (Kafka uses ``offset`` as the log end offset instead, and so cannot append
    that batch again.) *Blocks.* Raises KAFKA_STORAGE_ERROR.
    """
    log.health.require_online()
    if offset >= log.log_end_offset:
        return False
    if log.segments.first.base_offset > offset:
        truncate_fully(log, offset)
        return True
    now_ms = log.clock.wall_ms()
    with log.health.during("truncate"):
        if log.swap is not None:
            log.swap.on_truncate(offset)
        deletions = log.files.set_aside_from(offset + 1)
    # A failure from here on leaves the log inconsistent, so any error takes it offline.
    with log.health.during("truncate", fatal=True):
        log.checkpoints.truncate_to(offset)
        offset = log.files.truncate_to(offset, now_ms)
        log.end_at(offset)
        log.checkpoints.truncate_to(offset)  # which damage may have lowered
        start = log.checkpoints.find(log.segments, offset)
        rebuild_producers(
            log.producers, log.segments, log.log_start_offset, offset, log.clock, start
        )
        log.checkpoints.estimate_backlog(log.segments.last, offset)
        _notify_owner(log, deletions)
    return True


def truncate_fully(log: Log, offset: int) -> None:
    """Remove all records and restart the log at ``offset``. Kafka's ``truncateFullyAndStartAt``.

    *Blocks.* Raises KAFKA_STORAGE_ERROR.
    """
    log.health.require_online()
    with log.health.during("truncate"):
        if log.swap is not None:
            log.swap.withdraw()
        deletions = log.files.set_aside_from(0)
    with log.health.during("truncate", fatal=True):
        log.files.truncate_fully(offset)
        log.checkpoints.truncate_to(0)
        log.producers.reset(offset)
        log.leader_epochs.clear()
        log.log_start_offset = log.deleted_before = log.recovery_point = offset
        log.end_at(offset)
        _notify_owner(log, deletions)


def _notify_owner(log: Log, deletions: list[SegmentDeletion]) -> None:
    """Tell the log manager about a truncation.

    The log manager runs ``deletions`` in a thread and checkpoints the new log end offset. If the
    log has no manager, the files are deleted right here.
    """
    save_damage(log.fs, log.directory, log.segments)
    if log.on_truncated is not None:
        log.on_truncated(log, deletions)
    else:
        for deletion in deletions:
            deletion.run(log.fs)
