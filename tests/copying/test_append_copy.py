"""The AppendCopy API, and the conversion of batches for it."""

import time
from pathlib import Path

import pytest

from kavka.client.consumer.batches import split_batches
from kavka.client.copy.batches import convert, origin_of
from kavka.client.copy.model import CopyError
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k01_fetch import PartitionData
from kavka.protocol.messages.k30014_append_copy import AppendCopyRequest, AppendCopyResponse
from kavka.protocol.records.batch import assemble_batch, build_batch
from kavka.protocol.records.compression import NONE, ZSTD, compress
from kavka.protocol.records.record import Record
from tests.copying.helpers import bounds, copy, create, must, read, refusal
from tests.support import secured
from tests.support.broker_process import BrokerProcess, running_broker
from tests.support.cli import run
from tests.support.wire import WireClient

NOW = int(time.time() * 1000)


def batch(offset: int, key: bytes = b"k", size: int = 1, **header: int) -> bytes:
    return build_batch([Record(offset, NOW, key, bytes(size), ())], base_offset=offset, **header)


def append(wire: WireClient, topic: str, offset: int, data: bytes, **fields: object) -> int:
    request = AppendCopyRequest(
        topic=topic, expected_offset=offset, records=data, timeout_ms=30_000, **fields
    )
    return wire.call(request, AppendCopyResponse, 0).error_code


def test_only_valid_batches_at_the_log_end_are_appended(new: BrokerProcess, topic: str) -> None:
    create(new, topic)
    with WireClient(new.port) as wire:
        for data, code in (
            (batch(1), ErrorCode.INVALID_RECORD),
            (batch(0, producer_id=7), ErrorCode.INVALID_RECORD),
            (batch(0, transactional=True), ErrorCode.INVALID_RECORD),
            (batch(0, last_offset=2**31 - 1), ErrorCode.INVALID_RECORD),
            (batch(0, transactional=True, control=True), ErrorCode.INVALID_RECORD),
            (batch(0)[:-1], ErrorCode.CORRUPT_MESSAGE),
            (batch(0)[:-1] + b"x", ErrorCode.CORRUPT_MESSAGE),
            (batch(0), ErrorCode.NONE),
            (batch(0), ErrorCode.INVALID_UPDATE_VERSION),
        ):
            assert append(wire, topic, 0, data) == code
        assert (
            append(wire, topic, 1, batch(1), topic_id=b"x" * 16) == ErrorCode.INVALID_UPDATE_VERSION
        )
        assert append(wire, "__consumer_offsets", 0, batch(0)) == ErrorCode.INVALID_TOPIC_EXCEPTION
        assert not append(wire, topic, 1, batch(1, size=17 << 20))
        assert not append(wire, topic, 2, b"".join(map(batch, range(2, 5000))))
    assert bounds(new, topic) == (0, 5000)


@pytest.mark.parametrize(
    ("payload", "codec", "count"),
    [(b"\xff" * 20, NONE, 1), (b"\x0c\0\0\0\1\1\0" * 1_000_001, ZSTD, 1_000_001)],
    ids=["malformed", "huge"],
)
def test_a_stored_batch_is_copied_although_a_producer_could_not_send_it(
    old: BrokerProcess, new: BrokerProcess, topic: str, payload: bytes, codec: int, count: int
) -> None:
    body = compress(codec, payload)
    times = {"first_timestamp": NOW, "max_timestamp": NOW}
    data = assemble_batch(
        body,
        base_offset=0,
        attributes=codec,
        last_offset_delta=count - 1,
        records_count=count,
        **times,
    )
    create(old, topic)
    with WireClient(old.port) as wire:
        assert wire.produce(topic, data).responses[0].partition_responses[0].error_code
        assert not append(wire, topic, 0, data)
    copy(old, new, "--topic", topic)
    with WireClient(new.port) as wire:
        assert body in bytes(wire.fetch(topic, 0).responses[0].partitions[0].records)


def test_appends_need_permissions_and_space_and_are_audited(tmp_path: Path) -> None:
    settings = secured.settings(["ann"]) | {
        "super.users": "User:ANONYMOUS",
        "capacity.budget.bytes": "20000000",
    }
    with running_broker(tmp_path / "data", settings) as broker:
        create(broker, "t")
        with WireClient(int(secured.sasl_address(broker).rpartition(":")[2])) as wire:
            secured.log_in(wire, "ann")
            allow = "acls --add --allow-principal User:ann --operation"
            assert append(wire, "t", 0, batch(0)) == ErrorCode.CLUSTER_AUTHORIZATION_FAILED
            must(broker, f"{allow} Alter --cluster")
            assert append(wire, "t", 0, batch(0)) == ErrorCode.TOPIC_AUTHORIZATION_FAILED
            must(broker, f"{allow} Write --topic t")
            codes = [append(wire, "t", n, batch(n, size=1 << 20)) for n in range(30)]
            assert codes[:2] == [0, 0] and ErrorCode.POLICY_VIOLATION in codes
            assert (
                append(wire, "t", 1, b"", log_start_offset=1)
                == ErrorCode.TOPIC_AUTHORIZATION_FAILED
            )
    lines = [each for each in broker.log().splitlines() if "AppendCopy" in each]
    assert sum("User:ann" in each and "done" in each for each in lines) == 1, lines


def test_large_gaps_survive_a_backup_and_a_crash(
    new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    offsets = [5_000_000_000, 10_000_000_000]
    batches = split_batches(PartitionData(records=b"".join(map(batch, offsets))), 0).batches
    create(new, topic)
    with WireClient(new.port) as wire:
        for chunk in convert(batches, 0, offsets[1] + 9, origin_of("c", "t", None)):
            assert not append(wire, topic, chunk.start, chunk.data)
    must(new, f"records delete --topic {topic} --before-offset {offsets[0]} --execute")
    copy(new, tmp_path / "b", "--topic", topic)
    with running_broker(tmp_path / "data") as broker:
        copy(tmp_path / "b", broker)
        broker.kill()
        broker.start()
        assert [each[0] for each in read(broker, topic)] == offsets
        copy(tmp_path / "b", broker)
        assert bounds(broker, topic) == (offsets[0], offsets[1] + 9)
    assert run("check", str(tmp_path / "data")).returncode == 0


def test_verify_excuses_only_what_compaction_could_remove(
    old: BrokerProcess, new: BrokerProcess, topic: str
) -> None:
    empty = build_batch((), base_offset=0, last_offset=1)
    for broker, data in ((old, batch(0) + batch(1, b"only")), (new, empty)):
        create(broker, topic, "cleanup.policy=compact")
        with WireClient(broker.port) as wire:
            assert not append(wire, topic, 0, data + batch(2))
    assert "target lacks the record at offset 1" in refusal(old, new, "--topic", topic, "--verify")


def test_a_corrupt_batch_gets_no_new_checksum() -> None:
    batches = split_batches(PartitionData(records=batch(0)[:-1] + b"x"), 0).batches
    with pytest.raises(CopyError, match="offset 0 is corrupt"):
        list(convert(batches, 0, 1, 0))


def test_origins_match_those_of_existing_copies() -> None:
    assert (origin_of("c", "t", None), origin_of("c", "t", "id")) == (1347642949, 1260577196)
