"""Tracking of the changes to a log that are not durable yet.

Besides the records past the recovery point, these are truncated files, new directory entries and
recently rolled segments.
"""

import os
from collections.abc import Callable
from typing import Final

from kavka.storage.fs import FileSystem
from kavka.storage.log.epochs import LeaderEpochCache
from kavka.storage.log.flush import FlushJob
from kavka.storage.log.segment import Segment
from kavka.storage.log.segments import Segments

_ALL: Final = -1


class UnsyncedState:
    """Tracker of what the next flush must sync, and factory for flush jobs."""

    __slots__ = (
        "_changed_from",
        "_directory",
        "_fs",
        "_full",
        "_job",
        "_names",
        "_names_after",
        "_rolled_from",
        "_rolls",
        "_syncing_after",
        "_truncations",
        "records_synced_to",
        "wait_for_checkpoints",
    )

    def __init__(self, fs: FileSystem, directory: str, *, new_names: bool) -> None:
        """Create the tracker for the log in ``directory``.

        ``new_names`` is true if the directory has entries that are not durable yet.
        """
        self._fs = fs
        self._directory = directory
        self._names = new_names
        self._names_after = _ALL  # only segments above this base offset have unsynced entries
        self._syncing_after = _ALL  # the same bound for the entries that the running job syncs
        self._changed_from: int | None = None
        self._rolled_from: int | None = None  # base offset of the first unsynced rolled segment
        self._rolls = 0
        self._truncations = 0
        self._full: dict[Segment, None] = {}  # rolled, but their files are not completed yet
        self._job: FlushJob | None = None  # the running job
        self.records_synced_to = 0
        """The end of the last flush's records, which are on disk even if its checkpoint failed."""
        self.wait_for_checkpoints: Callable[[], None] | None = None
        """Callback that blocks until the checkpoints requested by a truncation are written."""

    # -- events -------------------------------------------------------------------------------

    def mark_changed(self, offset: int) -> None:
        """Note that the log changed from ``offset`` on, other than by an append (e.g. truncation).

        The directory and the affected files must then be flushed before the next append. Otherwise
        a power loss could bring back the removed records next to newly appended records.
        """
        known = self._changed_from
        self._changed_from = offset if known is None else min(offset, known)
        self.truncated()  # a running flush does not cover the change
        self.mark_new_entry()

    def mark_new_entry(self) -> None:
        """Record that the directory has a new entry."""
        self._names = True
        self._names_after = _ALL

    def truncated(self) -> None:
        """Record a truncation, so that a running flush does not advance the recovery point."""
        self._truncations += 1
        self.records_synced_to = 0

    def rolled(self, full: Segment) -> None:
        """Record that the segment ``full`` was rolled, and stop it from accepting records."""
        full.seal()
        self._rolls += 1
        if self._rolled_from is None:
            self._rolled_from = full.base_offset
        self._full[full] = None
        if not self._names:
            self._names, self._names_after = True, full.base_offset

    # -- queries ------------------------------------------------------------------------------

    @property
    def needs_flush_before_append(self) -> bool:
        """Whether the log must be flushed before the next append."""
        return self._changed_from is not None

    def may_lose_name(self, segment: Segment) -> bool:
        """Return whether a power loss could lose the directory entry of ``segment``."""
        base = segment.base_offset
        return (self._names and base > self._names_after) or (
            self._job is not None and self._job.syncs_names and base > self._syncing_after
        )

    @property
    def has_full_segments(self) -> bool:
        """Whether any rolled segment still needs its file trimmed and its indexes written."""
        return bool(self._full)

    @property
    def untrimmed_bytes(self) -> int:
        """The preallocated space of rolled segments, which the next flush frees."""
        return sum(max(each.reserved - each.size, 0) for each in self._full)

    # -- flushes ------------------------------------------------------------------------------

    def begin(
        self,
        segments: Segments,
        epochs: LeaderEpochCache,
        recovery_point: int,
        end_offset: int,
        *,
        with_indexes: bool,
    ) -> FlushJob:
        """Return a job that makes all changes durable."""
        job = FlushJob(self._fs, end_offset, self._truncations, self._rolls)
        new_names = False
        changed, rolled = self._changed_from, self._rolled_from
        due = with_indexes or changed is not None or rolled is not None
        if due or end_offset > recovery_point:
            if changed is not None and self.wait_for_checkpoints is not None:
                job.add_wait(self.wait_for_checkpoints)
            first = recovery_point
            if changed is not None:
                first = min(first, changed)
            if rolled is not None:
                first = min(first, rolled)
            for segment in segments.reaching(first):
                job.add_segment(segment)
                if segment in self._full:
                    job.add_full_segment(segment)
                elif not segment.is_active or due:
                    job.add_indexes(segment)
            new_names, self._names = self._names, False
            self._syncing_after = self._names_after
        if epochs.dirty:
            job.add_epochs(epochs.path, epochs.encode())
            epochs.dirty = False
            job.add_directory(self._directory)
        elif new_names:
            job.add_directory(self._directory)
        is_only_rolled = self._syncing_after != _ALL  # so the directory's own name is durable
        if new_names and not is_only_rolled:
            job.add_directory(os.path.dirname(self._directory))
        self._job = job
        return job

    def end(self, job: FlushJob, epochs: LeaderEpochCache) -> bool:
        """Apply a job's result; return whether all records below ``job.offset`` are durable."""
        if self._job is job:
            self._job = None
        if job.has_synced_records and job.truncations == self._truncations:
            self.records_synced_to = job.offset
        if job.error is not None:
            if job.syncs_names:
                self.mark_new_entry()
            epochs.dirty = epochs.dirty or job.has_epochs
            return False
        if job.truncations == self._truncations:
            # After a truncation, one of them may have become active again and been rolled again.
            self._retire(job.full_segments)
            for segment in job.segments[:-1]:  # the last one may have newer writes
                segment.unpin()
                segment.offer_file()
        if job.rolls == self._rolls:
            self._rolled_from = None
        if job.truncations != self._truncations:
            return False
        self._changed_from = None
        return True

    @property
    def running_job(self) -> FlushJob | None:
        """The flush job that has begun and not ended, if any."""
        return self._job

    def complete_segments(self, before: int | None = None) -> None:
        """Trim the files of rolled segments and write their indexes now, not at the next flush.

        Call this before changing, renaming or reading the files of a rolled segment. If ``before``
        is given, nothing is done unless an untrimmed segment starts below that offset. *Blocks* if
        there is work to do. Raises OSError.
        """
        oldest = next(iter(self._full), None)
        if oldest is not None and (before is None or oldest.base_offset < before):
            if self._job is not None and self._job.full_segments:
                self._job.run()  # otherwise the job would trim them later
            for segment in self._full:
                segment.complete(segment.file() if segment.has_file else None)
            self._retire(tuple(self._full))

    def _retire(self, segments: tuple[Segment, ...]) -> None:
        for segment in segments:
            if segment in self._full:
                segment.retire()
                del self._full[segment]

    def detach_directory(self) -> None:
        """Stop accessing files by path, because the log has been deleted or moved.

        Indexes that have not been written yet are discarded. A new log may reuse the directory
        name, and writing them could overwrite the new log's index files.
        """
        self._full.clear()
        if self._job is not None:
            self.truncated()  # the job skips its remaining segments
            self._job.detach_directory()
