"""The ``.log`` file of a segment: how bytes get into it.

Small batches are copied into a *window*: a piece of the file that is mapped writable,
over blocks that are reserved, and that was filled with zeros by an ordinary write just before.
The zeros are what makes it cheap: without them every first touch of a page is a fault through
the file system's journal (measured on ext4, Linux 6.18, for 1 KB appends, everything included:
1.8 µs by ``pwrite``, 1.6–2.4 µs by a window without zeros, 0.3–0.6 µs by one with).

Past :data:`MAPPED_APPEND_LIMIT` bytes ``pwrite`` is used on the same file; both see the same pages.
It takes zeros along, up to the next multiple of :data:`FILL_STEP`: the kernel then caches the file
in large pieces instead of page by page, and an append within what is *filled* changes nothing but
data, so that syncing it has no blocks and no length to write down (measured with a sync after each
append: a tenth more appends).

Windows are small (:data:`WINDOW_SIZES`; larger ones gain nothing), so that resident memory does not
grow with the segment. And there is none before a segment has proved busy: thousands of idle
partitions cost nothing.
File systems where a mapped write could raise SIGBUS on a full volume get no window either
(``FileSystem.map`` rejects it).
Topics that are synced at each append have none at all: a sync would write the whole window out
each time (measured: 64 KB instead of 5 KB an append).

Blocks are reserved by ``posix_fallocate`` in growing steps, on the spot: 20–50 µs for 16 MiB, and
at most 140 µs beside two threads that sync all the time, so a helper thread would only add races
with the cutting of files. A full disk is an OSError there; a
write into a hole of a full disk would be SIGBUS, the death of the process. So while a segment is
active its file may be longer than its data. It is cut once the next segment has begun and at a
clean close, and by recovery after a crash.

Where records are encrypted this is the place (``storage/encryption``): batches go in as they came,
and stand in the file as ciphertext. There are no windows then.

Reading is ``pread`` and ``sendfile`` of the same file, never a mapping: a page fault on a cold
page holds the interpreter lock and stalls every thread, a ``pread`` does not.
"""

import errno
import os
from collections.abc import Sequence
from struct import Struct
from typing import Final

from kavka.config.limits import ENCRYPTED_READ_BYTES_MAX
from kavka.protocol.records.batch import LOG_OVERHEAD
from kavka.storage.encryption.batches import FRONT_SIZE, encrypt, key_id_of
from kavka.storage.encryption.keys import NO_KEYS, Key, Keyring, id_of
from kavka.storage.fs import PAGE_SIZE, Buffer, File, FileSystem
from kavka.storage.log.fetch_slice import EncryptedSlice, FetchSlice
from kavka.storage.names import LOG_SUFFIX, segment_file
from kavka.storage.open_files import OpenFiles

MAPPED_APPEND_LIMIT: Final = 4 << 10  # bytes; larger appends go by pwrite
FILL_STEP: Final = 1 << 16  # bytes; pwrite fills the file with zeros up to a multiple of it
WINDOW_SIZES: Final = (1 << 16, 1 << 18)  # bytes; the first window, then all others
APPENDS_BEFORE_WINDOW: Final = 16  # small appends by pwrite before a window is worth it
FIRST_RESERVE: Final = 1 << 16  # bytes; later an eighth of the file, so that what is …
LARGEST_RESERVE: Final = 1 << 24  # … reserved does not fill a small disk; at most this
WRITES_AHEAD: Final = 4  # or room for so many writes as large as the present one
KEPT_FREE: Final = 1 << 20  # bytes of a volume that are never reserved for records

_LENGTH: Final = Struct(">i")
_ZEROS: Final = memoryview(bytes(max(WINDOW_SIZES)))  # never written, so it takes no memory


