"""Log loading, and log recovery after an unclean shutdown. Kafka's ``LogLoader``.

After a clean shutdown, only the batches after each segment's last index entry are scanned. After a
crash, everything past the newest checkpoint (``checkpoint.py``) is verified. Without one, recovery
starts with the segment that contains the recovery point.

Recovery first marks what is unreadable, and ``losses.py`` then decides whether the log ends there.
Trailing zeros are preallocated space and are truncated silently. The recovered log is then flushed,
which moves the recovery point to the log end offset.
"""

import errno
import random
from typing import Final, NamedTuple

from kavka.config.topic import TopicConfig
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock
from kavka.runtime.clock_jumps import expiry_time_ms
from kavka.runtime.loggers import get_logger
from kavka.storage.checkpoints import LEADER_EPOCHS
from kavka.storage.encryption.keys import NO_KEYS, Keyring
from kavka.storage.fs import FileSystem
from kavka.storage.log.bulk_flush import flush_all
from kavka.storage.log.checkpoint import Checkpoint
from kavka.storage.log.damage import DAMAGE_FILE, damage_in, save_damage
from kavka.storage.log.log import Log
from kavka.storage.log.losses import (
    Evidence,
    apply_start_offset,
    cut_tear,
    note_lost_head,
    note_lost_tail,
    read_lost_head,
)
from kavka.storage.log.repair import MAX_OFFSET, LogRepair
from kavka.storage.log.replay import rebuild_producers
from kavka.storage.log.segment import Segment
from kavka.storage.log.segments import Segments
from kavka.storage.log.topic_id import (
    PARTITION_METADATA,
    ZERO_TOPIC_ID,
    read_topic_id,
    write_topic_id,
)
from kavka.storage.names import LOG_SUFFIX
from kavka.storage.open_files import OpenFiles
from kavka.storage.producers.manager import ProducerStateManager

log = get_logger("kavka.storage.log.recovery")

_NO_EVIDENCE: Final = Evidence()


class RecoveryStats(NamedTuple):
    """Statistics of the recovery of one or more logs."""

    segments: int = 0
    bytes: int = 0  # in batches past the recovery point
    cut_bytes: int = 0  # truncated, not counting preallocated space


class LoadedLog(NamedTuple):
    """A loaded log and its recovery statistics."""

    log: Log
    recovery: RecoveryStats


