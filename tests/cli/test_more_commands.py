"""``kavka records``, ``acls``, ``configs``, ``elect`` and ``reassign`` on a real broker."""

import json
import subprocess
import sys
from pathlib import Path

from kavka.client import producer
from kavka.client.admin import topics
from kavka.client.connection import ClusterClient
from kavka.client.producer import ProducerRecord
from kavka.protocol.topics import TopicPartition
from tests.support.admin import produce_numbers, run_admin
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.cli import kavka

START = 1_600_000_000_000


def test_records_are_found_and_shown_safely(broker: BrokerProcess, topic: str) -> None:
    async def write(cluster: ClusterClient) -> None:
        await topics.create_topics(cluster, [topics.NewTopic(topic, 1)])
        messages = [
            ProducerRecord(b"plain", b"k", timestamp=START),
            ProducerRecord(b"\x1b[2J\nbad\xff", None, (("h\r", b"=1+1"),), START + 1000),
            ProducerRecord(b"long" * 1000, b"k", timestamp=START + 2000),
        ]
        await producer.Producer(cluster).write({TopicPartition(topic, 0): messages})

    run_admin(broker, write)
    named = ("--topic", topic)
    shown = kavka(broker, "records find", *named).stdout.splitlines()
    assert shown[0] == "0:0\t2020-09-13T12:26:40.000Z\tk\tplain"
    assert shown[1] == "0:1\t2020-09-13T12:26:41.000Z\tnull\t\\x1b[2J\\nbad\\xff\th\\r==1+1"
    assert len(shown) == 3 and len(shown[2]) < 300 and shown[2].endswith("…")
    newest = kavka(broker, "records find", *named, "--newest", "--limit", "1", "--json").stdout
    assert [each["offset"] for each in json.loads(newest)] == [2]
    since = ("--since", "2020-09-13T12:26:41", "--until", "2020-09-13T12:26:41")
    assert len(kavka(broker, "records find", *named, *since).stdout.splitlines()) == 1
    nothing = kavka(broker, "records find", *named, "--until", "2020-01-01T00:00:00")
    assert (nothing.stdout, nothing.returncode) == ("", 0)
    assert "before the first message. Timestamps range from 2020-09-13T12:26:40" in nothing.stderr
    assert "Invalid condition" in kavka(broker, "records find", *named, "--where", "paid").stderr
    assert kavka(broker, "records find", *named, "--where", "a = 1").stdout == ""
    missing = kavka(broker, "records find", "--topic", "missing")
    assert missing.returncode == 1
    assert missing.stderr == (
        "kavka: Topic 'missing' does not exist. To list topics and partitions, run: "
        "kavka topics --describe\n"
    )


def test_consumer_acls_are_added_listed_and_removed(broker: BrokerProcess, topic: str) -> None:
    role = ("--consumer", "--topic", topic, "--group", topic, "--allow-principal", "User:dora")
    added = kavka(broker, "acls", "--add", *role)
    assert "Adding ACLs for resource `ResourcePattern(resourceType=TOPIC" in added.stdout
    assert "already exists" in kavka(broker, "acls", "--add", *role).stdout
    listed = json.loads(
        kavka(broker, "acls", "--list", "--json", "--principal", "User:dora").stdout
    )
    assert {(acl["resource"], acl["operation"]) for acl in listed} == {
        ("TOPIC", "READ"),
        ("TOPIC", "DESCRIBE"),
        ("GROUP", "READ"),
    }
    remove = ("acls", "--remove", *role, "--bootstrap-server", broker.bootstrap)
    line = [sys.executable, "-m", "kavka", *remove]
    unconfirmed = subprocess.run(line, input=b"", capture_output=True)
    assert unconfirmed.returncode == 1 and b"Use --force" in unconfirmed.stderr
    assert kavka(broker, "acls", "--remove", *role, "--force").returncode == 0
    left = kavka(broker, "acls", "--list", "--principal", "User:dora").stdout
    assert left == "ACLs for principal `User:dora`\n"
    cannot = ("--cluster", "--operation", "Write", "--allow-principal", "User:dora")
    wrong = kavka(broker, "acls", "--add", *cannot)
    assert wrong.returncode == 2 and "ResourceType CLUSTER only supports operations" in wrong.stderr


