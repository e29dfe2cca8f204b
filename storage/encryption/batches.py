"""The on-disk format of encrypted record batches.

The batch header stays in plaintext, so offsets, indexes, searches, log recovery and retention work
as usual and need no key. Only the records are encrypted::

  0 batch header, with the on-disk length and magic 18 instead of 2
 61 key id, 4 bytes
 65 nonce, 24 bytes
 89 encrypted records
 -- authentication tag, 16 bytes

The tag also authenticates the key id, the nonce and the header except for its CRC. That CRC covers
the bytes on disk. It distinguishes a torn write from tampering or a wrong key, and recovery
truncates only torn writes. It also covers the magic byte, so an encrypted batch with a corrupt
magic is not mistaken for a plain one. The CRC that clients see is recomputed on decryption, because
storing it would leak information about the records.

A segment is either unencrypted or entirely encrypted with one key. Message formats v0 and v1, which
occur in logs copied from an old Kafka, are never encrypted.
"""

from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import CRC_START, HEADER_SIZE, LOG_OVERHEAD, MAGIC_OFFSET
from kavka.protocol.records.crc import Buffer, crc32c
from kavka.storage.encryption.keys import KEY_ID_BYTES, NONCE_BYTES, RUN_BYTES, Key, Keyring

ENCRYPTED: Final = 0x12
"""The magic byte of an encrypted v2 batch."""

FRONT_SIZE: Final = HEADER_SIZE + KEY_ID_BYTES + NONCE_BYTES
_TAG_BYTES: Final = 16
OVERHEAD: Final = FRONT_SIZE - HEADER_SIZE + _TAG_BYTES
"""The number of bytes that encryption adds to a batch."""

CRC_OF_FORMAT: Final = crc32c(bytes((ENCRYPTED,)))
"""The initial value for the CRC of an encrypted batch."""

_MAGIC: Final = 2
_REST: Final = HEADER_SIZE - CRC_START  # header bytes after the CRC
_LENGTH_AND_MAGIC: Final = Struct(">ixxxxb")
_BEFORE_CRC: Final = Struct(">qiib")  # base offset, length, leader epoch, magic
_CRC: Final = Struct(">I")
_PREFIX: Final = Struct(">qiibI")
_HEADER: Final = Struct(f">qiib4x{_REST}s")
_FRONT: Final = Struct(f">qiib4x{_REST}s{KEY_ID_BYTES}s{RUN_BYTES}s{RUN_BYTES}s")


def encrypt(parts: Iterable[Buffer], keys: Keyring, key: Key) -> list[Buffer]:
    """Encrypt the complete v2 batches in ``parts``, and return the buffers to write."""
    written: list[Buffer] = []
    for part in parts:
        view = memoryview(part)
        for position, size in _batches(view, _MAGIC):
            batch = view[position : position + size]
            written += _encrypt_batch(batch, key, keys.run, keys.new_count())
    return written


def _encrypt_batch(batch: memoryview, key: Key, run: bytes, count: bytes) -> tuple[bytes, bytes]:
    """Return a batch's new front and its encrypted records, for the nonce ``run + count``."""
    offset, length, epoch, _, rest = _HEADER.unpack_from(batch)
    before = _BEFORE_CRC.pack(offset, length + OVERHEAD, epoch, ENCRYPTED)
    behind = rest + key.id + run + count
    encrypted = key.ciphers[run].encrypt(count, batch[HEADER_SIZE:], before + behind)
    crc = crc32c(encrypted, crc32c(behind, CRC_OF_FORMAT))
    return before + _CRC.pack(crc) + behind, encrypted


def encrypt_with_nonce_of(stored: Buffer, batch: Buffer, key: Key) -> bytes:
    """Return ``batch``, encrypted with the nonce of ``stored``.

    That identifies a damaged batch. The ciphertext reuses a nonce, so it must not be stored.
    """
    *_, run, count = _FRONT.unpack_from(stored)
    return b"".join(_encrypt_batch(memoryview(batch), key, run, count))


def decrypt(data: Buffer, keys: Keyring) -> bytes:
    """Decrypt the complete batches in ``data``, all of which must be encrypted.

    Raises KafkaError CORRUPT_MESSAGE if a batch was tampered with or its key is missing.
    """
    parts: list[Buffer] = []
    _decrypt(memoryview(data), keys, parts)
    return b"".join(parts)


def decrypt_first(data: Buffer, keys: Keyring) -> bytes:
    """Decrypt and return the batches in ``data``, stopping before the first invalid batch.

    Raises KafkaError only if ``data`` begins with an invalid batch.
    """
    parts: list[Buffer] = []
    try:
        _decrypt(memoryview(data), keys, parts)
    except KafkaError:
        if not parts:
            raise
    return b"".join(parts)


def _decrypt(view: memoryview, keys: Keyring, parts: list[Buffer]) -> None:
    """Decrypt the batches in ``view``, and append the plaintext buffers to ``parts``.

    If a batch is invalid, KafkaError is raised and ``parts`` still holds the earlier batches.
    """
    for position, size in _batches(view, ENCRYPTED):
        front = _FRONT.unpack_from(view, position)
        offset, length, epoch, magic, rest, key_id, run, count = front
        key = keys.get(key_id)
        if key is None:
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE,
                f"the batch at offset {offset} is encrypted with the unknown key {key_id.hex()}",
            )
        checked = _BEFORE_CRC.pack(offset, length, epoch, magic) + rest + key_id + run + count
        encrypted = view[position + FRONT_SIZE : position + size]
        try:
            records = key.ciphers[run].decrypt(count, encrypted, checked)
        except _invalid_tag():
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE,
                f"the encrypted batch at offset {offset} is corrupt or has been tampered with",
            ) from None
        crc = crc32c(records, crc32c(rest))
        parts += (_PREFIX.pack(offset, length - OVERHEAD, epoch, _MAGIC, crc), rest, records)


def _invalid_tag() -> type[Exception]:
    from cryptography.exceptions import InvalidTag  # imported only on failure

    return InvalidTag


def key_id_of(batch: Buffer) -> bytes:
    """Return the id of the key that encrypts ``batch``, or ``b""`` if it is not encrypted.

    Only the first ``FRONT_SIZE`` bytes of the batch are needed.
    """
    if len(batch) < FRONT_SIZE or batch[MAGIC_OFFSET] != ENCRYPTED:
        return b""
    return bytes(batch[HEADER_SIZE : HEADER_SIZE + KEY_ID_BYTES])


def whole_batches(data: Buffer) -> int:
    """Return the total size of the complete encrypted batches in ``data``."""
    return max((sum(place) for place in _batches(memoryview(data), ENCRYPTED)), default=0)


def _batches(view: memoryview, expected: int) -> Iterator[tuple[int, int]]:
    """Yield the position and size of each complete batch. Raises KafkaError for a wrong magic."""
    smallest = HEADER_SIZE + (OVERHEAD if expected == ENCRYPTED else 0)
    position, end = 0, len(view)
    while end - position > MAGIC_OFFSET:
        length, magic = _LENGTH_AND_MAGIC.unpack_from(view, position + 8)
        size = length + LOG_OVERHEAD
        if magic != expected or size < smallest:
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE,
                f"invalid batch of {size} bytes with magic {magic}, expected magic {expected}",
            )
        if size > end - position:
            return
        yield position, size
        position += size
