"""The invariants of a log and of its producer state."""

from collections.abc import Sequence

from kavka.storage.log.log import Log
from kavka.storage.producers.entry import read_rows
from kavka.storage.producers.state import ProducerState


def check_log(log: Log) -> None:
    """Check a log, unless it is offline: an I/O error can interrupt any change."""
    if log.offline is not None:
        return
    _check_offsets(log)
    _check_segments(log)
    _check_epochs(log)
    producers = log.producers
    assert producers.end_offset == log.log_end_offset, (
        f"the producer state ends at {producers.end_offset}"
    )
    check_producers(producers, log.log_start_offset)


def _check_offsets(log: Log) -> None:
    offsets = {
        "deleted_before": log.deleted_before,
        "log_start_offset": log.log_start_offset,
        "last_stable_offset": log.last_stable_offset,
        "high_watermark": log.high_watermark,
        "log_end_offset": log.log_end_offset,
    }
    values = [0, *offsets.values()]
    assert values == sorted(values), f"the offsets are out of order: {offsets}"
    assert 0 <= log.recovery_point <= log.log_end_offset, (
        f"the recovery point {log.recovery_point} is outside the log"
    )


def _check_segments(log: Log) -> None:
    segments = log.segments
    bases = [each.base_offset for each in segments]
    links = [each.next_base for each in segments]
    assert _is_ascending(bases), f"the segments are out of order: {bases}"
    assert links == [*bases[1:], None], f"the segments {bases} are linked to {links}"
    assert log.files.active is segments.last, "the active segment is not the last"
    size = sum(each.size for each in segments)
    assert log.size == size, f"the size is {log.size}, but the segments have {size} bytes"
    assert bases[0] <= log.log_start_offset, f"the log starts before its first segment {bases[0]}"
    if segments.last.size:  # an empty one may be waiting for the batch after an offset gap
        assert bases[-1] < log.log_end_offset, f"the log ends before its last segment {bases[-1]}"


def _check_epochs(log: Log) -> None:
    entries = [*log.leader_epochs.entries()]
    epochs = [each.epoch for each in entries]
    starts = [each.start_offset for each in entries]
    is_ordered = _is_ascending(epochs) and _is_ascending(starts)
    assert is_ordered, f"the leader epochs are out of order: {entries}"
    latest = log.leader_epochs.latest_epoch
    assert latest == max(epochs, default=-1), f"the latest epoch is {latest}, despite {entries}"
    assert max(starts, default=0) <= log.log_end_offset, f"{entries[-1]} starts past the log end"


def check_producers(state: ProducerState, log_start_offset: int) -> None:
    """Check that the producers, their transactions and the first unstable offset agree."""
    begun = []
    for row in read_rows(state.rows()):
        newest = max(row.last_offset, row.txn_first_offset)
        assert newest < state.end_offset, f"a producer is ahead of the log: {row}"
        if row.txn_first_offset >= 0:
            begun.append((row.txn_first_offset, row.producer_id))
    ongoing = [*state.open_transactions()]
    assert ongoing == sorted(begun), f"the open transactions are {ongoing}, not {sorted(begun)}"

    ended = state._unreplicated
    markers = [marker for _, marker in ended]
    assert _is_ascending([*markers, state.end_offset]), (
        f"the unreplicated markers {markers} are out of order or past the log end"
    )
    unstable = [max(first, log_start_offset) for first, _ in (*ongoing, *ended)]
    expected = min(unstable, default=None)
    assert state.first_unstable_offset == expected, (
        f"the first unstable offset is {state.first_unstable_offset}, not {expected}"
    )


def _is_ascending(values: Sequence[int]) -> bool:
    return values == sorted(set(values))
