"""The forecast of what the next deletion by ``capacity.policy=time_base`` would take.

Segments can be far larger than ``segment_limits.py`` would make them now: Kafka or an earlier
release wrote them, their topic sets its own segment size, or the storage has shrunk since.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from kavka.protocol.errors import KafkaError
from kavka.runtime.time_slicing import iterate_timed
from kavka.storage.directories.capacity import (
    FREED_AT_ONCE,
    DeletableSegment,
    DeletionPlanner,
    is_deletable,
    to_free,
)
from kavka.storage.log.log import Log

_EXPECTED_REACH: Final = 2 * FREED_AT_ONCE  # percent


async def excessive_reach(logs: list[Log], headroom: int) -> int:
    """Return the percentage of the records, oldest first, from among which the deletion would take.

    The result is 0 if that is no more than the oldest fifth. The bytes that go would not show the
    harm, because emptying one partition in ten also frees exactly a tenth.
    """
    data = sum(each.size for each in logs)
    when_full = data + max(headroom, 0)
    if 100 * data <= _EXPECTED_REACH * when_full:
        return 0
    now = logs[0].clock.monotonic
    planner = DeletionPlanner()
    async for each in iterate_timed(logs, now):
        planner.offer(each, iter([*_deletable_segments(each)]))
    planner.take(to_free(when_full))
    older = 0
    async for each in iterate_timed(logs, now):
        older += _bytes_until(each, planner.newest_taken)
    reach = min(100 * older // when_full, 100)
    return reach if reach > _EXPECTED_REACH else 0


def _deletable_segments(log: Log) -> Iterator[DeletableSegment]:
    if not is_deletable(log):
        return
    with suppress(OSError, KafkaError):  # the deletion also stops at an unreadable segment
        for segment in log.segments:
            if segment.size:
                yield DeletableSegment(segment.largest_timestamp, segment.size)


def _bytes_until(log: Log, timestamp: int) -> int:
    """Estimate the deletable bytes up to ``timestamp``, assuming a steady rate in each segment."""
    if not is_deletable(log):
        return 0
    size = 0
    with suppress(OSError, KafkaError):
        for segment in log.segments:
            last = segment.largest_timestamp
            if segment.size and last > timestamp:
                first = segment.first_timestamp
                if 0 <= first < timestamp:
                    size += segment.size * (timestamp - first) // (last - first)
                break
            size += segment.size
    return size
