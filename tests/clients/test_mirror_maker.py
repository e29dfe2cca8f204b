"""Moving a topic and a group back with MirrorMaker, as the manual describes, loses no records."""

import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from kavka.config.topic import TOPIC_OPTIONS
from tests.java import command
from tests.manual.blocks import blocks
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.cli import kavka, run
from tests.support.kafka_node import KafkaNode

pytestmark = pytest.mark.java

MANUAL = Path(__file__).parents[2] / "docs" / "migration.md"
DESCRIBE = ("groups", "--describe", "--group", "billing")
SOONER = """
emit.checkpoints.interval.seconds=1
sync.group.offsets.interval.seconds=1
refresh.groups.interval.seconds=1
sync.topic.configs.interval.seconds=1
"""
TOPIC_SETTINGS = {
    "compression.zstd.level": "5",
    "local.retention.ms": "1000",
    "remote.storage.enable": "false",
}
DAY_MS = 86_400_000
COUNT = 100

Broker = BrokerProcess | KafkaNode


@pytest.fixture(params=["kavka", pytest.param("kafka", marks=pytest.mark.long)])
def new(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Broker]:
    """The target cluster, with Kafka's default retention."""
    if request.param == "kavka":
        with running_broker(tmp_path / "new", {"log.retention.hours": "168"}) as broker:
            yield broker
        return
    node = KafkaNode(tmp_path / "new", {})
    try:
        yield node.start()
    finally:
        node.stop()


def test_the_file_excludes_the_topic_configs_that_only_kavka_has() -> None:
    lines = re.findall(r"^config\.properties\.exclude=(.*)", MANUAL.read_text(), re.MULTILINE)
    own = {name for name, option in TOPIC_OPTIONS.items() if option.since == "kavka"}
    assert own and own <= set(",".join(lines).split(","))


@pytest.mark.long
def test_a_topic_with_old_records_and_its_group_are_copied(new: Broker, tmp_path: Path) -> None:
    with running_broker(tmp_path / "old", {"log.retention.hours": "168"}) as old:
        create_with_old_records(old, "orders", TOPIC_SETTINGS)
        read_to(b"59", old)
        write_aborted_record(old)
        with running_mirror_maker(old, new, tmp_path):
            wait_for("the group", lambda: kavka(new, *DESCRIBE).returncode == 0, timeout=120)
            wait_for("the copy", lambda: offsets(new, "orders")[1] >= COUNT, timeout=60)
        assert offsets(new, "orders") == (0, COUNT)
        rest = list(map(int, read_to(b"99", new)))
        assert rest == [*range(rest[0], COUNT)]
        assert 0 < rest[0] <= 60  # some records may be redelivered


@pytest.mark.long
def test_a_group_behind_a_compacted_head_skips_nothing(new: Broker, tmp_path: Path) -> None:
    with running_broker(tmp_path / "old", {"log.cleaner.backoff.ms": "50"}) as old:
        settings = {"cleanup.policy": "compact", "max.compaction.lag.ms": "100"}
        admin = AdminClient({"bootstrap.servers": old.bootstrap})
        admin.create_topics([NewTopic("orders", 1, 1, config=settings)])["orders"].result(30)
        producer = Producer({"bootstrap.servers": old.bootstrap})
        for number in range(COUNT):
            producer.produce("orders", str(number), key=str(number % 10))
            if number == 0:
                assert producer.flush(30) == 0
                read_to(b"0", old)
        assert producer.flush(30) == 0
        first = ("consume", "--topic", "orders", "--from-beginning", "--max-messages", "1")
        wait_for("the compaction", lambda: kavka(old, *first).stdout == "90\n")
        read_to(b"99", old, "audit")
        with running_mirror_maker(old, new, tmp_path):
            audit = ("groups", "--describe", "--group", "audit")
            wait_for("the other group", lambda: kavka(new, *audit).returncode == 0, timeout=120)
            wait_for("the copy", lambda: offsets(new, "orders")[1] >= 10, timeout=60)
        assert kavka(new, *DESCRIBE).returncode != 0  # so the guide demands auto.offset.reset
        assert list(map(int, read_to(b"99", new))) == [*range(90, COUNT)]


@contextmanager
def running_mirror_maker(old: Broker, new: Broker, directory: Path) -> Iterator[None]:
    """Prepare the new cluster and run MirrorMaker, both as the manual says."""

    def from_manual(start: str) -> str:
        found = blocks(MANUAL, "sh", "properties")
        (text,) = (each.text for each in found if each.text.startswith(start))
        text = text.replace("127.0.0.1:9092", old.bootstrap)
        return text.replace("127.0.0.1:9192", new.bootstrap)

    _, *arguments = from_manual("kavka configs alter").replace("\\\n", "").split()
    assert run(*arguments).returncode == 0
    file = directory / "mirror.properties"
    file.write_text(from_manual("clusters=") + SOONER)
    line = command("mirror-4.3", "org.apache.kafka.connect.mirror.MirrorMaker", str(file))
    with (directory / "mirror.log").open("w") as log:
        mirror = subprocess.Popen(line, stdout=log, stderr=log)
    try:
        yield
    finally:
        mirror.terminate()
        mirror.wait(60)


def create_with_old_records(broker: Broker, topic: str, settings: dict[str, str]) -> None:
    """Create a topic with records that are four to six days old. The second to last is 3 MB."""
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic(topic, 1, 1, config=settings)])[topic].result(30)
    producer = Producer({"bootstrap.servers": broker.bootstrap, "message.max.bytes": 5_000_000})
    oldest = int(time.time() * 1000) - 6 * DAY_MS
    for number in range(COUNT):
        key = bytes(3_000_000) if number == COUNT - 2 else None
        producer.produce(topic, str(number), key, timestamp=oldest + number * 2 * DAY_MS // COUNT)
    assert producer.flush(30) == 0


def write_aborted_record(broker: Broker) -> None:
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": "aborts"})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("orders", b"aborted")
    assert producer.flush(30) == 0
    producer.abort_transaction(30)


def offsets(broker: Broker, topic: str) -> tuple[int, int]:
    """Return the log start offset and the high watermark of a topic's only partition."""
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "unused"})
    try:
        return consumer.get_watermark_offsets(TopicPartition(topic, 0), timeout=30)
    finally:
        consumer.close()


def read_to(last: bytes, broker: Broker, group: str = "billing") -> list[bytes]:
    """Consume from the group's committed offset through the value ``last``, and commit."""
    consumer = Consumer(
        {
            "bootstrap.servers": broker.bootstrap,
            "group.id": group,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
    )
    consumer.subscribe(["orders"])
    values: list[bytes] = []
    while values[-1:] != [last]:
        message = consumer.poll(30)
        assert message is not None and message.error() is None, (values, message)
        values.append(message.value())
    consumer.commit(message, asynchronous=False)
    consumer.close()
    return values
