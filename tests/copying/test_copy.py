"""Copies between two brokers, and to and from backup directories."""

import asyncio
import json
import signal
import time
import urllib.request
from pathlib import Path
from types import SimpleNamespace

import pytest

from kavka.cli.connection import ConnectionOptions
from kavka.client.admin.share_offsets import alter_share_offsets, share_offsets
from kavka.client.copy import backup
from kavka.protocol.topics import TopicPartition
from kavka.replication.controller.override_store import OverrideStore
from kavka.testing import KavkaCluster
from tests.copying.helpers import (
    CODECS,
    await_end,
    bounds,
    commit,
    committed,
    consumer,
    copy,
    copying,
    create,
    drain,
    fill,
    line,
    must,
    producer,
    purge,
    read,
    refusal,
    send,
    transact,
    transactional,
)
from tests.support.broker_process import BrokerProcess, free_port, running_broker, wait_for
from tests.support.cli import run

DAY_MS = 86_400_000


def test_committed_records_and_groups_keep_their_offsets(
    old: BrokerProcess, new: BrokerProcess, topic: str
) -> None:
    create(old, topic, "message.timestamp.type=LogAppendTime")
    for codec in reversed(CODECS):
        send(producer(old, compression_type=codec), topic, range(20))
    purge(old, topic, 7)
    writer = producer(old, transactional_id=topic)
    writer.init_transactions(60)
    for end in (writer.commit_transaction, writer.abort_transaction, lambda: None):
        writer.begin_transaction()
        send(writer, topic, range(5))
        end()
    commit(old, topic, topic, 60)
    commit(old, f"{topic}-ahead", topic, 115)

    plan = copy(old, new, "--topic", topic, "--dry-run")
    assert topic not in must(new, "topics --list")
    report = copy(old, new, "--topic", topic)
    assert plan["not_copied"] == report["not_copied"]
    assert "5 offsets in or after open transactions" in report["not_copied"][0]
    assert report["topics"][topic]["records"] == 98
    assert bounds(new, topic) == (7, 112)
    assert committed(new, topic, topic) == (60, "note")
    assert committed(new, f"{topic}-ahead", topic)[0] == 112
    assert "retention.ms=604800000" in must(new, f"topics --describe --topic {topic}")

    writer.commit_transaction()
    await_end(old, topic, 118)
    assert "ends at 118 and the target at 112" in refusal(old, new, "--topic", topic, "--verify")
    assert copy(old, new, "--topic", topic)["topics"][topic]["records"] == 5
    assert read(new, topic) == read(old, topic)
    copy(old, new, "--topic", topic, "--verify")


def test_acls_quotas_and_added_partitions_are_copied(
    old: BrokerProcess, new: BrokerProcess, topic: str
) -> None:
    fill(old, topic)
    must(old, f"acls --add --deny-principal User:eve --operation Read --topic {topic}")
    entity = "--entity-type users --entity-name eve"
    must(old, f"configs --alter {entity} --add-config producer_byte_rate=1234")
    assert "pass --acls" in copy(old, new, "--topic", topic)["not_copied"][-1]
    assert "User:eve" in refusal(old, new, "--topic", topic, "--acls", "--verify")
    must(old, f"topics --alter --topic {topic} --partitions 2")
    send(producer(old), topic, range(3), partition=1)
    copy(old, new, "--topic", topic, "--acls")
    assert must(new, "acls --list") == must(old, "acls --list")
    assert "producer_byte_rate=1234" in must(new, f"configs --describe {entity}")
    assert bounds(new, topic, 1) == (0, 3)


