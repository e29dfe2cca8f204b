"""Data directories of released versions open completely and accept new writes.

Formats 1 and 2 (encrypted) are those of the two releases 0.1.0, formats 3 to 12 those of 0.3.0 to
0.12.0, and format 13 is that of 1.0.0. ``docs/reference/older-releases.md`` names the commits, and
``sample.py`` what each sample holds.
"""

import pytest
from confluent_kafka import AcknowledgeType, Consumer, Producer, TopicPartition, admin
from confluent_kafka.schema_registry import Schema

from tests.support.broker_process import free_port, running_broker, wait_for
from tests.upgrade import sample
from tests.upgrade.sample import read


@pytest.fixture(scope="module", params=sample.FORMATS, ids="format-{}".format)
def upgraded(request, tmp_path_factory):
    """Yield the client settings of a broker on a sample: anonymous, and as the sample's user."""
    directory = tmp_path_factory.mktemp("upgrade")
    settings = sample.unpack(request.param, directory)
    sasl = f"127.0.0.1:{free_port()}"
    settings["listeners"] = f"PLAINTEXT://127.0.0.1:{free_port()},SASL_PLAINTEXT://{sasl}"
    with running_broker(directory / "data", settings) as broker:
        user = {
            "bootstrap.servers": sasl,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": sample.USER,
            "sasl.password": sample.PASSWORD,
        }
        yield {"bootstrap.servers": broker.bootstrap}, user


def test_records_keep_their_offsets_and_timestamps(upgraded):
    found = [
        (r.offset(), r.timestamp()[1], r.key(), r.value()) for r in read(upgraded[0], "events")
    ]
    written = [(n, sample.FIRST_TIMESTAMP + n, *event) for n, event in enumerate(sample.EVENTS)]
    assert found == written[sample.DELETED_EVENTS :]


def test_compacted_topic_keeps_the_latest_values(upgraded):
    latest = {record.key(): record.value() for record in read(upgraded[0], "prices")}
    assert {key: value for key, value in latest.items() if value} == {b"tea": b"5"}


def test_topic_configs_and_committed_offsets_are_kept(upgraded):
    client = admin.AdminClient(upgraded[0])
    for topic, configs in sample.TOPICS.items():
        resource = admin.ConfigResource("topic", topic)
        found = client.describe_configs([resource])[resource].result(60)
        assert {name: found[name].value for name in configs} == configs
    consumer = Consumer({**upgraded[0], "group.id": "reports"})
    [committed] = consumer.committed([TopicPartition("events", 0)], timeout=60)
    consumer.close()
    assert committed.offset == sample.COMMITTED_OFFSET


def test_transactions_continue_and_the_stored_user_reads_them(upgraded):
    anonymous, user = upgraded
    bank = Producer({**anonymous, "transactional.id": "bank"})
    bank.init_transactions(60)
    bank.begin_transaction()
    bank.produce("payments", b"new")
    bank.commit_transaction(60)
    assert [record.value() for record in read(anonymous, "payments")] == [b"first", b"last", b"new"]
    assert set(admin.AdminClient(user).list_topics(timeout=60).topics) == {"payments"}


@pytest.fixture(scope="module", params=sample.formats_since(3), ids="format-{}".format)
def since_3(request, tmp_path_factory):
    """Yield a broker on a sample that has a share group and schemas."""
    directory = tmp_path_factory.mktemp("upgrade")
    with running_broker(directory / "data", sample.unpack(request.param, directory)) as broker:
        yield broker


def test_a_share_group_receives_only_the_record_that_it_released(since_3):
    address = {"bootstrap.servers": since_3.bootstrap}
    client, group = admin.AdminClient(address), admin.ConfigResource("group", "workers")
    assert client.describe_configs([group])[group].result(60)["share.auto.offset.reset"].value == (
        "earliest"
    )
    producer = Producer(address)
    producer.produce("jobs", b"new")
    assert producer.flush(60) == 0
    received = []
    with sample.worker(since_3.bootstrap) as consumer:
        while (b"new", 1) not in received:
            for job in wait_for("a job", lambda: consumer.poll(0.1)):
                received.append((job.value(), job.delivery_count()))
                consumer.acknowledge(job, AcknowledgeType.ACCEPT)
    assert received == [(sample.JOBS[sample.RELEASED_JOB], 2), (b"new", 1)]


def test_schemas_keep_their_ids_and_new_ones_get_the_next(since_3):
    client = sample.registry(since_3.settings)
    for number, (subject, schema) in enumerate(sample.SCHEMAS, 1):
        stored = client.get_schema(number)
        assert (stored.schema_str, stored.references or []) == (
            schema.schema_str,
            schema.references or [],
        )
        assert client.lookup_schema(subject, schema).schema_id == number
    assert client.get_versions("notes-value") == [1, 2]
    assert client.get_compatibility("notes-value") == "NONE"
    assert client.register_schema("new", Schema('"long"', "AVRO")) == len(sample.SCHEMAS) + 1


@pytest.mark.parametrize("storage_format", sample.formats_since(7))
def test_the_gaps_of_compaction_and_the_dead_letter_are_kept(storage_format, tmp_path):
    with running_broker(tmp_path / "data", sample.unpack(storage_format, tmp_path)) as broker:
        address = {"bootstrap.servers": broker.bootstrap}
        stock = {each.offset(): (each.key(), each.value()) for each in read(address, "stock")}
        (letter,) = read(address, sample.DEAD_LETTERS)
    assert stock == {offset: sample.STOCK[offset] for offset in sample.STOCK_OFFSETS}
    assert int(dict(letter.headers())["__dlq.errors.offset"]) == sample.REJECTED_JOB


@pytest.mark.parametrize("storage_format", sample.formats_since(10))
def test_a_deleted_topics_namesake_starts_at_a_higher_leader_epoch(storage_format, tmp_path):
    with running_broker(tmp_path / "data", sample.unpack(storage_format, tmp_path)) as broker:
        address = {"bootstrap.servers": broker.bootstrap}
        client = admin.AdminClient(address)
        client.create_topics([admin.NewTopic(sample.DELETED_TOPIC, 1, 1)])[
            sample.DELETED_TOPIC
        ].result(60)
        producer = Producer(address)
        producer.produce(sample.DELETED_TOPIC, b"new")
        assert producer.flush(60) == 0
        (record,) = read(address, sample.DELETED_TOPIC)
    assert record.leader_epoch() > 0
