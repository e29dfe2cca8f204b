"""Syncing of files that other programs write, such as keys, before stored data relies on them."""

import errno
import os
from contextlib import closing
from pathlib import PurePath
from typing import Final

from kavka.runtime.loggers import get_logger
from kavka.storage.fs import FileSystem

log = get_logger("kavka.storage")

_FAILED_WRITE: Final = (errno.EIO, errno.ENOSPC, errno.EDQUOT)


def sync_external(fs: FileSystem, path: str) -> None:
    """Sync a file and the directories that lead to it, where possible. *May block long.*

    A pipe or a file on a read-only volume cannot be synced, and must still be usable.
    """
    if not os.path.isfile(path):  # noqa: PTH113 (never raises); opening a pipe would block
        return
    names = os.path.realpath(path), os.path.abspath(path)  # they differ for a symbolic link
    directories = dict.fromkeys(str(each) for name in names for each in PurePath(name).parents)
    try:
        with closing(fs.open(path)) as file:
            fs.fdatasync(file)
        for directory in directories:
            fs.sync_dir(directory)
    except OSError as error:
        if error.errno in _FAILED_WRITE:
            log.warning("Cannot sync a file, so a power loss may take it: %s file=%s", error, path)
