"""Verification of a running log's batches, for reads and for scrubbing.

:func:`screen_slice` only names suspects. :func:`confirm` then lets the segment survey those on the
event loop, so a truncation in between cannot be taken for damage.
"""

from contextlib import suppress
from typing import Final

from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import LOG_OVERHEAD
from kavka.storage.integrity.file_buffer import read_around_errors
from kavka.storage.integrity.screen import HEAD, SCREENED_BATCH_MAX, Screened, screen
from kavka.storage.log.fetch_slice import FetchSlice
from kavka.storage.log.log import Log

_CHUNK: Final = 1 << 19  # bounds the memory of each thread, unless a batch is larger


def screen_slice(log: Log, part: FetchSlice) -> Screened:
    """Read and screen a slice. Thread-safe. *May block long.* Raises OSError."""
    done, cost, offset, suspects = 0, 0, part.first_offset_hint, []
    while (left := part.size - done) >= HEAD.size or not done:
        position, size = part.position + done, min(left, _CHUNK)
        data = read_around_errors(log.fs, part.file, size, position)
        first = int.from_bytes(data[8:LOG_OVERHEAD], "big") + LOG_OVERHEAD
        if done and left < first <= part.available - done:
            break  # the next read starts with it
        if size < first <= min(left, SCREENED_BATCH_MAX):
            data = read_around_errors(log.fs, part.file, size := first, position)
        found = screen(data, offset, part.available - done)
        done, cost, offset = done + found.size, cost + found.cost, found.next_offset
        suspects += found.suspects + [offset] * (len(data) < size)
        if not found.size or size == left:
            break
    return Screened(done, offset, suspects, cost)


def confirm(log: Log, suspects: list[int]) -> None:
    """Verify the first batch at or after each of these offsets, and mark it if it is damaged.

    Raises KAFKA_STORAGE_ERROR if a read fails, so that no caller takes the batch for intact.
    """
    active = log.segments.last
    active.exact_end = log.log_end_offset
    try:
        for offset in dict.fromkeys(suspects):
            if log.offline is None and offset < log.log_end_offset:
                with log.health.during("read"), suppress(KafkaError):  # a missing file is marked
                    for segment in log.segments.reaching(offset):
                        if segment.size and segment.verify(offset) < segment.size:
                            break
    finally:
        active.exact_end = -1
