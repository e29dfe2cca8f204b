"""Retention enforcement: deletion of expired segments without blocking the event loop.

:mod:`kavka.storage.log.retention` decides which segments have expired.
"""

import asyncio
from collections.abc import Callable
from typing import Final, Protocol
from weakref import WeakKeyDictionary

from kavka.protocol.errors import KafkaError
from kavka.runtime.clock import Clock
from kavka.runtime.clock_jumps import expiry_time_ms, jump_ms
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import report
from kavka.storage.log.deletion import (
    SEGMENTS_AT_ONCE,
    confirm_ages,
    delete_old_segments,
    old_segments,
    prepare_deletion,
    roll_if_mostly_deleted,
)
from kavka.storage.log.files import SegmentDeletion
from kavka.storage.log.log import Log

log = get_logger("kavka.storage.upkeep.expiry")

# After a jump of the clock: when each segment, by base offset and size, was first seen.
_first_seen: Final[WeakKeyDictionary[Log, dict[tuple[int, int], float]]] = WeakKeyDictionary()


class RetentionLogManager(Protocol):
    """The part of the log manager that retention uses."""

    async def flush(self, of: Log) -> None:
        """Flush a log in a thread. If the flush fails, the log may be offline afterwards."""

    def remove_segments(self, deletions: list[SegmentDeletion]) -> None:
        """Delete the files of removed segments in a thread, after file.delete.delay.ms."""


async def expire(
    owner: RetentionLogManager,
    each: Log,
    clock: Clock,
    may_continue: Callable[[Log], bool],
    *,
    only_purged: bool = False,
) -> None:
    """Delete a log's expired segments, a few at a time, while ``may_continue`` returns true.

    Records that are appended during the call are left to the next retention check, because the call
    might otherwise never finish on a busy log. Errors are logged, and the next retention check
    tries again. With ``only_purged``, only segments below the log start offset are deleted.
    """
    now_ms, end = expiry_time_ms(clock), each.log_end_offset

    async def due() -> int:
        """Count the segments to delete next, and set the time by which they have expired."""
        nonlocal now_ms
        at_most = SEGMENTS_AT_ONCE
        if only_purged:
            following = each.segments[1 : 1 + at_most]
            at_most = sum(segment.base_offset <= each.deleted_before for segment in following)
        if outlived := min(at_most, _outlived(each, clock)):
            now_ms, at_most = clock.wall_ms(), outlived
        else:
            now_ms = min(now_ms, expiry_time_ms(clock))
        reasons = old_segments(each, now_ms, at_most)
        for _ in confirm_ages(each, reasons):  # the deletion then uses the confirmed timestamps
            await asyncio.sleep(0)
        return min(len(reasons), len(each.segments)) if may_continue(each) else 0

    try:
        if may_continue(each):
            roll_if_mostly_deleted(each)
        while may_continue(each) and (count := await due()):
            if prepare_deletion(each, count):
                await owner.flush(each)
                if each in _first_seen and may_continue(each):
                    count = min(count, await due())  # other segments may be the oldest by now
            gone = delete_old_segments(each, now_ms, count) if may_continue(each) else []
            if not gone:
                return
            owner.remove_segments(gone)
            await asyncio.sleep(0)
            if gone[-1].next_offset >= end:
                return
    except KafkaError as error:
        log.warning("Retention check failed: %s partition=%s", error, each.topic_partition)
    except Exception as error:  # the logs after this one must still get their turn
        report(f"Retention check failed partition={each.topic_partition}", error)


def _outlived(each: Log, clock: Clock) -> int:
    """Count the oldest segments that have been unchanged for retention.ms since the clock jumped.

    They may expire by the new time, whether it is right or wrong. Their timestamps cannot tell
    that, because they may come from the producers' clocks.
    """
    seen = _first_seen.pop(each, {})
    if not jump_ms(clock):
        return 0
    now = clock.monotonic()
    keys = [(segment.base_offset, segment.size) for segment in each.segments]
    _first_seen[each] = seen = {key: seen.get(key, now) for key in keys}
    cutoff = now - each.config.retention_ms / 1000
    return next((count for count, key in enumerate(keys) if seen[key] >= cutoff), len(keys))
