"""Encryption at rest in a broker process, with real clients."""

import re
from concurrent.futures import Future
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)

from kavka.config.limits import ENCRYPTED_READ_BYTES_MAX
from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.batch import Record, build_batch
from kavka.storage.encryption.batches import key_id_of
from tests import encryption
from tests.process.steps import serve
from tests.support.broker_process import BrokerProcess, running_broker
from tests.support.wire import WireClient
from tests.upgrade import sample, standalone

LARGE = 1_000_000
ENCRYPTED = ("encryption.enable", "true")
SECRETS = re.compile(rb"of-a-(?:key|value|header|group|commit|transaction)")


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return an encrypted data directory with records, a transaction and a committed offset."""
    path = tmp_path_factory.mktemp("encrypted") / "data"
    with running_broker(path, settings_of(path)) as broker:
        with WireClient(broker.port) as client:
            client.create_topics("t", "large")
        write(broker)
        assert read(broker) == [b"text-of-a-value %d" % number for number in range(100)]
    return path


def settings_of(path: Path) -> dict[str, str]:
    return {
        "log.encryption.enable": "true",
        "log.encryption.key.location": encryption.ONE,
        "offsets.topic.num.partitions": "1",
        "transaction.state.log.num.partitions": "1",
    }


def write(broker: BrokerProcess) -> None:
    names = {"bootstrap.servers": broker.bootstrap, "message.max.bytes": 5_000_000}
    plain = Producer(names)
    for _ in range(6):
        plain.produce("large", b"text-of-a-value " + bytes(LARGE))
        plain.flush()
    producer = Producer({**names, "transactional.id": "text-of-a-transaction"})
    producer.init_transactions()
    producer.begin_transaction()
    for number in range(100):
        producer.produce(
            "t",
            key=f"text-of-a-key {number}",
            value=f"text-of-a-value {number}",
            headers={"text-of-a-header": b"text-of-a-value"},
        )
    producer.commit_transaction()


def read(broker: BrokerProcess) -> list[bytes]:
    """Read the records of ``t`` as a group, commit an offset and return the values."""
    consumer = Consumer(
        {
            "bootstrap.servers": broker.bootstrap,
            "group.id": "text-of-a-group",
            "enable.auto.commit": False,
        }
    )
    consumer.assign([TopicPartition("t", 0, 0)])
    values: list[bytes] = []
    while len(values) < 100:
        for message in consumer.consume(100, timeout=1.0):
            assert message.error() is None
            values.append(message.value())
    done = TopicPartition("t", 0, 50, metadata="text-of-a-commit")
    consumer.commit(offsets=[done], asynchronous=False)
    consumer.close()
    return values


def test_no_file_contains_a_plaintext_key_value_or_header(data: Path) -> None:
    files = [path for path in data.rglob("*") if path.is_file()]
    assert sum(path.stat().st_size for path in files) > 6 * LARGE
    assert [path.name for path in files if SECRETS.search(path.read_bytes())] == []


def test_startup_without_the_key_fails_with_a_one_line_error(data: Path) -> None:
    ended = serve(f"log.dirs={data}", "listeners=PLAINTEXT://127.0.0.1:0", "management.listener=")
    assert ended.returncode == 1
    [line] = ended.stderr.splitlines()
    assert re.search(r"encrypted with key [0-9a-f]{8}.*log\.encryption\.key\.location", line)


def test_old_and_new_fetch_versions_read_encrypted_data_after_a_restart(data: Path) -> None:
    settings = {**settings_of(data), "log.encryption.key.location": encryption.TWO}
    with running_broker(data, settings) as broker:
        assert len(read(broker)) == 100
        with WireClient(broker.port) as client:
            # A read this large is decrypted in a thread, up to the size limit.
            found = client.fetch("large", 0).responses[0].partitions[0]
            assert found.error_code == ErrorCode.NONE
            assert 3 * LARGE < len(found.records or b"") <= ENCRYPTED_READ_BYTES_MAX
            old = client.fetch("t", 0, version=3).responses[0].partitions[0]
            assert b"text-of-a-value 99" in bytes(old.records or b"")
            # The newest key has changed, so the append rolls a segment.
            client.produce("t", build_batch([Record(0, 0, None, b"one more")], base_offset=0))
            last = client.fetch("t", 101).responses[0].partitions[0]
            assert b"one more" in bytes(last.records or b"")
    assert len([*(data / "t-0").glob("*.log")]) == 2


def test_data_of_a_released_version_is_continued_with_encrypted_segments(tmp_path: Path) -> None:
    settings = {**settings_of(tmp_path), **standalone.unpack(1, tmp_path)}
    with running_broker(tmp_path / "data", settings) as broker, WireClient(broker.port) as client:

        def fetch(offset: int) -> bytes:
            return bytes(client.fetch("payments", offset).responses[0].partitions[0].records or b"")

        before = fetch(0)
        assert all(value in before for value, _ in sample.PAYMENTS)
        client.produce("payments", build_batch([Record(0, 0, None, b"new")], base_offset=0))
        assert b"new" in fetch(2 * len(sample.PAYMENTS))  # each has a transaction marker
        assert fetch(0) == before
    logs = [path for path in tmp_path.rglob("payments-0/*.log") if path.stat().st_size]
    assert [key_id_of(path.read_bytes()) != b"" for path in sorted(logs)] == [False, True]


def test_topic_encryption_requires_a_configured_key(tmp_path: Path) -> None:
    def rejection(futures: dict[object, Future[None]]) -> str:
        with pytest.raises(KafkaException) as caught:
            next(iter(futures.values())).result()
        assert caught.value.args[0].code() in (
            KafkaError.INVALID_CONFIG,
            KafkaError.INVALID_REQUEST,
        )
        return str(caught.value.args[0].str())

    def change(kind: int, name: str, key: str, value: str) -> dict[object, Future[None]]:
        entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(kind, name, incremental_configs=[entry])
        return admin.incremental_alter_configs([resource])

    with running_broker(tmp_path) as broker:
        admin = AdminClient({"bootstrap.servers": broker.bootstrap})
        [made] = admin.create_topics([NewTopic("plain", 1)]).values()
        made.result()
        new = [NewTopic("secret", 1, config=dict([ENCRYPTED]))]
        sentence = "set log.encryption.key.location at broker 1"
        assert sentence in rejection(admin.create_topics(new))
        assert sentence in rejection(admin.create_topics(new, validate_only=True))
        assert sentence in rejection(change(ConfigResource.Type.TOPIC, "plain", *ENCRYPTED))
        location = ("log.encryption.key.location", encryption.ONE)
        [changed] = change(ConfigResource.Type.BROKER, "1", *location).values()
        changed.result()
        for futures in (
            admin.create_topics(new),
            change(ConfigResource.Type.TOPIC, "plain", *ENCRYPTED),
        ):
            next(iter(futures.values())).result()
