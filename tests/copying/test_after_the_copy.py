"""The use of a copy: consumers on the target, later runs, and backups after a restore."""

import time
from pathlib import Path

import pytest

from kavka.cli.connection import ConnectionOptions
from kavka.client.consumer.fetcher import fetch
from kavka.client.copy import partition
from kavka.client.copy.cluster import ClusterSide
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import (
    NO_TIMESTAMP,
    Record,
    build_batch,
    read_header,
)
from kavka.protocol.topics import TopicPartition
from tests.copying.helpers import (
    await_end,
    bounds,
    commit,
    consumer,
    copy,
    create,
    fill,
    headers,
    must,
    producer,
    purge,
    read,
    refusal,
    send,
    transact,
    transactional,
)
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.wire import WireClient


@pytest.mark.usefixtures("without_markers")
@pytest.mark.parametrize(("segment_bytes", "fetch_bytes"), [(190, 10_000), (10_000, 100)])
def test_a_fetch_at_an_empty_batch_returns_the_next_record(
    old: BrokerProcess, new: BrokerProcess, topic: str, segment_bytes: int, fetch_bytes: int
) -> None:
    create(old, topic, f"segment.bytes={segment_bytes}")
    writer = producer(old, transactional_id=topic)
    writer.init_transactions(60)
    for end in (writer.commit_transaction, writer.abort_transaction, writer.commit_transaction):
        writer.begin_transaction()
        send(writer, topic, [1])
        end()
    await_end(old, topic, 6)
    for _ in range(2):
        copy(old, new, "--topic", topic)
    tp = TopicPartition(topic, 0)
    fetched = ConnectionOptions(new.bootstrap, None, {}).run(
        lambda client: fetch(client, {tp: 1}, wait_ms=0, partition_bytes=fetch_bytes)
    )[tp]
    assert [each.offset for batch in fetched.batches for each in batch.records()[0]] == [4]


def test_unused_offsets_belong_to_the_next_batch_or_marker(
    old: BrokerProcess, new: BrokerProcess, topic: str
) -> None:
    create(old, topic)
    writer = transactional(old, topic, linger_ms=1000)
    writer.begin_transaction()
    send(writer, topic, range(3))
    send(producer(old, compression_type="gzip"), topic, [1])
    writer.abort_transaction(60)
    transact(writer, topic, 3, aborts=True)
    await_end(old, topic, 9)
    for _ in range(2):
        copy(old, new, "--topic", topic)
    shapes = [(h.base_offset, h.records_count, h.is_control) for h in headers(new, topic)]
    assert shapes == [(0, 1, False), (4, 1, True)]
    assert read(new, topic) == read(old, topic)


@pytest.mark.parametrize("keeper", ["marker", "deleted record"])
def test_old_records_that_the_source_retains_do_not_expire(
    old: BrokerProcess, new: BrokerProcess, topic: str, keeper: str
) -> None:
    yesterday = int(time.time() * 1000) - 86_400_000
    create(old, topic, "retention.ms=3600000")
    if keeper == "marker":
        transact(transactional(old, topic, batch_size=500), topic, 50, timestamp=yesterday)
    else:
        send(producer(old), topic, [0])
        send(producer(old), topic, range(50), timestamp=yesterday)
        purge(old, topic, 1)
    await_end(old, topic, 51)
    copy(old, new, "--topic", topic, "--max-rate", "0.01")  # retention runs meanwhile
    assert "retention.ms=3600000" in must(new, f"topics --describe --topic {topic}")
    fill(new, f"{topic}-clock", "retention.ms=1")
    wait_for("retention", lambda: bounds(new, f"{topic}-clock") == (20, 20))
    assert len(read(new, topic)) == 50


def test_a_copy_of_records_without_timestamps_gets_none(
    old: BrokerProcess, new: BrokerProcess, topic: str
) -> None:
    """A segment expires by its newest timestamp, even if later records have none."""
    create(old, topic, "retention.ms=3600000")
    untimed = [Record(offset, NO_TIMESTAMP, None, b"value") for offset in range(5)]
    with WireClient(old.port) as client:
        client.produce(topic, build_batch(untimed, base_offset=0))
        client.produce(topic, build_batch(untimed, base_offset=0))
    purge(old, topic, 5)
    copy(old, new, "--topic", topic)
    assert read(new, topic) == read(old, topic)
    assert len(read(new, topic)) == 5
    stored = min((new.data_dir / f"{topic}-0").glob("*.log")).read_bytes()
    assert read_header(stored).max_timestamp == NO_TIMESTAMP


