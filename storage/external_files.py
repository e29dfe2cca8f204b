"""Syncing of files that other programs write, such as keys, before stored data relies on them."""

import errno
import os
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import PurePath
from typing import Final

from kavka.runtime import paths
from kavka.runtime.failed_sync import NOTE_SUFFIX
from kavka.runtime.loggers import get_logger
from kavka.storage.fs import FileSystem

log = get_logger("kavka.storage")

KEY_FILE_ADVICE: Final = (
    "a sync of the key file has failed, so a power loss may take it; copy it to a new file now, "
    "and rename the copy to its name"
)

_FAILED_WRITE: Final = (errno.EIO, errno.ENOSPC, errno.EDQUOT)


def sync_external(fs: FileSystem, path: str) -> bool:
    """Sync a file and the directories that lead to it, where possible. *May block long.*

    Returns False if a write has failed. A pipe or a file on a read-only volume cannot be synced,
    and must still be usable.
    """
    try:
        if not paths.is_file(path):  # opening a pipe would block
            return True
        names = os.path.realpath(path), os.path.abspath(path)  # they differ for a symbolic link
        directories = dict.fromkeys(str(each) for name in names for each in PurePath(name).parents)
        with closing(fs.open(path)) as file:
            fs.fdatasync(file)
        for directory in directories:
            fs.sync_dir(directory)
    except OSError as error:
        if error.errno in _FAILED_WRITE:
            log.warning("Cannot sync a file, so a power loss may take it: %s file=%s", error, path)
            return False
    return True


def sync_key_file(fs: FileSystem, path: str, log_dirs: Sequence[str], *, has_new_key: bool) -> bool:
    """Sync a key file; return False if a sync of its present contents has ever failed.

    Until the file is written again, a sync succeeds without writing it. The failure is therefore
    noted in ``log_dirs``, under the file's modification time. *May block long.*
    """
    try:
        found = fs.stat(path) if paths.is_file(path) else None
    except OSError as error:
        return error.errno not in _FAILED_WRITE
    if found is None:
        return True
    notes = [os.path.join(each, f".kavka_keys-{found.mtime_ms}{NOTE_SUFFIX}") for each in log_dirs]
    if not sync_external(fs, path):
        for each in notes:
            with suppress(OSError):
                fs.open(each, write=True, create=True).close()
        return False
    for each in notes:
        with suppress(OSError):  # the logs report a failed disk
            if fs.exists(each):
                return False
    if _differs_on_disk(fs, path):
        return False
    if has_new_key and fs.redo_hidden_writes(path):
        return sync_key_file(fs, path, log_dirs, has_new_key=False)
    return True


def _differs_on_disk(fs: FileSystem, path: str) -> bool:
    """Return whether a synced file shows a failed write, whose error another program has taken."""
    try:
        cached = fs.read_bytes(path)
        stored = fs.read_uncached(path, len(cached), 0)
        is_being_edited = fs.read_bytes(path) != cached
    except OSError as error:  # the first direct read can report the failed write
        return error.errno in _FAILED_WRITE
    return stored != cached and not is_being_edited
