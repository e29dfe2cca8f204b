"""A broker on a 64 MB file system that producers fill completely.

As root, the tests mount a tmpfs. If mounting fails they use a 64 MB capacity budget instead, and
skip the tests that need a really full file system.
"""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_END, KafkaError, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ResourceType,
)

from kavka.protocol.records.batch import Record, build_batch
from tests.process.disk_load import delete, is_alive, read, send
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.confluent import create
from tests.support.wire import WireClient

SIZE = 64 << 20
SETTINGS = {
    "num.partitions": "1",
    "log.segment.bytes": "4194304",
    "offsets.topic.num.partitions": "1",
    "log.segment.delete.delay.ms": "60000",
}


class SmallDisk:
    """A small data directory, and a factory for brokers that use it."""

    def __init__(self, path: Path, mounted: bool) -> None:
        self.path = path
        self.mounted = mounted
        self.brokers: list[BrokerProcess] = []

    def broker(self, **settings: str) -> BrokerProcess:
        budget = {} if self.mounted else {"capacity.budget.bytes": str(SIZE)}
        given = {name.replace("_", "."): value for name, value in settings.items()}
        broker = BrokerProcess(self.path, {**SETTINGS, **budget, **given})
        self.brokers.append(broker)
        return broker


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[SmallDisk]:
    path = tmp_path / "small"
    path.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", f"size={SIZE}", "tmpfs", str(path)]
    mounted = subprocess.run(mount, capture_output=True).returncode == 0
    small = SmallDisk(path, mounted)
    try:
        yield small
    finally:
        for broker in small.brokers:
            if broker.process is not None:  # the test has failed
                broker.kill()
        if mounted:
            subprocess.run(["umount", "-l", str(path)], check=True)


@pytest.fixture
def real_disk(disk: SmallDisk) -> SmallDisk:
    if not disk.mounted:
        pytest.skip("no file system can be mounted here")
    return disk


def set_broker(broker: BrokerProcess, name: str, value: str) -> None:
    entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(ResourceType.BROKER, "1", incremental_configs=[entry])
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    for future in admin.incremental_alter_configs([resource]).values():
        future.result(20)


@pytest.mark.parametrize("deleted_mb", [20, 50])
def test_a_fast_producer_gets_the_space_of_a_deleted_topic(real_disk, deleted_mb) -> None:
    broker = real_disk.broker().start()
    create(broker, "old")
    create(broker, "new")
    assert not send(broker, "old", 100 * deleted_mb).errors
    delete(broker, "old")
    assert not send(broker, "new", 5000).errors
    broker.stop()


def test_producers_are_rejected_until_a_topic_is_deleted(disk: SmallDisk) -> None:
    broker = disk.broker().start()
    create(broker, "small")
    create(broker, "big")
    assert not send(broker, "small", 10).errors
    sent = send(broker, "big", 10_000)
    assert {error.code() for error in sent.errors} == {KafkaError.POLICY_VIOLATION}
    assert len(sent.acknowledged) * 10_010 > 0.7 * SIZE
    assert read(broker, "big").items() >= sent.acknowledged.items(), "nothing acknowledged is lost"
    # Producers stay rejected, while consumers can still read.
    again = send(broker, "small", 1, first=100)
    assert {error.code() for error in again.errors} == {KafkaError.POLICY_VIOLATION}
    assert read(broker, "small").keys() == set(range(10))
    with WireClient(broker.port) as client:
        batch = build_batch([Record(0, 1_700_000_000_000, None, b"value", ())], base_offset=0)
        for version in (3, 7, 8):
            [topic] = client.produce("small", batch, version=version).responses
            [result] = topic.partition_responses
            assert result.error_code == KafkaError.POLICY_VIOLATION
            if version >= 8:
                for part in (str(disk.path), "% full", "capacity.threshold.percent=95"):
                    assert result.error_message and part in result.error_message
    assert "capacity threshold reached" in broker.log().lower()

    delete(broker, "big")
    wait_for("producing to resume", lambda: not send(broker, "small", 1, first=200).errors)
    assert 200 in read(broker, "small")
    assert is_alive(broker)
    assert broker.stop() == 0
    broker.start()
    assert read(broker, "small").keys() == {*range(10), 200}
    assert broker.stop() == 0


