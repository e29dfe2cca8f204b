"""Configuration files that were written for Kafka in KRaft mode."""

import re
from pathlib import Path

import pytest

from kavka.config.load import load, read
from kavka.config.options import ConfigError

# The server.properties that Kafka 4 ships, without its comments.
SHIPPED = """\
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
log.dirs=/tmp/kraft-combined-logs
num.partitions=1
num.recovery.threads.per.data.dir=1
offsets.topic.replication.factor=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824
log.retention.check.interval.ms=300000
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "server.properties"


def test_kafka_4s_sample_file_configures_a_standalone_broker(file: Path) -> None:
    file.write_text(SHIPPED)
    config, ignored, _ = read(file)
    assert config.embedded
    assert config.broker_id == 1
    assert [str(each) for each in config.listeners] == ["PLAINTEXT://:9092"]
    assert [str(each) for each in config.advertised_listeners] == ["PLAINTEXT://localhost:9092"]
    assert not ignored


def test_controllers_may_have_a_listener_of_any_name(file: Path) -> None:
    file.write_text(
        "process.roles = controller , broker\nnode.id=3\ncontroller.quorum.voters=3@a:1\n"
        "listeners=CTRL://a:1, SSL://:2\ncontroller.listener.names=ctrl\n"
    )
    assert [str(each) for each in load(file).listeners] == ["SSL://:2"]


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("process.roles=broker\ncontroller.quorum.voters=1@a:1\n", (1, 2)),
        ("process.roles=controller\n", (1,)),
        ("process.roles=broker,controller\ncontroller.quorum.voters=1@a:1,2@b:1\n", (2,)),
        ("process.roles=broker,controller\nnode.id=1\nzookeeper.connect=z:1\n", (1, 3)),
    ],
)
def test_a_multi_node_quorum_is_rejected_with_all_lines_involved(
    file: Path, text: str, lines: tuple[int, ...]
) -> None:
    file.write_text(text)
    with pytest.raises(ConfigError) as caught:
        load(file)
    message = caught.value.message
    assert "zookeeper.connect" in message and "process.roles=broker,controller" in message
    assert {n for n in range(1, 4) if f"{file}, line {n}" in message} == set(lines)


def test_the_refusal_of_a_quorum_names_an_example_with_zookeeper(file: Path) -> None:
    file.write_text("process.roles=broker,controller\ncontroller.quorum.voters=1@a:1,2@b:1\n")
    with pytest.raises(ConfigError) as caught:
        load(file)
    (example,) = re.findall(r"examples/\S+", caught.value.message)
    assert "ZOOKEEPER_CONNECT" in (Path(__file__).parents[3] / example).read_text()


@pytest.mark.parametrize(
    ("mistake", "fragment"),
    [
        ('process.roles="broker,controller"', "without quotes"),
        ("controller.listener.names=CONTROLER", "would be open to clients"),
        ("controller.listener.name=CONTROLLER", "would be open to clients"),
    ],
)
def test_typos_are_reported(mistake: str, fragment: str) -> None:
    node = ["process.roles=broker,controller", "listeners=PLAINTEXT://:9092,CONTROLLER://:9093"]
    with pytest.raises(ConfigError, match=fragment):
        read(None, {}, [*node, mistake])


def test_empty_process_roles_allow_zookeeper() -> None:
    assert not read(None, {}, ["process.roles=", "zookeeper.connect=z"]).config.embedded
