"""Encrypted logs, including enabling encryption, disabling it and rotating keys."""

import errno
from pathlib import Path

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records import legacy
from kavka.protocol.records.batch import Record
from kavka.protocol.records.crc import crc32c
from kavka.storage.compaction.workers import ProcessWorker
from kavka.storage.encryption.batches import CRC_OF_FORMAT
from kavka.storage.encryption.keys import Key
from kavka.storage.fs import FileSystem
from kavka.storage.log.fetch_slice import EncryptedSlice, FetchSlice
from kavka.storage.log.log import Log
from kavka.storage.log.truncation import truncate
from kavka.storage.producers.entry import AppendOrigin
from tests.support.logs import (
    PartitionDir,
    append,
    batch,
    offset_for_timestamp,
    read_values,
    records,
    topic_config,
)
from tests.unit.storage.cleaner_support import Cleaning, end_transaction, put

OLD, NEW = Key(b"o" * 32), Key(b"n" * 32)
NONE = b""


@pytest.fixture
def partition_dir(tmp_path: Path) -> PartitionDir:
    partition_dir = PartitionDir(str(tmp_path / "orders-0"), encryption_enable=True)
    partition_dir.keys.add((OLD,))
    return partition_dir


def encrypt(log: Log, enable: bool) -> None:
    log.update_config(topic_config(encryption_enable=enable))


def key_ids(log: Log) -> list[bytes]:
    return [segment.key_id for segment in log.segments]


def content(partition_dir: PartitionDir) -> bytes:
    return b"".join(
        partition_dir.fs.read_bytes(partition_dir.path(name)) for name in partition_dir.files()
    )


def fill(log: Log, count: int = 20) -> None:
    for number in range(count):
        append(log, f"secret {number}")


def test_records_are_ciphertext_on_disk_and_plaintext_for_readers(
    partition_dir: PartitionDir,
) -> None:
    log = partition_dir.open()
    fill(log, 100)  # enough appends to map a window in an unencrypted log
    expected = {offset: f"secret {offset}" for offset in range(100)}
    assert read_values(log) == expected
    assert read_values(log, limit=100) == expected
    assert b"secret" not in content(partition_dir)
    log.close()
    assert b"secret" not in content(partition_dir)
    assert read_values(partition_dir.open()) == expected
    assert read_values(partition_dir.open(clean=False)) == expected, "recovered"


def test_toggling_encryption_rolls_and_leaves_old_segments_unchanged(
    partition_dir: PartitionDir,
) -> None:
    partition_dir.config = topic_config()
    log = partition_dir.open()
    fill(log)
    encrypt(log, True)
    assert key_ids(log) == [NONE], "idle partitions are left alone"
    fill(log)
    fill(log)
    encrypt(log, False)
    fill(log)
    assert key_ids(log) == [NONE, OLD.id, NONE]
    assert len(read_values(log)) == 80
    kinds = [log.read(offset, 10, 80).__class__ for offset in (0, 20, 79)]
    assert kinds == [FetchSlice, EncryptedSlice, FetchSlice], "the kernel sends what is plain"
    log.close()
    again = partition_dir.open()
    assert key_ids(again) == [NONE, OLD.id, NONE]
    assert len(read_values(again)) == 80
    assert again.size == sum(segment.size for segment in again.segments) == log.size


def test_an_empty_segment_accepts_either_mode_without_rolling(partition_dir: PartitionDir) -> None:
    log = partition_dir.open()
    encrypt(log, False)
    fill(log, 30)
    truncate(log, 0)
    encrypt(log, True)
    fill(log, 30)
    assert key_ids(log) == [OLD.id]
    assert b"secret" not in content(partition_dir)


def test_a_new_key_applies_only_to_new_segments(partition_dir: PartitionDir) -> None:
    log = partition_dir.open()
    fill(log)
    partition_dir.keys.add((NEW,))
    log.files.force_roll_check()
    fill(log)
    assert key_ids(log) == [OLD.id, NEW.id]
    assert len(read_values(log)) == 40
    log.close()
    fill(log := partition_dir.open())
    assert key_ids(log) == [OLD.id, NEW.id], "gone on with after a restart"


def test_without_a_key_nothing_is_written(tmp_path: Path) -> None:
    partition_dir = PartitionDir(str(tmp_path / "orders-0"), encryption_enable=True)
    log = partition_dir.open()
    with pytest.raises(KafkaError, match=r"set log\.encryption\.key\.location") as caught:
        fill(log)
    assert caught.value.code == ErrorCode.INVALID_CONFIG
    assert log.log_end_offset == 0
    assert log.offline is None
    assert partition_dir.files(".log") == []


def test_followers_encrypt_replicated_batches(partition_dir: PartitionDir) -> None:
    log = partition_dir.open()
    batches = [batch(f"secret {n}", base_offset=n, leader_epoch=1)[1] for n in range(10)]
    log.append_as_follower(memoryview(bytearray(b"".join(batches))))
    assert read_values(log) == {n: f"secret {n}" for n in range(10)}
    assert [one.base_offset for one in log.segments.last.batches()] == [*range(10)]
    assert b"secret" not in content(partition_dir)


def test_timestamp_searches_and_transaction_markers_decrypt_records(
    partition_dir: PartitionDir,
) -> None:
    log = partition_dir.open()
    append(log, "a", timestamp=1_000)
    append(log, "b", "c", timestamp=(2_000, 3_000))
    found = offset_for_timestamp(log, 2_500)
    assert found is not None and found.offset == 2
    append(log, "d", producer_id=7, producer_epoch=0, base_sequence=0, transactional=True)
    end_transaction(log, 7, commit=False)
    log.flush()
    recovered = partition_dir.open(clean=False)
    [aborted] = recovered.segments.last.txn_index.entries()
    assert (aborted.producer_id, aborted.first_offset, aborted.last_offset) == (7, 3, 4)
    with pytest.raises(KafkaError):
        append(recovered, "e", producer_id=7, base_sequence=9, origin=AppendOrigin.CLIENT)


