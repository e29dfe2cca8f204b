"""Checks that brokers serve all that ``sample.py`` has stored, and accept new writes."""

from contextlib import closing

from confluent_kafka import AcknowledgeType, Consumer, Producer, TopicPartition, admin
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

from tests.support.broker_process import wait_for
from tests.upgrade import sample
from tests.upgrade.sample import read

LOGIN = {
    "sasl.mechanism": "SCRAM-SHA-256",
    "sasl.username": sample.USER,
    "sasl.password": sample.PASSWORD,
}


def require_whole(address: dict[str, str], storage_format: float = sample.FORMAT) -> None:
    """Check what ``sample.fill`` has stored."""
    require_records(address)
    require_configs_and_offsets(address)
    require_acl(address)
    continue_transactions(address)
    if storage_format >= 3:
        continue_share_group(address)
    if storage_format >= 7:
        require_gaps_and_dead_letter(address)
    if storage_format >= 10:
        create_namesake(address)


def require_records(address: dict[str, str]) -> None:
    """Records keep their offsets and timestamps, and a compacted topic its latest values."""
    found = [(r.offset(), r.timestamp()[1], r.key(), r.value()) for r in read(address, "events")]
    written = [(n, sample.FIRST_TIMESTAMP + n, *event) for n, event in enumerate(sample.EVENTS)]
    assert found == written[sample.DELETED_EVENTS :]
    latest = {record.key(): record.value() for record in read(address, "prices")}
    assert {key: value for key, value in latest.items() if value} == {b"tea": b"5"}


def require_configs_and_offsets(address: dict[str, str]) -> None:
    client = admin.AdminClient(address)
    for topic, configs in sample.TOPICS.items():
        resource = admin.ConfigResource("topic", topic)
        found = client.describe_configs([resource])[resource].result(60)
        assert {name: found[name].value for name in configs} == configs
    with closing(Consumer({**address, "group.id": "reports"})) as consumer:
        [committed] = consumer.committed([TopicPartition("events", 0)], timeout=60)
    assert committed.offset == sample.COMMITTED_OFFSET


def require_acl(address: dict[str, str]) -> None:
    client = admin.AdminClient(address)
    of_the_user = admin.AclBindingFilter(
        "any", None, "any", sample.ACL.principal, None, "any", "any"
    )
    assert client.describe_acls(of_the_user).result(60) == [sample.ACL]


def require_user(listener: dict[str, str]) -> None:
    """The stored user logs in on a SASL listener, and sees only the topic of the stored ACL."""
    client = admin.AdminClient({**listener, **LOGIN})
    assert set(client.list_topics(timeout=60).topics) == {"payments"}


def continue_transactions(address: dict[str, str]) -> None:
    bank = Producer({**address, "transactional.id": "bank"})
    bank.init_transactions(60)
    bank.begin_transaction()
    bank.produce("payments", b"new")
    bank.commit_transaction(60)

    def payments() -> list[bytes]:
        return [record.value() for record in read(address, "payments")]

    wait_for("the commit marker", lambda: b"new" in payments())
    assert payments() == [b"first", b"last", b"new"]


def continue_share_group(address: dict[str, str]) -> None:
    """The group keeps its config, and receives only the old record that it has released."""
    client, group = admin.AdminClient(address), admin.ConfigResource("group", "workers")
    configs = client.describe_configs([group])[group].result(60)
    assert configs["share.auto.offset.reset"].value == "earliest"
    write(address, "jobs")
    received = []
    with sample.worker(address) as consumer:
        while (b"new", 1) not in received:
            for job in wait_for("a job", lambda: consumer.poll(0.1)):
                received.append((job.value(), job.delivery_count()))
                consumer.acknowledge(job, AcknowledgeType.ACCEPT)
    assert received == [(sample.JOBS[sample.RELEASED_JOB], 2), (b"new", 1)]


def require_gaps_and_dead_letter(address: dict[str, str]) -> None:
    stock = {each.offset(): (each.key(), each.value()) for each in read(address, "stock")}
    assert stock == {offset: sample.STOCK[offset] for offset in sample.STOCK_OFFSETS}
    (letter,) = read(address, sample.DEAD_LETTERS)
    assert int(dict(letter.headers())["__dlq.errors.offset"]) == sample.REJECTED_JOB


def create_namesake(address: dict[str, str]) -> None:
    """A deleted topic's namesake starts at a higher leader epoch."""
    client = admin.AdminClient(address)
    sample.finish(client.create_topics([admin.NewTopic(sample.DELETED_TOPIC, 1)]))
    write(address, sample.DELETED_TOPIC)
    (record,) = read(address, sample.DELETED_TOPIC)
    assert record.leader_epoch() > 0


def continue_schemas(client: SchemaRegistryClient) -> None:
    """Schemas keep their ids, and a new one gets the next."""
    for number, (subject, schema) in enumerate(sample.SCHEMAS, 1):
        stored = client.get_schema(number)
        assert stored.schema_str == schema.schema_str
        assert (stored.references or []) == (schema.references or [])
        assert client.lookup_schema(subject, schema).schema_id == number
    assert client.get_versions("notes-value") == [1, 2]
    assert client.get_compatibility("notes-value") == "NONE"
    assert client.register_schema("new", Schema('"long"', "AVRO")) == len(sample.SCHEMAS) + 1


def await_replicas(address: dict[str, str], count: int) -> None:
    """Wait until every partition, also of the internal topics, has ``count`` replicas in sync."""
    client = admin.AdminClient(address)

    def are_in_sync() -> bool:
        topics = client.list_topics(timeout=60).topics.values()
        return {len(each.isrs) for topic in topics for each in topic.partitions.values()} == {count}

    wait_for("all replicas", are_in_sync)


def write(address: dict[str, str], topic: str) -> None:
    errors = []
    producer = Producer(address)
    producer.produce(topic, b"new", partition=0, on_delivery=lambda error, _: errors.append(error))
    producer.flush(60)
    assert errors == [None]
