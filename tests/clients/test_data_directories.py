"""On-disk compatibility: Kavka serves Apache Kafka's partitions, and Kafka serves Kavka's."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from confluent_kafka import TopicPartition

from kavka.storage.fs import FileSystem
from kavka.storage.inspect.check import check_directory
from kavka.storage.inspect.decoders import decode_offsets_record, decode_transaction_record
from kavka.storage.inspect.dump import DumpOptions
from kavka.storage.inspect.dump_log import LogDumpOptions
from tests.support.broker_process import BrokerProcess
from tests.support.dump_tools import assert_kafka_says_the_same, dump
from tests.support.kafka_node import KafkaNode
from tests.support.takeover_content import (
    COMPACTED,
    GROUP,
    KEYS,
    PLAIN,
    ROUNDS,
    SETTINGS,
    TRANSACTIONS,
    assert_resumes,
    assert_serves,
    create_topics,
    expected_latest,
    fill,
    reader,
    transactional,
)

pytestmark = [pytest.mark.java, pytest.mark.long]

OURS = "made-here-"  # prefix of the topics that Kavka writes
OFFSETS_TOPIC, STATE_TOPIC = "__consumer_offsets-0", "__transaction_state-0"
PARTITION_METADATA = "partition.metadata"


class DataDirectory(NamedTuple):
    """The data directory of a stopped broker, populated by :func:`fill`."""

    data_dir: Path
    prefix: str  # prefix of the topic names


def move_partitions(source: DataDirectory, target: Path, *names: str) -> None:
    """Replace partitions of one stopped broker with those of another.

    The topics must exist on both brokers. The target keeps its topic ids.
    """
    for name in names:
        for old in (target / name).iterdir():
            if old.name != PARTITION_METADATA:
                old.unlink()
        for new in (source.data_dir / name).iterdir():
            if new.name != PARTITION_METADATA:
                shutil.copy2(new, target / name / new.name)


def partitions(prefix: str) -> list[str]:
    return [
        f"{prefix}{PLAIN}-0",
        f"{prefix}{PLAIN}-1",
        f"{prefix}{TRANSACTIONS}-0",
        f"{prefix}{COMPACTED}-0",
    ]


# -- the directories ------------------------------------------------------------------------


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KafkaNode]:
    """A stopped Kafka with the test data, and empty topics to receive Kavka's partitions."""
    kafka = KafkaNode(tmp_path_factory.mktemp("kafka"), SETTINGS).start()
    try:
        create_topics(kafka, "")
        create_topics(kafka, OURS)
        fill(kafka, "")
        # The broker is idle, so a copy of its directory matches the state after a crash.
        shutil.copytree(kafka.data_dir, _crashed(kafka))
        kafka.stop()
        yield kafka
    finally:
        kafka.stop()


def _crashed(node: KafkaNode) -> Path:
    return node.data_dir.with_name("crashed")


@pytest.fixture(scope="module")
def crashed(node: KafkaNode) -> DataDirectory:
    """Kafka's data directory after an unclean shutdown."""
    return DataDirectory(_crashed(node), "")


@pytest.fixture(scope="module")
def kafkas(node: KafkaNode, tmp_path_factory: pytest.TempPathFactory) -> DataDirectory:
    """A copy of Kafka's data directory after a clean shutdown."""
    copy = tmp_path_factory.mktemp("copy") / "data"
    shutil.copytree(node.data_dir, copy)
    return DataDirectory(copy, "")


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> DataDirectory:
    """Kavka's data directory with the same test data."""
    broker = BrokerProcess(tmp_path_factory.mktemp("ours") / "data", SETTINGS).start()
    try:
        create_topics(broker, OURS)
        fill(broker, OURS)
    finally:
        assert broker.stop() == 0, broker.log()
    return DataDirectory(broker.data_dir, OURS)


# -- reading --------------------------------------------------------------------------------


@pytest.mark.parametrize("origin", ["kafkas", "ours"])
def test_check_finds_no_problem(origin: str, request: pytest.FixtureRequest) -> None:
    written: DataDirectory = request.getfixturevalue(origin)
    findings: list[str] = []
    report = check_directory(
        FileSystem(), str(written.data_dir), lambda f: findings.append(str(f)), deep=True
    )
    assert findings == []
    assert report.partitions >= 5 and report.batches > 50
    assert report.problems == 0


@pytest.mark.parametrize("origin", ["kafkas", "ours"])
def test_kavka_dump_log_matches_kafka_dump_log(origin: str, request: pytest.FixtureRequest) -> None:
    written: DataDirectory = request.getfixturevalue(origin)
    for names, option, decoder in (
        (partitions(written.prefix), "--print-data-log", None),
        ([OFFSETS_TOPIC], "--offsets-decoder", decode_offsets_record),
        ([STATE_TOPIC], "--transaction-log-decoder", decode_transaction_record),
    ):
        paths = [
            str(path)
            for name in names
            for path in sorted((written.data_dir / name).iterdir())
            if path.name[0].isdigit()
        ]
        shown = DumpOptions(LogDumpOptions(deep=True, data=True, decoder=decoder))
        assert_kafka_says_the_same(paths, option, shown)


@pytest.mark.parametrize("origin", ["kafkas", "ours"])
def test_the_compacted_topic_was_compacted(origin: str, request: pytest.FixtureRequest) -> None:
    written: DataDirectory = request.getfixturevalue(origin)
    directory = written.data_dir / f"{written.prefix}{COMPACTED}-0"
    lines, _, _ = dump(*directory.glob("*.log"), options=DumpOptions(LogDumpOptions(deep=True)))
    kept = sum(line.startswith("| offset") for line in lines)
    assert len(expected_latest()) <= kept < KEYS * ROUNDS


# -- serving --------------------------------------------------------------------------------


@pytest.mark.parametrize("origin", ["kafkas", "crashed"])
def test_kavka_serves_partitions_written_by_kafka(
    origin: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    written: DataDirectory = request.getfixturevalue(origin)
    broker = BrokerProcess(tmp_path / "data", SETTINGS).start()
    create_topics(broker, "")
    transactional(broker)  # creates the internal topics, along with the next line
    reader(broker, GROUP).committed([TopicPartition(PLAIN, 0)], timeout=20)
    if origin == "crashed":
        broker.kill()  # forces log recovery at the next start
    else:
        assert broker.stop() == 0, broker.log()
    move_partitions(written, broker.data_dir, *partitions(""), OFFSETS_TOPIC, STATE_TOPIC)
    broker.start()
    try:
        assert_serves(broker, "")
        assert_resumes(broker, "")
    finally:
        assert broker.stop() == 0, broker.log()
    findings: list[str] = []
    check_directory(FileSystem(), str(broker.data_dir), lambda f: findings.append(str(f)))
    assert findings == []


def test_kafka_serves_partitions_written_by_kavka(
    node: KafkaNode, kafkas: DataDirectory, ours: DataDirectory
) -> None:
    move_partitions(ours, node.data_dir, *partitions(OURS), OFFSETS_TOPIC, STATE_TOPIC)
    node.start()
    try:
        assert_serves(node, OURS)
        assert_resumes(node, OURS)
    finally:
        node.stop()
