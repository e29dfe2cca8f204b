"""The rules for a lost *head*: offsets before a log's first segment that no deletion explains.

* It is *damage* if the log is compacted, and a file shows that the segments vanished. An empty
  segment then stands in for them, until a repair or salvage fills it.
* Otherwise it is *accepted*. The log starts later, but ``deleted_before`` does not move, so other
  replicas keep their records and are elected first.

The leader epochs can explain a head, but never prove its loss: after a crash, and for good under
older releases, they may have missed a deletion by retention.
"""

import os
from contextlib import suppress

from kavka.config.topic import TopicConfig
from kavka.runtime.loggers import get_logger
from kavka.storage.fs import is_transient
from kavka.storage.loading.partition_files import PartitionFiles
from kavka.storage.loading.witnesses import Witnesses
from kavka.storage.log.damage import DAMAGE_FILE, write_damage
from kavka.storage.log.deletion import forget_deleted_damage
from kavka.storage.log.files import SegmentDeletion
from kavka.storage.log.log import Log
from kavka.storage.log.segment_reader import MISSING_FILE
from kavka.storage.log.segments import Segments
from kavka.storage.log.truncation import truncate_fully
from kavka.storage.names import ABSENT_SUFFIX, segment_file

logger = get_logger("kavka.storage.log.recovery")

# -- loading ----------------------------------------------------------------------------------


def unexplained_head(witnesses: Witnesses, segments: Segments, deleted_before: int) -> range:
    """Return the lost head of a stored log, unless it was accepted. Raises OSError."""
    if not segments.size:  # it may have been restarted at a later offset just before a crash
        return range(0)
    first = segments.first.base_offset
    if witnesses.marker(first, ABSENT_SUFFIX) is not None:
        return range(0)
    return range(deleted_before, first)


def damaged_head(head: range, witnesses: Witnesses, config: TopicConfig) -> range:
    """Return the part of a lost head that is damage."""
    if not witnesses.evidence.is_compacted:
        return range(0)
    noted = witnesses.first_segment
    remains = [each for each in (*witnesses.orphans, *witnesses.known) if each < head.stop]
    if noted is not None and (remains or "delete" not in config.cleanup_policy):
        start = noted
    else:
        start = min(remains, default=head.stop)
    return range(max(start, head.start), head.stop)


def add_stand_in(
    files: PartitionFiles, witnesses: Witnesses, segments: Segments, offset: int
) -> Segments:
    """Return the segments with an empty one at ``offset``, which is damaged. Raises OSError."""
    witnesses.known.setdefault(offset, -1)
    stand_in = files.new_segment(offset)
    try:
        write_damage(files.fs, files.directory, witnesses.known, sync=True)
        stand_in.create()
        stand_in.release()
        files.fs.set_mtime(stand_in.path, segments.first.mtime_ms)  # for retention
    except OSError as error:
        if not is_transient(error):
            raise
        return segments
    files.names.add(DAMAGE_FILE)
    return Segments([files.segment(offset), *segments])


def settle_head(log: Log, witnesses: Witnesses) -> None:
    """Accept the head that a loaded log still lacks, and write its notes. Raises OSError."""
    first = log.segments.first.base_offset
    bound = witnesses.marker(first, ABSENT_SUFFIX)
    if bound is None and max(log.deleted_before, witnesses.evidence.log_start_offset) < first:
        _accept(log)
        may_have_expired = not (witnesses.evidence.is_clean and log.size)
        if witnesses.orphans or not may_have_expired:
            _report(log)
    elif bound is not None and log.deleted_before == first:
        log.limit_deleted_before(bound)
    log.files.update_notes()


# -- a running broker -------------------------------------------------------------------------


def accepted_head(log: Log) -> range:
    """Return the oldest offsets that a log lacks without being damaged."""
    return range(log.deleted_before, log.segments.first.base_offset)


def stand_in_offsets(log: Log) -> range:
    """Return the offsets of a lost head that loading has marked as damage."""
    first = log.segments.first
    if first.size or not first.damage or first.next_base is None:
        return range(0)
    return range(log.log_start_offset, first.next_base)


def forget_missing_head(log: Log) -> list[SegmentDeletion]:
    """Drop the oldest segments if their files were deleted by hand. Raises KAFKA_STORAGE_ERROR.

    A compacted log keeps them as damage, because they may hold the only value of a key.
    """
    if log.config.compact:
        return []
    with log.health.during("delete a segment of"):
        present = (each for each in log.segments if log.fs.exists(each.path))
        deletions = _drop_before(log, next(present, log.segments.last).base_offset)
    if deletions:
        _report(log)
    return deletions


def give_up_head(log: Log, offset: int) -> list[SegmentDeletion]:
    """Accept a damaged head up to ``offset``. No record is removed. Raises KAFKA_STORAGE_ERROR."""
    offset = min(offset, stand_in_offsets(log).stop)
    log.advance_high_watermark(offset)  # its checkpoint may be lost
    with log.health.during("delete a segment of"):
        deletions = _drop_before(log, offset)
    log.raise_start(offset)
    return deletions


def _drop_before(log: Log, offset: int) -> list[SegmentDeletion]:
    """Remove the committed segments below ``offset``, whose records are gone. Raises OSError."""
    deletions: list[SegmentDeletion] = []
    while (following := log.segments.first.next_base) is not None:
        if log.swap is not None or following > min(offset, log.high_watermark):
            break
        deletions.append(log.files.remove_first(MISSING_FILE))
        log.raise_start(following)
    if deletions:
        _accept(log)
        forget_deleted_damage(log)
    return deletions


def _report(log: Log) -> None:
    logger.warning(
        "The segments before this file are missing; other replicas keep theirs partition=%s "
        "file=%s first_offset=%d last_offset=%d",
        log.topic_partition,
        log.segments.first.path,
        log.deleted_before,
        log.segments.first.base_offset - 1,
    )


# -- copies -----------------------------------------------------------------------------------


def restart_after_lost_head(log: Log, offset: int, deleted_before: int) -> None:
    """Empty a follower's log, and start it at an offset that its leader has merely inferred.

    Raises KafkaError.
    """
    with log.health.during("truncate"):
        _write_marker(log, offset, deleted_before)
    truncate_fully(log, offset)
    log.limit_deleted_before(deleted_before)


def inherit_head(copy: Log, original: Log) -> None:
    """Make a copy's files confirm exactly the deletions of its original. Raises OSError."""
    epochs = copy.leader_epochs
    epochs.merge(original.leader_epochs)
    epochs.truncate_from_start(original.deleted_before)
    first = copy.segments.first.base_offset
    if original.deleted_before < first:
        _write_marker(copy, first, original.deleted_before)
        if epochs.earliest and epochs.earliest.start_offset > original.deleted_before:
            epochs.truncate_from_start(first)


# -- the marker of an accepted head -----------------------------------------------------------


def _accept(log: Log) -> None:
    first = log.segments.first.base_offset
    with suppress(OSError):  # the disk may be full, and the next start tries again
        _write_marker(log, first, first)  # the leader epochs hold ``deleted_before``


def _write_marker(log: Log, first: int, bound: int) -> None:
    """Accept the head before ``first``, with an upper ``bound`` for ``deleted_before``."""
    path = os.path.join(log.directory, segment_file(first, ABSENT_SUFFIX))
    log.fs.atomic_write(path, b"%d" % bound)
