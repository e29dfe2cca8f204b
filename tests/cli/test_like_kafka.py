"""The ``kavka`` commands print the same output as Kafka's tools on the same broker."""

import re
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, ShareConsumer, TopicPartition

from kavka.client.admin import offsets, topics
from kavka.protocol import topics as names
from tests.cli.comparison import Same, same, words
from tests.java import run_tool
from tests.support.admin import produce_numbers, run_admin
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.cli import kavka
from tests.support.kafka_tools import NEW, TOOLS

__all__ = ["same"]

pytestmark = pytest.mark.java


def test_topics_output_matches_kafka(broker: BrokerProcess, topic: str, same: Same) -> None:
    run_admin(
        broker,
        lambda cluster: topics.create_topics(
            cluster,
            [
                topics.NewTopic(topic, 2, configs={"retention.ms": "5"}),
                topics.NewTopic(f"{topic}.x"),
            ],
        ),
    )
    same("topics", "--list")
    same("topics", "--describe", "--topic", f"{topic}.*")
    same("topics", "--describe", "--topics-with-overrides", "--topic", f"{topic}.*")
    same("topics", "--describe", "--at-min-isr-partitions", "--topic", topic)
    same("topics", "--describe", "--topic", "missing")
    same("topics", "--create", "--topic", "no name")
    same("topics", "--create", "--topic", f"{topic}-y", "--replication-factor", "7")
    same("topics", "--delete", "--topic", "missing")


def test_groups_match(broker: BrokerProcess, topic: str, same: Same) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 2)]))
    produce_numbers(broker, topic, 10)
    produce_numbers(broker, topic, 5, partition=1)
    named = ("--group", topic)
    # Not --describe, for which Kafka's tool prints a stack trace since DescribeGroups v6.
    same("groups", "--delete", "--group", "missing")
    consumer = Consumer(
        {"bootstrap.servers": broker.bootstrap, "group.id": topic, "client.id": "one"}
    )
    consumer.subscribe([topic])
    wait_for("an assignment", lambda: consumer.poll(0.1) is None and consumer.assignment())
    consumer.commit(offsets=[TopicPartition(topic, 0, 3)], asynchronous=False)
    for listed in (("--list",), ("--list", "--state"), ("--list", "--type", "--state", "stable")):
        same("groups", *listed)
    views = ((), ("--verbose",), ("--members",), ("--members", "--verbose"), ("--state",))
    for view in views:
        same("groups", "--describe", *named, *view)
    same("groups", "--delete", *named)
    consumer.close()
    for view in ((), ("--state", "--verbose")):
        same("groups", "--describe", *named, *view)
    for how in (
        ("--topic", topic, "--to-earliest"),
        ("--topic", f"{topic}:0", "--to-offset", "5"),
        ("--all-topics", "--shift-by", "2"),
        ("--all-topics", "--by-duration", "PT1H"),
        ("--topic", topic, "--to-current", "--export"),
    ):
        same("groups", "--reset-offsets", *named, "--dry-run", *how)
    quoted = ("a" * 24, "a" * 25, "a b", "a+b", "a,b", 'a"b', "a\\b", "a/b")
    groups = [word for name in quoted for word in ("--group", name)]
    how = ("--topic", topic, "--to-earliest", "--export")
    same("groups", "--reset-offsets", *groups, "--dry-run", *how)


def test_lag_after_aborted_transactions_and_deleted_records(
    broker: BrokerProcess, topic: str, same: Same
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    produce_numbers(broker, topic, 10)
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": topic})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(topic, "never mind")
    producer.flush()
    producer.abort_transaction()
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": topic})
    consumer.commit(offsets=[TopicPartition(topic, 0, 2)], asynchronous=False)
    consumer.close()
    tp = names.TopicPartition(topic, 0)
    run_admin(broker, lambda cluster: offsets.delete_records(cluster, {tp: 6}))
    same("groups", "--describe", "--group", topic)


def test_lag_of_the_new_group_protocol(broker: BrokerProcess, topic: str, same: Same) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 3)]))
    produce_numbers(broker, topic, 10)
    settings = {
        "bootstrap.servers": broker.bootstrap,
        "group.id": topic,
        "group.protocol": "consumer",
    }
    consumer = Consumer(settings)
    consumer.subscribe([topic])
    wait_for(
        "an assignment", lambda: consumer.poll(0.1) is None and len(consumer.assignment()) == 3
    )
    consumer.commit(offsets=[TopicPartition(topic, 0, 4)], asynchronous=False)
    for view in ((), ("--members", "--verbose"), ("--state", "--verbose")):
        same("groups", "--describe", "--group", topic, *view)
    consumer.close()
    same("groups", "--describe", "--group", topic)


