"""``kavka encrypt``: offline re-encryption of a log directory with the newest key, or decryption.

No broker may be using the directory. Each segment is rewritten next to the original and replaces it
once it is durable. An interrupted run leaves a mix of old and new segments, which a broker can
read, and the command can be run again.
"""

import os
from collections.abc import Callable, Iterator
from typing import NamedTuple

from kavka.protocol.errors import KafkaError
from kavka.storage import offline
from kavka.storage.directories import meta
from kavka.storage.directories.key_use import keys_in_use, segment_paths
from kavka.storage.encryption.keys import Key, Keyring, id_of
from kavka.storage.fs import FileSystem
from kavka.storage.integrity.batch_scan import BatchPosition
from kavka.storage.integrity.survey import Damage
from kavka.storage.loading.stored_log import open_segment
from kavka.storage.log.segment import Segment
from kavka.storage.names import parse_segment_file

ReencryptionError = offline.RewriteError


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
    with offline.locked(fs, log_dir, keys) as found:
        if key is not None:  # record the key before any segment uses it
            noted = dict.fromkeys((*found.key_ids, key.id.hex()))
            meta.write_meta(fs, log_dir, found._replace(key_ids=tuple(noted)), now_ms)
        changed = _change_all(fs, log_dir, keys, key, warn)
        needed = tuple(use.key_id for use in keys_in_use(fs, log_dir) if use.key_id)
        meta.write_meta(fs, log_dir, found._replace(key_ids=needed), now_ms)
        return changed


def _change_all(
    fs: FileSystem, log_dir: str, keys: Keyring, key: Key | None, warn: Callable[[str], None]
) -> ReencryptionResult:
    segments = size = left = 0
    for path in segment_paths(fs, log_dir):
        directory, name = os.path.split(path)
        parsed = parse_segment_file(name)
        if parsed is None:
            raise offline.unfinished_swap(path)
        old = open_segment(fs, directory, parsed[0], keys)
        if not old.size or old.key_id == id_of(key):
            continue
        try:
            new = offline.write_copy(fs, old, _batches(old), keys, key)
        except KafkaError as error:
            warn(f"Skipped {path}: {error}")
            left += 1
            continue
        # The offset index comes last, because it vouches for the others. The transaction index
        # holds only offsets, which do not change.
        offline.replace_log(fs, old, new)
        fs.rename(new.time_index.path, old.time_index.path)
        fs.sync_dir(directory)
        fs.rename(new.offset_index.path, old.offset_index.path)
        fs.sync_dir(directory)
        segments, size = segments + 1, size + new.size
    return ReencryptionResult(segments, size, left)


def _batches(old: Segment) -> Iterator[tuple[BatchPosition, bytes]]:
    for batch in old.survey(0, old.base_offset):
        if isinstance(batch, Damage):  # encryption would give it a valid checksum
            raise old.error_at(batch)
        yield batch, old.read_batch(batch)
