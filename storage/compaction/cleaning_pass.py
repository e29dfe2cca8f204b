"""One pass of the log cleaner over one log: run the job, and swap in each new segment."""

import contextlib
from collections.abc import Callable
from functools import partial
from threading import Event
from typing import TYPE_CHECKING, Any, Final

from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import KafkaError
from kavka.runtime.clock_jumps import expiry_time_ms, jump_ms
from kavka.storage.compaction.cleanable import DirtyRange
from kavka.storage.compaction.grouping import merge_window
from kavka.storage.compaction.job import (
    CleanedGroup,
    CleanedLog,
    CleaningAborted,
    CleaningFailed,
    CleaningJob,
    PackedLastBatches,
    SourceSegment,
)
from kavka.storage.compaction.swap import Swap
from kavka.storage.encryption.keys import NO_KEYS, Keyring
from kavka.storage.fs import FileSystem, is_out_of_descriptors, is_transient, storage_error
from kavka.storage.log.compaction_bounds import Bounds
from kavka.storage.log.deletion import set_old_snapshots_aside
from kavka.storage.log.files import SegmentDeletion
from kavka.storage.log.log import Log
from kavka.storage.log.segment import Segment
from kavka.storage.open_files import OpenFiles

if TYPE_CHECKING:
    from kavka.storage.compaction.workers import Worker

OnLoop = Callable[[Callable[[], Any]], Any]
"""A function that runs a callable on the event loop and blocks until it has finished.

It returns the callable's result, or raises its exception.
"""

RemoveSegments = Callable[[list[SegmentDeletion]], None]

_RETRY_SECONDS: Final = 0.1
_REASON: Final = "compacted"


def make_job(
    cleaned: Log, found: DirtyRange, config: BrokerConfig, keys: Keyring = NO_KEYS, hold_ms: int = 0
) -> CleaningJob:
    """Return the job that compacts the given log. Raises OSError, KafkaError, CorruptIndex."""
    topic, segments = cleaned.config, cleaned.segments
    threads = max(config.get_int("log.cleaner.threads"), 1)
    end = found.first_uncleanable
    return CleaningJob(
        name=str(cleaned.topic_partition),
        directory=cleaned.directory,
        segments=tuple(
            SourceSegment(each.base_offset, each.size, merge_window(each, topic))
            for each in segments
            if each.base_offset < end
        ),
        first_dirty=found.first_dirty,
        first_uncleanable=end,
        last_stable_offset=cleaned.last_stable_offset,
        aborted=b"".join(each.txn_index.encoded() for each in segments),
        producers=PackedLastBatches(cleaned.producers.rows()),
        now_ms=expiry_time_ms(cleaned.clock),
        # New delete horizons must also hold if a jump of the clock turns out to be right.
        delete_retention_ms=topic.delete_retention_ms + jump_ms(cleaned.clock),
        hold_ms=hold_ms,
        segment_bytes=cleaned.files.merge_bytes,
        segment_index_bytes=topic.segment_index_bytes,
        index_interval_bytes=topic.index_interval_bytes,
        map_bytes=config.get_int("log.cleaner.dedupe.buffer.size") // threads,
        map_load=config.get_float("log.cleaner.io.buffer.load.factor"),
        buffer_bytes=config.get_int("log.cleaner.io.buffer.size") // threads // 2,
        bytes_per_second=config.get_float("log.cleaner.io.max.bytes.per.second") / threads,
        keys=keys,
        encrypts=topic.encryption_enable and len(keys) > 0,
    )


