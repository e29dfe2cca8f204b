"""Invariants that a log must satisfy after any crash."""

from itertools import pairwise
from typing import NamedTuple

from kavka.protocol.records.batch import crc_ok, iter_batches, read_header
from kavka.storage.encryption.batches import whole_batches
from kavka.storage.log.epochs import LeaderEpochCache
from kavka.storage.log.log import Log
from kavka.storage.log.replay import read_marker
from kavka.storage.log.txn_index import AbortedTxn
from kavka.storage.producers.state import ProducerState
from tests.support.logs import check_indexes

NEVER_EXPIRE = 1 << 60


class Wrote(NamedTuple):
    """A batch as stored in the log."""

    first: int
    next: int
    data: bytes

    @property
    def leader_epoch(self) -> int:
        return read_header(self.data).leader_epoch


class History:
    """The changes to one log since it was last fully verified."""

    def __init__(self, batches: list[Wrote], start: int, end: int, promised: int) -> None:
        self.batches = batches
        self.earlier: list[list[Wrote]] = []  # the batch lists before each truncation
        self.start = start  # upper bound for the log start offset
        self.end = end
        self.kept = end  # records below this survive a process kill
        self.promised = promised  # records below this survive a power loss
        self.forgotten = 0  # leader epochs below this offset may be missing
        self.promises_from = 0  # a flush with nothing to sync guarantees nothing
        self.removed = 0  # retention removed the segments below this offset

    def attempt(self, added: list[Wrote]) -> None:
        self.batches += added

    def undo(self, added: list[Wrote]) -> None:
        del self.batches[len(self.batches) - len(added) :]

    def cut(self, offset: int) -> None:
        """Record a truncation to ``offset``. After a crash, the log may or may not reflect it."""
        self.earlier.append([*self.batches])
        self.batches = [one for one in self.batches if one.next <= offset]
        self.kept = min(self.kept, self.batches[-1].next if self.batches else 0)
        self.promised = min(self.promised, self.kept)


def check_log(log: Log, history: History, *, any_names: bool = False) -> History:
    """Verify a freshly loaded log, and return its new history.

    The log must be a gapless run of complete batches from what was written, before or after a
    truncation. It must contain all flushed records, and its indexes, leader epochs and producer
    state must match its records.

    ``any_names`` means that directory entries are persisted in any order. Unflushed segments may
    then be missing entirely. A segment that retention removed may also reappear without its
    successors, which looks like a lost segment end and makes recovery truncate there. (Recovery
    skips segments below the checkpointed recovery point, so this affects only segments removed
    within a minute. ext4 and XFS never persist entries out of order.)
    """
    start, end = log.log_start_offset, log.log_end_offset
    found = read_all(log)
    assert start <= log.high_watermark <= end
    assert start <= history.start or any_names, f"it starts at {start}, not {history.start}"
    if any_names and end <= history.removed:
        history.kept = end
    assert end >= history.kept, f"{end} is the end, but all below {history.kept} is kept"
    for before, after in pairwise(found):
        if before.next != after.first:
            assert before.next <= history.start or any_names, f"a gap before {after.first}"
    visible = [one for one in found if one.next > start]
    if visible:
        assert visible[0].first <= start or any_names, f"a gap at the start {start}"
        assert visible[-1].next == end
    else:
        assert start == end, f"nothing is left, but the log is {start}..{end}"
    written = [history.batches, *history.earlier]
    assert any(set(found) <= set(known) for known in written), (
        f"{log.topic_partition}: what is found was never written so: "
        f"{[one[:2] for one in found]} of {[[one[:2] for one in known] for known in written]}"
    )
    for one in history.batches:
        if start < one.next <= history.kept:
            assert one in found, f"batch {one.first} was promised"
    forgotten = max(history.forgotten, start, history.start)
    _check_epochs(log, found, forgotten)
    _check_producers(log, found)
    check_indexes(log)
    after = History(found, start, end, log.recovery_point)
    after.forgotten = forgotten
    return after


