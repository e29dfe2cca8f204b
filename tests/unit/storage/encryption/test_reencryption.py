"""``kavka encrypt``: re-encrypting a log directory, including interruptions at any point."""

import random
from collections.abc import Iterator

import pytest

from kavka.storage.directories import meta
from kavka.storage.directories.key_use import keys_in_use
from kavka.storage.directories.meta import LogDirectoryError, Meta
from kavka.storage.encryption.keys import Key, Keyring
from kavka.storage.fs import FileSystem
from kavka.storage.reencryption import ReencryptionError, ReencryptionResult, reencrypt
from tests.support.logs import PartitionDir, append, check_indexes, read_values, topic_config
from tests.support.power_loss_fs import Killed, PowerLossFileSystem
from tests.unit.storage.cleaner_support import end_transaction

OLD, NEW = Key(b"o" * 32), Key(b"n" * 32)
KEYS = Keyring((OLD, NEW))
COUNT = 15  # records


def left_by_a_broker() -> PowerLossFileSystem:
    """Return a disk with one plain and two encrypted segments, and an aborted transaction."""
    fs = PowerLossFileSystem()
    fs.mkdir("/data")
    fs.sync_dir("/")
    partition_dir = PartitionDir("/data/orders-0", fs, index_interval_bytes=100)
    partition_dir.keys.add((OLD,))
    log = partition_dir.open()
    for number in range(COUNT):
        if number == 5:
            log.update_config(topic_config(index_interval_bytes=100, encryption_enable=True))
        if number == 10:
            log.roll()
            fields = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0}
            append(log, "gone", transactional=True, **fields)
            end_transaction(log, 7, commit=False)
        append(log, f"value {number}", timestamp=1_000 + number)
    log.close()
    meta.write_meta(fs, "/data", Meta(1, "cluster", (OLD.id.hex(),)), 0)
    meta.mark_clean_shutdown(fs, "/data")
    return fs


@pytest.fixture(scope="module")
def fs() -> PowerLossFileSystem:
    return left_by_a_broker()


def again(fs: PowerLossFileSystem) -> PowerLossFileSystem:
    """Return a copy of the fully synced disk."""
    return fs.crash(random.Random(1))


def change(fs: FileSystem, *, encrypt: bool = True, keys: Keyring = KEYS) -> ReencryptionResult:
    return reencrypt(fs, "/data", keys, encrypt=encrypt, now_ms=0, warn=pytest.fail)


def used(fs: FileSystem) -> dict[str, int]:
    return {use.key_id: use.segments for use in keys_in_use(fs, "/data")}


def check(fs: FileSystem) -> None:
    """Assert that a broker can load all records."""
    partition_dir = PartitionDir("/data/orders-0", fs)
    partition_dir.keys.add(KEYS)
    log = partition_dir.open()
    values = [value for value in read_values(log).values() if value.startswith("value")]
    assert values == [f"value {number}" for number in range(COUNT)]
    assert [entry.producer_id for each in log.segments for entry in each.txn_index.entries()] == [7]
    check_indexes(log)


def test_all_segments_are_encrypted_with_the_newest_key_then_decrypted(
    fs: PowerLossFileSystem,
) -> None:
    partition_dir = again(fs)
    assert used(partition_dir) == {"": 1, OLD.id.hex(): 2}
    assert change(partition_dir).segments == 3
    assert used(partition_dir) == {NEW.id.hex(): 3}
    found = meta.read_meta(partition_dir, "/data")
    assert found is not None and found.key_ids == (NEW.id.hex(),)
    check(partition_dir)
    assert change(partition_dir) == ReencryptionResult(0, 0, 0)
    assert change(partition_dir, encrypt=False).segments == 3
    assert used(partition_dir) == {"": 3}
    assert "version=0" in partition_dir.read_bytes("/data/meta.properties").decode()
    check(partition_dir)


def moments(fs: PowerLossFileSystem) -> Iterator[int]:
    """Yield the numbers of the file system calls that a re-encryption makes."""
    whole = again(fs)
    before = whole.calls
    change(whole)
    return iter(range(1, whole.calls - before))


def test_an_interruption_at_any_point_loses_nothing(fs: PowerLossFileSystem) -> None:
    for moment in moments(fs):
        partition_dir = again(fs)
        partition_dir.kill_at = partition_dir.calls + moment
        with pytest.raises(Killed):
            change(partition_dir)
        if moment % 2:  # alternate between a power loss and a kill
            partition_dir = partition_dir.crash(random.Random(moment))
        else:
            partition_dir.restart()
        noted = meta.read_meta(partition_dir, "/data")
        assert noted is not None and {*used(partition_dir)} <= {"", *noted.key_ids}
        check(partition_dir)


def test_unsuitable_directories_and_keys_are_rejected(fs: PowerLossFileSystem) -> None:
    with pytest.raises(ReencryptionError, match=f"with key {OLD.id.hex()}, which was not provided"):
        change(again(fs), keys=Keyring((NEW,)))
    crashed = again(fs)
    meta.clear_clean_shutdown(crashed, "/data")
    with pytest.raises(ReencryptionError, match="was not shut down cleanly"):
        change(crashed)
    busy = again(fs)
    lock = meta.DirectoryLock(busy, "/data")
    with pytest.raises(LogDirectoryError, match="another broker"):
        change(busy)
    lock.release()
    with pytest.raises(ReencryptionError, match="no key to encrypt with"):
        change(busy, keys=Keyring())
