"""Consistency check of one partition: segments, indexes, leader epochs and producer snapshots."""

import os
from typing import Final, NamedTuple

from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import CREATE_TIME, BatchHeader
from kavka.protocol.records.control import ControlType, parse_control_record
from kavka.storage import checkpoints
from kavka.storage.checkpoints import CorruptCheckpoint
from kavka.storage.encryption.keys import NO_KEYS, Keyring
from kavka.storage.fs import FileSystem
from kavka.storage.inspect.batches import Batch, LogReader
from kavka.storage.inspect.check_indexes import SegmentIndexes
from kavka.storage.inspect.check_producers import ProducerTracker
from kavka.storage.inspect.findings import CheckReport
from kavka.storage.log.damage import read_damage
from kavka.storage.log.epochs import LeaderEpochCache
from kavka.storage.log.segment import MAX_RELATIVE_OFFSET
from kavka.storage.names import (
    GAP_SUFFIX,
    INDEX_SUFFIXES,
    LOG_SUFFIX,
    SNAPSHOT_SUFFIX,
    SWAP_SUFFIX,
    parse_segment_file,
    segment_file,
    split_suffix,
)
from kavka.storage.producers.snapshots import CorruptSnapshot, decode_snapshot

_CONTROL_BATCH_MAX: Final = 1 << 16  # bytes; far larger than any marker


class UnflushedRange(NamedTuple):
    """The offsets that may not have been flushed before a crash: all from the recovery point on.

    In this range, log recovery rebuilds the indexes and truncates incomplete batches.
    """

    offset: int  # start of the range; larger than any offset after a clean shutdown

    def covers(self, offset: int) -> bool:
        return offset >= self.offset


class LogExtent(NamedTuple):
    """The start offset and end offset of a log."""

    start_offset: int
    end_offset: int