def test_produce_and_consume_match_kafka(broker: BrokerProcess, topic: str) -> None:
    """Both consumers print the same lines for the messages of both producers."""
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    lines = "a:1,b:NULL\tkey\tgrüße\nNULL\tNULL\tNULL\n\t\t\n"
    parsing = ("parse.key=true", "parse.headers=true", "null.marker=NULL", "ignore.error=true")
    reading = [word for each in parsing for word in ("--reader-property", each)]
    named = ("--bootstrap-server", broker.bootstrap, "--topic", topic)
    run_tool(NEW, f"{TOOLS}.ConsoleProducer", *named, *reading, stdin=lines)
    sent = kavka(broker, "produce", "--topic", topic, *reading, stdin=lines)
    assert sent.returncode == 0, sent.stderr
    what = ("timestamp", "partition", "offset", "headers", "key")
    properties = [*(f"print.{each}=true" for each in what), "key.separator=|", "null.literal=(no)"]
    printing = [word for each in properties for word in ("--formatter-property", each)]
    options = ("--from-beginning", "--max-messages", "6", *printing)
    theirs = run_tool(NEW, f"{TOOLS}.consumer.ConsoleConsumer", *named, *options)
    ours = kavka(broker, "consume", "--topic", topic, *options)
    assert ours.stdout == theirs.stdout
    assert ours.stderr.splitlines()[-1] in theirs.stderr.splitlines()
    halves = [re.sub(r"CreateTime:\d+|Offset:\d", "", line) for line in ours.stdout.splitlines()]
    assert halves[:3] == halves[3:]


def test_records_offsets_and_delete_match_kafka(
    broker: BrokerProcess, topic: str, same: Same, tmp_path: Path
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 12)]))
    produce_numbers(broker, topic, 10)
    produce_numbers(broker, topic, 3, partition=11)
    same("records offsets", "--topic", topic)
    for time in ("earliest", "max-timestamp", "0", "9999999999999"):
        same("records offsets", "--topic", topic, "--time", time, "--partitions", "0,11")
    same("records offsets", "--topic-partitions", f"{topic}:1,{topic}:2-4,{topic}:-1,{topic}:10-")
    plan = tmp_path / "plan.json"
    plan.write_text(f'{{"partitions": [{{"topic": "{topic}", "partition": 0, "offset": 4}}]}}')
    same("records delete", "--offset-json-file", str(plan))
    same("records offsets", "--topic", topic, "--time", "earliest")


def test_configs_output_matches_kafka(broker: BrokerProcess, topic: str, same: Same) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    named = ("--entity-type", "topics", "--entity-name", topic)
    same(
        "configs",
        "--alter",
        *named,
        "--add-config",
        "cleanup.policy=[compact,delete],retention.ms=5",
    )
    same("configs", "--describe", *named)
    same("configs", "--alter", *named, "--delete-config", "retention.ms")
    same("configs", "--describe", "--topic", topic, "--all")
    same("configs", "--describe", "--entity-type", "brokers", "--entity-name", "1")
    client = ("--user", topic, "--client", "one")
    same("configs", "--alter", *client, "--add-config", "producer_byte_rate=1024")
    same("configs", "--describe", *client)
    same("configs", "--alter", "--user", topic, "--add-config", "SCRAM-SHA-256=[password=secret]")
    same("configs", "--describe", "--user", topic)
    same("configs", "--alter", *client, "--delete-config", "producer_byte_rate")


