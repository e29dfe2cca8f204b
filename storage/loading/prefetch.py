"""Prefetching of what the load of a log reads.

Loading reads a few bytes from three files of each segment. After a reboot, each of those reads
would wait for the disk in turn. Requested together, they overlap. Nothing here changes what is read
or checked afterwards.
"""

from contextlib import closing, suppress
from typing import Final

from kavka.storage.checkpoints import LEADER_EPOCHS
from kavka.storage.loading.partition_files import PartitionFiles
from kavka.storage.log.index import CorruptIndex, OffsetIndex
from kavka.storage.log.segment import MAX_RELATIVE_OFFSET
from kavka.storage.log.topic_id import PARTITION_METADATA
from kavka.storage.names import (
    INDEX_SUFFIX,
    LOG_SUFFIX,
    SNAPSHOT_SUFFIX,
    TIME_INDEX_SUFFIX,
    parse_segment_file,
    segment_file,
)

_BYTES: Final = 32 << 10  # of each file; a cloud volume counts this as one operation


def prefetch_log(files: PartitionFiles) -> None:
    """Request the ends of a log's files from the disk, unless they seem to be cached. *Blocks.*"""
    with suppress(OSError, CorruptIndex):  # the load meets the same error, and handles it
        if _may_be_cold(files):
            _prefetch(files)


def _may_be_cold(files: PartitionFiles) -> bool:
    """Judge by the oldest time index, because asking for every file would slow a warm start."""
    oldest = min((name for name in files.names if name.endswith(TIME_INDEX_SUFFIX)), default=None)
    return oldest is not None and files.fs.may_be_cold(files.path(oldest))


def _prefetch(files: PartitionFiles) -> None:
    parsed = sorted(filter(None, map(parse_segment_file, files.names)))
    bases = [base for base, suffix in parsed if suffix == LOG_SUFFIX]
    snapshots = [segment_file(base, suffix) for base, suffix in parsed if suffix == SNAPSHOT_SUFFIX]
    for base in bases:
        _prefetch_end(files, segment_file(base, INDEX_SUFFIX))
    active = segment_file(max(bases, default=0), LOG_SUFFIX)
    for name in (LEADER_EPOCHS, PARTITION_METADATA, active, *snapshots[-1:]):
        _prefetch_end(files, name)
    for base in bases:
        _prefetch_end(files, segment_file(base, TIME_INDEX_SUFFIX))
    for base in bases:  # last, because this waits for the offset index
        _prefetch_last_batches(files, base)


def _prefetch_end(files: PartitionFiles, name: str) -> None:
    if name in files.names:
        fs = files.fs
        with closing(fs.open(files.path(name))) as file:
            fs.prefetch(file, _BYTES, max(fs.file_size(file) - _BYTES, 0))


def _prefetch_last_batches(files: PartitionFiles, base: int) -> None:
    """Request a segment's bytes from its last index entry, which can be far from its end."""
    fs = files.fs
    index = OffsetIndex(fs, files.path(segment_file(base, INDEX_SUFFIX)), base)
    position = index.lookup(base + MAX_RELATIVE_OFFSET).position
    with closing(fs.open(files.path(segment_file(base, LOG_SUFFIX)))) as file:
        fs.prefetch(file, _BYTES, position)