def test_a_restore_does_not_undo_a_revocation(
    old: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    acl = f"--allow-principal User:{topic} --operation Read --topic x"
    must(old, f"acls --add {acl}")
    copy(old, tmp_path, "--exclude-topic", ".*")
    must(old, f"acls --remove --force {acl}")
    copy(tmp_path, old)
    assert topic not in must(old, "acls --list")
    copy(tmp_path, old, "--acls")
    assert topic in must(old, "acls --list")


def test_a_target_that_a_producer_wrote_to_is_left_alone(
    old: BrokerProcess, new: BrokerProcess, topic: str
) -> None:
    fill(old, topic)
    copy(old, new, "--topic", topic)
    send(producer(new), topic, [1])
    send(producer(old), topic, [2, 3], timestamp=read(new, topic)[-1][1][1], key="1")
    fill(old, f"{topic}-other")
    assert "a producer wrote" in refusal(old, new, "--topic", f"{topic}.*")
    assert (bounds(new, topic), bounds(new, f"{topic}-other")) == ((0, 21), (0, 20))
    assert "offset 20 differ in their value" in refusal(old, new, "--topic", topic, "--verify")
    purge(new, topic, 21)
    assert "deleted its offsets below 21" in refusal(old, new, "--topic", topic)
    assert "are the same" in refusal(old, old, "--topic", topic, "--as", "other")


@pytest.mark.parametrize("partitions", [1, 2])
def test_a_restore_names_the_way_past_a_topic_that_a_producer_created(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path, partitions: int
) -> None:
    fill(old, topic)
    copy(old, tmp_path, "--topic", topic)
    assert "topics delete" not in refusal(tmp_path, old), "this is the original topic"
    create(new, topic, partitions=partitions)
    send(producer(new), topic, [1], partition=0)
    message = refusal(tmp_path, new)
    assert "A running producer may have created the topic" in message
    assert "kavka topics delete" in message
    must(new, f"topics delete {topic}")
    copy(tmp_path, new)
    assert read(new, topic) == read(old, topic)
    send(producer(new), topic, [1])
    assert "topics delete" not in refusal(tmp_path, new), "this topic was restored"


def test_a_recreated_source_is_refused(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic)
    for target in (new, tmp_path):
        copy(old, target, "--topic", topic)
    must(old, f"topics --delete --topic {topic}")
    fill(old, topic)
    purge(old, topic, 20)  # no record is left to compare
    assert "was recreated" in refusal(old, new, "--topic", topic)
    assert "was recreated" in copy(old, tmp_path, "--topic", topic)["warnings"][0]


def test_a_source_without_topic_ids_is_checked_by_its_records(
    new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    with running_broker(tmp_path / "data", {"compatibility": "1.1.0"}) as old:
        fill(old, topic)
        copy(old, new)
        must(old, f"topics --delete --topic {topic}")
        create(old, topic)
        assert "but the source at 0" in refusal(old, new)
        send(producer(old), topic, range(30))
        assert "truncated or recreated: the records at offset" in refusal(old, new)


def test_a_source_that_has_aborted_records_in_place_of_the_copied_ones_is_refused(
    new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    with running_broker(tmp_path / "data", {"compatibility": "1.1.0"}) as old:
        fill(old, topic)
        for target in (new, tmp_path / "backup"):
            copy(old, target)
        must(old, f"topics --delete --topic {topic}")
        create(old, topic)
        transact(transactional(old, topic), topic, 30, aborts=True)
        await_end(old, topic, 31)
        assert "truncated or recreated: the source lacks" in refusal(old, new)
        assert "new generation" in copy(old, tmp_path / "backup")["warnings"][0]


def test_expired_records_are_reported_and_a_backup_keeps_its_own(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic)
    for target in (new, tmp_path):
        assert not copy(old, target, "--topic", topic)["lost"]
    send(producer(old), topic, range(10))
    purge(old, topic, 25)
    for target in (new, tmp_path):
        assert "offsets 20 and 24" in refusal(old, target, "--topic", topic)
        assert not copy(old, target, "--topic", topic)["lost"]
    assert bounds(new, topic) == (25, 30)
    assert "offsets 20 and 24" in refusal(tmp_path, new, "--as", f"{topic}-all")
    assert [each[0] for each in read(new, f"{topic}-all")] == [*range(20), *range(25, 30)]


def test_a_group_that_has_moved_is_not_reset(
    old: BrokerProcess, new: BrokerProcess, topic: str
) -> None:
    fill(old, topic)
    commit(old, topic, topic, 5)
    copy(old, new, "--topic", topic)
    with consumer(new, topic) as client:
        client.subscribe([topic])
        assert drain(client)[0][0] == 5
        client.commit(asynchronous=False)
        assert "active on the target" in refusal(old, new, "--topic", topic)
    assert "5 at the source, and 20 on the target" in refusal(old, new, "--topic", topic)
    copy(old, new, "--topic", topic, "--exclude-group", topic)
    assert committed(new, topic, topic)[0] == 20


def test_an_old_backup_is_restored_up_to_a_time(
    old: BrokerProcess,
    new: BrokerProcess,
    topic: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(backup, "SEGMENT_BYTES", 1)
    create(old, topic)
    began = int(time.time() * 1000) - 30 * DAY_MS
    writer = producer(old, compression_type="lz4")
    writer.list_topics(topic, 60)
    for first in (0, 10):
        for n in range(first, first + 10):
            writer.produce(topic, bytes(100), timestamp=began + n)
        assert writer.flush(60) == 0
        commit(old, topic, topic, first + 8)
        copy(old, tmp_path / "b", "--topic", topic)
    assert not any(each.stat().st_mode & 0o77 for each in tmp_path.rglob("*"))
    assert "baseOffset: 10 " in run("dump-log", "--files", str(max(tmp_path.rglob("*.log")))).stdout
    name = f"{topic}-then"
    report = copy(tmp_path / "b", new, "--as", name, "--until", str(began + 15))
    assert "--add-config retention.ms=604800000" in report["not_copied"][0]
    copy(old, new, "--topic", topic)
    wait_for("retention", lambda: bounds(new, topic) == (20, 20))
    assert read(new, name) == read(old, topic)[:15]
    assert committed(new, topic, name)[0] == 15
    copy(tmp_path / "b", new, "--as", name)
    copy(tmp_path / "b", new, "--as", name, "--verify")


def test_a_damaged_backup_is_named_before_anything_is_written(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic)
    fill(old, f"{topic}z")
    copy(old, tmp_path, "--topic", f"{topic}z?")
    log, manifest = max(tmp_path.rglob("*.log")), tmp_path / "manifest.json"
    records, text = log.read_bytes(), manifest.read_bytes()
    for path, damaged, message in (
        (log, records[:-1], f"{log} has only"),
        (log, b"\1" + records[1:], f"{log} does not match its checksum"),
        (manifest, text[:-9], "manifest.json is damaged"),
        (manifest, text.replace(b'"end":20', b'"end":10'), "manifest.json is damaged"),
        (manifest, b'{"version": 3}', "backup format 3"),
    ):
        path.write_bytes(damaged)
        assert message in refusal(tmp_path, new)
    assert topic not in must(new, "topics --list")


def test_a_directory_with_other_content_is_refused(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic)
    copy(old, tmp_path / "b", "--topic", topic)
    assert "another cluster" in refusal(new, tmp_path / "b")
    assert "neither empty nor a backup" in refusal(old, tmp_path)
    assert "not a backup" in refusal(tmp_path, new)
    assert "No topic of the source matches typo" in refusal(tmp_path / "b", new, "--topic", "typo")
    assert "./kafka for a directory" in run(*line(old, Path("kafka"))).stderr


@pytest.mark.long
def test_a_killed_backup_is_incomplete_and_continues(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    create(old, topic)
    send(producer(old, batch_size=5000), topic, range(100_000))
    manifest = tmp_path / "manifest.json"
    with copying(old, tmp_path, "--topic", topic, "--max-rate", "0.1"):
        wait_for("a checkpoint", lambda: manifest.exists() and topic in manifest.read_text())
        [log] = tmp_path.rglob("*.log")
        size = log.stat().st_size
        wait_for("unlisted bytes", lambda: log.stat().st_size > size)
        assert "Another kavka copy" in refusal(old, tmp_path)
    assert "incomplete" in refusal(tmp_path, new)
    assert 0 < copy(old, tmp_path, "--topic", topic)["topics"][topic]["records"] < 100_000
    copy(tmp_path, new)
    assert read(new, topic) == read(old, topic)


def test_follow_copies_the_rest_when_it_is_stopped(
    old: BrokerProcess, new: BrokerProcess, topic: str
) -> None:
    fill(old, topic)
    with copying(old, new, "--topic", topic, "--follow") as process:
        await_end(new, topic, 20)
        send(producer(old), topic, range(5))
        process.send_signal(signal.SIGTERM)
        assert process.wait(120) == 0
    assert bounds(new, topic) == (0, 25)


@pytest.mark.long
def test_a_copy_continues_after_the_target_was_compacted(
    old: BrokerProcess, new: BrokerProcess, topic: str
) -> None:
    fill(old, topic, "cleanup.policy=compact", "max.compaction.lag.ms=1")
    for _ in range(3):
        send(producer(old), topic, range(20))
        copy(old, new, "--topic", topic)
    wait_for("compaction", lambda: len(read(new, topic)) <= 30)
    copy(old, new, "--topic", topic)
    copy(old, new, "--topic", topic, "--verify")


@pytest.mark.long
def test_share_groups_keep_their_start_offsets(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:

    fill(old, topic)
    tp = TopicPartition(topic, 0)
    source, target = (ConnectionOptions(each.bootstrap, None, {}) for each in (old, new))
    source.run(lambda client: alter_share_offsets(client, topic, {tp: 12}))
    copy(old, tmp_path, "--topic", topic)
    copy(tmp_path, new)
    assert target.run(lambda client: share_offsets(client, [topic]))[topic][tp].start == 12


@pytest.mark.long
@pytest.mark.parametrize("has_markers", [True, False])
def test_python_clients_read_past_empty_batches(
    old: BrokerProcess,
    new: BrokerProcess,
    topic: str,
    has_markers: bool,
    request: pytest.FixtureRequest,
) -> None:
    import aiokafka
    import kafka

    if not has_markers:
        request.getfixturevalue("without_markers")
    create(old, topic, "segment.bytes=190")  # each empty batch is alone in its Fetch response
    writer = producer(old, transactional_id=topic)
    writer.init_transactions(60)
    for end in (writer.abort_transaction, writer.commit_transaction) * 2:
        writer.begin_transaction()
        send(writer, topic, [1])
        end()
    await_end(old, topic, 8)
    copy(old, new, "--topic", topic)
    settings = {"bootstrap_servers": new.bootstrap, "auto_offset_reset": "earliest"}

    async def offsets() -> list[int]:
        async with asyncio.timeout(60), aiokafka.AIOKafkaConsumer(topic, **settings) as client:
            return [(await client.getone()).offset for _ in range(2)]

    assert asyncio.run(offsets()) == [each[0] for each in read(new, topic)] == [2, 6]
    client = kafka.KafkaConsumer(topic, consumer_timeout_ms=60_000, **settings)
    assert [next(client).offset for _ in range(2)] == [2, 6]
    client.close()


def test_encrypted_records_are_backed_up_only_on_request(tmp_path: Path) -> None:
    keys = Path(__file__).parents[1] / "encryption" / "one.keys"
    with running_broker(tmp_path / "data", {"log.encryption.key.location": str(keys)}) as broker:
        fill(broker, "secret", "encryption.enable=true")
        purge(broker, "secret", 3)
        assert "--allow-unencrypted" in refusal(broker, tmp_path / "b")
        assert not list((tmp_path / "b").rglob("*.log"))
        copy(broker, tmp_path / "b", "--allow-unencrypted")
        for _ in range(2):
            copy(tmp_path / "b", broker, "--as", "restored")
        assert read(broker, "restored") == read(broker, "secret")
    [log] = (tmp_path / "data" / "restored-0").glob("*.log")
    assert b"0" * 50 not in log.read_bytes()


def test_encrypted_records_stay_encrypted_in_a_topic_that_is_in_use(
    new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    keys = Path(__file__).parents[1] / "encryption" / "one.keys"
    settings = {"log.encryption.key.location": str(keys)}
    with (
        running_broker(tmp_path / "source", settings) as source,
        running_broker(tmp_path / "target", settings) as with_key,
    ):
        fill(source, topic, "encryption.enable=true", "retention.bytes=123456789")
        for target in (new, with_key):
            create(target, topic)
            commit(target, topic, topic, 0)

        assert "log.encryption.key" in refusal(source, new)
        assert bounds(new, topic) == (0, 0)

        notes = " ".join(copy(source, with_key)["not_copied"])
        assert "It lacks retention.bytes" in notes
        assert "encryption.enable" not in notes
        assert read(with_key, topic) == read(source, topic)
    logs = (tmp_path / "target" / f"{topic}-0").glob("*.log")
    stored = b"".join(each.read_bytes() for each in logs)
    assert stored and b"0" * 50 not in stored


def test_every_replica_encrypts_before_the_first_copied_record(tmp_path: Path, monkeypatch) -> None:
    keys = Path(__file__).parents[1] / "encryption" / "one.keys"
    settings = {"log.encryption.key.location": str(keys)}
    monkeypatch.setattr(OverrideStore, "_on_change", lambda *_: None)  # notifications are late
    with running_broker(tmp_path, settings) as source, KavkaCluster(3, settings) as k:
        target = SimpleNamespace(bootstrap=k.bootstrap_servers)
        fill(source, "secret", "encryption.enable=true")
        must(target, "topics --create --topic secret --partitions 1 --replication-factor 3")
        copy(source, target)
        logs = [node.parts.logs.get(TopicPartition("secret", 0)) for node in k._nodes.values()]
        written = [segment for log in logs for segment in log.segments if segment.size]
        assert [bool(each.key_id) for each in written] == [True] * 3


@pytest.mark.long
def test_schemas_keep_their_ids(tmp_path: Path) -> None:
    def call(port: int, method: str, path: str, **body: str) -> dict[str, object]:
        data = json.dumps(body).encode() if body else None
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(
            f"http://127.0.0.1:{port}{path}", data, headers, method=method
        )
        with urllib.request.urlopen(request, timeout=120) as response:
            return json.load(response)

    one, two = free_port(), free_port()
    with (
        running_broker(tmp_path / "1", {"schema.registry.listener": f"127.0.0.1:{one}"}) as old,
        running_broker(tmp_path / "2", {"schema.registry.listener": f"127.0.0.1:{two}"}) as new,
    ):
        for kind in ("int", "long"):
            call(one, "POST", f"/subjects/{kind}/versions", schema=f'"{kind}"')
        assert not call(two, "GET", "/subjects")
        assert "/mode?force=true" in copy(old, new)["not_copied"][0]
        assert call(two, "GET", "/schemas/ids/2")["schema"] == '"long"'
        call(two, "PUT", "/mode?force=true", mode="READWRITE")
        assert call(two, "POST", "/subjects/s/versions", schema='"string"')["id"] == 3
        assert "cannot be merged" in refusal(old, new)