def test_acls_elect_and_reassign_match_kafka(
    broker: BrokerProcess, topic: str, same: Same, tmp_path: Path
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 2)]))
    for user in ("bob", "eve"):
        kavka(broker, "acls", "--add", "--allow-principal", f"User:{user}", "--topic", topic)
    same("acls", "--list", "--topic", topic)
    same("acls", "--list", "--topic", topic, "--principal", "User:bob")
    one = ("--election-type", "preferred", "--topic", topic, "--partition")
    same("elect", *one, "1")
    plan = tmp_path / "plan.json"
    plan.write_text(
        f'{{"partitions": [{{"topic": "{topic}", "partition": 0, "replicas": [1]}}], "version": 1}}'
    )
    file = ("--reassignment-json-file", str(plan))
    same("reassign", "--list")
    same("reassign", "--execute", *file)
    same("reassign", "--verify", *file)
    same("reassign", "--cancel", *file)


def test_transactions_output_matches_kafka(broker: BrokerProcess, topic: str, same: Same) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": topic})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(topic, "value")
    assert producer.flush(30) == 0
    selection = ("--topic", topic, "--partition", "0")
    same("transactions", "list")
    same("transactions", "describe-producers", *selection)
    same("transactions", "find-hanging", "--topic", topic)
    same("transactions", "abort", *selection, "--start-offset", "7")
    assert kavka(broker, "transactions", "abort", *selection, "--start-offset", "0").returncode == 0
    same("transactions", "describe-producers", *selection)
    described = kavka(broker, "transactions", "describe", "--transactional-id", topic).stdout
    assert re.search(rf"\tOngoing.*\t{topic}-0\t$", described, re.MULTILINE), described
    producer.abort_transaction()
    unknown = kavka(broker, "transactions", "describe", "--transactional-id", "nobody")
    assert unknown.returncode == 1 and "The transactionalId could not be found" in unknown.stderr


@pytest.mark.long
def test_share_groups_match(broker: BrokerProcess, topic: str, same: Same) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 2)]))
    produce_numbers(broker, topic, 10)
    groups, named = "groups --share", ("--group", topic)
    same(groups, "--reset-offsets", *named, "--topic", f"{topic}:0", "--to-earliest", "--execute")
    with ShareConsumer({"bootstrap.servers": broker.bootstrap, "group.id": topic}) as consumer:
        consumer.subscribe([topic])
        wait_for("records", lambda: consumer.poll(0.1))
        consumer.commit_sync()
        wait_for(
            "both partitions",
            lambda: (
                not consumer.poll(0.1)
                and " - " not in kavka(broker, groups, "--describe", *named).stdout
            ),
        )
        for listed in ((), ("--state",), ("--state", "stable")):
            same(groups, "--list", *listed)
        for view in ((), ("--members",), ("--state",)):
            same(groups, "--describe", *named, *view)
            same(groups, "--describe", *named, *view, "--verbose")
    for view in ((), ("--members",), ("--state",)):
        same(groups, "--describe", *named, *view)
    same(groups, "--reset-offsets", *named, "--all-topics", "--to-latest", "--dry-run")
    assert kavka(broker, groups, "--delete-offsets", *named, "--topic", topic).returncode == 0
    same(groups, "--delete-offsets", *named, "--topic", topic)  # nothing is left to delete
    same(groups, "--describe", *named)
    deleted = kavka(broker, groups, "--delete", *named).stdout
    assert deleted == f"Deletion of requested share groups ('{topic}') was successful.\n"


@pytest.mark.long
def test_share_consumer_output_matches(broker: BrokerProcess, topic: str) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    produce_numbers(broker, topic, 3)
    for group in (f"{topic}-ours", f"{topic}-theirs"):
        reset = ("--reset-offsets", "--topic", topic, "--to-earliest", "--execute")
        kavka(broker, "groups --share", "--group", group, *reset)
    options = ["--topic", topic, "--max-messages", "3", "--timeout-ms", "60000"]
    for name in ("timestamp", "partition", "offset", "delivery", "headers", "key"):
        options += ["--formatter-property", f"print.{name}=true"]
    ours = kavka(broker, "consume --share", *options, "--group", f"{topic}-ours")
    theirs = run_tool(
        NEW, f"{TOOLS}.consumer.ConsoleShareConsumer", "--bootstrap-server", broker.bootstrap,
        *options, "--group", f"{topic}-theirs",
    )  # fmt: skip
    assert len(ours.stdout.splitlines()) == 3
    assert words(ours.stdout + ours.stderr) == words(theirs.stdout + theirs.stderr)
