"""Encrypted records in Fetch responses."""

from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from kavka.broker.fetch.conversion import decrypt_reads, is_slow_to_decrypt
from kavka.broker.fetch.model import PartitionRead
from kavka.broker.fetch.sessions import FetchPartition
from kavka.protocol.errors import ErrorCode
from kavka.replication.partitions.partition import Partition
from kavka.storage.encryption.keys import Key
from kavka.storage.log.log import Log
from tests.support.logs import TP, PartitionDir, append, records


@pytest.fixture
def log(tmp_path: Path) -> Log:
    partition_dir = PartitionDir(str(tmp_path / "orders-0"), encryption_enable=True)
    partition_dir.keys.add((Key(b"k" * 32),))
    return partition_dir.open()


def read(log: Log, offset: int) -> PartitionRead:
    partition = cast(Partition, SimpleNamespace(topic_partition=TP))
    found = PartitionRead(FetchPartition("orders", bytes(16), 0), partition)
    found.records = log.read(offset, 1 << 20, log.log_end_offset)
    found.size = found.records.size
    return found


def test_small_reads_are_decrypted_inline_and_large_ones_in_a_thread(log: Log) -> None:
    append(log, "a", "b")
    few = read(log, 0)
    assert not is_slow_to_decrypt([few])
    append(log, "c" * 100_000)
    assert is_slow_to_decrypt([read(log, 0)])
    stored = few.size
    decrypt_reads([few])
    assert [record.value for record in records(few.records)] == [b"a", b"b"]
    assert few.size == len(few.records) < stored
    decrypt_reads([few])
    assert few.error == ErrorCode.NONE


def test_a_corrupt_batch_is_an_error_once_it_is_the_first(
    log: Log, caplog: pytest.LogCaptureFixture
) -> None:
    for value in "abc":
        append(log, value)
    path = Path(log.segments.last.path)
    data = bytearray(path.read_bytes())
    data[log.size // 3 + 100] ^= 1
    path.write_bytes(data)
    first, second, third = (read(log, offset) for offset in range(3))
    decrypt_reads([first, second, third])
    assert [record.value for record in records(first.records)] == [b"a"]
    assert (second.error, second.size) == (ErrorCode.CORRUPT_MESSAGE, 0)
    assert [record.value for record in records(third.records)] == [b"c"]
    assert (
        "the encrypted batch at offset 1 is corrupt or has been tampered with partition=orders-0"
        in caplog.text
    )
