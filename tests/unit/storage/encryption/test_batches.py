"""Encrypted batches: confidentiality, tamper detection and lossless round trips."""

import pytest

from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import HEADER_SIZE, Record, build_batch, crc_ok, read_header
from kavka.protocol.records.crc import crc32c
from kavka.storage.encryption.batches import (
    CRC_OF_FORMAT,
    ENCRYPTED,
    OVERHEAD,
    decrypt,
    decrypt_first,
    encrypt,
    key_id_of,
    whole_batches,
)
from kavka.storage.encryption.keys import Key, Keyring

KEY = Key(bytes(range(32)))
KEYS = Keyring((KEY,))


def checksum_ok(data: bytes) -> bool:
    return crc32c(data[21:], CRC_OF_FORMAT) == int.from_bytes(data[17:21], "big")


def batch(offset: int = 0, value: bytes = b"a secret", **fields: int) -> bytes:
    records = [Record(offset, 1_000, b"its key", value, (("its header", b"x"),))]
    return build_batch(records, base_offset=offset, leader_epoch=3, **fields)


def stored(*batches: bytes) -> bytes:
    return b"".join(map(bytes, encrypt(batches, KEYS, KEY)))


@pytest.mark.parametrize(
    "plain",
    [
        batch(),
        batch(codec=1, value=b"again " * 1_000),
        batch(value=b"large" * 300_000),
        build_batch((), base_offset=7, last_offset=9),  # emptied by compaction
    ],
)
def test_encryption_round_trips_byte_for_byte(plain: bytes) -> None:
    data = stored(plain)
    assert len(data) == len(plain) + OVERHEAD
    assert key_id_of(data) == KEY.id
    assert plain[HEADER_SIZE:] not in data or not plain[HEADER_SIZE:]
    assert decrypt(data, KEYS) == plain


def test_header_and_crc_are_readable_without_a_key() -> None:
    data, plain = stored(batch(5)), read_header(batch(5))
    header = read_header(data)
    assert checksum_ok(data)
    assert header.size == len(data)
    assert header.magic == ENCRYPTED
    assert header._replace(magic=2, batch_length=plain.batch_length, crc=plain.crc) == plain
    assert header.crc != plain.crc, "that would leak information about the records"


def test_encrypting_a_batch_twice_gives_different_ciphertexts() -> None:
    one, other = stored(batch()), stored(batch())
    assert one != other
    assert decrypt(one, KEYS) == decrypt(other, KEYS)


def test_batches_may_come_in_one_buffer_or_in_many() -> None:
    plain = [batch(offset) for offset in range(5)]
    assert decrypt(stored(b"".join(plain)), KEYS) == b"".join(plain)
    assert decrypt(stored(*plain), KEYS) == b"".join(plain)


def test_an_incomplete_batch_is_omitted() -> None:
    data = stored(batch(0), batch(1))
    first = len(data) // 2
    assert decrypt(data[:-1], KEYS) == batch(0)
    assert whole_batches(data[:-1]) == first
    assert decrypt(data[: first - 1], KEYS) == b""
    assert whole_batches(data[:10]) == 0


def test_every_changed_byte_is_detected() -> None:
    data = bytearray(stored(batch()))
    for at in range(len(data)):
        data[at] ^= 1
        changed = bytes(data)
        data[at] ^= 1
        try:
            read = decrypt(changed, KEYS)
        except KafkaError:
            # It is not mistaken for an unencrypted batch either.
            assert not crc_ok(changed, 0, len(changed)), at
            continue
        # A larger length makes the batch look incomplete, and the CRC is not authenticated.
        assert read == b"" or not checksum_ok(changed), at
    assert decrypt(bytes(data), KEYS) == batch()


def test_batches_before_a_tampered_one_are_readable() -> None:
    data = bytearray(stored(batch(0), batch(1), batch(2)))
    size = len(data) // 3
    data[-1] ^= 1
    assert decrypt_first(data, KEYS) == batch(0) + batch(1)
    with pytest.raises(
        KafkaError, match="the encrypted batch at offset 2 is corrupt or has been tampered with"
    ):
        decrypt(data, KEYS)
    with pytest.raises(KafkaError, match="offset 2"):
        decrypt_first(data[2 * size :], KEYS)


def test_the_error_for_an_unknown_key_names_its_id() -> None:
    with pytest.raises(KafkaError, match=f"encrypted with the unknown key {KEY.id.hex()}"):
        decrypt(stored(batch()), Keyring((Key(b"x" * 32),)))


@pytest.mark.parametrize("length", [-12, -1, 0, 13, 60, 90])
def test_an_invalid_batch_length_is_rejected(length: int) -> None:
    data = bytearray(stored(batch()))
    data[8:12] = length.to_bytes(4, "big", signed=True)
    with pytest.raises(KafkaError, match="invalid batch of"):
        decrypt(data, KEYS)
