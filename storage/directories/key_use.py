"""A scan of a log directory's segments for the encryption keys that they use."""

import os
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing
from typing import NamedTuple

from kavka.storage.encryption.batches import FRONT_SIZE, key_id_of
from kavka.storage.encryption.keys import LOCATION
from kavka.storage.fs import File, FileSystem
from kavka.storage.integrity.batch_reader import BatchReader
from kavka.storage.integrity.survey import Damage, survey
from kavka.storage.log.truncated_files import files_of, parse_tail
from kavka.storage.names import (
    LOG_SUFFIX,
    SWAP_SUFFIX,
    parse_directory,
    parse_segment_file,
    split_suffix,
)


class KeyUse(NamedTuple):
    """The number of segments that use one key."""

    key_id: str  # empty for segments that are not encrypted
    segments: int
    example: str  # path of one of the segments


def keys_in_use(fs: FileSystem, log_dir: str) -> list[KeyUse]:
    """Return the keys that non-empty segments use. *Blocks.* Raises OSError.

    Only the first intact batch of each segment is read, because all its batches have the same key.
    """
    found: dict[str, KeyUse] = {}
    for path in segment_paths(fs, log_dir):
        try:
            file = fs.open(path)
        except FileNotFoundError:
            continue  # deleted or renamed meanwhile
        with closing(file):
            front = _first_intact(fs, file)
        if front:
            key_id = key_id_of(front).hex()
            known = found.get(key_id, KeyUse(key_id, 0, path))
            found[key_id] = known._replace(segments=known.segments + 1)
    return list(found.values())


def describe_missing(fs: FileSystem, log_dirs: Iterable[str], given: Collection[str]) -> list[str]:
    """Describe each key that records need and ``given`` lacks. *Blocks.* Raises OSError."""
    uses = (use for log_dir in log_dirs for use in keys_in_use(fs, log_dir))
    return [_missing(use) for use in uses if use.key_id and use.key_id not in given]


def _missing(use: KeyUse) -> str:
    log_dir, example = os.path.split(os.path.dirname(use.example))
    others = f" and {use.segments - 1} more segments" if use.segments > 1 else ""
    return (
        f"records in {log_dir} are encrypted with key {use.key_id}, which is missing: add the "
        f"key to the file named by {LOCATION}, and keep the key until those records are deleted "
        f"({os.path.join(example, os.path.basename(use.example))}{others})"
    )


def _first_intact(fs: FileSystem, file: File) -> bytes:
    base = int(os.path.basename(file.path).partition(".")[0])
    reader = BatchReader(fs, file, fs.file_size(file), base + 2**31)
    for each in survey(reader, 0, base):
        if not isinstance(each, Damage):
            return fs.pread(file, FRONT_SIZE, each.position)
    return b""


def segment_paths(fs: FileSystem, log_dir: str) -> Iterator[str]:
    """Yield the live partitions' ``.log`` and ``.log.swap`` files, truncated records included."""
    for directory in fs.listdir(log_dir):
        partition = parse_directory(directory)
        path = os.path.join(log_dir, directory)
        stat = fs.stat(path)
        if partition is None or partition.kind or stat is None or not stat.is_dir:
            continue
        for name in fs.listdir(path):
            stem, suffix = split_suffix(name)
            segment = parse_segment_file(stem if suffix == SWAP_SUFFIX else name)
            if segment is not None and segment[1] == LOG_SUFFIX:
                yield os.path.join(path, name)
            elif parse_tail(name):
                yield from (each.path for each in files_of(fs, os.path.join(path, name)))
