"""The write path of a segment's ``.log`` file: memory-mapped appends and preallocation.

**Padding.** A ``pwrite`` past the written part of the file is padded with zeros to a multiple of
:data:`FILL_STEP`. The kernel then caches the file in large, aligned chunks instead of single pages.
Also, a later append into the padding changes no file metadata, which makes its sync cheaper
(measured with a sync after every append: 10% more appends).

**Memory-mapped appends.** Small batches that fit into the padding are copied into a *window*: a
writable ``mmap`` of the file's end, which shares the page cache with ``pwrite``. Without the
padding, the first access to each page would fault through the file system's journal. Total cost of
a 1 KB append on ext4, Linux 6.18: 1.8 µs with ``pwrite``, 1.6–2.4 µs with a window that is not
padded, 0.3–0.6 µs with one that is.

Windows are small (:data:`WINDOW_SIZE`; larger ones are no faster), so resident memory does not
grow with the segment. No window is used:
* until the segment has had several appends, so thousands of idle partitions cost nothing;
* on file systems where a mapped write to a full volume can raise SIGBUS (``FileSystem.map`` rejects
  those);
* for topics that flush on every append, because each sync would write the whole window (measured:
  64 KB instead of 5 KB per append);
* for encrypted topics, whose batches are encrypted here on their way to the file (see
  ``storage/encryption``).

**Preallocation.** Blocks are reserved with ``posix_fallocate`` in growing steps. A full disk then
raises OSError, whereas a mapped write into a hole would kill the process with SIGBUS. The call is
made inline: it takes 20–50 µs for 16 MiB, and at most 140 µs while two threads sync continuously,
so a helper thread would only add races with truncation. The file of an active segment can therefore
be longer than its data. It is trimmed after a roll, at a clean shutdown and by log recovery.

**Reads** use ``pread`` or zero-copy ``sendfile``. A page fault on a cold page of a mapping holds
the GIL and stalls every thread; ``pread`` releases it. The one exception is a small read of batches
that are still in the window (``Segment.read_recent``), whose pages the appends have just touched.
"""

import errno
import os
import weakref
from collections.abc import Sequence
from typing import Final

from kavka.config.limits import ENCRYPTED_READ_BYTES_MAX
from kavka.protocol.records.batch import CRC_OFFSET, CRC_START, LOG_OVERHEAD, MAGIC_OFFSET
from kavka.storage.encryption.batches import FRONT_SIZE, encrypt, encrypt_with_nonce_of, key_id_of
from kavka.storage.encryption.keys import NO_KEYS, Key, Keyring, id_of
from kavka.storage.fs import PAGE_SIZE, Buffer, File, FileSystem
from kavka.storage.log.fetch_slice import EncryptedSlice, FetchSlice
from kavka.storage.names import LOG_SUFFIX, segment_file
from kavka.storage.open_files import OpenFiles

_OFFSET_BYTES: Final = 8  # with which a batch begins
MAPPED_APPEND_LIMIT: Final = 4 << 10  # bytes; larger appends use pwrite
FILL_STEP: Final = 1 << 16  # bytes; pwrite pads the file with zeros to a multiple of this
LARGE_FILL_STEP: Final = 1 << 18  # the same, for large appends and busy partitions
WINDOW_SIZE: Final = 1 << 18  # bytes
_SMALL_FILLS: Final = 32
"""The number of small paddings after the file was opened or got a savepoint; later ones are large.

Every sync and write-back also writes the padding, which adds up for a slow partition.
"""
APPENDS_BEFORE_WINDOW: Final = 16  # small appends that use pwrite before a window is mapped
# Preallocation steps, in bytes. After the first, a step is an eighth of the file, so that reserved
# space does not fill a small disk.
FIRST_RESERVE: Final = 1 << 16
LARGEST_RESERVE: Final = 1 << 24  # bytes; the largest step
WRITES_AHEAD: Final = 4  # a step also covers this many writes of the current size
# A new replica is filled by large writes. In a quiet partition, it never uses what they reserve.
BYTES_AHEAD_MAX: Final = 1 << 18
KEPT_FREE: Final = 1 << 20  # bytes of each volume that records may never use

