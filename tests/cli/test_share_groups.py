"""``kavka groups`` and ``kavka consume`` with share groups."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest
from confluent_kafka import Producer, ShareConsumer

from kavka.client.admin.groups import describe_groups
from kavka.client.admin.topics import NewTopic, create_topics
from kavka.client.diagnostics import group_progress
from kavka.client.diagnostics.group import diagnose_group
from kavka.testing import Kavka, KavkaCluster
from tests.support.admin import produce_numbers, run_admin
from tests.support.broker_process import wait_for
from tests.support.cli import kavka


def rows(result) -> list[list[str]]:
    assert result.returncode == 0, result.stderr
    return [line.split() for line in result.stdout.splitlines() if line]


def start_at_earliest(broker, name: str) -> None:
    options = ("--group", name, "--topic", name, "--to-earliest", "--execute")
    rows(kavka(broker, "groups", "--share", "--reset-offsets", *options))


def consume(broker, name: str, count: int, *options: str) -> list[list[str]]:
    limits = ("--max-messages", str(count), "--timeout-ms", "30000")
    named = ("--topic", name, "--group", name, "--property", "print.delivery=true")
    return rows(kavka(broker, "consume", "--share", *named, *limits, *options))


def progress(broker, name: str) -> list[list[str]]:
    """Return the partition, start offset and lag of each partition."""
    return [row[2:] for row in rows(kavka(broker, "groups", "--describe", "--group", name))[1:]]


@pytest.fixture
def queue(broker, topic) -> str:
    """The name of a topic with five records, and of a share group that starts at the first."""
    run_admin(broker, lambda cluster: create_topics(cluster, [NewTopic(topic, 1)]))
    produce_numbers(broker, topic, 5)
    start_at_earliest(broker, topic)
    return topic


@pytest.fixture
def member(broker, queue) -> Iterator[ShareConsumer]:
    """A consumer that holds all records of the queue without acknowledging them."""
    settings = {"bootstrap.servers": broker.bootstrap, "group.id": queue, "client.id": "one"}
    with ShareConsumer(settings | {"share.acknowledgement.mode": "explicit"}) as consumer:
        consumer.subscribe([queue])
        wait_for("records", lambda: consumer.poll(0.1))
        yield consumer


def test_consume_accepts_releases_and_rejects(broker, queue) -> None:
    assert consume(broker, queue, 2, "--release") == [["Delivery:1", "0"], ["Delivery:1", "1"]]
    assert progress(broker, queue) == [["0", "0", "5"]]
    assert consume(broker, queue, 1, "--reject") == [["Delivery:2", "0"]]
    assert consume(broker, queue, 2) == [["Delivery:2", "1"], ["Delivery:1", "2"]]
    assert progress(broker, queue) == [["0", "3", "2"]]
    options = ("--share", "--topic", queue, "--group", queue, "--max-messages", "1", "--json")
    record = json.loads(kavka(broker, "consume", *options).stdout)
    assert (record["offset"], record["delivery_count"]) == (3, 1)


def test_consume_acknowledges_transaction_markers_as_gaps(broker, queue) -> None:
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": queue})
    producer.init_transactions()
    for value in ("a", "b"):
        producer.begin_transaction()
        producer.produce(queue, value)
        producer.commit_transaction()
    assert [value for _, value in consume(broker, queue, 7)] == list("01234ab")
    assert int(progress(broker, queue)[0][1]) >= 8


def test_consume_leaves_the_group_on_a_signal(broker, queue) -> None:
    options = ["--bootstrap-server", broker.bootstrap, "--topic", queue, "--group", queue]
    command = [sys.executable, "-m", "kavka", "consume", "--share", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline() == b"0\n"
        finally:
            process.send_signal(signal.SIGTERM)
        assert process.communicate(timeout=30)[1] == b"Processed a total of 5 messages\n"
    assert progress(broker, queue) == [["0", "5", "0"]]
    assert run_admin(broker, lambda c: describe_groups(c, [queue]))[queue].state == "Empty"


def test_consume_follows_partitions_on_several_brokers_after_a_crash() -> None:
    with KavkaCluster(3) as cluster:
        cluster.bootstrap = cluster.bootstrap_servers
        cluster.create_topic("jobs", 3)
        cluster.configure_group("jobs", {"share.auto.offset.reset": "earliest"})
        cluster.seed({"jobs": [(str(n), n) for n in range(2000)]})
        first = consume(cluster, "jobs", 700)
        cluster.kill(cluster.leader("jobs"))
        second = consume(cluster, "jobs", 1300)
        assert sorted(int(value) for _, value in first + second) == list(range(2000))
        assert cluster.lag("jobs") == 0


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--share", "--release", "--reject"), "At most one of"),
        (("--release",), "require --share"),
        (("--share", "--partition", "0"), "can't be used with"),
        (("--share", "--from-beginning"), "share.auto.offset.reset=earliest"),
        (("--share", "--isolation-level", "read_committed"), "share.isolation.level"),
        (("--share",), "does not exist"),
    ],
)
def test_consume_rejects_invalid_options(broker, options, message) -> None:
    result = kavka(broker, "consume", "--topic", "no-such-topic", *options)
    assert result.returncode != 0
    assert message in result.stderr


def test_share_groups_are_listed_only_on_request(broker, queue) -> None:
    assert [queue] not in rows(kavka(broker, "groups", "--list"))
    assert [queue] in rows(kavka(broker, "groups", "--list", "--share"))
    assert [queue, "Empty"] in rows(kavka(broker, "groups", "--list", "--share", "--state"))
    assert [queue, "Share"] in rows(kavka(broker, "groups", "--list", "--type", "share"))


def test_an_active_group_is_described_but_not_changed(broker, queue, member) -> None:
    named = ("--group", queue)
    (_, row) = rows(kavka(broker, "groups", "--describe", *named, "--members"))
    assert row[3:] == ["one", "1", f"{queue}:0"]
    (_, row) = rows(kavka(broker, "groups", "--describe", *named, "--state"))
    assert row[-2:] == ["Stable", "1"]
    for change in (
        ("--delete",),
        ("--delete-offsets", "--topic", queue),
        ("--reset-offsets", "--all-topics", "--to-latest", "--execute"),
    ):
        assert kavka(broker, "groups", *named, *change).returncode == 1
    assert progress(broker, queue) == [["0", "0", "5"]]


def test_the_diagnosis_does_not_blame_a_long_job(broker, queue, member) -> None:
    results = run_admin(broker, lambda cluster: diagnose_group(cluster, queue, None, seconds=0.01))
    assert not [each for each in results if each.good is False]
    assert "--seconds 120" in "".join(map(str, results))


def test_the_diagnosis_points_at_unacknowledged_records(broker, queue, member, monkeypatch) -> None:
    monkeypatch.setattr(group_progress, "STALL_SECONDS", 0.005)
    results = run_admin(broker, lambda cluster: diagnose_group(cluster, queue, None, seconds=0.01))
    failed = [str(each) for each in results if each.good is False]
    assert len(failed) == 2, failed
    assert "5 messages in 1 of 1 partitions" in failed[0]
    assert "hold messages without acknowledging" in failed[1]


def test_offsets_are_reset_and_deleted_and_then_the_group(broker, queue) -> None:
    named = ("--group", queue)
    reset = ("groups", "--reset-offsets", *named, "--all-topics", "--shift-by", "2")
    assert rows(kavka(broker, *reset, "--dry-run"))[1] == [queue, queue, "0", "2"]
    assert progress(broker, queue) == [["0", "0", "5"]]
    rows(kavka(broker, *reset, "--execute"))
    assert progress(broker, queue) == [["0", "2", "3"]]
    deleted = kavka(broker, "groups", "--delete-offsets", *named, "--topic", queue)
    assert rows(deleted) == [["TOPIC", "STATUS"], [queue, "Successful"]]
    assert "no offset information" in kavka(broker, "groups", "--describe", *named).stdout
    assert "requested share groups" in kavka(broker, "groups", "--delete", *named).stdout
    assert "does not exist" in kavka(broker, "groups", "--share", "--describe", *named).stderr


def test_the_share_option_leaves_consumer_groups_alone(broker, queue) -> None:
    name = f"{queue}-classic"
    reset = ("--reset-offsets", "--topic", queue, "--to-latest", "--execute")
    rows(kavka(broker, "groups", "--group", name, *reset))
    for action in (("--describe",), ("--delete",), ("--delete-offsets", "--topic", queue), reset):
        result = kavka(broker, "groups", "--share", "--group", name, *action)
        assert result.returncode == 1
        assert "not a share group" in result.stderr
    assert progress(broker, name)[0][:2] == ["0", "5"]


def test_export_quotes_values_as_kafka_does(broker, queue, tmp_path) -> None:
    groups = ("--group", "plain", "--group", 'a "b"')
    options = ("--reset-offsets", *groups, "--dry-run", "--export")
    exported = kavka(broker, "groups", *options, "--topic", queue, "--to-latest").stdout
    assert exported == f'plain,"{queue}",0,5\n"a ""b""","{queue}",0,5\n'
    (tmp_path / "plan.csv").write_text(exported)
    assert (
        kavka(broker, "groups", *options, "--from-file", str(tmp_path / "plan.csv")).stdout
        == exported
    )


