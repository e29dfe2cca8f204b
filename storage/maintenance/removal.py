"""Delayed deletion of files, off the event loop.

Unlinking a segment that is in the page cache takes 25–90 ms, so a thread does it. Deletion waits
for ``file.delete.delay.ms``, so that readers can finish, unless disk space is short. Anything left
at shutdown is recognized by its suffix (``.deleted``, ``-delete``) and removed at the next startup.
"""

import asyncio
import errno
from collections.abc import Callable, Iterable
from typing import Final

from kavka.runtime.loggers import get_logger
from kavka.runtime.thread_pool import Workers
from kavka.storage.fs import FileSystem, is_transient
from kavka.storage.log.log import SegmentDeletion
from kavka.storage.log.own_files import remove_partition

log = get_logger("kavka.storage.upkeep.removal")

_RETRY_S: Final = 5.0
# NFS keeps a removed file as .nfsXXXX until its last reader closes it.
_STILL_OPEN: Final = frozenset({errno.EBUSY, errno.ENOTEMPTY})


class FileRemover:
    """Scheduler for delayed deletion of files and directories. Call it only from the event loop."""

    __slots__ = ("_fs", "_is_urgent", "_jobs", "_loop", "_stopped", "_workers")

    def __init__(
        self, fs: FileSystem, loop: asyncio.AbstractEventLoop, workers: Callable[[str], Workers]
    ) -> None:
        """Create the scheduler. ``workers`` returns the thread for a path."""
        self._fs = fs
        self._loop = loop
        self._workers = workers
        self._jobs: dict[asyncio.TimerHandle, Callable[[], None]] = {}  # each starts a deletion
        self._is_urgent = False
        self._stopped = False

    def remove_segments(self, deletions: Iterable[SegmentDeletion], *, now: bool = False) -> None:
        """Schedule the removal of each segment's files, ``now`` or after its ``delay_ms``."""
        for deletion in deletions:
            self._later(
                0 if now else deletion.delay_ms / 1000,
                deletion.path,
                lambda deletion=deletion: deletion.run(self._fs),  # type: ignore[misc]
                f"segment {deletion.base_offset}",
            )

    def remove_directory(self, path: str, delay: float) -> None:
        """Remove a partition's directory after ``delay`` seconds."""
        self._later(delay, path, lambda: remove_partition(self._fs, path), path)

    def cancel(self) -> None:
        """Cancel the pending deletions, leaving them to the next startup."""
        self._stopped = True
        self._clear()

    def _clear(self) -> None:
        for timer in self._jobs:
            timer.cancel()
        self._jobs.clear()

    def set_urgent(self, is_urgent: bool) -> None:
        """Set whether deletions skip their delay, including those that are pending."""
        self._is_urgent = is_urgent
        if is_urgent:
            self.remove_pending_now()

    def remove_pending_now(self) -> None:
        """Run all pending deletions now, to free disk space.

        Readers are not affected, because they hold their files open.
        """
        jobs = list(self._jobs.values())
        self._clear()
        for start in jobs:
            start()

    def _later(
        self, delay: float, path: str, remove: Callable[[], None], what: str, is_retry: bool = False
    ) -> None:
        if is_retry and self._stopped:
            return

        def job() -> None:
            try:
                remove()
            except OSError as error:
                if not is_transient(error) and error.errno not in _STILL_OPEN:
                    log.warning(
                        "Failed to delete files and will retry at the next startup: %s what=%s",
                        error,
                        what,
                    )
                    return
                if not is_retry:
                    log.info("Failed to delete files and will retry: %s what=%s", error, what)
                self._loop.call_soon_threadsafe(self._later, _RETRY_S, path, remove, what, True)

        def start() -> None:
            self._workers(path).submit(job)

        def due() -> None:
            del self._jobs[timer]
            start()

        skips_delay = self._is_urgent and not is_retry  # an immediate retry would spin
        if delay <= 0 or skips_delay:
            start()
        else:
            timer = self._loop.call_later(delay, due)
            self._jobs[timer] = start
