"""Creating, producing and consuming with the Java tools of Kafka releases from 0.10 to 4.x."""

import pytest

from tests.java import RELEASES, lines, run_tool
from tests.support.broker_process import BrokerProcess
from tests.support.confluent import create, produce
from tests.support.sample_messages import Message
from tests.support.scale import others_long

pytestmark = pytest.mark.java

MESSAGES = ["Hello", "DMS", "Kafka!"]


def console_producer(release: str, broker: BrokerProcess, topic: str) -> None:
    modern = release.startswith("4")
    run_tool(
        release,
        "org.apache.kafka.tools.ConsoleProducer" if modern else "kafka.tools.ConsoleProducer",
        "--bootstrap-server" if modern else "--broker-list", broker.bootstrap,
        "--topic", topic,
        stdin="".join(f"{message}\n" for message in MESSAGES),
    )  # fmt: skip


def console_consumer(
    release: str, broker: BrokerProcess, topic: str, *arguments: str, count: int = 3
) -> tuple[list[str], str]:
    """Run the console consumer and return the messages and its complete output."""
    modern = release.startswith("4")
    done = run_tool(
        release,
        "org.apache.kafka.tools.consumer.ConsoleConsumer"
        if modern
        else "kafka.tools.ConsoleConsumer",
        "--bootstrap-server", broker.bootstrap, "--topic", topic, "--from-beginning",
        "--max-messages", str(count), *arguments,
    )  # fmt: skip
    return [line for line in lines(done.stdout) if "Processed" not in line], (
        done.stdout + done.stderr
    )


@pytest.mark.parametrize("release", RELEASES[:2])  # the next test covers the others
def test_console_consumer_reads_what_the_console_producer_wrote(
    broker: BrokerProcess, topic: str, release: str
) -> None:
    create(broker, topic)
    console_producer(release, broker, topic)
    printed, output = console_consumer(release, broker, topic)
    assert printed == MESSAGES
    assert "Processed a total of 3 messages" in output


@pytest.mark.parametrize("release", ["0.10", *others_long("0.11", "1.1", "2.3")])
def test_each_release_reads_what_another_wrote(
    broker: BrokerProcess, topic: str, release: str
) -> None:
    create(broker, topic)
    console_producer(release, broker, topic)
    produce(broker, topic, [Message(None, b"from librdkafka", (("h", b"1"),), 1_600_000_000_000)])
    printed, _ = console_consumer(RELEASES[0], broker, topic, count=4)
    assert printed == [*MESSAGES, "from librdkafka"]
    printed, _ = console_consumer(release, broker, topic, count=4)
    assert printed == [*MESSAGES, "from librdkafka"]


def groups_tool(release: str, broker: BrokerProcess, *arguments: str) -> str:
    modern = release.startswith("4")
    return run_tool(
        release,
        "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"
        if modern
        else "kafka.admin.ConsumerGroupCommand",
        "--bootstrap-server", broker.bootstrap, *arguments,
    ).stdout  # fmt: skip


@pytest.mark.parametrize("release", ("2.3", "1.1"))
def test_old_groups_tools_list_describe_and_delete_a_group(
    broker: BrokerProcess, topic: str, release: str
) -> None:
    create(broker, topic)
    console_producer(release, broker, topic)
    group = f"{topic}-group"
    console_consumer(release, broker, topic, "--group", group)
    assert group in lines(groups_tool(release, broker, "--list"))
    described = groups_tool(release, broker, "--describe", "--group", group)
    for column in ("TOPIC", "PARTITION", "CURRENT-OFFSET", "LOG-END-OFFSET", "LAG"):
        assert column in described
    deleted = groups_tool(release, broker, "--delete", "--group", group)
    assert f"Deletion of requested consumer groups ('{group}') was successful." in deleted
    assert group not in lines(groups_tool(release, broker, "--list"))


def test_topics_tool_of_kafka_2_3_manages_a_topic(broker: BrokerProcess, topic: str) -> None:
    server = ("--bootstrap-server", broker.bootstrap)
    tool = ("2.3", "kafka.admin.TopicCommand")
    run_tool(
        *tool, *server, "--create", "--topic", topic,
        "--partitions", "3", "--replication-factor", "1", "--config", "retention.ms=3600000",
    )  # fmt: skip
    described = run_tool(*tool, *server, "--describe", "--topic", topic).stdout
    assert "PartitionCount:3" in described and "ReplicationFactor:1" in described
    assert "retention.ms=3600000" in described
    run_tool(*tool, *server, "--alter", "--topic", topic, "--partitions", "4")
    assert "PartitionCount:4" in run_tool(*tool, *server, "--describe", "--topic", topic).stdout
    run_tool(*tool, *server, "--delete", "--topic", topic)
    assert topic not in lines(run_tool(*tool, *server, "--list").stdout)
