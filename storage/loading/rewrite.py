"""Writing a log's unsynced bytes again, at the first start after an I/O error.

After a failed write-back, Linux keeps the pages in its cache and marks them as clean. They pass
every check, and no later sync writes them. The kernel may also evict them at any time, so they are
rewritten *before* recovery checks them: what it then reads is what the next flush stores.

All functions *may block long*, and raise OSError.
"""

import errno
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Final

from kavka.storage.fs import PAGE_SIZE, File, FileSystem, sync_records
from kavka.storage.log.savepoint import SAVEPOINT_FILES
from kavka.storage.log.segment import Segment

_CHUNK: Final = 64 * PAGE_SIZE


def rewrite_patches(fs: FileSystem, segments: Iterable[Segment], damaged: Collection[int]) -> None:
    """Rewrite and sync the segments that hold the ``damaged`` offsets.

    A repair overwrites damage in place, even below the recovery point. If its sync has failed, the
    range looks intact, and loading would forget it.
    """
    for segment in segments:
        if any(segment.base_offset <= offset < segment.offset_limit for offset in damaged):
            _discard_error(fs, segment.path)
            with closing(fs.open(segment.path, write=True)) as file:
                for position, data in _readable_chunks(fs, file, 0):
                    fs.pwrite(file, data, position)
                sync_records(fs, file)


def discard_errors(fs: FileSystem, directory: str, recovering: Iterable[Segment]) -> None:
    """Collect the old write errors of a log's files, which would fail their next sync.

    Call this only before the segments are rewritten. Their recovery writes the indexes again, and
    a savepoint is always written whole.
    """
    for segment in recovering:
        segment.release()  # a file that is already open would still get the error
        for path in segment.paths():
            _discard_error(fs, path)
    for name in SAVEPOINT_FILES:
        _discard_error(fs, f"{directory}/{name}")


@contextmanager
def rewriting(fs: FileSystem, segment: Segment, start: int) -> Iterator[None]:
    """Write a segment again from the position ``start``, around its recovery.

    Zeros wait until recovery has shown which of them belong to records. The others are
    preallocated space, which can be as large as a whole segment.
    """
    zeros: list[range] = []
    with closing(fs.open(segment.path, write=True)) as file:
        for position, data in _readable_chunks(fs, file, start):
            if data == bytes(len(data)):
                zeros.append(range(position, position + len(data)))
            else:
                fs.pwrite(file, data, position)
        yield
        for each in zeros:
            end = min(each.stop, segment.size)
            if each.start < end:
                fs.pwrite(file, bytes(end - each.start), each.start)


def _discard_error(fs: FileSystem, path: str) -> None:
    with suppress(OSError), closing(fs.open(path)) as file:
        fs.confirm_synced(file)


def _readable_chunks(fs: FileSystem, file: File, start: int) -> Iterator[tuple[int, bytes]]:
    """Yield a file's bytes with their positions, from the page of ``start`` on.

    Bad sectors are left out: they cannot be in the cache, and damage stays in place.
    """
    end = fs.file_size(file)
    for position in range(start - start % PAGE_SIZE, end, _CHUNK):
        try:
            chunks = [(position, fs.pread(file, _CHUNK, position))]
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            pages = range(position, min(position + _CHUNK, end), PAGE_SIZE)
            chunks = [*_readable_pages(fs, file, pages)]
            has_disk_failed = not chunks and position + _CHUNK <= end
            if has_disk_failed:
                raise
        yield from chunks


def _readable_pages(fs: FileSystem, file: File, pages: range) -> Iterator[tuple[int, bytes]]:
    for position in pages:
        try:
            yield position, fs.pread(file, PAGE_SIZE, position)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