class CleaningPass:
    """One pass of the log cleaner over one log.

    The pass is created on the event loop. :meth:`run` runs in a thread, but makes every change to
    the log's state on the event loop.
    """

    __slots__ = (
        "_fs",
        "_open_files",
        "_remove_segments",
        "_segments",
        "_worker",
        "aborted",
        "began",
        "found",
        "job",
        "log",
    )

    def __init__(
        self,
        cleaned: Log,
        found: DirtyRange,
        job: CleaningJob,
        worker: "Worker",
        fs: FileSystem,
        open_files: OpenFiles,
        remove_segments: RemoveSegments,
        began: float,
    ) -> None:
        """Create the pass. ``began`` is its monotonic start time, used to log its duration."""
        self.log = cleaned
        self.found = found
        self.job = job
        self.began = began
        self.aborted = Event()
        self._worker = worker
        self._fs = fs
        self._open_files = open_files
        self._remove_segments = remove_segments
        reached = job.first_uncleanable
        self._segments = {
            each.base_offset: each for each in cleaned.segments if each.base_offset < reached
        }

    def abort(self) -> None:
        """Abort the pass, so that it replaces no more segments. Call this from the event loop."""
        self.aborted.set()
        self._worker.interrupt()

    @property
    def is_stale(self) -> bool:
        """Whether a segment that this pass still has to replace is no longer in the log."""
        segments = self.log.segments
        return any(segments.position_of([each]) is None for each in self._segments.values())

    def run(self, on_loop: OnLoop) -> CleanedLog:
        """Run the pass. *Blocks.* Raises CleaningAborted and CleaningFailed."""
        with contextlib.closing(self._worker.run(self.job, self.aborted)) as events:
            for event in events:
                if isinstance(event, CleanedLog):
                    if not self.aborted.is_set():
                        self._raise_bounds(Bounds(0, event.end_offset), on_loop)
                        self._drop_old_snapshots(on_loop)
                    return event
                if event.purged_to:
                    self._raise_bounds(Bounds(event.purged_to, event.purged_to), on_loop)
                self._put_in_place(event, on_loop)
        raise CleaningFailed("a log cleaner worker ended without a result")

    def _raise_bounds(self, least: Bounds, on_loop: OnLoop) -> None:
        """Store the log's compaction bounds, before the change that they describe is durable."""
        bounds = self.log.bounds

        def update() -> None:
            if self.aborted.is_set():
                raise CleaningAborted
            bounds.raise_to(least)

        on_loop(update)
        try:
            bounds.save()
        except OSError as error:
            raise CleaningFailed.of(error) from error

    def _drop_old_snapshots(self, on_loop: OnLoop) -> None:
        # Errors are harmless: an offline log needs no cleanup, and the next startup removes
        # leftover files.
        with contextlib.suppress(KafkaError, OSError):
            while paths := on_loop(lambda: set_old_snapshots_aside(self.log)):
                for path in paths:
                    self._fs.unlink(path, missing_ok=True)

    def _put_in_place(self, group: CleanedGroup, on_loop: OnLoop) -> None:
        swap = self._swap(group)
        directory = self.log.directory
        try:
            on_loop(self._allow_gaps)
            self._sync(directory)
            on_loop(lambda: self._begin(swap))
            self._sync(directory)
            on_loop(lambda: self._commit(swap))
        except BaseException:
            on_loop(swap.withdraw)
            raise
        self._set_old_aside(swap, on_loop)
        self._sync(directory)
        on_loop(lambda: self._finish(swap))

    def _swap(self, group: CleanedGroup) -> Swap:
        job, base_offset = self.job, group.sources[0]
        last = group.sources[-1]
        following = [base for base in (*self._segments, job.first_uncleanable) if base > last]
        new = Segment(
            self._fs,
            job.directory,
            base_offset,
            self._open_files,
            created_ms=0,  # used only by active segments
            index_interval=job.index_interval_bytes,
            index_bytes=job.segment_index_bytes,
            keys=job.keys,
        )
        old = [self._segments[base] for base in group.sources]
        return Swap(self._fs, self.log, old, min(following), group, new)

    def _set_old_aside(self, swap: Swap, on_loop: OnLoop) -> None:
        try:
            swap.set_old_aside()
        except FileNotFoundError:
            raise CleaningAborted from None  # the partition was deleted
        except OSError as error:
            raise on_loop(partial(self._failed, error, fatal=True)) from error

    def _sync(self, directory: str) -> None:
        """Sync the directory, waiting for a descriptor rather than leaving a swap half done."""
        while True:
            try:
                self._fs.sync_dir(directory)
                return
            except FileNotFoundError:
                raise CleaningAborted from None  # the partition was deleted
            except OSError as error:
                if not is_out_of_descriptors(error) or self.aborted.wait(_RETRY_SECONDS):
                    raise CleaningFailed.of(error) from error

    # -- steps that run on the event loop -----------------------------------------------------

    def _allow_gaps(self) -> None:
        if self.aborted.is_set() or self.log.offline is not None:
            raise CleaningAborted
        try:
            # Even the first swap removes records in favour of any that the pass has read.
            self.log.files.allow_gaps_before(self.job.first_uncleanable)
        except OSError as error:
            raise self._failed(error, fatal=False) from error

    def _begin(self, swap: Swap) -> None:
        if self.aborted.is_set():
            raise CleaningAborted
        try:
            swap.begin()
        except OSError as error:
            raise self._failed(error, fatal=False) from error

    def _commit(self, swap: Swap) -> None:
        if self.aborted.is_set():
            raise CleaningAborted
        try:
            swap.commit()
        except OSError as error:
            raise self._failed(error, fatal=True) from error
        for each in swap.old:
            del self._segments[each.base_offset]

    def _finish(self, swap: Swap) -> None:
        try:
            swap.finish()
        except OSError as error:
            raise self._failed(error, fatal=True) from error
        # The last rename needs no sync. If it is lost, log recovery completes the ``.swap``.
        delay = self.log.config.file_delete_delay_ms
        self._remove_segments(
            [SegmentDeletion(each, swap.end_offset, _REASON, delay) for each in swap.old]
        )

    def _failed(self, error: OSError, fatal: bool) -> CleaningFailed:
        """Return the exception to raise for an I/O error while compacted segments are swapped in.

        Also takes the log offline, unless the error is transient and ``fatal`` is false. Set
        ``fatal`` if the swap is half finished. Log recovery then completes the swap at the next
        startup.
        """
        transient = is_transient(error)
        if fatal or not transient:
            client_error = storage_error(error, f"replace segments of {self.log.topic_partition}")
            self.log.health.go_offline(error, str(client_error))
        return CleaningFailed(f"{error}", transient=transient and not fatal)
