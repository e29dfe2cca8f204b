"""The renames that end a move between log directories, and their completion after a crash.

Two disks cannot rename atomically. The copy gets the partition's name before the original loses
it, so that no crash leaves the partition without a log. A marker file in the original tells the
next startup which of the two logs is the old one.
"""

import os
import random
from collections import Counter
from typing import Final

from kavka.runtime.loggers import get_logger
from kavka.storage.directories.departures import rename_log
from kavka.storage.directories.loading import DiscoveredLog
from kavka.storage.directories.log_directories import LogDirectories
from kavka.storage.fs import FileSystem
from kavka.storage.log.log import Log
from kavka.storage.names import stray_directory

log = get_logger("kavka.storage.directories.moves")

MOVED: Final = ".kavka_moved"  # empty, so that a partition can leave a full disk


def hand_over(fs: FileSystem, original: Log, retired: str, copy: Log, final: str) -> None:
    """Rename ``copy`` to ``final`` and ``original`` to ``retired``. *Blocks.* Raises OSError."""
    fs.require_spare_descriptors()
    fs.open(os.path.join(original.directory, MOVED), write=True, create=True).close()
    try:
        fs.sync_dir(original.directory)
        fs.rename(copy.directory, final)
        try:
            fs.sync_dir(os.path.dirname(final))
            rename_log(fs, original, retired)
        except OSError:
            fs.rename(final, copy.directory)
            raise
    except OSError:
        _unmark(fs, original.directory)
        raise


def finish_handovers(
    fs: FileSystem, directories: LogDirectories, found: list[DiscoveredLog], rng: random.Random
) -> list[DiscoveredLog]:
    """Set aside the originals of moves that a crash interrupted, and return the other logs."""
    copies = Counter(each.topic_partition for each in found)
    kept = []
    for each in found:
        directory, topic_partition = each.directory, each.topic_partition
        path = directory.partition_path(topic_partition)
        try:
            is_marked = fs.exists(os.path.join(path, MOVED))
            if is_marked and copies[topic_partition] > 1:
                copies[topic_partition] -= 1
                stray = os.path.join(directory.path, stray_directory(topic_partition, rng))
                fs.rename(path, stray)
                fs.sync_dir(directory.path)
                log.warning("Completed an interrupted move, and kept the old log path=%s", stray)
                continue
            if is_marked:
                _unmark(fs, path)
            kept.append(each)
        except PermissionError:
            raise
        except OSError as error:
            directories.failed(directory, error)
    return kept


def _unmark(fs: FileSystem, path: str) -> None:
    """Remove the marker from a log that stays in use, and so becomes newer than any copy."""
    fs.unlink(os.path.join(path, MOVED))
    fs.sync_dir(path)
