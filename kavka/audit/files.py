"""Audit log files in the log directory, which the console displays and which survive restarts.

The broker and its management process each write one size-limited file and keep one rotated file.
Write errors are ignored, because every line also goes to the broker's regular log.

The line of a successful action is synced in a thread, and the action's response waits for that.
If the sync fails, the next one first writes the lines again, even in a later process.
"""

import asyncio
import logging
import os
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Final

from kavka.config.limits import AUDIT_FILE_BYTES_MAX
from kavka.runtime import platform
from kavka.runtime.failed_sync import note_failed_sync, redo_failed_sync
from kavka.runtime.platform import open_file

BROKER_AUDIT_FILE: Final = "audit.log"
CONSOLE_AUDIT_FILE: Final = "audit-console.log"
ROTATED_SUFFIX: Final = ".1"
FILES: Final = (
    BROKER_AUDIT_FILE,
    BROKER_AUDIT_FILE + ROTATED_SUFFIX,
    CONSOLE_AUDIT_FILE,
    CONSOLE_AUDIT_FILE + ROTATED_SUFFIX,
)
IS_CHANGE: Final = "is_change"
"""The attribute of a log record whose line must survive a power loss."""

_SYNC_SECONDS: Final = 5.0  # a stalled disk must not block the requests that move work off it
_MS: Final = 1000
_TAIL_BYTES: Final = 64 * 1024  # longer than any line
_LOGGER: Final = "kavka.audit"


class AuditFile(logging.Handler):
    """A log handler that writes audit lines to a file.

    Each line is prefixed with its time (epoch ms) and followed by its hash in the hash chain.
    """

    def __init__(self, path: str) -> None:
        super().__init__()
        self._path = path
        self._file = -1
        self._size = 0
        self._last = ""  # the hash of the last line
        self._syncer = ThreadPoolExecutor(1, "audit-sync")
        self._last_sync: Future[None] | None = None
        self._has_new_name = False  # the file may have been created or rotated since the last sync

    def emit(self, record: logging.LogRecord) -> None:
        from kavka.audit.chain import chained, header  # imported on first use

        message = record.getMessage().replace("\n", " ")
        text = f"{int(record.created * _MS)} {message}".encode("utf-8", "backslashreplace")
        try:
            if self._file >= 0 and self._size + len(text) > AUDIT_FILE_BYTES_MAX:
                os.close(self._file)
                self._file = -1
                os.rename(self._path, self._path + ROTATED_SUFFIX)  # noqa: PTH104 (slow import)
            # The previous process may have appended to the file while it was exiting.
            if self._file < 0 or os.fstat(self._file).st_size != self._size:
                self._open()
            if not self._size:
                self._write(header(self._last))
            line, last = chained(self._last, text)
            self._write(line)
            self._last = last
        except OSError:
            pass  # a full or failed disk, which the storage layer reports
        if getattr(record, IS_CHANGE, False):
            self._request_sync()

    async def synced(self) -> None:
        """Wait until the changes that were logged so far are on disk, or the wait times out."""
        if self._last_sync is not None and not self._last_sync.done():
            await asyncio.wait([asyncio.wrap_future(self._last_sync)], timeout=_SYNC_SECONDS)

    def _request_sync(self) -> None:
        last = self._last_sync
        is_queued = last is not None and not (last.running() or last.done())
        if not is_queued:
            with suppress(RuntimeError):  # the process is exiting, or can start no thread
                self._last_sync = self._syncer.submit(self._sync)

    def _sync(self) -> None:
        """Sync the lines that were written before this call, even if the file rotates meanwhile."""
        with suppress(OSError):  # the next sync tries again
            redo_failed_sync(self._path, self._path + ROTATED_SUFFIX)
        self._sync_file(self._path)
        assert self.lock is not None
        with self.lock:  # which is also held during emit()
            has_new_name = self._has_new_name
            self._has_new_name = False
        if has_new_name:
            self._sync_file(self._path + ROTATED_SUFFIX)
            with suppress(OSError):
                platform.sync_directory(os.path.dirname(self._path))

    def _sync_file(self, path: str) -> None:
        with suppress(OSError), open(path, "rb") as file:
            try:
                platform.sync_data(file.fileno())
            except OSError:
                note_failed_sync(self._path)

    def _open(self) -> None:
        """Open the audit file, and continue the hash chain from the last line that was written.

        If the current file is empty, the last line is read from the previous (rotated) file.
        """
        from kavka.audit.chain import START, chained, header, split

        if self._file >= 0:
            os.close(self._file)
        self._file = open_file(self._path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o600)
        self._has_new_name = True
        self._size = os.fstat(self._file).st_size
        directory, name = os.path.split(self._path)
        end = read_before(
            directory, name if self._size else name + ROTATED_SUFFIX, -1, _TAIL_BYTES
        )[0]
        whole, _, torn = end.rpartition(b"\n")
        found = split(whole.rpartition(b"\n")[2])[1]
        self._last = found or START
        if torn and self._size:  # a crash left a partial line
            line, self._last = chained(self._last, torn + b" (cut off)")
            self._write(line[len(torn) :])
        elif self._size and not found:
            self._write(header(self._last))

    def _write(self, data: bytes) -> None:
        written = os.write(self._file, data)
        if written < len(data):  # the disk is full, and a partial line would break the chain
            os.ftruncate(self._file, self._size)
            raise OSError
        self._size += written


def add_audit_file(directory: str, name: str) -> None:
    """Make this process also write its audit log to the file ``name`` in ``directory``."""
    logging.getLogger(_LOGGER).addHandler(AuditFile(os.path.join(directory, name)))


def audit_files() -> list[AuditFile]:
    """Return the audit files of this process. A broker that is embedded in a test has none."""
    return [each for each in logging.getLogger(_LOGGER).handlers if isinstance(each, AuditFile)]


async def audit_synced() -> None:
    """Wait until the changes that this process has logged would survive a power loss."""
    for each in audit_files():
        await each.synced()


def read_before(directory: str, name: str, end: int, size: int) -> tuple[bytes, int]:
    """Read up to ``size`` bytes of an audit file, ending at the offset ``end``.

    Returns the bytes and the offset of the first byte. An ``end`` of -1 means the end of the file.
    A missing file counts as empty. *Blocks*.
    """
    try:
        with open(os.path.join(directory, name), "rb") as file:
            there = file.seek(0, os.SEEK_END)
            end = there if end < 0 else min(end, there)
            start = file.seek(max(end - size, 0))
            return file.read(end - start), start
    except FileNotFoundError:
        return b"", 0
