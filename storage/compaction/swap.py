"""Crash-safe replacement of segments with their compacted form. Kafka's ``replaceSegments``.

There are three steps. The caller syncs the directory after the first and the second.

1. :meth:`Swap.begin` renames ``.cleaned`` to ``.swap``. A crash during this step changes nothing,
   because log recovery removes ``.cleaned`` files and any ``.swap`` files next to them. After this
   step, recovery completes the swap.
2. :meth:`Swap.commit` makes the new segment visible to readers. :meth:`Swap.set_old_aside` then
   renames the old files to ``.deleted``.
3. :meth:`Swap.finish` removes the ``.swap`` suffix.

All steps run on the event loop except ``set_old_aside``, which can wait for a busy disk.

Recovery must not restore truncated records. A truncation into the old segments therefore withdraws
the swap between steps 1 and 2, and after the commit it renames the old files first.
"""

import contextlib
from collections.abc import Sequence
from enum import Enum, auto
from threading import Lock

from kavka.storage.compaction.job import CleanedGroup, CleaningAborted
from kavka.storage.fs import FileSystem
from kavka.storage.log.log import Log
from kavka.storage.log.segment import Segment
from kavka.storage.names import CLEANED_SUFFIX, DELETED_SUFFIX, SWAP_SUFFIX


class _State(Enum):
    NEW = auto()
    BEGUN = auto()  # recovery would complete it
    COMMITTED = auto()
    OVER = auto()  # finished or withdrawn


class Swap:
    """The replacement of a group of old segments with the compacted segment made from them.

    Each step may raise OSError. If the old segments have been truncated or removed in the meantime,
    the swap is cancelled and CleaningAborted is raised.
    """

    __slots__ = ("_detached", "_fs", "_log", "_new", "_renaming", "_state", "end_offset", "old")

    def __init__(
        self,
        fs: FileSystem,
        log: Log,
        old: Sequence[Segment],
        end_offset: int,
        group: CleanedGroup,
        new: Segment,
    ) -> None:
        """Prepare to replace the segments ``old`` with the compacted segment ``new``.

        ``end_offset`` is the base offset of the segment that follows ``old``. ``group`` gives the
        size and timestamps of ``new``, whose files still end in ``.cleaned``.
        """
        self._fs = fs
        self._log = log
        self.old = list(old)
        self._new = new
        self._state = _State.NEW
        self._renaming = Lock()
        self._detached = False  # the log no longer owns its directory
        self.end_offset = end_offset
        new.set_suffix(CLEANED_SUFFIX)
        new.restore(
            group.size, group.max_timestamp, group.max_timestamp_offset, group.first_timestamp
        )

    def _abort(self) -> None:
        self.withdraw()
        raise CleaningAborted

    def _check(self) -> None:
        """Abort unless the old segments are still in the log, consecutive and inactive."""
        segments = self._log.segments
        following = segments.after(self.old[-1])
        if (
            self._state is _State.OVER
            or self._log.offline is not None
            or segments.position_of(self.old) is None
            or following is None
            or following.base_offset != self.end_offset
        ):
            self._abort()

    def begin(self) -> None:
        """Rename the new segment's files from ``.cleaned`` to ``.swap``.

        If the broker crashes after this, log recovery completes the swap.
        """
        self._check()
        self._new.txn_index.encoded()  # loads it, so that later damage to the file has no effect
        self._state = _State.BEGUN
        self._log.swap = self
        self._new.rename(SWAP_SUFFIX)

    def commit(self) -> None:
        """Make the new segment visible to readers. Call :meth:`set_old_aside` next."""
        self._check()
        self._state = _State.COMMITTED
        self._log.segments.replace(self.old, self._new)
        for segment in self.old:
            segment.release()

    def set_old_aside(self) -> None:
        """Rename the old segments' files to ``.deleted``. Thread-safe. *May block long.*"""
        with self._renaming:
            if self._detached:
                raise CleaningAborted
            for segment in self.old:
                if segment.suffix != DELETED_SUFFIX:
                    segment.rename(DELETED_SUFFIX)

    def detach_directory(self) -> None:
        """Stop renaming files, because the log's directory is being deleted or moved.

        A new log may reuse the directory name at any moment, and its files must not be renamed. If
        another thread is renaming the old segments' files, this call *blocks* until that thread is
        done.
        """
        with self._renaming:
            self._detached = True

    def finish(self) -> None:
        """Remove the ``.swap`` suffix from the new segment's files, if it is still in the log."""
        assert self._state is _State.COMMITTED
        self._state = _State.OVER
        self._log.swap = None
        if self._new.suffix == SWAP_SUFFIX:
            self._new.rename("")
            self._new.close_file()  # an open file would keep the old path

    def withdraw(self) -> None:
        """Cancel the swap if it has not been committed yet. Raises OSError.

        Before :meth:`commit`, this removes the new segment's files. If they had already been
        renamed to ``.swap``, the directory is synced, so that a crash cannot bring the files back.
        After :meth:`commit`, this only renames the old segments' files to ``.deleted``.
        """
        if self._state is _State.COMMITTED:
            self.set_old_aside()
        if self._state in (_State.COMMITTED, _State.OVER):
            return
        begun = self._state is _State.BEGUN
        self._state = _State.OVER
        self._log.swap = None
        self._new.release()
        for suffix in (SWAP_SUFFIX, CLEANED_SUFFIX):  # a failed begin leaves a mix of both
            self._new.set_suffix(suffix)
            for path in self._new.paths():
                self._fs.unlink(path, missing_ok=True)
        if begun:
            with contextlib.suppress(FileNotFoundError):  # the partition was deleted
                self._fs.sync_dir(self._log.directory)

    def on_truncate(self, offset: int) -> None:
        """Prepare for a truncation of the log to ``offset``. *May block long.* Raises OSError."""
        if offset < self.end_offset or self._state is _State.COMMITTED:
            self.withdraw()