@pytest.mark.parametrize(
    ("api", "action"),
    [
        ("ShareGroupDescribe", ("--describe", "--state")),
        ("DescribeShareGroupOffsets", ("--describe",)),
        ("AlterShareGroupOffsets", ("--reset-offsets", "--all-topics", "--to-latest", "--execute")),
        ("DeleteShareGroupOffsets", ("--delete-offsets", "--topic", "jobs")),
    ],
)
def test_admin_requests_report_final_errors_and_retry_others(api, action) -> None:
    with Kavka(seed={"jobs": ["a"]}) as k:
        k.bootstrap = k.bootstrap_servers
        start_at_earliest(k, "jobs")
        k.faults.on(api=api).error("GROUP_AUTHORIZATION_FAILED").once()
        assert (
            "authorization failed"
            in kavka(k, "groups", "--share", "--group", "jobs", *action).stderr
        )
        k.faults.on(api=api).error("NOT_COORDINATOR").once()
        rows(kavka(k, "groups", "--group", "jobs", *action))
        k.faults.assert_all_fired()


def test_consume_warns_about_a_lost_acknowledgement_and_continues() -> None:
    with Kavka(seed={"jobs": ["a"]}) as k:
        k.bootstrap = k.bootstrap_servers
        start_at_earliest(k, "jobs")
        k.faults.on(api="ShareAcknowledge").disconnect().once()
        options = ("--topic", "jobs", "--group", "jobs", "--max-messages", "2")
        result = kavka(k, "consume", "--share", *options, "--timeout-ms", "30000")
        assert rows(result) == [["a"], ["a"]]
        assert "may be delivered again" in result.stderr
        assert k.lag("jobs") == 0