def test_an_invalid_input_file_changes_nothing(
    broker: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 2)]))
    produce_numbers(broker, topic, 5)
    beyond = f'{{"topic": "{topic}", "partition": 1, "offset": 1}}'
    entry = f'{{"topic": "{topic}", "partition": 0, "offset": 3}}'
    file = tmp_path / "file.json"
    for text, expected in (
        ("", "is invalid"),
        ('{"partitions": 1}', "is invalid"),
        (f'{{"partitions": [{entry}, {entry}]}}', f"duplicate topic partitions: {topic}-0"),
        (f'{{"partitions": [{entry}], "version": 2}}', "has version 2, expected 1"),
        (entry.join(('{"partitions": [', ', {"topic": "t"}]}')), "missing required field"),
        (f'{{"partitions": [{entry}, {entry.replace(topic, "gone")}]}}', "'gone' does not exist"),
        (f'{{"partitions": [{entry}, {beyond}]}}', f"Offset 1 is out of range for {topic}-1"),
    ):
        file.write_text(text)
        rejected = kavka(broker, "records delete", "--offset-json-file", str(file))
        assert rejected.returncode == 1 and expected in rejected.stderr, rejected
    earliest = kavka(broker, "records offsets", "--topic", topic, "--time", "earliest")
    assert earliest.stdout == f"{topic}:0:0\n{topic}:1:0\n"
    file.write_text(f"{topic},0,3\n{topic},zero,3\n")
    from_file = ("--reset-offsets", "--group", topic, "--from-file", str(file), "--execute")
    rejected = kavka(broker, "groups", *from_file)
    assert rejected.returncode == 1 and "Line 2" in rejected.stderr
    assert topic not in kavka(broker, "groups", "--list").stdout


def test_deleting_a_misspelled_config_is_rejected(broker: BrokerProcess, topic: str) -> None:
    run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic(topic, 1)]))
    alter = ("--alter", "--topic", topic, "--add-config", "segment.ms=7000", "--delete-config")
    rejected = kavka(broker, "configs", *alter, "retention.sm")
    assert rejected.returncode == 1 and "did you mean retention.ms?" in rejected.stderr
    assert "segment.ms" not in kavka(broker, "configs", "--describe", "--topic", topic).stdout
    assert kavka(broker, "configs", *alter, "retention.ms").returncode == 0


def test_a_replica_moves_to_another_directory(tmp_path: Path) -> None:
    directories = [str(tmp_path / name) for name in ("one", "two")]
    settings = {"log.dirs": ",".join(directories)}
    with running_broker(tmp_path / "one", settings) as broker:
        run_admin(broker, lambda cluster: topics.create_topics(cluster, [topics.NewTopic("t", 1)]))
        produce_numbers(broker, "t", 100)
        (there,) = [path for path in directories if (Path(path) / "t-0").exists()]
        (target,) = set(directories) - {there}
        plan = tmp_path / "plan.json"
        entry = {"topic": "t", "partition": 0, "replicas": [1], "log_dirs": [target]}
        plan.write_text(json.dumps({"version": 1, "partitions": [entry]}))
        file = ("--reassignment-json-file", str(plan))
        begun = kavka(broker, "reassign", "--execute", *file)
        assert begun.returncode == 0, begun.stderr
        moved = f"Successfully started moving log directory to {target} for replica t-0"
        assert f'"log_dirs":["{there}"]' in begun.stdout and moved in begun.stdout
        done = "Reassignment of replica t-0-1 completed successfully."
        wait_for("the move", lambda: done in kavka(broker, "reassign", "--verify", *file).stdout)
        assert (Path(target) / "t-0").exists()
        missing = kavka(broker, "reassign", "--cancel", *file).stdout
        assert "None of the specified partition moves are active." in missing
        for topic, partition, reason in (("typo", 0, "'typo' does not exist"), ("t", 7, '"t-7"')):
            entry = {"topic": topic, "partition": partition, "replicas": [1]}
            plan.write_text(json.dumps({"partitions": [entry]}))
            for action in ("--verify", "--cancel"):
                failed = kavka(broker, "reassign", action, *file)
                assert failed.returncode == 1 and reason in failed.stderr
        plan.write_text(json.dumps({"partitions": [entry, {"topic": "u", "partition": "x"}]}))
        assert 'entry 2, {"topic": "u"' in kavka(broker, "reassign", "--verify", *file).stderr
