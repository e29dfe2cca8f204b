"""The files that hold the batches which a truncation has removed from a log.

Each truncation gets a subdirectory of the partition's directory, with ``.log`` files that hold the
batches as they were stored, encrypted or not. Kafka and older Kavka releases ignore subdirectories,
and delete them with the partition. The name holds all that the broker needs to know, and ends in
``.partial`` until the files are durable.

The functions that take a file system *may block long*, and raise OSError.
"""

import errno
import os
import re
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import Final, NamedTuple

from kavka.storage.fs import File, FileSystem, sync_records
from kavka.storage.integrity.file_buffer import read_around_errors
from kavka.storage.log.log import Log
from kavka.storage.log.segment_file import KEPT_FREE
from kavka.storage.names import LOG_SUFFIX, parse_segment_file, segment_file

_NAME: Final = re.compile(r"truncated-([0-9]+)-(committed|uncommitted)-([0-9]+)-([0-9]+)")
_PARTIAL: Final = ".partial"  # not .tmp, which log recovery would try to unlink
_DAMAGED: Final = ".damaged"  # ends the name of a file that holds no intact batch
_CHUNK: Final = 1 << 20


class Tail(NamedTuple):
    """The batches that one truncation removes."""

    time_ms: int
    is_committed: bool  # some were below the replica's high watermark
    first_offset: int
    last_offset: int
    size: int  # bytes

    @property
    def name(self) -> str:
        """The name of the directory."""
        kind = "committed" if self.is_committed else "uncommitted"
        return f"truncated-{self.time_ms}-{kind}-{self.first_offset}-{self.last_offset}"


class FileRange(NamedTuple):
    """The part of a segment file that becomes one file of a tail."""

    path: str
    position: int
    size: int
    base_offset: int
    may_link: bool  # the range is a whole file that is no longer written to
    is_damaged: bool = False

    @property
    def name(self) -> str:
        """The name of the file in the tail's directory."""
        return segment_file(self.base_offset, LOG_SUFFIX) + _DAMAGED * self.is_damaged


def ranges_from(log: Log, offset: int) -> list[FileRange]:
    """Return the file ranges of the batches that end at or past ``offset``. Raises KafkaError."""
    ranges = []
    with log.health.during("read"):
        for segment in log.segments.reaching(offset):
            is_cut = segment.base_offset <= offset
            base, position = segment.base_offset, 0
            if is_cut and segment.size:
                position = segment.find_position(offset)
                batches = segment.batches(position, skip_damage=True)
                base = next((each.base_offset for each in batches), base)
            for each in segment.damage:
                if each.position > position:
                    size = each.position - position
                    ranges.append(FileRange(segment.path, position, size, base, False))
                if each.position >= position:
                    if each.size and segment.has_file:
                        ranges.append(FileRange(segment.path, *each[:3], False, True))
                    position, base = each.position + each.size, each.last_offset + 1
            if size := segment.size - position:
                may_link = not (is_cut or position) and segment is not log.segments.last
                ranges.append(FileRange(segment.path, position, size, base, may_link))
    return ranges


def parse_tail(name: str) -> Tail | None:
    """Return the tail that has this directory name, with a size of 0, or None for other names."""
    found = _NAME.fullmatch(name)
    if found is None:
        return None
    return Tail(int(found[1]), found[2] == "committed", int(found[3]), int(found[4]), 0)


def files_of(fs: FileSystem, directory: str, *, with_damaged: bool = False) -> list[FileRange]:
    """Return the ``.log`` files of a tail in offset order, or none if it has been removed."""
    files = []
    with suppress(FileNotFoundError, NotADirectoryError):
        for name in fs.listdir(directory):
            path = os.path.join(directory, name)
            is_damaged = with_damaged and name.endswith(_DAMAGED)
            found = parse_segment_file(name.removesuffix(_DAMAGED * is_damaged))
            if found and found[1] == LOG_SUFFIX and (stat := fs.stat(path)):
                files.append(FileRange(path, 0, stat.size, found[0], True, is_damaged))
    return files


def load_tails(fs: FileSystem, directory: str) -> list[Tail]:
    """Return the tails in a partition directory, and remove those that a crash left incomplete."""
    tails = []
    for name in fs.listdir(directory):
        if tail := parse_tail(name):
            files = files_of(fs, os.path.join(directory, name), with_damaged=True)
            size = sum(each.size for each in files)
            tails.append(tail._replace(size=size))
        elif parse_tail(name.removesuffix(_PARTIAL)):
            fs.remove_tree(os.path.join(directory, name))
    return tails


def write_tail(
    fs: FileSystem,
    directory: str,
    ranges: Sequence[FileRange],
    is_cancelled: Callable[[], bool],
    kept_free: int = KEPT_FREE,
) -> None:
    """Create ``directory`` with the given ranges, durably, or else not at all.

    Whole segments are hard-linked where that works, so that a tail of any length needs free space
    for two segments at most.
    """
    parent, partial = os.path.dirname(directory), directory + _PARTIAL
    try:
        fs.remove_tree(partial)
        fs.mkdir(partial)
        copied = [each for each in ranges if not (each.may_link and _link(fs, each, partial))]
        # Filling the disk in vain would make the appends of other partitions fail.
        if fs.disk_space(parent).free < sum(each.size for each in copied) + kept_free:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        for each in copied:
            path = os.path.join(partial, each.name)
            with closing(fs.open(path, write=True, create=True, exclusive=True)) as target:
                _copy(fs, each, target, is_cancelled)
        fs.sync_dir(partial)
        fs.rename(partial, directory)
        fs.sync_dir(parent)
    except OSError:
        with suppress(OSError):  # the first error is the one to report
            remove_tail(fs, directory)
        raise


def remove_tail(fs: FileSystem, directory: str) -> None:
    """Remove a tail if it exists, so that a crash leaves no part of it that looks complete."""
    try:
        with suppress(FileNotFoundError):
            fs.rename(directory, directory + _PARTIAL)
            fs.sync_dir(os.path.dirname(directory))
    finally:  # on a full disk, even the rename can fail
        fs.remove_tree(directory + _PARTIAL)
        fs.remove_tree(directory)


def _link(fs: FileSystem, source: FileRange, directory: str) -> bool:
    path = os.path.join(directory, source.name)
    if not fs.try_link(source.path, path):
        return False
    with closing(fs.open(path)) as file:
        sync_records(fs, file)
    return True


def _copy(fs: FileSystem, part: FileRange, target: File, is_cancelled: Callable[[], bool]) -> None:
    with closing(fs.open(part.path)) as source:
        for done in range(0, part.size, _CHUNK):
            if is_cancelled():
                raise OSError(errno.EAGAIN, "the broker is stopping")
            data = read_around_errors(
                fs, source, min(_CHUNK, part.size - done), part.position + done
            )
            fs.pwrite(target, data, done)
    fs.fdatasync(target)
