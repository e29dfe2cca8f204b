"""What every sample holds, and the clients that store it. ``checks.py`` reads it back.

``address`` is always the settings of a client that may do everything.
"""

import json

from confluent_kafka import (
    AcknowledgeType,
    Consumer,
    Producer,
    ShareConsumer,
    TopicPartition,
    admin,
)
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient

from tests.support.broker_process import wait_for

FORMAT = 14
"""The newest storage format. The samples of earlier ones lack what later ones have added."""
SETTINGS = {
    "capacity.threshold.percent": "100",
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "2",
    # The archives age: nothing in them may expire.
    "offsets.retention.minutes": str(2**31 - 1),
}
SHARE_SETTINGS = {"share.coordinator.state.topic.num.partitions": "2"}
# A busy machine would let shorter sessions expire.
SESSIONS = {"zookeeper.session.timeout.ms": "60000", "zookeeper.connection.timeout.ms": "60000"}
FAST_CLEANER = {"log.cleaner.backoff.ms": "200"}
AUTHORIZER = {
    "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
    "super.users": "User:ANONYMOUS",
}

FIRST_TIMESTAMP = 1_750_000_000_000
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
EVENTS = [(f"key-{n % 7}".encode(), f"event-{n}".encode()) for n in range(200)]
DELETED_EVENTS = 30
COMMITTED_OFFSET = 120
TOPICS = {
    "events": {"retention.ms": "-1", "segment.bytes": "1024"},
    "prices": {"retention.ms": "-1", "cleanup.policy": "compact"},
    "payments": {"retention.ms": "-1"},
}
PRICES = [(b"tea", b"3"), (b"jam", b"4"), (b"tea", b"5"), (b"jam", None)]
PAYMENTS = [(b"first", True), (b"aborted", False), (b"last", True)]
USER, PASSWORD = "auditor", "Ledgers-in-4-colours"
ACL = admin.AclBinding(
    admin.ResourceType.TOPIC,
    "pay",
    admin.ResourcePatternType.PREFIXED,
    f"User:{USER}",
    "*",
    admin.AclOperation.READ,
    admin.AclPermissionType.ALLOW,
)

# Format 3 adds a share group and schemas.
JOBS = [f"job-{n}".encode() for n in range(6)]
RELEASED_JOB, REJECTED_JOB = 1, 3
_ITEM = {"type": "record", "name": "Item", "fields": [{"name": "name", "type": "string"}]}
_ORDER = {"type": "record", "name": "Order", "fields": [{"name": "item", "type": "Item"}]}
_COMPACT = (",", ":")  # as the registry prints schemas
SCHEMAS = [  # in the order of their ids, which start at 1
    ("item", Schema(json.dumps(_ITEM, separators=_COMPACT), "AVRO")),
    (
        "orders-value",
        Schema(
            json.dumps(_ORDER, separators=_COMPACT), "AVRO", [SchemaReference("Item", "item", 1)]
        ),
    ),
    ("notes-value", Schema('{"type":"string"}', "JSON")),
    ("notes-value", Schema('{"type":["string","null"]}', "JSON")),
    (
        "ticks-value",
        Schema('syntax = "proto3";\n\nmessage Tick {\n  int64 at = 1;\n}\n', "PROTOBUF"),
    ),
]

# Format 7 adds a dead letter for the rejected job, and a log that the cleaner has compacted.
DEAD_LETTERS = "dlq.jobs"
STOCK = [
    (b"tea", b"1"),
    (b"jam", b"2"),
    (b"tea", b"3"),
    (b"jam", None),
    (b"oat", b"4"),
    (b"rye", b"5"),
]
STOCK_OFFSETS = [2, 4, 5]  # of the records that compaction has left

# Format 10 adds the leader epoch of a deleted topic, above which its namesake must start.
DELETED_TOPIC = "drafts"


def registry(values: dict[str, str]) -> SchemaRegistryClient:
    """Return a client for the schema registry of a broker with these settings."""
    return SchemaRegistryClient({"url": f"http://{values['schema.registry.listener']}"})


def worker(address: dict[str, str]) -> ShareConsumer:
    """Return a member of the sample's share group."""
    config = {"group.id": "workers", "share.acknowledgement.mode": "explicit"}
    consumer = ShareConsumer({**address, **config})
    consumer.subscribe(["jobs"])
    return consumer


