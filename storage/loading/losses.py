"""The handling of a torn tail, of missing newest records, and of a wrong start offset."""

import os
from collections.abc import Collection

from kavka.runtime.loggers import get_logger
from kavka.storage.checkpoints import LOG_START_OFFSETS
from kavka.storage.fs import is_transient
from kavka.storage.integrity.survey import Damage
from kavka.storage.integrity.verdict import Evidence, Verdict
from kavka.storage.loading.witnesses import Witnesses
from kavka.storage.log.damage import DAMAGE_FILE, LostTail, damage_in, placeholder
from kavka.storage.log.log import Log
from kavka.storage.log.replay import skip_in_replay
from kavka.storage.log.segment import MAX_RELATIVE_OFFSET
from kavka.storage.log.truncated_files import Tail, ranges_from, write_tail
from kavka.storage.log.truncation import truncate, truncate_fully
from kavka.storage.names import parse_segment_file

logger = get_logger("kavka.storage.log.recovery")


def cut_tear(log: Log, witnesses: Witnesses, *, is_only_copy: bool) -> int:
    """Set aside and truncate the log's torn end, if any; return its bytes. Raises OSError."""
    # A replica fetches the records again, so only the only copy needs an operator.
    committed_to = witnesses.evidence.high_watermark if is_only_copy else 0
    for segment, found in [*damage_in(log.segments, log.log_end_offset)]:
        # The log cannot continue after damage at its end, because its offsets are unknown.
        is_last = segment is log.segments.last and found.position + found.size == segment.size
        outcome = witnesses.judge(log.segments, segment, found, was_longer=True).verdict
        if is_last or outcome is Verdict.TORN_TAIL:
            size = _set_aside(log, found.base_offset, committed_to)
            if size is None:
                continue
            later = len(log.segments.reaching(segment.base_offset)) - 1
            had_intact = size > found.size
            truncate(log, found.base_offset)
            if size:
                log.lost_tail = LostTail(log.log_end_offset, had_intact=had_intact)
            logger.warning(
                "Log recovery truncated a corrupt segment: %s partition=%s file=%s position=%d "
                "offset=%d bytes=%d later_segments_set_aside=%d",
                witnesses.explain(segment, found),
                log.topic_partition,
                segment.path,
                found.position,
                found.base_offset,
                size,
                later,
            )
            return size
    return 0


def _set_aside(log: Log, offset: int, committed_to: int = 0) -> int | None:
    """Copy the log from ``offset``; return the bytes, or None if intact batches found no room."""
    ranges = ranges_from(log, offset)
    size = sum(each.size for each in ranges)
    intact = [each.base_offset for each in ranges if not each.is_damaged]
    is_committed = bool(intact) and intact[0] < committed_to
    tail = Tail(log.clock.wall_ms(), is_committed, offset, log.log_end_offset - 1, size)
    while log.fs.exists(path := os.path.join(log.directory, tail.name)):
        tail = tail._replace(time_ms=tail.time_ms + 1)
    try:
        if ranges:
            write_tail(log.fs, path, ranges, lambda: False, kept_free=0)  # the cut frees as much
    except OSError as error:
        if not is_transient(error):
            raise
        if intact:
            return None
    return size


def apply_start_offset(log: Log, confirmed: int, evidence: Evidence) -> bool:
    """Apply the checkpointed start offset; return whether the log was emptied.

    ``confirmed`` is the start offset according to the leader epochs. The records between the two
    are hidden, but not deleted. Raises OSError and KafkaError.
    """
    checkpointed = evidence.log_start_offset
    end = log.log_end_offset
    if checkpointed <= log.log_start_offset:
        return False
    is_emptied = checkpointed > end and (evidence.lost_writes or checkpointed == confirmed)
    is_emptied = is_emptied and _set_aside(log, log.deleted_before) is not None
    if is_emptied:
        outcome = "the log restarts there"
        truncate_fully(log, checkpointed)
    elif checkpointed > end:
        outcome = "it was ignored"
    else:
        outcome = "the records below it are hidden but kept"
        log.advance_high_watermark(checkpointed)
        log.raise_start(checkpointed)
    logger.warning(
        "The log did not confirm its start offset, so %s partition=%s file=%s offset=%d "
        "log_end_offset=%d",
        outcome,
        log.topic_partition,
        os.path.join(os.path.dirname(log.directory), LOG_START_OFFSETS),
        checkpointed,
        end,
    )
    return is_emptied


def note_lost_tail(log: Log, evidence: Evidence, names: Collection[str]) -> None:
    """Set ``lost_tail`` if the log ends before records that no crash can have taken.

    ``names`` are the files that its directory had.
    """
    known_end = evidence.known_end
    if known_end > log.log_end_offset:
        named = max((found[0] for found in map(parse_segment_file, names) if found), default=0)
        is_torn = log.lost_tail is not None and DAMAGE_FILE not in names  # see cut_tear
        is_certain = min(named, evidence.recovery_point) > log.log_end_offset and not is_torn
        log.lost_tail = LostTail(known_end, is_certain=is_certain, may_be_new=not names)
        logger.error(
            "The log ended before its checkpoint, so its newest records are missing partition=%s "
            "file=%s first_offset=%d last_offset=%d",
            log.topic_partition,
            log.segments.last.path,
            log.log_end_offset,
            known_end - 1,
        )


def end_after_lost_tail(log: Log) -> int:
    """Return the log end offset that :func:`skip_lost_tail` leaves."""
    lost = log.lost_tail
    if lost is None or lost.may_be_new:
        return log.log_end_offset
    return max(lost.end_offset, log.log_end_offset)


def skip_lost_tail(log: Log) -> None:
    """Continue the only copy of a log after its lost tail, so that no offset is assigned twice.

    *Blocks.* Raises KAFKA_STORAGE_ERROR.
    """
    lost, first = log.lost_tail, log.log_end_offset
    if lost is None or end_after_lost_tail(log) == first:
        return
    last = lost.end_offset - 1
    if not log.size:  # all segments were deleted by hand
        truncate_fully(log, lost.end_offset)
    elif lost.is_certain or any(log.producers.open_transactions()):
        before = log.segments.last
        log.skip_to(lost.end_offset)
        found = Damage(before.size, 0, first, last, "the end of the log was missing")
        skip_in_replay(log.producers, before, found)
    else:  # a wrong checkpoint or a torn batch alone must not stop consumers
        first = max(first, last - MAX_RELATIVE_OFFSET)
        batch = placeholder(first, last, log.leader_epochs.latest_epoch, log.clock.wall_ms())
        log.append_as_follower(memoryview(batch))
