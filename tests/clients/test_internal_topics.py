"""Offsets and transactions survive changes that clients make to the internal topics."""

import time

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
)

from kavka.broker.coordination.ownership import partition_for
from kavka.broker.groups import records
from kavka.broker.groups.offsets.committed import CommittedOffset
from kavka.protocol import topics
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from tests.support.broker_process import running_broker, wait_for
from tests.support.scale import others_long
from tests.support.wire import WireClient

OFFSETS, STATE = "__consumer_offsets", "__transaction_state"
KEY = "d"  # maps to partition 1 of 3, but to partition 0 of 5
SETTINGS = {
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "log.initial.task.delay.ms": "0",
    "log.retention.check.interval.ms": "50",
    "log.cleaner.backoff.ms": "50",
}


@pytest.fixture
def own_broker(tmp_path):
    with running_broker(tmp_path / "data", SETTINGS) as running:
        with WireClient(running.port) as client:
            client.create_topics("t", partitions=2)
        yield running


def config(broker, **more):
    return {"bootstrap.servers": broker.bootstrap, "log_level": 0, **more}


def administer(broker, operation, *arguments):
    admin = AdminClient(config(broker))
    for future in getattr(admin, operation)(list(arguments)).values():
        future.result(30)


def commit(broker, group, offset, partition=0):
    consumer = Consumer(config(broker, **{"group.id": group}))
    consumer.commit(offsets=[TopicPartition("t", partition, offset)], asynchronous=False)
    consumer.close()


def committed(broker, group):
    consumer = Consumer(config(broker, **{"group.id": group}))
    found = consumer.committed([TopicPartition("t", 0), TopicPartition("t", 1)], 30)
    consumer.close()
    return {each.partition: each.offset for each in found if each.offset >= 0}


def test_added_partitions_lose_no_offsets_or_transactions(own_broker) -> None:
    assert partition_for(KEY, 3) != partition_for(KEY, 5)
    commit(own_broker, KEY, 7)
    producer = Producer(config(own_broker, **{"transactional.id": KEY}))
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce("t", b"open", partition=0)
    assert producer.flush(30) == 0

    administer(own_broker, "create_partitions", NewPartitions(OFFSETS, 5), NewPartitions(STATE, 5))
    assert committed(own_broker, KEY) == {0: 7}
    consumer = Consumer(config(own_broker, **{"group.id": KEY}))
    group = consumer.consumer_group_metadata()
    consumer.close()
    producer.send_offsets_to_transaction([TopicPartition("t", 1, 8)], group, 30)

    own_broker.kill()
    own_broker.settings |= {"offsets.topic.num.partitions": "5"}
    own_broker.start()
    producer.commit_transaction(30)
    assert committed(own_broker, KEY) == {0: 7, 1: 8}


@pytest.mark.parametrize("policy", others_long("delete", "compact,delete", None))
def test_retention_never_deletes_offsets_under_any_cleanup_policy(own_broker, policy) -> None:
    commit(own_broker, KEY, 7)
    operation = AlterConfigOpType.DELETE if policy is None else AlterConfigOpType.SET
    changes = [
        ConfigEntry("cleanup.policy", policy, incremental_operation=operation),
        ConfigEntry("retention.ms", "1", incremental_operation=AlterConfigOpType.SET),
    ]
    resource = ConfigResource("topic", OFFSETS, incremental_configs=changes)
    administer(own_broker, "incremental_alter_configs", resource)
    # Wait for two retention runs, by letting two records of another topic expire one by one.
    administer(own_broker, "create_topics", NewTopic("brief", 1, 1, config={"retention.ms": "1"}))
    with WireClient(own_broker.port) as client:
        for offset in range(2):
            client.produce("brief", build_batch([Record(0, 1, None, b"v")], base_offset=0))
            first = own_broker.data_dir / "brief-0" / f"{offset:020}.log"
            wait_for("retention", lambda first=first: not first.exists())
    own_broker.stop()
    own_broker.start()
    assert committed(own_broker, KEY) == {0: 7}


def test_offsets_stored_under_another_partition_count_are_moved(own_broker) -> None:
    now_ms = int(time.time() * 1000)
    commit(own_broker, "active", 20)
    with WireClient(own_broker.port, client_id="__admin_client") as client:
        for group, age_ms in (("active", 60_000), ("idle", 60_000), ("expired", now_ms // 2)):
            value = records.offset_value(CommittedOffset(10, commit_timestamp=now_ms - age_ms))
            keys = (records.offset_key(group, topics.TopicPartition("t", p)) for p in (0, 1))
            stored = [Record(index, now_ms, key, value) for index, key in enumerate(keys)]
            elsewhere = (partition_for(group, 3) + 1) % 3
            client.produce(OFFSETS, build_batch(stored, base_offset=0), partition=elsewhere)
    own_broker.stop()
    own_broker.start()
    assert committed(own_broker, "active") == {0: 20, 1: 10}
    assert committed(own_broker, "idle") == {0: 10, 1: 10}
    assert committed(own_broker, "expired") == {}

    administer(own_broker, "delete_consumer_groups", "idle")
    own_broker.stop()
    own_broker.start()
    assert committed(own_broker, "idle") == {}  # the old records are gone too
    assert committed(own_broker, "active") == {0: 20, 1: 10}