class SegmentFile:
    """A ``.log`` file that grows at its end, and is opened when it is needed.

    Owned by one thread. Every method may raise OSError; the state then is as it was before.
    """

    __slots__ = (
        "__weakref__",
        "_appends",
        "_file",
        "_filled",
        "_fs",
        "_key",
        "_key_id",
        "_keys",
        "_open_files",
        "_reserve_step",
        "_reserved",
        "_torn",
        "_window",
        "_window_end",
        "_window_start",
        "base_offset",
        "directory",
        "exists",
        "in_use",
        "mapped",
        "may_be_encrypted",
        "size",
        "suffix",
    )

    def __init__(
        self,
        fs: FileSystem,
        directory: str,
        base_offset: int,
        open_files: OpenFiles,
        *,
        mapped: bool = True,
        preallocate: int = 0,
        keys: Keyring = NO_KEYS,
    ) -> None:
        """Stand for the file, which is not touched yet.

        ``mapped`` False means that every append goes by pwrite; ``preallocate`` is how many
        bytes are reserved at first (preallocate=true: segment.bytes).
        """
        self._fs = fs
        self.directory = directory
        self.base_offset = base_offset
        self.suffix = ""  # ".deleted" and the like
        self.exists = True  # False: the file is made when the first record comes
        self.size = 0  # bytes of data; the file may be longer
        self.mapped = mapped
        self.in_use = False  # lately; for OpenFiles
        self._open_files = open_files
        self._file: File | None = None
        self._reserved = 0  # blocks are allocated up to here
        self._reserve_step = max(FIRST_RESERVE, preallocate)
        self._window: memoryview | None = None
        self._window_start = 0
        self._window_end = 0  # 0: there is no window
        self._appends = 0
        self._torn = False  # bytes of a failed write may follow the data
        self._keys = keys
        self._key: Key | None = None  # what is written is encrypted with it
        self._key_id: bytes | None = None  # of the key of all its records; None: see the file
        self.may_be_encrypted = len(keys) > 0
        """False where :attr:`key_id` need not be asked."""
        self._filled = 0  # bytes from the file's start that were written, if only with zeros

    @property
    def path(self) -> str:
        """The ``.log`` file."""
        return os.path.join(self.directory, segment_file(self.base_offset, LOG_SUFFIX)) + (
            self.suffix
        )

    @property
    def reserved(self) -> int:
        """Bytes from the file's start for which blocks are allocated; 0 before it is opened."""
        return self._reserved

    @property
    def is_open(self) -> bool:
        return self._file is not None

    def create(self) -> None:
        """Make the file of a new segment now."""
        self.file()

    def file(self) -> File:
        """The open file, opened when it is not."""
        file = self._file
        self.in_use = True
        if file is None:
            file = self._fs.open(self.path, write=True, create=not self.exists)
            if self.exists:
                self._reserved = self._fs.file_size(file)
            else:
                self._fs.truncate(file, 0)  # whatever lay there is not of this log
                self._reserved = 0
                self.exists = True
            self._file = file
            self._open_files.opened(self)
        return file

    def let_go(self) -> None:
        """Close file and mapping until they are needed again."""
        self._window = None
        self._window_end = 0
        self._appends = 0
        self._file = None

    def pread(self, size: int, position: int) -> bytes:
        """Read bytes of the log."""
        return self._fs.pread(self.file(), size, position)

    def batch_size_at(self, position: int) -> int:
        """Bytes of the batch that begins at ``position``."""
        length: int = _LENGTH.unpack_from(self.pread(LOG_OVERHEAD, position), 8)[0]
        return length + LOG_OVERHEAD

    @property
    def key_id(self) -> bytes:
        """The id of the key that its records are encrypted with, all with the same; empty for
        none."""
        if self._key_id is None:
            if not self.size:
                return b""
            self._key_id = key_id_of(self.pread(FRONT_SIZE, 0))
            self.may_be_encrypted = self._key_id != b""
        return self._key_id

    def encrypt_with(self, key: Key | None) -> None:
        """Encrypt what is appended with ``key``, or not at all, as all that is there."""
        if key is not self._key:
            self._leave_window()
            self._key = key
        self._key_id = id_of(key)
        self.may_be_encrypted = key is not None

    def slice(self, position: int, size: int, offset: int) -> FetchSlice:
        """``size`` bytes from ``position`` on, where the batch with ``offset`` begins; fewer if
        they are many and must be decrypted, but for a batch that is larger."""
        if self.key_id:
            if size > ENCRYPTED_READ_BYTES_MAX:
                size = min(size, max(ENCRYPTED_READ_BYTES_MAX, self.batch_size_at(position)))
            return EncryptedSlice(self._fs, self.file(), position, size, offset, False, self._keys)
        return FetchSlice(self._fs, self.file(), position, size, offset, False)

    def write(self, parts: Sequence[Buffer], position: int, end: int) -> int:
        """Write ``parts`` one behind the other, from ``position``, where the data ends, to ``end``;
        return the bytes that they take, which are more if they are encrypted.

        The segment's ``append`` has a copy of the quick case in itself.
        """
        if self._key is not None:
            self.mapped = False  # what goes into a window is written as it comes
            parts = encrypt(parts, self._keys, self._key)
            end = position + sum(map(len, parts))
        file = self.file()
        if self._torn:
            self._cut(file, position)
        if end > self._reserved:
            self._reserve(file, end, WRITES_AHEAD * (end - position))
        if self.mapped and end - position <= MAPPED_APPEND_LIMIT and position >= self._window_end:
            self._appends += 1
            if self._appends >= APPENDS_BEFORE_WINDOW:
                self._move_window(file, position)
        if end <= self._window_end and end - position <= MAPPED_APPEND_LIMIT:
            assert self._window is not None
            at = position - self._window_start
            for part in parts:
                self._window[at : at + len(part)] = part
                at += len(part)
            return end - position
        if end > self._filled and end > FIRST_RESERVE:
            self._filled = min(-(-end // FILL_STEP) * FILL_STEP, self._reserved)
            parts = (*parts, _ZEROS[: self._filled - end])
        try:
            if len(parts) == 1:
                self._fs.pwrite(file, parts[0], position)
            else:
                self._fs.pwritev(file, parts, position)
        except OSError:
            # Whatever part of it was written must not be mistaken for a batch later. On a full
            # copy-on-write volume the cut can fail too; the next write repeats it.
            self._torn = True
            self._cut(file, position)
            raise
        return end - position

    def _reserve(self, file: File, end: int, ahead: int = 0) -> None:
        """Allocate blocks up to ``end`` and some more: ``ahead`` bytes, if that is not too much.

        Raises OSError when the disk is full.
        """
        step = max(self._reserve_step, min(max(self._reserved // 8, ahead), LARGEST_RESERVE))
        wanted = -(-max(end, self._reserved + step) // PAGE_SIZE) * PAGE_SIZE
        try:
            self._allocate(file, wanted)
        except OSError:
            # A nearly full disk: what is needed now may still fit.
            wanted = -(-end // PAGE_SIZE) * PAGE_SIZE
            self._allocate(file, wanted)
        self._reserved = wanted
        self._reserve_step = FIRST_RESERVE

    def _allocate(self, file: File, end: int) -> None:
        """Allocate blocks up to ``end``, but none of the last ones of the volume.

        A topic can be deleted only where the metadata store can still write: whoever lets
        records have the last page of a disk can never empty it again.
        """
        length = end - self._reserved
        total, free = self._fs.disk_space(self.directory)
        if free - length < min(KEPT_FREE, total // 64):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._fs.allocate(file, self._reserved, length)

    def _move_window(self, file: File, position: int) -> None:
        """Map the next piece of the file for writing, over reserved blocks full of zeros."""
        size = WINDOW_SIZES[self._window_end > 0]
        start = position // PAGE_SIZE * PAGE_SIZE
        self._window = None
        self._window_end = 0
        if start + size > self._reserved:
            try:
                self._reserve(file, start + size)
            except OSError:
                return  # this append is within what is reserved; the next may be refused
        self._fs.pwrite(file, _ZEROS[: start + size - position], position)
        try:
            self._window = self._fs.map(file, size, offset=start, write=True)
        except OSError:
            self.mapped = False  # unsafe on this file system, or too many mappings: use pwrite
            return
        self._window_start = start
        self._window_end = self._filled = start + size

    def cut_file(self) -> None:
        """Cut the file to its data."""
        self._cut(self.file(), self.size)

    def _cut(self, file: File, size: int) -> None:
        """Cut the file to ``size`` bytes and forget window and reservation."""
        self._leave_window()
        self._fs.truncate(file, size)
        self._reserved = size
        self._torn = False

    def _leave_window(self) -> None:
        """Write no more through the mapping: the file may be cut from now on."""
        self._window = None
        self._window_end = 0
        self._filled = 0

    def release(self) -> None:
        """Forget the file; nothing is written. It may still be read, and is opened again then."""
        self.let_go()
        self._open_files.closed(self)