def read(config, topic):
    """Return all committed records of the topic's only partition."""
    consumer = Consumer(
        {**config, "group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True}
    )
    start, _ = consumer.get_watermark_offsets(TopicPartition(topic, 0), timeout=60)
    consumer.assign([TopicPartition(topic, 0, start)])
    records = []
    while (record := consumer.poll(60)).error() is None:
        records.append(record)
    consumer.close()
    return records


def fill(address: dict[str, str], storage_format: float = FORMAT) -> None:
    """Store all that a format has, except the schemas."""
    fill_records(address)
    if storage_format >= 10:
        create_and_delete(address)
    if storage_format >= 7:
        enable_dead_letters(address)
        fill_compacted(address)
    if storage_format >= 3:
        fill_share_group(address)


def fill_records(address: dict[str, str]) -> None:
    """Store records in every codec, transactions, an offset, a user and an ACL."""
    client = admin.AdminClient(address)
    finish(client.create_topics([admin.NewTopic(n, 1, config=c) for n, c in TOPICS.items()]))

    producers = [Producer({**address, "compression.type": codec}) for codec in CODECS]
    for number, (key, value) in enumerate(EVENTS):
        producer = producers[number // 10 % len(CODECS)]
        producer.produce("events", value, key, timestamp=FIRST_TIMESTAMP + number)
        if number % 10 == 9:
            assert producer.flush(60) == 0
    finish(client.delete_records([TopicPartition("events", 0, DELETED_EVENTS)]))
    for key, value in PRICES:
        producers[0].produce("prices", value, key)
    assert producers[0].flush(60) == 0

    bank = Producer({**address, "transactional.id": "bank"})
    bank.init_transactions(60)
    for value, commit in PAYMENTS:
        bank.begin_transaction()
        bank.produce("payments", value)
        assert bank.flush(60) == 0
        (bank.commit_transaction if commit else bank.abort_transaction)(60)

    consumer = Consumer({**address, "group.id": "reports"})
    consumer.commit(offsets=[TopicPartition("events", 0, COMMITTED_OFFSET)], asynchronous=False)
    consumer.close()

    scram = admin.ScramCredentialInfo(admin.ScramMechanism.SCRAM_SHA_256, 4096)
    user = admin.UserScramCredentialUpsertion(USER, scram, PASSWORD.encode())
    finish(client.alter_user_scram_credentials([user]))
    finish(client.create_acls([ACL]))


def fill_share_group(address: dict[str, str]) -> None:
    """Store a group config, and a share group that has accepted all but two records."""
    client = admin.AdminClient(address)
    finish(client.create_topics([admin.NewTopic("jobs", 1, config={"retention.ms": "-1"})]))
    earliest = admin.ConfigEntry(
        "share.auto.offset.reset", "earliest", incremental_operation=admin.AlterConfigOpType.SET
    )
    group = admin.ConfigResource("group", "workers", incremental_configs=[earliest])
    finish(client.incremental_alter_configs([group]))
    producer = Producer({**address, "linger.ms": 1000})  # one batch, which arrives in one poll
    for value in JOBS:
        producer.produce("jobs", value)
    assert producer.flush(60) == 0

    outcomes = {RELEASED_JOB: AcknowledgeType.RELEASE, REJECTED_JOB: AcknowledgeType.REJECT}
    with worker(address) as consumer:
        jobs = wait_for("the jobs", lambda: consumer.poll(0.1))
        assert [job.value() for job in jobs] == JOBS
        for job in jobs:
            consumer.acknowledge(job, outcomes.get(job.offset(), AcknowledgeType.ACCEPT))
        consumer.commit_sync()


def enable_dead_letters(address: dict[str, str]) -> None:
    client = admin.AdminClient(address)
    config = {"retention.ms": "-1", "errors.deadletterqueue.group.enable": "true"}
    finish(client.create_topics([admin.NewTopic(DEAD_LETTERS, 1, config=config)]))
    entry = admin.ConfigEntry(
        "errors.deadletterqueue.topic.name",
        DEAD_LETTERS,
        incremental_operation=admin.AlterConfigOpType.SET,
    )
    group = admin.ConfigResource("group", "workers", incremental_configs=[entry])
    finish(client.incremental_alter_configs([group]))


def fill_compacted(address: dict[str, str]) -> None:
    """Store a segment for each record, and wait until the cleaner has purged the tombstone."""
    client = admin.AdminClient(address)
    config = {
        "cleanup.policy": "compact",
        "segment.ms": "1",
        "delete.retention.ms": "0",
        "min.cleanable.dirty.ratio": "0",
    }
    finish(client.create_topics([admin.NewTopic("stock", 1, config=config)]))
    producer = Producer(address)

    def offsets() -> list[int]:
        return [record.offset() for record in read(address, "stock")]

    for number, (key, value) in enumerate(STOCK):
        if number == len(STOCK) - 1:  # only a second pass purges a tombstone
            wait_for("the first pass", lambda: 1 not in offsets())
        producer.produce("stock", value, key, timestamp=FIRST_TIMESTAMP + 1000 * number)
        assert producer.flush(60) == 0
    wait_for("compaction", lambda: offsets() == STOCK_OFFSETS)


def create_and_delete(address: dict[str, str]) -> None:
    """Store the traces of a deleted topic."""
    client = admin.AdminClient(address)
    finish(client.create_topics([admin.NewTopic(DELETED_TOPIC, 1)]))
    finish(client.delete_topics([DELETED_TOPIC]))


def fill_registry(client: SchemaRegistryClient) -> None:
    """Store schemas of each type, with a reference, a second version and a subject's config."""
    client.set_compatibility("notes-value", "NONE")
    for subject, schema in SCHEMAS:
        client.register_schema(subject, schema)


def finish(futures) -> None:
    """Wait for the results of an admin request."""
    for future in futures.values():
        future.result(60)
