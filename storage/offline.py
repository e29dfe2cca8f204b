"""Steps for the commands that rewrite the segments of a stopped broker.

All of them *may block long*, and raise OSError.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.directories import meta
from kavka.storage.directories.key_use import keys_in_use
from kavka.storage.encryption.keys import Key, Keyring
from kavka.storage.fs import FileSystem
from kavka.storage.integrity.batch_scan import BatchPosition
from kavka.storage.log.segment import MAX_RELATIVE_OFFSET, Segment
from kavka.storage.names import CLEANED_SUFFIX
from kavka.storage.open_files import OpenFiles

_SIZE_MAX: Final = 2**31 - 1  # largest segment size in bytes that an index can address


class RewriteError(Exception):
    """A directory that cannot be rewritten. The message gives the reason."""


@contextmanager
def locked(fs: FileSystem, log_dir: str, keys: Keyring) -> Iterator[meta.Meta]:
    """Lock a cleanly closed log directory. Raises RewriteError and LogDirectoryError."""
    found = meta.read_meta(fs, log_dir)  # first, because the lock leaves a file behind
    if found is None:
        raise RewriteError(f"{log_dir} is not a broker's log directory (an entry of log.dirs)")
    try:
        lock = meta.DirectoryLock(fs, log_dir)
    except meta.LogDirectoryError as error:  # its advice is for a starting broker
        raise meta.LogDirectoryError(f"{str(error).rpartition(': ')[0]}: stop it first") from None
    try:
        if not meta.was_clean_shutdown(fs, log_dir):
            raise RewriteError(
                f"{log_dir} was not shut down cleanly: start a broker on it, then stop the broker"
            )
        for use in keys_in_use(fs, log_dir):
            if use.key_id and keys.get(bytes.fromhex(use.key_id)) is None:
                raise RewriteError(
                    f"{use.example} is encrypted with key {use.key_id}, which was not provided"
                )
        yield meta.read_meta(fs, log_dir) or found  # the last holder may have changed it
    finally:
        lock.release()


def unfinished_swap(path: str) -> RewriteError:
    """Return the error for a ``.swap`` file."""
    return RewriteError(
        f"{path} is left over from an interrupted compaction: start a broker on this log "
        "directory, stop the broker, and try again"
    )


def write_copy(
    fs: FileSystem,
    old: Segment,
    batches: Iterable[tuple[BatchPosition, bytes]],
    keys: Keyring,
    key: Key | None,
) -> Segment:
    """Write the successor of ``old`` into ``.cleaned`` files, which a broker removes at startup.

    It is encrypted with ``key``, if there is one. Raises KafkaError.
    """
    new = Segment(fs, old.directory, old.base_offset, OpenFiles(4), created_ms=0, keys=keys)
    new.set_suffix(CLEANED_SUFFIX)
    new.begin()
    new.encrypt_with(key)
    try:
        new.create()
        for batch, data in batches:
            last = batch.last_offset
            if last - new.base_offset > MAX_RELATIVE_OFFSET:
                raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"offset {last} is too large")
            new.append((data,), len(data), batch.base_offset, last, batch.max_timestamp, last)
            if new.size > _SIZE_MAX:
                raise KafkaError(
                    ErrorCode.RECORD_LIST_TOO_LARGE, f"the segment would exceed {_SIZE_MAX} bytes"
                )
        new.finish()
        for file in (new.file(), *new.index_files()):
            fs.fdatasync(file)
    except BaseException:
        for path in new.paths():
            fs.unlink(path, missing_ok=True)
        raise
    finally:
        new.release()
        old.release()
    fs.set_mtime(new.path, old.mtime_ms)  # tombstone expiry can depend on it
    return new


def replace_log(fs: FileSystem, old: Segment, new: Segment) -> None:
    """Replace a ``.log`` file. Without its offset index, log recovery rebuilds all its indexes."""
    fs.unlink(old.offset_index.path, missing_ok=True)
    fs.sync_dir(old.directory)
    fs.rename(new.path, old.path)
    fs.sync_dir(old.directory)