def load_log(
    topic_partition: TopicPartition,
    directory: str,
    config: TopicConfig,
    *,
    fs: FileSystem,
    clock: Clock,
    rng: random.Random,
    open_files: OpenFiles,
    producer_expiration_ms: int,
    log_start_offset: int = 0,
    recovery_point: int = 0,
    clean: bool = True,
    topic_id: bytes = ZERO_TOPIC_ID,
    keys: Keyring = NO_KEYS,
    flush: bool = True,
    evidence: Evidence = _NO_EVIDENCE,
) -> LoadedLog:
    """Load the log in ``directory``, creating the directory and an empty log if necessary.

    ``log_start_offset`` and ``recovery_point`` come from the checkpoint files. ``clean`` is true if
    the clean shutdown marker was found. ``topic_id`` is assigned to a log that has none. If
    ``flush`` is false, the caller must pass the log to ``flush_all`` before using it. *Blocks.*
    Raises OSError.
    """
    producers = ProducerStateManager(
        fs,
        directory,
        str(topic_partition),
        expiration_ms=producer_expiration_ms,
    )
    if clean and evidence.lost_writes:
        evidence = evidence._replace(lost_writes=False)
    repair = LogRepair(
        topic_partition,
        directory,
        config,
        fs,
        clock,
        open_files,
        producers,
        keys,
        recovery_point,
        evidence,
    )
    swaps = repair.clear_leftovers()
    first_epoch = repair.epochs.earliest
    confirmed_start = MAX_OFFSET if first_epoch is None else first_epoch.start_offset
    segments = repair.load_segments()
    first_unverified = MAX_OFFSET
    # If a segment starts exactly at the recovery point, the previous one is recovered too. Its
    # records are durable, but the trimming of its file and its indexes may not be.
    last_flushed = max(recovery_point - 1, 0)
    if len(segments) and not clean:
        first_unverified = segments.floor(last_flushed).base_offset
    if swaps:
        segments = repair.complete_swaps(segments, swaps)
    newest_checkpoint = repair.checkpoints.newest
    checkpoint = repair.find_checkpoint(segments)
    if not clean and repair.recovery_point > recovery_point:
        recovery_point, last_flushed = repair.recovery_point, repair.recovery_point - 1
        first_unverified = segments.floor(last_flushed).base_offset
    repair.check_flushed(segments, first_unverified)
    if len(segments) and not clean:
        repair.recover_from(segments, segments.floor(last_flushed), checkpoint)
    restarted = False
    end_offset = _find_end(segments.last) if len(segments) else log_start_offset
    if not len(segments):
        first = Segment(
            fs,
            directory,
            end_offset,
            open_files,
            created_ms=repair.now_ms,
            index_bytes=config.segment_index_bytes,
            keys=keys,
        )
        first.begin()
        if end_offset > 0:
            first.create()  # only its name records the new start offset
            restarted = True
        segments.add(first)
    start_offset = max(
        min(log_start_offset, confirmed_start, end_offset), segments.first.base_offset
    )
    repair.complete_epochs(segments, min(start_offset, confirmed_start), end_offset)
    for segment in segments:
        segment.last_batch = None
    repair.checkpoints.truncate_to(end_offset)
    _load_producers(repair, segments, start_offset, end_offset, clean, checkpoint)
    producers.snapshots.listed = None
    found_id = ZERO_TOPIC_ID
    if PARTITION_METADATA in repair.names:
        found_id = read_topic_id(fs, directory)
    if found_id == ZERO_TOPIC_ID and topic_id != ZERO_TOPIC_ID:
        found_id = topic_id
        if segments.first.exists:
            write_topic_id(fs, directory, topic_id)
    result = Log(
        topic_partition,
        directory,
        config,
        fs=fs,
        clock=clock,
        rng=rng,
        open_files=open_files,
        segments=segments,
        leader_epochs=repair.epochs,
        producers=producers,
        checkpoints=repair.checkpoints,
        log_start_offset=start_offset,
        log_end_offset=end_offset,
        recovery_point=end_offset if clean else min(max(recovery_point, start_offset), end_offset),
        topic_id=found_id,
        new_names=not clean or not any(name.endswith(LOG_SUFFIX) for name in repair.names),
        keys=keys,
    )
    result.deleted_before = min(start_offset, max(confirmed_start, 0))
    try:
        cut_bytes = cut_tear(result, recovery_point, evidence)
        restarted |= apply_start_offset(result, log_start_offset, confirmed_start, evidence)
    except KafkaError as error:
        cause = error.__cause__
        raise (cause if isinstance(cause, OSError) else OSError(errno.EIO, str(error))) from None
    if clean or repair.orphans:  # after a crash, the leader epochs may not know of retention yet
        note_lost_head(result)
    read_lost_head(result, repair.names)
    note_lost_tail(result, recovery_point, evidence, repair.names)
    segments.watch(result.found_damage)
    for segment, found in damage_in(segments, result.log_end_offset):
        result.found_damage(segment.path, found)
    if DAMAGE_FILE in repair.names:
        save_damage(fs, directory, segments)
    repair.remove_witnesses(segments)
    recovered = repair.recovery.recovered
    result.checkpoints.estimate_backlog(segments.last, result.log_end_offset)
    if not clean or restarted or recovered or result.checkpoints.newest != newest_checkpoint:
        # The recovered data may exist only in the page cache, so flush it before advancing the
        # recovery point. Flush an empty log too: a truncation just before the crash may have
        # removed segments, and a power loss could restore them in place of new ones.
        result.unsynced.mark_changed(min(recovered, default=end_offset))
        if flush and (errors := flush_all([result])):
            raise errors[result]
    for segment in segments:
        segment.release()
    return LoadedLog(
        result,
        RecoveryStats(len(recovered), repair.recovery.bytes, cut_bytes),
    )


def _find_end(last: Segment) -> int:
    """Return the log end offset. Damage at the end counts as one offset, to be truncated."""
    return max([last.read_end(), *(each.base_offset + 1 for each in last.damage)])


def _load_producers(
    repair: LogRepair,
    segments: Segments,
    start_offset: int,
    end_offset: int,
    clean: bool,
    checkpoint: Checkpoint | None,
) -> None:
    producers = repair.producers
    if not repair.recovery.recovered and not producers.snapshots.offsets():
        if start_offset == end_offset or not segments.size:
            producers.end_offset = end_offset
            return
        if clean and LEADER_EPOCHS not in repair.names:
            # The log was written by a version without snapshots, or copied without them. A log that
            # has leader epochs had snapshots too and lost them in a power loss, so it is replayed.
            producers.write_empty_snapshot(end_offset)
    if rebuild_producers(producers, segments, start_offset, end_offset, repair.clock, checkpoint):
        producers.take_snapshot()
    elif clean:
        producers.remove_expired(expiry_time_ms(repair.clock))