@pytest.mark.parametrize("is_retried", [True, False])
def test_retention_is_not_forgotten_if_consumers_move_during_an_interrupted_copy(
    old: BrokerProcess,
    new: BrokerProcess,
    topic: str,
    is_retried: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def interrupt(*_: object) -> None:
        patch.undo()
        commit(new, topic, topic, 0)
        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT) if is_retried else OSError("interrupted")

    create(old, topic, "retention.ms=3600000")
    send(producer(old), topic, range(5), timestamp=1000)
    with monkeypatch.context() as patch:
        patch.setattr(ClusterSide, "append", interrupt)
        if not is_retried:
            refusal(old, new, "--topic", topic)
        notes = " ".join(copy(old, new, "--topic", topic)["not_copied"])
    described = must(new, f"topics --describe --topic {topic}")
    assert "retention.ms=3600000" in (described if is_retried else notes)
    assert ("in use" in notes) != is_retried


def test_a_purge_does_not_reach_a_topic_whose_consumers_have_moved(
    old: BrokerProcess, new: BrokerProcess, topic: str
) -> None:
    create(old, topic)
    send(producer(old), topic, range(20))
    commit(old, topic, topic, 5)
    copy(old, new, "--topic", topic)
    must(old, f"records delete --topic {topic} --before-offset 20 --execute")
    entity = f"--entity-type topics --entity-name {topic}"
    must(old, f"configs --alter {entity} --add-config retention.ms=1")
    send(producer(old), topic, [20])
    with consumer(new, topic) as client:
        client.subscribe([topic])
        assert client.poll(120).offset() == 5
        report = copy(old, new, "--topic", topic, "--exclude-group", topic)
    assert bounds(new, topic) == (0, 21)
    assert "in use on the target" in report["not_copied"][0]
    commit(new, topic, topic, 6)  # the group is now stopped, but further ahead
    refusal(old, new, "--topic", topic)
    assert bounds(new, topic) == (0, 21)
    assert "retention.ms=604800000" in must(new, f"topics --describe --topic {topic}")


def test_a_restore_says_how_to_go_on(old: BrokerProcess, topic: str, tmp_path: Path) -> None:
    create(old, topic)
    copy(old, tmp_path, "--topic", topic)
    must(old, f"topics --alter --topic {topic} --partitions 2")
    assert "--as" in refusal(tmp_path, old)
    must(old, f"topics --delete --topic {topic}")
    assert "new directory" in copy(tmp_path, old)["not_copied"][0]


def test_verify_says_when_it_cannot_track_all_keys(
    old: BrokerProcess, new: BrokerProcess, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    create(old, topic, "cleanup.policy=compact", "max.compaction.lag.ms=1")
    for _ in range(2):
        send(producer(old), topic, range(20))
        copy(old, new, "--topic", topic)
    wait_for("compaction", lambda: len(read(new, topic)) <= 30)
    assert "too many" not in str(copy(old, new, "--topic", topic, "--verify"))
    monkeypatch.setattr(partition, "_UNMATCHED_KEYS_MAX", 3)
    assert "too many" in copy(old, new, "--topic", topic, "--verify")["not_copied"][0]


@pytest.mark.long
@pytest.mark.usefixtures("without_markers")
def test_a_later_backup_keeps_restored_records_behind_compacted_empty_batches(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    create(old, topic, "cleanup.policy=compact,delete", "segment.bytes=190")
    writer = producer(old, transactional_id=topic)
    writer.init_transactions(60)
    for n, end in enumerate([writer.commit_transaction] + [writer.abort_transaction] * 3, 1):
        writer.begin_transaction()
        send(writer, topic, [1])
        end()
        await_end(old, topic, 2 * n)
        copy(old, new, "--topic", topic)
    must(old, f"records delete --topic {topic} --before-offset 8 --execute")
    send(producer(old), topic, [2])
    copy(old, tmp_path, "--topic", topic)
    entity = f"--entity-type topics --entity-name {topic}"
    must(new, f"configs --alter {entity} --add-config min.cleanable.dirty.ratio=0")
    tp, target = TopicPartition(topic, 0), ConnectionOptions(new.bootstrap, None, {})

    def is_removed() -> bool:
        fetched = target.run(lambda client: fetch(client, {tp: 1}, wait_ms=0, partition_bytes=1))
        return fetched[tp].batches[0].base > 1

    wait_for("compaction of the first empty batch", is_removed)
    copy(tmp_path, new)
    assert [each[0] for each in read(new, topic)] == [0, 8]