_ZEROS: Final = memoryview(bytes(LARGE_FILL_STEP))  # never written: no memory


def _round_up(position: int, step: int) -> int:
    return -(-position // step) * step


class SegmentFile:
    """An append-only ``.log`` file that is opened on demand.

    One thread owns it. Any method may raise OSError, which leaves the state unchanged.
    """

    __slots__ = (
        "__weakref__",
        "_appends",
        "_dropped",
        "_file",
        "_filled",
        "_fs",
        "_is_written",
        "_key",
        "_key_id",
        "_keys",
        "_open_files",
        "_pin",
        "_reserve_step",
        "_reserved",
        "_torn",
        "_window",
        "_window_end",
        "_window_start",
        "base_offset",
        "directory",
        "exists",
        "fills",
        "in_use",
        "is_writable",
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
        """Create the object, without accessing the file.

        If ``mapped`` is true, small appends may be copied into a memory mapping of the file;
        otherwise every append uses pwrite. ``preallocate`` is the number of bytes of disk space to
        reserve at first, which is segment.bytes for topics with preallocate=true.
        """
        self._fs = fs
        self.directory = directory
        self.base_offset = base_offset
        self.suffix = ""  # such as ".deleted"
        self.exists = True  # if False, the file is created with the first record
        self.size = 0  # bytes of data; the file may be longer
        self.mapped = mapped
        self.is_writable = True
        self.in_use = False  # recently used; OpenFiles clears it
        self._open_files = open_files
        self._file: File | None = None
        self._dropped: weakref.ref[File] | None = None  # see drop_file
        self._reserved = 0  # blocks are allocated up to this position
        self._reserve_step = max(FIRST_RESERVE, preallocate)
        self._window: memoryview | None = None
        self._window_start = 0
        self._window_end = 0  # of the padded part of the window; 0 if there is no window
        self._appends = 0
        self._is_written = False  # the file may have unsynced writes
        self._pin: object | None = None  # keeps their errors while the file is closed
        self._torn = False  # bytes of a failed write may follow the data
        self._keys = keys
        self._key: Key | None = None  # encrypts new appends
        # shared by all records; None if not read from the file yet
        self._key_id: bytes | None = None
        self.may_be_encrypted = len(keys) > 0
        """Whether the segment might be encrypted.

        If False, readers can skip :attr:`key_id`, which may have to read the file.
        """
        self._filled = 0  # the file has been written up to this position, with data or zeros
        self.fills = 0  # see _SMALL_FILLS

    @property
    def path(self) -> str:
        """The path of the ``.log`` file."""
        return f"{self.directory}/{segment_file(self.base_offset, LOG_SUFFIX)}{self.suffix}"

    @property
    def reserved(self) -> int:
        """The number of bytes allocated for the file; 0 until it is opened."""
        return self._reserved

    @property
    def is_open(self) -> bool:
        return self._file is not None

    def create(self) -> None:
        """Create the file of a new segment now."""
        self.file()

    def file(self) -> File:
        """Return the file, opening or creating it if necessary."""
        file = self._file
        self.in_use = True
        if file is None:
            dropped, self._dropped = self._dropped, None
            file = (dropped() if dropped else None) or self._open()
            if self.exists:
                self._reserved = self._fs.file_size(file)
            else:
                self._fs.truncate(file, 0)  # any existing contents are not from this log
                self._reserved = 0
                self.exists = True
            self._file = file
            self._open_files.opened(self)
            self.offer_file()
        return file

    @property
    def is_rolled(self) -> bool:
        """Whether a later segment takes the appends. Implemented by ``Segment``."""
        return False

    def offer_file(self) -> None:
        """Let the cache close the file soon, if the segment is rolled."""
        if self.is_rolled and self.is_open:
            self._open_files.rolled(self)

    def drop_file(self) -> bool:
        """Let go of a rolled and synced file; return whether it is one. Any thread may call this.

        While a response still holds the file, further reads share its descriptor.
        """
        if self._is_written or not self.is_rolled:
            return False
        file, self._file = self._file, None
        if file is not None:
            self._dropped = weakref.ref(file)
        return True

    def _open(self) -> File:
        return self._fs.open(self.path, write=self.is_writable, create=not self.exists)

    def borrow_file(self) -> File:
        """Return the open file, or else open one that the segment does not keep. Thread-safe."""
        return self._file or self._fs.open(self.path, write=self.is_writable)

    def unpin(self) -> None:
        """Stop keeping the errors of past writes, because they are synced or no longer matter."""
        self._is_written = False
        self._pin = None

    def close_file(self) -> None:
        """Close the file and its mapping until they are needed again."""
        if self._is_written and self._pin is None and self._file is not None:
            self._pin = self._fs.pin(self._file)
        self._window = None
        self._window_end = 0
        self._appends = self.fills = 0
        self._file = self._dropped = None

    def pread(self, size: int, position: int) -> bytes:
        """Read ``size`` bytes at ``position``."""
        return self._fs.pread(self.file(), size, position)

    def batch_size_at(self, position: int) -> int:
        """Return the size in bytes of the batch at ``position``."""
        return int.from_bytes(self.pread(4, position + 8), "big") + LOG_OVERHEAD

    @property
    def key_id(self) -> bytes:
        """The id of the key that encrypts the segment's records; empty if they are unencrypted."""
        if self._key_id is None:
            if not self.size:
                return b""
            self._key_id = key_id_of(self.pread(FRONT_SIZE, self._first_intact()))
            self.may_be_encrypted = self._key_id != b""
        return self._key_id

    def _first_intact(self) -> int:
        """Return the position of a batch whose header can be trusted."""
        return 0

    def encrypt_with(self, key: Key | None) -> None:
        """Set the key that encrypts new appends, or None for no encryption.

        If the segment already has records, they must have been written with the same key.
        """
        if key is not self._key:
            self._unmap_window()
            self._key = key
        self._key_id = id_of(key)
        self.may_be_encrypted = key is not None

    def as_stored(self, batches: bytes) -> bytes:
        """Return batches in the form of the segment's own, encrypted with the same key or not."""
        key = self._keys.get(self.key_id)
        return batches if key is None else b"".join(encrypt((batches,), self._keys, key))

    def is_same_batch(self, damaged: bytes, intact: bytes) -> bool:
        """Return whether a damaged batch was ``intact``.

        The offset is not enough, because the damage may have turned it into another batch's. The
        CRC must match too, or else all the bytes that it covers.
        """
        is_old_format = intact[MAGIC_OFFSET] < 2
        key = self._keys.get(self.key_id)
        if key is not None and not is_old_format:
            intact = encrypt_with_nonce_of(damaged, intact, key)
        crc = slice(LOG_OVERHEAD, MAGIC_OFFSET) if is_old_format else slice(CRC_OFFSET, CRC_START)
        has_same_offset = damaged[:_OFFSET_BYTES] == intact[:_OFFSET_BYTES]
        has_same_crc = damaged[crc] == intact[crc]
        return has_same_offset and (has_same_crc or damaged[crc.stop :] == intact[crc.stop :])

    def slice(self, position: int, size: int, offset: int) -> FetchSlice:
        """Return a slice of ``size`` bytes of the file, starting at ``position``.

        ``position`` is the start of the batch that contains ``offset``. A slice of an encrypted
        segment is limited to ``ENCRYPTED_READ_BYTES_MAX`` bytes, but always includes its whole
        first batch.
        """
        if self.key_id:
            if size > ENCRYPTED_READ_BYTES_MAX:
                size = min(size, max(ENCRYPTED_READ_BYTES_MAX, self.batch_size_at(position)))
            return EncryptedSlice(self._fs, self.file(), position, size, offset, False, self._keys)
        return FetchSlice(self._fs, self.file(), position, size, offset, False)

    def write(self, parts: Sequence[Buffer], position: int, end: int) -> int:
        """Write ``parts`` to the byte range ``[position, end)``, at the end of the existing data.

        Returns the number of bytes written, which exceeds ``end - position`` if the batches get
        encrypted. ``Segment.append`` bypasses this method for a small write that fits into the
        memory-mapped part of the file.
        """
        if self._key is not None:
            self.mapped = False  # a mapped append would write plaintext
            parts = encrypt(parts, self._keys, self._key)
            end = position + sum(map(len, parts))
        file = self.file()
        self._is_written = True
        if self._torn:
            self._cut(file, position)
        if end > self._reserved:
            self._reserve(file, end, min(WRITES_AHEAD * (end - position), BYTES_AHEAD_MAX))
        wants_window = self.mapped and end - position <= MAPPED_APPEND_LIMIT
        if wants_window:
            self._appends += 1
            wants_window = self._appends >= APPENDS_BEFORE_WINDOW
        if end > self._filled and (wants_window or end > FIRST_RESERVE):
            is_large = end - position > FILL_STEP // 2
            is_busy = wants_window and self.fills >= _SMALL_FILLS
            step = LARGE_FILL_STEP if self.mapped and (is_large or is_busy) else FILL_STEP
            self._filled = min(_round_up(end, step), self._reserved)
            self.fills += 1
            parts = (*parts, _ZEROS[: self._filled - end])
        try:
            if len(parts) == 1:
                self._fs.pwrite(file, parts[0], position)
            else:
                self._fs.pwritev(file, parts, position)
        except OSError:
            # Remove any partial write, so that it is never mistaken for a batch. On a full
            # copy-on-write volume the truncation can fail too; the next write retries it.
            self._torn = True
            self._cut(file, position)
            raise
        if wants_window:
            self._advance_window(file, position, end)
        return end - position

    def _reserve(self, file: File, end: int, ahead: int) -> None:
        """Preallocate disk space for the file, at least up to the position ``end``.

        If there is room, the allocation grows by at least ``ahead`` bytes, so that the next writes
        need no allocation. Raises OSError if the disk is full.
        """
        step = max(self._reserve_step, min(max(self._reserved // 8, ahead), LARGEST_RESERVE))
        target = _round_up(max(end, self._reserved + step), PAGE_SIZE)
        try:
            self._allocate(file, target)
        except OSError:
            # The disk is nearly full, but the current write may still fit.
            target = _round_up(end, PAGE_SIZE)
            self._allocate(file, target)
        self._reserved = target
        self._reserve_step = FIRST_RESERVE

    def _allocate(self, file: File, end: int) -> None:
        """Allocate blocks up to ``end``, leaving :data:`KEPT_FREE` bytes of the volume free.

        The free space is needed because deleting a topic requires a write to the metadata store. If
        records could fill the volume completely, no topic could be deleted to make room.
        """
        length = end - self._reserved
        total, free = self._fs.disk_space(self.directory)
        if free - length < min(KEPT_FREE, total // 64):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._fs.allocate(file, self._reserved, length)

    def _advance_window(self, file: File, position: int, end: int) -> None:
        """Open the padding for mapped appends, after a write to ``[position, end)``.

        A new window includes ``position``, where the next append goes if this one still fails.
        """
        if self._window is None or end >= self._window_start + len(self._window):
            self._window, self._window_end = None, 0
            start = position // PAGE_SIZE * PAGE_SIZE
            stop = min(end // FILL_STEP * FILL_STEP + WINDOW_SIZE, self._reserved)
            try:
                self._window = self._fs.map(file, stop - start, offset=start, write=True)
            except OSError, ValueError:
                # It is unsafe on this file system, there are too many mappings, or the file is too
                # short because nothing could be preallocated.
                self.mapped = False
                return
            self._window_start = start
        self._window_end = min(self._filled, self._window_start + len(self._window))

    def cut_file(self) -> None:
        """Trim the file to the end of its data."""
        self._cut(self.file(), self.size)

    def _cut(self, file: File, size: int) -> None:
        """Truncate the file to ``size`` bytes, dropping its mapping and its preallocated space."""
        self._unmap_window()
        self._fs.truncate(file, size)
        self._reserved = size
        self._torn = False

    def _unmap_window(self) -> None:
        """Unmap the part of the file that is mapped for appends, so the file can be truncated."""
        self._window = None
        self._window_end = 0
        self._filled = 0

    def release(self) -> None:
        """Close the file without writing anything. A later read reopens it."""
        self.unpin()
        self.close_file()
        self._open_files.closed(self)