class PartitionCheck:
    """The check of one partition. ``name`` is its directory's name within the log directory."""

    def __init__(
        self,
        fs: FileSystem,
        directory: str,
        name: str,
        report: CheckReport,
        *,
        unflushed: UnflushedRange,
        log_start_offset: int = 0,
        compacted: bool = False,
        deep: bool = False,
        keys: Keyring = NO_KEYS,
    ) -> None:
        self._fs = fs
        self._directory = directory
        self._name = name
        self._report = report
        self._unflushed = unflushed
        self._log_start = log_start_offset
        self._compacted = compacted  # known to be compacted, so offset gaps are valid
        self._deep = deep
        self._keys = keys
        self._producers = ProducerTracker(log_start_offset)
        self._expected: int | None = None  # the next expected offset
        self._damaged = False  # suppresses follow-up findings after corruption
        self._epoch = -1
        self._epochs: LeaderEpochCache | None = None
        self._snapshots: list[int] = []  # offsets of the snapshots that are not checked yet
        # Findings that are problems only if the log is not compacted: (file, offset, message).
        self._unless_compacted: list[tuple[str, int | None, str]] = []

    def run(self) -> LogExtent:
        """Run all checks, and return the log's start and end offsets. Raises OSError."""
        report = self._report
        report.partitions += 1
        names = self._fs.listdir(self._directory)
        files = [found for found in map(parse_segment_file, names) if found]
        bases = sorted(base for base, suffix in files if suffix == LOG_SUFFIX)
        swapping = any(split_suffix(name)[1] == SWAP_SUFFIX for name in names)
        if swapping:
            report.note(
                self._name, None, "a compaction was interrupted; the next startup completes it"
            )
            self._unflushed = UnflushedRange(0)
            self._compacted = True
        if bases:
            self._log_start = self._producers.log_start_offset = max(self._log_start, bases[0])
        self._epochs = self._load_epochs()
        self._snapshots = sorted(base for base, suffix in files if suffix == SNAPSHOT_SUFFIX)
        for base, suffix in files:
            if suffix in INDEX_SUFFIXES and base not in bases:
                self._orphan(segment_file(base, suffix))
        for number, base in enumerate(bases):
            following = bases[number + 1] if number + 1 < len(bases) else None
            self._segment(base, following)
        end = self._log_start if self._expected is None else self._expected
        self._check_snapshots(end, last=True)
        for offset in self._snapshots:
            self._problem_unless_unflushed(
                segment_file(offset, SNAPSHOT_SUFFIX),
                offset,
                f"the log ends at {end}, before this snapshot",
            )
        if not self._compacted and not self._damaged:
            for file, at, what in self._unless_compacted:
                report.problem(file, at, what)
                report.has_lost_records |= at is not None
        report.has_lost_records |= self._damaged
        self._check_last_epoch(end)
        return LogExtent(self._log_start, end)

    # -- reporting ----------------------------------------------------------------------------

    def _path(self, name: str) -> str:
        return os.path.join(self._directory, name)

    def _file(self, name: str) -> str:
        return os.path.join(self._name, name)

    def _problem_unless_unflushed(self, name: str, offset: int, what: str) -> None:
        """Report a problem, or only a note if log recovery will repair ``offset`` anyway."""
        report_finding = (
            self._report.note if self._unflushed.covers(offset) else self._report.problem
        )
        report_finding(self._file(name), None, what)

    def _orphan(self, name: str) -> None:
        report_finding = self._report.note if self._unflushed.covers(0) else self._report.problem
        report_finding(self._file(name), None, "the index has no .log file")

    # -- segments -----------------------------------------------------------------------------

    def _segment(self, base: int, following: int | None) -> None:
        """Check one segment. ``following`` is the base offset of the next one."""
        report = self._report
        report.segments += 1
        name = segment_file(base, LOG_SUFFIX)
        file = self._file(name)
        if self._expected is not None:
            if base < self._expected:
                report.problem(file, base, f"the previous segment ends at {self._expected}")
            elif base > self._expected:
                self._gap(file, self._expected, base)
        self._check_snapshots(base)
        self._expected = max(base, self._expected or 0)
        maybe_unflushed = self._unflushed.covers(2**63 - 1 if following is None else following - 1)
        with LogReader(self._fs, self._path(name), self._keys) as log:
            report.bytes += log.size
            indexes = None
            if not maybe_unflushed:
                indexes = SegmentIndexes.open(
                    self._fs, self._directory, self._name, base, self._report, log.size > 0
                )
            valid = self._walk(log, file, base, indexes, last=following is None)
            if log.end < log.size:
                self._tail(log, file, last=following is None)
            elif indexes is not None and valid:
                indexes.end(self._expected)

    def _gap(self, file: str, first: int, base: int) -> None:
        """Check the absent offsets before a segment against what the broker noted about them."""
        missing = f"records {first} to {base - 1} are missing"
        marker = self._path(segment_file(base, GAP_SUFFIX))
        if not self._damaged and first in read_damage(self._fs, self._directory):
            self._report.problem(file, first, missing)
            self._damaged = True
        elif not self._fs.exists(marker) or self._fs.read_bytes(marker) != b"%d" % first:
            self._unless_compacted.append((file, first, missing))

    def _walk(
        self, log: LogReader, file: str, base: int, indexes: SegmentIndexes | None, *, last: bool
    ) -> bool:
        """Check a segment's batches, and return whether all of them are valid.

        The segment's indexes are compared with the batches only up to the first invalid batch.
        """
        valid = True
        for batch in log.batches():
            self._report.batches += 1
            if not log.checksum_ok(batch):
                maybe_unflushed = last and self._unflushed.covers(batch.base_offset)
                if maybe_unflushed and self._is_last(log, batch):
                    self._report.note(
                        file,
                        batch.base_offset,
                        f"the last batch, at position {batch.position}, is incomplete; the next "
                        "startup truncates it",
                    )
                    log.end = log.size
                    return False
                self._report.problem(
                    file,
                    batch.base_offset,
                    f"the checksum of the batch at position {batch.position} does not match",
                )
                self._skip_damaged(batch)
                valid = False
            elif not self._order(batch, file, base):
                self._damaged = True
                valid = False
            else:
                self._check_snapshots(batch.base_offset)
                self._expected = batch.last_offset + 1
                if self._deep:
                    self._records(log, batch, file)
                aborts = batch.header is not None and self._follow(
                    log, batch, batch.header, file, indexes
                )
                if indexes is not None and valid:
                    indexes.batch(batch, aborts=aborts)
        return valid

    def _skip_damaged(self, batch: Batch) -> None:
        """Skip a corrupt batch, trusting the offsets in its header if they are plausible."""
        assert self._expected is not None
        self._damaged = True
        header = batch.header
        if batch.base_offset == self._expected and (
            header is None or header.last_offset_delta + 1 == header.records_count > 0
        ):
            self._expected = batch.last_offset + 1

    def _order(self, batch: Batch, file: str, base: int) -> bool:
        """Check a batch's offsets and record count; return whether they are valid."""
        expected = self._expected
        assert expected is not None
        what = ""
        if batch.last_offset < batch.base_offset:
            what = f"a batch's last offset {batch.last_offset} is below its base offset"
        elif batch.base_offset < expected:
            what = f"a batch begins at offset {batch.base_offset}, but {expected} was expected"
        elif batch.last_offset - base > MAX_RELATIVE_OFFSET:
            what = f"offset {batch.last_offset} is too large for the segment"
        elif batch.header is not None and not (
            0 <= batch.header.records_count <= batch.header.last_offset_delta + 1
        ):
            what = (
                f"a batch's record count {batch.header.records_count} does not fit its offset range"
            )
        if what:
            self._report.problem(file, batch.base_offset, f"{what} (position {batch.position})")
        elif batch.base_offset > expected and batch.magic == 2 and not self._damaged:
            self._compacted = True  # or copied from a compacted log
        return not what

    def _tail(self, log: LogReader, file: str, *, last: bool) -> None:
        """Check the bytes after the last batch."""
        assert self._expected is not None
        rest = log.size - log.end
        expected = self._unflushed.covers(self._expected)
        if log.only_zeros(log.end):
            if last or expected:
                self._report.note(file, None, f"{rest} bytes are preallocated after the last batch")
            else:
                self._report.problem(
                    file, None, f"{rest} bytes after the last batch are zero (position {log.end})"
                )
        elif expected and last:
            self._report.note(
                file,
                self._expected,
                f"{rest} bytes at position {log.end} are not a complete batch ({log.reason}); the "
                "next startup truncates them",
            )
        else:
            self._report.problem(
                file,
                self._expected,
                f"unreadable from position {log.end}, {rest} bytes: {log.reason}",
            )
            self._damaged = True

    def _is_last(self, log: LogReader, batch: Batch) -> bool:
        """Return whether no valid batch follows the corrupt ``batch``, as after a torn write."""
        following = log.batch_at(batch.position + batch.size)
        return following is None or not log.checksum_ok(following)

    def _records(self, log: LogReader, batch: Batch, file: str) -> None:
        """Decode every record, and check it against the batch header."""
        previous = batch.base_offset - 1
        try:
            for record in log.records(batch):
                what = ""
                if batch.magic == 2 and not previous < record.offset <= batch.last_offset:
                    what = "its offset is out of order or outside its batch"
                elif batch.timestamp_type == CREATE_TIME and record.timestamp > batch.max_timestamp:
                    what = f"its timestamp {record.timestamp} exceeds the batch's max timestamp"
                if what and batch.magic:
                    self._report.problem(file, record.offset, f"invalid record: {what}")
                previous = record.offset
        except KafkaError as error:
            self._report.problem(
                file,
                batch.base_offset,
                f"the records of the batch at position {batch.position} cannot be read: {error}",
            )

    # -- leader epochs ------------------------------------------------------------------------

    def _load_epochs(self) -> LeaderEpochCache | None:
        """Load the leader epoch checkpoint; return None if it is corrupt."""
        path = self._path(checkpoints.LEADER_EPOCHS)
        try:
            return LeaderEpochCache(path, checkpoints.read_epochs(self._fs, path))
        except CorruptCheckpoint as error:
            self._report.problem(
                self._file(checkpoints.LEADER_EPOCHS), None, str(error).removeprefix(f"{path}: ")
            )
            return None

    def _follow_epoch(self, batch: Batch, epoch: int, file: str) -> None:
        """Check a new leader epoch against the previous epoch and the leader epoch checkpoint.

        This is called only for the first batch of each epoch, so that a problem is reported once
        and not for every batch.
        """
        before, self._epoch = self._epoch, epoch
        if epoch < before:
            self._report.problem(
                file, batch.base_offset, f"leader epoch {epoch} comes after {before}"
            )
        elif (
            self._epochs is not None
            and batch.last_offset >= self._log_start
            and not self._unflushed.covers(batch.base_offset)
        ):
            offset = max(batch.base_offset, self._log_start)
            known = self._epochs.epoch_for_offset(offset)
            if known != epoch:
                self._report.problem(
                    self._file(checkpoints.LEADER_EPOCHS),
                    offset,
                    f"the leader epoch is {epoch} in the log, "
                    + (
                        "missing from the checkpoint"
                        if known < 0
                        else f"but {known} in the checkpoint"
                    ),
                )

    def _check_last_epoch(self, end_offset: int) -> None:
        latest = None if self._epochs is None else self._epochs.latest
        if latest is not None and latest.start_offset > end_offset:
            self._problem_unless_unflushed(
                checkpoints.LEADER_EPOCHS,
                latest.start_offset,
                f"epoch {latest.epoch} begins at {latest.start_offset}, but the log ends at "
                f"{end_offset}",
            )

    # -- producers ----------------------------------------------------------------------------

    def _follow(
        self,
        log: LogReader,
        batch: Batch,
        header: BatchHeader,
        file: str,
        indexes: SegmentIndexes | None,
    ) -> bool:
        """Track a valid batch's leader epoch and producer; return whether it is an abort marker."""
        if header.leader_epoch >= 0 and header.leader_epoch != self._epoch:
            self._follow_epoch(batch, header.leader_epoch, file)
        if not header.has_producer_id:
            return False
        if not header.is_control:
            self._producers.data(header)
            return False
        aborts = self._aborts(log, batch, file)
        if aborts is None:
            return False
        ended = self._producers.marker(header)
        if aborts and indexes is not None:
            indexes.aborted(header.producer_id, ended, batch.last_offset)
        return aborts

    def _aborts(self, log: LogReader, batch: Batch, file: str) -> bool | None:
        """Return whether a control batch is an abort marker, or None if it is not a marker."""
        if batch.size > _CONTROL_BATCH_MAX:
            return None
        try:
            for record in log.records(batch):
                marker = parse_control_record(record.key, record.value)
                return None if marker is None else marker.type is ControlType.ABORT
        except KafkaError as error:
            self._report.problem(
                file, batch.base_offset, f"a control batch cannot be read: {error}"
            )
        return None

    def _check_snapshots(self, offset: int, *, last: bool = False) -> None:
        """Compare the producer snapshots up to ``offset`` with the state derived from the log.

        In a compacted log, only the snapshot at the log end offset can be verified. Older snapshots
        may refer to batches that compaction has removed, because compaction is only certain to keep
        each producer's last batch.
        """
        while self._snapshots and self._snapshots[0] <= offset:
            at = self._snapshots.pop(0)
            name = segment_file(at, SNAPSHOT_SUFFIX)
            try:
                entries = decode_snapshot(self._fs.read_bytes(self._path(name)))
            except CorruptSnapshot as error:
                self._problem_unless_unflushed(name, at, str(error))
                continue
            if self._damaged or self._unflushed.covers(at):
                continue
            contradictions = self._producers.contradictions(entries)
            if last and at == offset:
                for what in contradictions:
                    self._report.problem(self._file(name), None, what)
            elif not self._compacted and (first := next(contradictions, "")):
                self._unless_compacted.append((self._file(name), None, first))
