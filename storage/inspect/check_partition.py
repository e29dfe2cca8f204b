"""Consistency check of one partition: segments, indexes, leader epochs and producer snapshots."""

import os
from typing import Final

from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import CREATE_TIME, BatchHeader
from kavka.protocol.records.control import ControlType, parse_control_record
from kavka.storage import checkpoints
from kavka.storage.checkpoints import CorruptCheckpoint
from kavka.storage.inspect.batches import LogReader
from kavka.storage.inspect.check_indexes import SegmentIndexes
from kavka.storage.inspect.check_producers import ProducerTracker
from kavka.storage.inspect.findings import CheckReport
from kavka.storage.integrity.batch_reader import BAD_CHECKSUM
from kavka.storage.integrity.batch_scan import BatchPosition
from kavka.storage.integrity.verdict import Verdict
from kavka.storage.loading.stored_log import Judged, StoredLog
from kavka.storage.log.epochs import LeaderEpochCache
from kavka.storage.log.own_files import is_own_file
from kavka.storage.log.segment import Segment
from kavka.storage.names import (
    INDEX_SUFFIXES,
    LOG_SUFFIX,
    SNAPSHOT_SUFFIX,
    SWAP_SUFFIX,
    segment_file,
)
from kavka.storage.producers.snapshots import CorruptSnapshot, decode_snapshot, is_unwritten

_CONTROL_BATCH_MAX: Final = 1 << 16  # bytes; far larger than any marker
_NEVER: Final = 2**63


