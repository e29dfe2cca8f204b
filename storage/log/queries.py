"""Lookups of offsets, sizes and aborted transactions. All may raise KAFKA_STORAGE_ERROR."""

from bisect import bisect_right
from itertools import takewhile

from kavka.protocol.errors import KafkaError
from kavka.storage.log.fetch_slice import FetchSlice
from kavka.storage.log.log import Log
from kavka.storage.log.txn_index import AbortedTxn


def legacy_offsets_before(log: Log, timestamp: int, max_offsets: int) -> list[int]:
    """Return the base offsets of the segments not newer than ``timestamp`` (ListOffsets v0).

    A segment's age is given by its file's modification time. At most ``max_offsets`` offsets are
    returned, newest first. The timestamps -1 (latest) and -2 (earliest) mean the same as in later
    ListOffsets versions.
    """
    log.health.require_online()
    segments = log.segments
    if timestamp == -2:
        return [log.log_start_offset][:max_offsets]
    count = len(segments)
    if timestamp != -1:
        with log.health.during("read"):
            count = bisect_right(segments, timestamp, key=lambda segment: segment.mtime_ms)
    chosen = segments[max(count - max_offsets, 0) : count]
    offsets = [max(segment.base_offset, log.log_start_offset) for segment in chosen]
    if segments.last.size and (timestamp == -1 or timestamp >= log.clock.wall_ms()):
        offsets.append(log.log_end_offset)
    return offsets[::-1][:max_offsets]


def max_read_size(log: Log, offset: int, max_bytes: int, upper_bound_offset: int) -> int | None:
    """Return an upper bound on the size of a :meth:`Log.read`, from file positions alone.

    Return None if the read would start in an older segment, or might meet damage.
    """
    if offset >= upper_bound_offset:
        return 0
    active = log.files.active
    if offset < active.base_offset:
        return None
    try:
        end = active.size
        if upper_bound_offset < log.log_end_offset:
            end = active.find_position(upper_bound_offset)
        size = end - active.find_position(offset)
    except OSError as error:
        raise log.health.handle_error(error, "read") from error
    if active.damage:  # checked last, because a search can find it
        return None
    if size <= max_bytes:
        return size
    return min(size, max(max_bytes, active.largest_append))  # the first batch is never cut


def has_recent_aborts(log: Log, offset: int) -> bool:
    """Return whether the active segment has an abort marker at or past ``offset``.

    Also returns True if the segment's transaction index cannot be read.
    """
    try:
        return log.files.active.txn_index.reaches(offset)
    except OSError:
        return True


def aborted_transactions(log: Log, offset: int, fetch_slice: FetchSlice) -> list[AbortedTxn]:
    """Return the aborted transactions that overlap ``fetch_slice``, which was read from ``offset``.

    The result may also include later transactions, because the slice's last offset is only
    estimated from the offset index. The extra transactions are harmless: a consumer ignores an
    aborted transaction until the consumer reaches that transaction's records.

    The slice is shortened to end before transactions whose marker may be damaged. If it starts at
    one, CORRUPT_MESSAGE is raised.
    """
    with log.health.during("read"):
        reaching = log.segments.reaching(offset)
        for segment in reaching:
            for each in segment.damage:
                if 0 <= each.unreplayed_from < each.base_offset and offset < each.base_offset:
                    _end_before(log, fetch_slice, each.unreplayed_from, segment.error_at(each))
        if fetch_slice.empty or not any(segment.txn_index.reaches(offset) for segment in reaching):
            return []
        upper_bound = log.log_end_offset
        # The slice comes from a later segment if compaction removed the rest of the first.
        read = next((each for each in reaching if each.path == fetch_slice.file.path), None)
        if read is not None:
            entry = read.offset_index.first_at_or_after(fetch_slice.position + fetch_slice.size)
            if entry is not None and read.is_indexed(entry):
                # The entry's batch begins after the slice and ends with the entry's offset.
                upper_bound = entry.offset
            elif (following := log.segments.after(read)) is not None:
                upper_bound = following.base_offset
        found: list[AbortedTxn] = []
        for segment in reaching:
            search = segment.txn_index.collect(offset, upper_bound)
            found += search.aborted
            if search.complete:
                break
        return found


def _end_before(log: Log, fetch_slice: FetchSlice, offset: int, error: KafkaError) -> None:
    allowed = log.read(fetch_slice.first_offset_hint, fetch_slice.size, offset)
    if allowed.empty:
        raise error
    fetch_slice.size = min(fetch_slice.size, allowed.size)


def end_of_batches(log: Log, offset: int) -> int:
    """Return the offset after the last batch that lies below ``offset``. Raises KafkaError.

    Damage counts as batches, because a repair will fill it.
    """
    for segment in reversed(log.segments):
        if segment.base_offset >= offset:
            continue
        limit = min(offset, segment.offset_limit)
        ends = []
        if segment.size and segment.has_file:
            with log.health.during("read"):
                batches = segment.batches_from(limit - 1)
                below = takewhile(lambda each: each.last_offset < offset, batches)
                ends += [each.last_offset + 1 for each in below]
        ends += [each.last_offset + 1 for each in segment.damage if each.base_offset < offset]
        if ends:
            return min(max(ends), limit)
    return min(offset, log.segments.first.base_offset)


def ends_in_gap(log: Log) -> bool:
    """Return whether a reader of all batches stays short of the log end. Raises KafkaError."""
    end = log.log_end_offset
    if log.files.active.size or end == log.log_start_offset:
        return False  # only the name of an empty segment can store such an end
    return end_of_batches(log, end) < end
