"""``kavka encrypt``: offline re-encryption of a log directory with the newest key, or decryption.

No broker may be using the directory. Each segment is rewritten next to the original and replaces it
once it is durable. An interrupted run leaves a mix of old and new segments, which a broker can
read, and the command can be run again.
"""

import os
from collections.abc import Callable
from typing import Final, NamedTuple

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.directories import meta
from kavka.storage.directories.key_use import keys_in_use, segment_paths
from kavka.storage.encryption.keys import Key, Keyring, id_of
from kavka.storage.fs import FileSystem
from kavka.storage.log.segment import Segment
from kavka.storage.log.survey import Damage
from kavka.storage.names import CLEANED_SUFFIX, parse_segment_file
from kavka.storage.open_files import OpenFiles

_SIZE_MAX: Final = 2**31 - 1  # largest segment size in bytes that an index can address


class ReencryptionError(Exception):
    """A directory that cannot be re-encrypted. The message gives the reason."""


class ReencryptionResult(NamedTuple):
    """Totals of a re-encryption run."""

    segments: int  # number of segments rewritten
    bytes: int
    left: int  # number of segments that could not be rewritten


def reencrypt(
    fs: FileSystem,
    log_dir: str,
    keys: Keyring,
    *,
    encrypt: bool,
    now_ms: int,
    warn: Callable[[str], None],
) -> ReencryptionResult:
    """Encrypt all segments with the newest of ``keys``, or decrypt them if ``encrypt`` is false.

    *May block long.* Raises ReencryptionError, LogDirectoryError and OSError.
    """
    key = keys.newest if encrypt else None
    if encrypt and key is None:
        raise ReencryptionError("there is no key to encrypt with")
    lock = meta.DirectoryLock(fs, log_dir)
    try:
        found = meta.read_meta(fs, log_dir)
        if found is None:
            raise ReencryptionError(
                f"{log_dir} is not a broker's log directory (an entry of log.dirs)"
            )
        if not meta.was_clean_shutdown(fs, log_dir):
            raise ReencryptionError(
                f"{log_dir} was not shut down cleanly: start a broker on it, then stop the broker"
            )
        for use in keys_in_use(fs, log_dir):
            if use.key_id and keys.get(bytes.fromhex(use.key_id)) is None:
                raise ReencryptionError(
                    f"{use.example} is encrypted with key {use.key_id}, which was not provided"
                )
        if key is not None:  # record the key before any segment uses it
            noted = dict.fromkeys((*found.key_ids, key.id.hex()))
            meta.write_meta(fs, log_dir, found._replace(key_ids=tuple(noted)), now_ms)
        changed = _change_all(fs, log_dir, keys, key, warn)
        needed = tuple(use.key_id for use in keys_in_use(fs, log_dir) if use.key_id)
        meta.write_meta(fs, log_dir, found._replace(key_ids=needed), now_ms)
        return changed
    finally:
        lock.release()


def _change_all(
    fs: FileSystem, log_dir: str, keys: Keyring, key: Key | None, warn: Callable[[str], None]
) -> ReencryptionResult:
    segments = size = left = 0
    for path in segment_paths(fs, log_dir):
        directory, name = os.path.split(path)
        parsed = parse_segment_file(name)
        if parsed is None:
            raise ReencryptionError(
                f"{path} is left over from an interrupted compaction: start a broker on this log "
                "directory, stop the broker, and try again"
            )
        old = _segment(fs, directory, parsed[0], keys)
        stat = fs.stat(path)
        assert stat is not None
        old.size = stat.size
        if not old.size or old.key_id == id_of(key):
            continue
        try:
            new = _copy(fs, old, keys, key)
        except KafkaError as error:
            warn(f"Skipped {path}: {error}")
            left += 1
            continue
        finally:
            old.release()
        fs.set_mtime(new.path, stat.mtime_ms)  # tombstone expiry can depend on it
        _replace(fs, old, new)
        segments, size = segments + 1, size + new.size
    return ReencryptionResult(segments, size, left)


def _segment(fs: FileSystem, directory: str, base_offset: int, keys: Keyring) -> Segment:
    return Segment(fs, directory, base_offset, OpenFiles(4), created_ms=0, keys=keys)


def _copy(fs: FileSystem, old: Segment, keys: Keyring, key: Key | None) -> Segment:
    """Copy a segment into ``.cleaned`` files, and return the new segment.

    The copy is encrypted with ``key``, or unencrypted if ``key`` is None. If the command is
    interrupted, a broker removes the ``.cleaned`` files at startup. Raises KafkaError if a batch
    cannot be read or encrypted.
    """
    new = _segment(fs, old.directory, old.base_offset, keys)
    new.set_suffix(CLEANED_SUFFIX)
    new.begin()
    new.encrypt_with(key)
    try:
        for batch in old.reader().survey(0, old.base_offset):
            if isinstance(batch, Damage):  # encryption would give it a valid checksum
                raise old.error_at(batch)
            data = old.read_batch(batch)
            new.append(
                (data,),
                len(data),
                batch.base_offset,
                batch.last_offset,
                batch.max_timestamp,
                batch.last_offset,
            )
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
    return new


def _replace(fs: FileSystem, old: Segment, new: Segment) -> None:
    """Replace the old segment's files with the new segment's files.

    The old offset index is removed first, and the new offset index is put in place last. An
    interruption thus leaves the segment without an offset index, which makes a broker rebuild all
    indexes of the segment. The transaction index is not replaced, because it holds only offsets,
    which do not change.
    """
    fs.unlink(old.offset_index.path, missing_ok=True)
    fs.sync_dir(old.directory)
    fs.rename(new.path, old.path)
    fs.rename(new.time_index.path, old.time_index.path)
    fs.sync_dir(old.directory)
    fs.rename(new.offset_index.path, old.offset_index.path)
    fs.sync_dir(old.directory)
