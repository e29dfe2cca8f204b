# ruff: noqa: PTH108
"""Making a small, growing file durable after its sync has failed.

After a failed write-back, Linux keeps the pages in its cache and marks them as clean. They pass
every check, and the next sync succeeds without writing them. Only bytes that are written again
reach the disk.

The cache outlives the process, so the failure must too. It is stored as an empty *note* beside the
file, which needs no data block. For logs, see ``kavka.storage.loading.rewrite``.
"""

import os
from contextlib import suppress
from typing import Final

from kavka.runtime import paths, platform

NOTE_SUFFIX: Final = ".sync-failed"
_CHUNK: Final = 1 << 20


def note_failed_sync(path: str) -> None:
    """Store that a sync of ``path`` has failed, if the volume still accepts that."""
    note = path + NOTE_SUFFIX
    try:  # not synced, because a power loss also takes the failed pages
        os.close(os.open(note, os.O_WRONLY | os.O_CREAT, 0o644))
    except OSError:
        with suppress(OSError):
            os.link(path, note)  # which needs neither a descriptor nor an inode


def redo_failed_sync(path: str, *others: str) -> None:
    """If ``path`` has a note, write the file again, sync it, and remove the note.

    The note also stands for the files ``others``, such as a rotated one. Missing files are skipped.
    *May block long.* Raises OSError, and then keeps the note.
    """
    if paths.exists(path + NOTE_SUFFIX):
        for each in (path, *others):
            with suppress(FileNotFoundError):
                _rewrite(each)
        with suppress(FileNotFoundError):
            os.unlink(path + NOTE_SUFFIX)


def _rewrite(path: str) -> None:
    with open(path, "r+b") as file:
        with suppress(OSError):  # an old error concerns bytes that are about to be written again
            platform.raise_write_error(file.fileno())
        while data := file.read(_CHUNK):
            file.seek(-len(data), os.SEEK_CUR)
            file.write(data)
        file.flush()
        platform.sync_data(file.fileno())
