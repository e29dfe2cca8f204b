"""Iteration over a log's batch headers, in steps that are short enough for the event loop."""

from collections.abc import Iterator
from itertools import islice, pairwise
from typing import Final

from kavka.storage.integrity.batch_scan import BatchPosition
from kavka.storage.log.log import Log
from kavka.storage.log.segment import Segment
from kavka.storage.log.verification import confirm, screen_slice

_BATCHES_PER_STEP: Final = 128  # about 0.3 ms


def walk(
    log: Log, start: int, end: int, timestamp: int | None = None, step_bytes: int = 2**31
) -> Iterator[tuple[Segment, list[BatchPosition]]]:
    """Yield the batches with offsets in ``[start, end)``, a few at a time, with their segment.

    A yielded list may be empty. If ``timestamp`` is given, the time indexes are used to skip older
    batches. A yielded segment and its batch positions are valid only until the caller returns
    control to the event loop, because the segment may then be deleted or compacted. A step ends
    with the batch that reaches ``step_bytes``. Raises KafkaError.
    """
    offset, position = start, 0
    segment: Segment | None = None
    while (offset := max(offset, log.log_start_offset)) < end:
        log.health.require_online()
        with log.health.during("read"):
            current = log.segments.floor(offset)
            if current is not segment:
                segment, position = current, _first_position(current, offset, timestamp)
                passed = (each for each in current.damage if each.position < position)
                offset = max([offset, *(each.last_offset + 1 for each in passed)])
            limit = current.readable_end(offset, position)
            scanned = current.batches(position, limit, skip_damage=True)
            batches = []
            for batch in scanned:
                batches.append(batch)
                if len(batches) == _BATCHES_PER_STEP or batch.end - position >= step_bytes:
                    break
            if batches:
                _verify_if_disordered(log, current, offset, [*batches, *islice(scanned, 1)])
            limit = current.readable_end(offset, position)  # the scan may have found damage
            batches = [each for each in batches if each.position < limit]
        if batches:
            position = batches[-1].position + batches[-1].size
            offset = max(offset, batches[-1].last_offset + 1)
        else:
            following = log.segments.after(current)
            offset = end if following is None else following.base_offset
        yield current, [batch for batch in batches if batch.base_offset < end]


def _verify_if_disordered(
    log: Log, segment: Segment, offset: int, batches: list[BatchPosition]
) -> None:
    """Mark the damage among the batches from ``offset``, if their offsets cannot be right."""
    overlaps = any(one.last_offset >= after.base_offset for one, after in pairwise(batches))
    is_too_high = batches[-1].last_offset >= min(segment.offset_limit, log.log_end_offset)
    if overlaps or is_too_high:
        start = batches[0].position
        part = segment.slice(start, batches[-1].end - start, offset)
        confirm(log, screen_slice(log, part).suspects)


def _first_position(segment: Segment, offset: int, timestamp: int | None) -> int:
    if not segment.size:
        return 0
    if timestamp is not None:
        if segment.max_timestamp < timestamp:
            return segment.size
        offset = max(offset, segment.time_index.lookup(timestamp).offset)
    return segment.find_position(offset)
