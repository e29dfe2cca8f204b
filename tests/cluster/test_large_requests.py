"""Every replica stores the records of large pipelined requests, whose buffers are reused."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Producer

from kavka.config.limits import RECEIVE_BUFFER_BYTES
from kavka.protocol.records.batch import crc_ok, iter_batches, iter_records, read_header
from tests.cluster.kafka_cluster import LASTING_SESSIONS, running_cluster
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]

REQUESTS = 20  # of each producer
# A topic's configs, and its producer's records per request and settings.
LOADS = {
    "at-once": ({}, 8_000, {}),
    "in-a-thread": ({}, 20_000, {}),
    "compressed": ({}, 20_000, {"compression.type": "lz4"}),
    "recompressed": ({"compression_type": "zstd"}, 8_000, {}),
    "stamped": ({"message_timestamp_type": "LogAppendTime"}, 20_000, {}),
    "synced": ({"flush_messages": "1"}, 20_000, {"transactional.id": "synced"}),
}


def values_of(topic):
    _, per_request, _ = LOADS[topic]
    rng = random.Random(topic)
    return (rng.randbytes(36) for _ in range(REQUESTS * per_request))


def write(cluster, topic):
    _, per_request, settings = LOADS[topic]
    common = {
        "bootstrap.servers": cluster.bootstrap,
        "enable.idempotence": True,
        "linger.ms": 60_000,
        "batch.num.messages": per_request,
        "queue.buffering.max.messages": 0,
        "message.timeout.ms": 300_000,
        "transaction.timeout.ms": 300_000,
    }
    producer = Producer(common | settings)
    producer.list_topics(topic, 60)
    if "transactional.id" in settings:
        producer.init_transactions(60)
        producer.begin_transaction()
    for value in values_of(topic):
        producer.produce(topic, value, partition=0)
    assert producer.flush(300) == 0


def batches_of(member, topic):
    (path,) = (member.data_dir / f"{topic}-0").glob("*.log")
    data = path.read_bytes()
    found = []
    while any(data[:12]):  # preallocated space follows the last batch
        _, size, _ = next(iter_batches(data))
        found.append(data[:size])
        data = data[size:]
    return found


def test_every_replica_has_the_bytes_that_were_sent(zookeeper, tmp_path):
    # All producers share one leader, and so its buffers. The followers must not drop out.
    settings = {**LASTING_SESSIONS, "min.insync.replicas": "3"}
    with running_cluster(zookeeper, tmp_path, settings=settings) as cluster:
        for topic, (configs, _, _) in LOADS.items():
            cluster.create(topic, replica_assignment=[[1, 2, 3]], **configs)
        with ThreadPoolExecutor(len(LOADS)) as pool:
            list(pool.map(lambda topic: write(cluster, topic), LOADS))

    for topic in LOADS:
        batches = batches_of(cluster[1], topic)
        for follower in (2, 3):
            is_same = batches_of(cluster[follower], topic) == batches  # too large for a diff
            assert is_same, (topic, follower)
        assert all(crc_ok(batch, 0, len(batch)) for batch in batches), topic
        assert sum(len(batch) > RECEIVE_BUFFER_BYTES for batch in batches) > REQUESTS // 2, topic
        records = (each for b in batches for each in iter_records(b, 0, read_header(b), 1 << 24))
        for record, value in zip(records, values_of(topic), strict=True):
            assert record.value == value, (topic, record.offset)