class PartitionCheck:
    """The check of one partition."""

    def __init__(self, log: StoredLog, report: CheckReport, *, deep: bool) -> None:
        self._log = log
        self._fs = log.fs
        self._name = os.path.basename(log.directory)
        self._report = report
        self._deep = deep
        self._unflushed_from = _NEVER if log.evidence.is_clean else log.evidence.recovery_point
        """The offset from which log recovery rebuilds indexes, leader epochs and snapshots."""
        self._log_start = log.evidence.log_start_offset
        self._expected = self._log_start  # the offset that follows the last batch
        self._producers = ProducerTracker(self._log_start)
        self._compacted = log.evidence.cleaned_to > 0  # or found to have offset gaps
        self._damaged = False  # suppresses follow-up findings after corruption
        self._epoch = -1
        self._epochs: LeaderEpochCache | None = None
        self._snapshots = [at for at, suffix in log.files if suffix == SNAPSHOT_SUFFIX]  # unchecked
        self._unless_compacted: list[tuple[str, str]] = []  # the file and text of each problem

    def run(self) -> int:
        """Run all checks, and return the log end offset. Raises OSError."""
        report, log = self._report, self._log
        report.partitions += 1
        if any(name.endswith(SWAP_SUFFIX) and is_own_file(name) for name in log.names):
            report.note(
                self._name, None, "a compaction was interrupted; the next startup completes it"
            )
            self._unflushed_from, self._compacted = 0, True
            log.witnesses.evidence = log.evidence._replace(cleaned_to=_NEVER)
        elif head := log.lost_head():
            what = f"records {head[0]} to {head[-1]} are absent before the first segment"
            report.note(self._name, None, f"{what}, which is damage in a compacted topic", head)
        if log.segments:
            self._expected = log.segments.first.base_offset
            self._log_start = self._producers.log_start_offset = max(
                self._log_start, self._expected
            )
        self._epochs = self._load_epochs()
        for base, suffix in log.files:
            if suffix in INDEX_SUFFIXES and base in log.witnesses.orphans:
                name = segment_file(base, suffix)
                self._problem_unless_unflushed(name, 0, "the index has no .log file")
        for segment in log.segments:
            if not self._segment(segment):
                break
        end = self._expected
        self._check_snapshots(end, last=True)
        for offset in self._snapshots:
            self._problem_unless_unflushed(
                segment_file(offset, SNAPSHOT_SUFFIX),
                offset,
                f"the log ends at {end}, before this snapshot",
            )
        if not self._compacted and not self._damaged:
            for file, what in self._unless_compacted:
                report.problem(file, None, what)
        self._check_last_epoch(end)
        return end

    # -- reporting ----------------------------------------------------------------------------

    def _path(self, name: str) -> str:
        return os.path.join(self._log.directory, name)

    def _file(self, name: str) -> str:
        return os.path.join(self._name, name)

    def _problem_unless_unflushed(self, name: str, offset: int, what: str) -> None:
        """Report a problem, or only a note if log recovery will repair ``offset`` anyway."""
        if offset >= self._unflushed_from:
            self._report.note(self._file(name), None, what)
        else:
            self._report.problem(self._file(name), None, what)

    # -- segments -----------------------------------------------------------------------------

    def _segment(self, segment: Segment) -> bool:
        """Check one segment, and return whether the log continues after it.

        Its indexes are compared with the batches only up to the first loss.
        """
        report, base = self._report, segment.base_offset
        report.segments += 1
        report.bytes += segment.size
        file = self._file(segment_file(base, LOG_SUFFIX))
        if base < self._expected:
            report.problem(file, base, f"the previous segment ends at {self._expected}")
        self._check_snapshots(base)
        self._expected = max(base, self._expected)
        indexes = None
        if (segment.next_base or _NEVER) <= self._unflushed_from:
            directory, has_data = self._log.directory, segment.size > 0
            indexes = SegmentIndexes.open(self._fs, directory, self._name, base, report, has_data)
        with LogReader(self._fs, segment.path, self._log.keys) as reader:
            for each in self._log.survey(segment):
                if isinstance(each, BatchPosition):
                    self._batch(reader, each, file, indexes)
                    continue
                self._range(segment, each, file)
                if each.case.verdict is Verdict.TORN_TAIL:
                    segment.release()
                    return False
                if each.case.verdict.is_loss or each.found.size:
                    indexes = None
        if indexes is not None:
            indexes.end(self._expected)
        return True

    def _range(self, segment: Segment, judged: Judged, file: str) -> None:
        """Report a range without an intact batch, or the end of a segment."""
        (position, size, first, last, reason, _), case = judged
        verdict = case.verdict
        report, lost = self._report, range(first, last + 1)
        ends_log = segment.next_base is None and position + size == segment.size
        what = f"unreadable from position {position}, {size} bytes: {reason}"
        if reason == BAD_CHECKSUM:
            what = f"the checksum of the batch at position {position} does not match"
        if verdict is Verdict.MISSING or not size:
            what = f"records {first} to {last} are missing"
        elif len(lost) > 1:
            what += f" (records {first} to {last})"
        self._compacted |= verdict is Verdict.VALID_GAP
        self._damaged |= verdict.is_loss
        if not verdict.is_loss:
            if size and (ends_log or first >= self._unflushed_from):
                report.note(file, None, f"{size} bytes are preallocated after the last batch")
            elif size:
                what = f"{size} bytes after the last batch are zero (position {position})"
                report.problem(file, None, what)
        elif verdict is Verdict.TORN_TAIL:
            later = self._log.segments.reaching(segment.base_offset)[1:]
            if position + size < segment.size or any(each.size for each in later):
                report.problem(file, first, what, lost)
                what = "intact batches follow"
            what += f"; the next startup truncates the log here, because {case.reason}"
            report.note(file, first, what, lost)
        elif size or not ends_log:  # a short log is reported for the checkpoint that reveals it
            if not size:
                file = self._file(segment_file(last + 1, LOG_SUFFIX))
            report.loss(file, first, what, lost)
            report.note(file, first, f"this counts as damage, because {case.reason}")
            self._expected = max(self._expected, last + 1)

    def _batch(
        self, reader: LogReader, batch: BatchPosition, file: str, indexes: SegmentIndexes | None
    ) -> None:
        """Check an intact batch against the files that are derived from it."""
        self._report.batches += 1
        header = batch.header
        if header is not None and not 0 <= header.records_count <= header.last_offset_delta + 1:
            self._report.problem(
                file,
                batch.base_offset,
                f"a batch's record count {header.records_count} does not fit its offset range "
                f"(position {batch.position})",
            )
        self._compacted |= header is not None and batch.base_offset > self._expected
        self._check_snapshots(batch.base_offset)
        self._expected = batch.last_offset + 1
        if self._deep:
            self._records(reader, batch.position, file)
        aborts = header is not None and self._follow(reader, batch, header, file, indexes)
        if indexes is not None:
            indexes.batch(batch, aborts=aborts)

    def _records(self, log: LogReader, position: int, file: str) -> None:
        """Decode every record of a batch, and check it against the header."""
        batch = log.batch_at(position)
        assert batch is not None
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

    def _follow_epoch(self, batch: BatchPosition, epoch: int, file: str) -> None:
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
            and batch.base_offset < self._unflushed_from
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
        batch: BatchPosition,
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

    def _aborts(self, log: LogReader, batch: BatchPosition, file: str) -> bool | None:
        """Return whether a control batch is an abort marker, or None if it is not a marker."""
        if batch.size > _CONTROL_BATCH_MAX or not (stored := log.batch_at(batch.position)):
            return None
        try:
            for record in log.records(stored):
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
            data = self._fs.read_bytes(self._path(name))
            try:
                entries = decode_snapshot(data)
            except CorruptSnapshot as error:
                is_crashed = not self._log.evidence.is_clean
                at = _NEVER if is_unwritten(data) or is_crashed else at
                self._problem_unless_unflushed(name, at, str(error))
                continue
            if self._damaged or at >= self._unflushed_from:
                continue
            contradictions = self._producers.contradictions(entries)
            if last and at == offset:
                for what in contradictions:
                    self._report.problem(self._file(name), None, what)
            elif not self._compacted and (first := next(contradictions, "")):
                self._unless_compacted.append((self._file(name), first))