def forged(data: bytes) -> bytes:
    """Change the last byte and fix up the CRC."""
    changed = bytearray(data)
    changed[-1] ^= 1
    changed[17:21] = crc32c(changed[21:], CRC_OF_FORMAT).to_bytes(4, "big")
    return bytes(changed)


def test_recovery_truncates_torn_batches_but_not_tampered_ones(partition_dir: PartitionDir) -> None:
    log = partition_dir.open()
    fill(log, 3)
    log.close()
    path = Path(partition_dir.path("00000000000000000000.log"))
    whole = path.read_bytes()
    size = len(whole) // 3
    path.write_bytes(whole[: 2 * size] + forged(whole[2 * size :]))
    log = partition_dir.open(clean=False)
    assert log.log_end_offset == 3, "who has a wrong key must not lose a log by it"
    changed = log.read(0, 1 << 20, 3)
    assert isinstance(changed, EncryptedSlice)
    assert [record.value for record in records(changed.intact_batches())] == [
        b"secret 0",
        b"secret 1",
    ]
    with pytest.raises(KafkaError, match="offset 2 is corrupt or has been tampered with"):
        changed.view()
    log.abandon()
    path.write_bytes(whole[:-1])
    assert partition_dir.open(clean=False).log_end_offset == 2


# -- compaction -------------------------------------------------------------------------------


def new_cleaning(partition_dir: PartitionDir, *, enable: bool) -> Cleaning:
    partition_dir.config = topic_config(
        cleanup_policy=("compact",), segment_bytes=2_000, encryption_enable=enable
    )
    cleaning = Cleaning(partition_dir)
    for number in range(100):
        put(cleaning.log, (b"key %d" % (number % 7), b"secret %d" % number))
    cleaning.log.roll()
    return cleaning


LATEST = {number: f"secret {number}" for number in range(93, 100)}


@pytest.mark.parametrize("was_encrypted", [False, True])
def test_compaction_encrypts_with_the_newest_key(
    partition_dir: PartitionDir, was_encrypted: bool
) -> None:
    cleaning = new_cleaning(partition_dir, enable=was_encrypted)
    partition_dir.keys.add((NEW,))
    cleaning.log.update_config(
        topic_config(cleanup_policy=("compact",), segment_bytes=2_000, encryption_enable=True)
    )
    assert cleaning.clean()
    assert read_values(cleaning.log) == LATEST
    assert {each.key_id for each in cleaning.log.segments if each.size} == {NEW.id}
    assert b"secret" not in content(partition_dir)
    assert b"key" not in content(partition_dir)
    cleaning.log.close()
    assert read_values(partition_dir.open()) == LATEST


def test_compaction_decrypts_once_encryption_is_disabled(partition_dir: PartitionDir) -> None:
    cleaning = new_cleaning(partition_dir, enable=True)
    cleaning.log.update_config(topic_config(cleanup_policy=("compact",), segment_bytes=2_000))
    assert cleaning.clean()
    assert read_values(cleaning.log) == LATEST
    assert {each.key_id for each in cleaning.log.segments if each.size} == {NONE}


def test_the_cleaner_process_receives_the_keys(partition_dir: PartitionDir) -> None:
    cleaning = new_cleaning(partition_dir, enable=True)
    found = cleaning.cleaner.dirty_range(cleaning.log)
    assert found is not None
    worker = ProcessWorker(partition_dir.fs)
    begun = cleaning.cleaner.begin(cleaning.log, found, worker)
    assert begun is not None
    try:
        cleaning.cleaner.end(begun, begun.run(lambda step: step()))
    finally:
        worker.release()
    assert read_values(cleaning.log) == LATEST
    assert {each.key_id for each in cleaning.log.segments if each.size} == {OLD.id}


def test_a_full_disk_leaves_an_encrypted_log_intact(tmp_path: Path) -> None:
    class Full(FileSystem):
        full = False

        def pwritev(self, file: object, buffers: object, offset: int) -> None:
            if self.full:
                raise OSError(errno.ENOSPC, "full")
            super().pwritev(file, buffers, offset)  # type: ignore[arg-type]

    fs = Full()
    partition_dir = PartitionDir(str(tmp_path / "orders-0"), fs, encryption_enable=True)
    partition_dir.keys.add((OLD,))
    log = partition_dir.open()
    fill(log, 3)
    fs.full = True
    with pytest.raises(KafkaError, match=r"full|space"):
        fill(log, 1)
    fs.full = False
    fill(log, 1)
    assert len(read_values(log)) == 4


@pytest.mark.parametrize("codec", range(4))
@pytest.mark.parametrize("magic", [0, 1])
def test_a_follower_encrypts_messages_in_old_formats(partition_dir, magic, codec):
    sent = [Record(offset, 5 if magic else -1, b"key", b"secret") for offset in (0, 1, 4)]
    data = legacy.build_message_set(sent, magic, codec=codec)
    log = partition_dir.open()
    assert log.append_as_follower(memoryview(data + data[:20])).size == len(data)
    log.close()
    log = partition_dir.open()
    assert key_ids(log) == [OLD.id] and b"secret" not in content(partition_dir)
    assert [each[:4] for each in records(log.read(0, 1 << 20, 5).view())] == [e[:4] for e in sent]
