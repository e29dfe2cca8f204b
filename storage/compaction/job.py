"""The messages between the log cleaner and its workers, and a worker's I/O throttle.

Messages are plain values that are sent between processes, so they must be picklable.
"""

import os
import traceback
from collections.abc import Iterable, Iterator
from threading import Event
from typing import Final, NamedTuple

from kavka.protocol.records.batch import NO_TIMESTAMP
from kavka.protocol.records.record import INT64_MAX
from kavka.runtime.clock import Clock
from kavka.storage.encryption.keys import Keyring
from kavka.storage.fs import is_transient
from kavka.storage.producers.entry import read_rows

WINDOW: Final = 1.0  # seconds of idle time that count towards a burst
SHORTEST: Final = 0.001  # seconds; shorter pauses are deferred and added up


class Throttle:
    """Rate limiter for the cleaner's I/O. Kafka's ``Throttler``."""

    __slots__ = ("_clock", "_due", "_rate")

    def __init__(self, rate: float, clock: Clock) -> None:
        """Create a throttle for ``rate`` bytes per second. A rate below 1 is treated as 1."""
        self._rate = max(rate, 1.0)
        self._clock = clock
        self._due = clock.monotonic()  # when the I/O so far would end at exactly this rate

    def pause(self, size: int) -> float:
        """Account for ``size`` bytes of I/O, and return the number of seconds to wait."""
        now = self._clock.monotonic()
        self._due = max(self._due, now - WINDOW) + size / self._rate
        pause = self._due - now
        return pause if pause >= SHORTEST else 0.0


CONTINUE: Final = "go on"
"""The reply that tells a worker process to continue its job.

The log cleaner sends it after swapping in the new segment that the worker reported in a
:class:`CleanedGroup`.
"""


class MergeWindow(NamedTuple):
    """The timestamps that decide which segments one may be merged with, in ms.

    A merged segment expires with its newest record, so merging delays the expiry of the others.
    By default, a segment may be merged with any other.
    """

    newest: int = NO_TIMESTAMP  # the timestamp by which retention judges the segment
    limit: int = INT64_MAX  # the newest timestamp that a merge may give it


class SourceSegment(NamedTuple):
    """An inactive segment to be compacted, as it was when the job was created."""

    base_offset: int
    size: int  # bytes
    window: MergeWindow = MergeWindow()


class ProducerLastBatch(NamedTuple):
    """The last batch of an active producer.

    Compaction keeps this batch, so that replaying the log restores the producer's state.
    """

    producer_id: int
    epoch: int
    last_offset: int  # of its last data batch; -1 if the log has only a marker for it


class PackedLastBatches:
    """The last batches of a log's producers, as rows that only the worker decodes."""

    def __init__(self, rows: list[bytes]) -> None:
        self._rows = rows

    def __iter__(self) -> Iterator[ProducerLastBatch]:
        for row in read_rows(self._rows):
            yield ProducerLastBatch(row.producer_id, row.epoch, row.last_offset)


class CleaningJob(NamedTuple):
    """The input of one cleaning pass."""

    name: str  # the partition's name, for messages
    directory: str
    segments: tuple[SourceSegment, ...]  # all segments below first_uncleanable, ascending
    first_dirty: int  # first offset that has not been cleaned yet
    first_uncleanable: int  # base offset of a segment
    last_stable_offset: int  # the record before it stays, even an expired tombstone
    aborted: bytes  # all transaction indexes, from memory, because only startup checks their files
    producers: Iterable[ProducerLastBatch]
    now_ms: int  # existing delete horizons are compared with it, and new ones count from it
    delete_retention_ms: int
    hold_ms: int  # how long tombstones and markers stay past their horizon
    segment_bytes: int  # maximum size of a group of segments that is merged into one
    segment_index_bytes: int  # maximum size of that group's offset index, and of its time index
    index_interval_bytes: int
    map_bytes: int  # memory for the offset map
    map_load: float  # maximum load factor of the offset map
    buffer_bytes: int  # I/O buffer size
    bytes_per_second: float  # limit for reads and writes together
    keys: Keyring  # for decryption; the newest key encrypts
    encrypts: bool  # whether the new segments are encrypted


class CleanedGroup(NamedTuple):
    """The result of compacting a group of consecutive segments into one new segment.

    The new segment is in ``.cleaned`` files, which have been synced.
    """

    sources: tuple[int, ...]  # base offsets; the first is also that of the new segment
    size: int
    max_timestamp: int
    max_timestamp_offset: int
    first_timestamp: int | None  # max timestamp of the first batch
    purged_to: int = 0  # the pass has removed no tombstone or marker from this offset on


class CleanedLog(NamedTuple):
    """The final result of a job."""

    end_offset: int  # the new first dirty offset
    bytes_read: int  # size of the rewritten segments
    bytes_written: int
    records_read: int
    records_kept: int
    keys: int  # distinct keys in the dirty range
    map_utilization: float
    keyless: int  # records that were dropped because they have no key


class CleaningAborted(Exception):
    """The cleaning job was aborted. Kafka's ``LogCleaningAbortedException``."""


class CleaningFailed(Exception):
    """A worker failed. The message gives the cause and its source location."""

    def __init__(self, message: str, transient: bool = False) -> None:
        super().__init__(message, transient)
        self.transient = transient  # the job is worth retrying

    @classmethod
    def of(cls, error: Exception) -> "CleaningFailed":
        """Wrap ``error``, adding the source location at which it was raised."""
        frame = traceback.extract_tb(error.__traceback__)[-1]
        place = f"{os.path.basename(frame.filename)}:{frame.lineno}"
        transient = isinstance(error, OSError) and is_transient(error)
        return cls(f"{type(error).__name__}: {error} ({place})", transient)

    def __str__(self) -> str:
        return str(self.args[0])


class WorkerDied(CleaningFailed):
    """The worker process exited in the middle of a job without reporting an error."""


class CleanerControl:
    """A worker's I/O throttle and abort flag."""

    __slots__ = ("_aborted", "_throttle")

    def __init__(self, throttle: Throttle, aborted: Event) -> None:
        self._throttle = throttle  # for reads and writes together
        self._aborted = aborted

    def account(self, size: int) -> None:
        """Account for ``size`` bytes of I/O, and sleep if the rate limit is exceeded.

        Raises CleaningAborted.
        """
        pause = self._throttle.pause(size)
        if self._aborted.wait(pause) if pause else self._aborted.is_set():
            raise CleaningAborted