def test_time_base_policy_deletes_the_oldest_records_to_free_space(disk: SmallDisk) -> None:
    broker = disk.broker(capacity_policy="time_base").start()
    create(broker, "old")
    create(broker, "new")
    first = send(broker, "old", 1000)
    sent = send(broker, "new", 15_000, acks=1)
    assert not first.errors and not sent.errors, "producing never fails"
    assert len(sent.acknowledged) == 15_000
    found = read(broker, "new")
    assert found.items() <= sent.acknowledged.items()
    numbers = sorted(found)
    assert numbers == list(range(numbers[0], 15_000)), "the newest are all there"
    assert len(numbers) * 10_010 > 0.5 * SIZE
    assert "Records deleted by capacity.policy=time_base topic=old partition=0" in broker.log()
    assert "AutomaticDeletion done resource=Topic:old partition=0 first_offset=0" in broker.log()
    assert is_alive(broker)
    assert broker.stop() == 0


def test_the_policy_is_switched_while_the_disk_is_full(disk: SmallDisk) -> None:
    broker = disk.broker().start()
    create(broker, "orders")
    sent = send(broker, "orders", 10_000)
    assert sent.errors
    set_broker(broker, "capacity.policy", "time_base")
    wait_for("producing to resume", lambda: not send(broker, "orders", 1, first=20_000).errors)
    after = send(broker, "orders", 3000, first=30_000)
    assert not after.errors
    set_broker(broker, "capacity.policy", "produce_reject")
    rejected = wait_for("a rejection", lambda: send(broker, "orders", 5000, first=50_000).errors)
    assert rejected[0].code() == KafkaError.POLICY_VIOLATION
    assert broker.stop() == 0


def test_a_broker_survives_a_full_file_system_without_a_capacity_threshold(
    real_disk: SmallDisk,
) -> None:
    broker = real_disk.broker(capacity_threshold_percent="100").start()
    create(broker, "small")
    create(broker, "big")
    assert not send(broker, "small", 10).errors
    sent = send(broker, "big", 10_000, **{"message.timeout.ms": 3000})
    assert sent.errors
    assert len(sent.acknowledged) * 10_010 > 0.7 * SIZE
    assert read(broker, "big", commit=False).items() >= sent.acknowledged.items()
    assert is_alive(broker)
    assert "offline" not in broker.log()
    # Fill the last free pages with small messages.
    few: dict[str, object] = {"message.timeout.ms": 1000, "batch.num.messages": 1}
    crumbs = send(broker, "small", 20_000, first=1000, value=b"x" * 1000, **few)
    assert crumbs.errors
    assert read(broker, "small", commit=False).items() >= crumbs.acknowledged.items()
    wait_for("a line in the log", lambda: "volume ran out of space" in broker.log())

    delete(broker, "big")
    wait_for("producing to resume", lambda: not send(broker, "small", 1, first=200).errors)
    kept = {*range(10), *crumbs.acknowledged, 200}
    assert set(read(broker, "small")) == kept
    assert "offline" not in broker.log()
    assert broker.stop() == 0
    broker.start()
    assert set(read(broker, "small")) == kept
    assert broker.stop() == 0


def test_a_flush_without_space_for_the_leader_epochs_waits_for_it(real_disk: SmallDisk) -> None:
    broker = real_disk.broker(capacity_threshold_percent="100", log_flush_interval_messages="2")
    broker.start()
    create(broker, "synced")
    assert not send(broker, "synced", 1, value=b"").errors  # the next one fits into its page
    filler = real_disk.path / "filler"
    with pytest.raises(OSError, match="No space"):
        filler.write_bytes(bytes(SIZE))
    assert send(broker, "synced", 1, first=1, value=b"", **{"message.timeout.ms": 1000}).errors
    assert is_alive(broker)
    filler.unlink()
    wait_for("the record to be kept", lambda: 1 in read(broker, "synced", commit=False))
    assert "offline" not in broker.log()
    assert broker.stop() == 0


def test_a_purge_frees_a_full_disk_whose_records_are_in_the_active_segment(disk: SmallDisk) -> None:
    broker = disk.broker(log_segment_bytes=str(1 << 30)).start()
    create(broker, "big")
    sent = send(broker, "big", 10_000)
    assert {error.code() for error in sent.errors} == {KafkaError.POLICY_VIOLATION}
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    [deleted] = admin.delete_records([TopicPartition("big", 0, OFFSET_END)]).values()
    end = deleted.result(20).low_watermark
    wait_for("producing to resume", lambda: not send(broker, "big", 1, first=end).errors)
    assert read(broker, "big") == {end: end}
    broker.stop()
    assert read(broker.start(), "big") == {end: end}
    broker.stop()