def read_all(log: Log) -> list[Wrote]:
    """Return all batches in the files, asserting that they are intact and match a consumer's
    view.
    """
    batches: list[Wrote] = []
    for segment in log.segments:
        if not segment.size:
            continue
        data = segment.slice(0, segment.size, segment.base_offset).view()
        end = 0
        for position, size, _ in iter_batches(data):
            header = read_header(data, position)
            end = position + size
            assert crc_ok(data, position, size), f"batch {header.base_offset} is damaged"
            assert header.base_offset >= segment.base_offset
            batches.append(Wrote(header.base_offset, header.next_offset, bytes(data[position:end])))
        assert end == len(data)
        if segment.key_id:
            assert whole_batches(segment.pread(segment.size, 0)) == segment.size
    read = bytearray()
    offset = log.log_start_offset
    while offset < log.log_end_offset:
        data = log.read(offset, 5_000, log.log_end_offset).view()
        slices = [*iter_batches(data)]
        assert slices, f"nothing can be read at {offset}"
        position, size, _ = slices[-1]
        read += data[: position + size]
        offset = read_header(data, position).next_offset
    visible = [one.data for one in batches if one.next > log.log_start_offset]
    assert bytes(read) == b"".join(visible)
    return batches


def _check_epochs(log: Log, found: list[Wrote], start: int) -> None:
    """Check the leader epochs against the records from ``start`` on.

    The epochs of earlier records were dropped when those were deleted before the crash.
    """
    replayed = LeaderEpochCache("replay")
    for before, after in pairwise(found):
        assert before.leader_epoch <= after.leader_epoch, "leader epochs go back"
    for one in found:
        replayed.assign(one.leader_epoch, one.first)
    replayed.truncate_from_start(start)
    kept = LeaderEpochCache("kept", log.leader_epochs.entries())
    kept.truncate_from_start(start)
    # An epoch, such as the current leader's, may have no records.
    known, expected = (
        [entry for entry in each.entries() if entry.start_offset < log.log_end_offset]
        for each in (kept, replayed)
    )
    assert known == expected, f"leader epochs {known}, but the log says {expected}"


def _check_producers(log: Log, found: list[Wrote]) -> None:
    """Check the producer state and the aborted transactions against the records.

    Deleted records are exempt. A crash may lose their state, including a transaction's start and
    the previous marker, and the remaining records cannot confirm any state that survived.
    """
    start = log.log_start_offset
    replayed = ProducerState("replay", expiration_ms=NEVER_EXPIRE)
    aborted = []
    for one in found:
        header = read_header(one.data)
        if header.producer_id >= 0:
            marker = read_marker(one.data, header) if header.is_control else None
            completed = replayed.update(header, one.first, header.max_timestamp, marker)
            if completed is not None and completed.aborted:
                aborted.append(AbortedTxn(completed.producer_id, *completed[1:3], completed[4]))
    replayed.end_offset = log.log_end_offset
    replayed.on_log_start(start)
    known = {entry.producer_id: entry for entry in log.producers.entries()}
    for said in replayed.entries():
        mine = known.pop(said.producer_id, None)
        if said.last_offset < start:
            assert mine is None or (mine.epoch == said.epoch and mine.last_offset < start), mine
            continue
        assert mine is not None, f"producer {said.producer_id} is not known"
        assert (mine.epoch, mine.last_sequence, mine.last_offset) == (
            said.epoch,
            said.last_sequence,
            said.last_offset,
        ), (mine, said)
        assert -1 in (epochs := {mine.coordinator_epoch, said.coordinator_epoch}) or len(epochs) < 2
        begun = {mine.txn_first_offset, said.txn_first_offset}
        if len(begun) > 1:
            assert min(offset for offset in begun if offset >= 0) < start, (mine, said)
    for mine in known.values():
        assert max(mine.last_offset, mine.txn_first_offset) < start, mine
    indexed = [entry for segment in log.segments for entry in segment.txn_index.entries()]
    assert all(entry.last_offset < log.log_end_offset for entry in indexed)
    # Only the index knows the first offset of a transaction that began in deleted records.
    whole = max(start, found[0].first if found else start)
    firsts = {(each.producer_id, each.last_offset): each.first_offset for each in indexed}
    for each in aborted:
        first = firsts.pop((each.producer_id, each.last_offset), None)
        if each.first_offset >= start:
            assert first is not None, f"{each} is not in a transaction index"
            assert first == each.first_offset or first < whole, (first, each)
    assert all(first < whole for first in firsts.values()), firsts
