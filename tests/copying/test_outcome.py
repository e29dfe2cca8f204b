"""A copy that is incomplete fails, and the harmless case that looks most like it does not."""

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from kavka.client.copy import backup_run, copier
from kavka.protocol.messages.k30014_append_copy import AppendCopyRequest, AppendCopyResponse
from kavka.protocol.records.batch import assemble_batch
from tests.copying.helpers import (
    bounds,
    copy,
    create,
    fill,
    must,
    producer,
    purge,
    read,
    refusal,
    send,
)
from tests.support import secured
from tests.support.broker_process import BrokerProcess, free_port, running_broker, wait_for
from tests.support.wire import WireClient

HOUR_MS = 3_600_000
COMPACTED = "cleanup.policy=compact", "segment.ms=1", "min.cleanable.dirty.ratio=0"
ME = "--allow-principal User:ANONYMOUS"


def test_retention_of_copied_records_is_no_gap(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic)
    purge(old, topic, 5)
    create(new, topic)  # as an operator does before a migration
    for night in (1, 2, 3):
        for target in (new, tmp_path):
            assert not copy(old, target, "--topic", topic)["lost"]
        send(producer(old), topic, range(20))
        purge(old, topic, 20 * night)
    assert not copy(tmp_path, new, "--as", f"{topic}-all")["lost"]


def test_the_copy_of_a_backup_fails_once_for_a_gap(
    old: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic)
    copy(old, tmp_path / "a", "--topic", topic)
    send(producer(old), topic, range(10))
    purge(old, topic, 25)
    assert copy(old, tmp_path / "a", "--topic", topic, "--allow-loss")["lost"]
    assert "offsets 20 and 24" in refusal(tmp_path / "a", tmp_path / "b")
    copy(tmp_path / "a", tmp_path / "b")


def compact_again(broker: BrokerProcess, topic: str) -> None:
    """Write records, and wait until compaction has removed the first of them."""
    first = bounds(broker, topic)[1]

    def is_compacted() -> bool:
        send(producer(broker), topic, range(10))
        return first not in [each[0] for each in read(broker, topic)]

    wait_for("compaction", is_compacted)


def test_a_migration_may_be_repeated_nightly_but_not_after_tombstones_expire(
    old: BrokerProcess, new: BrokerProcess, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def after(hours: int) -> None:
        monkeypatch.setattr(copier, "now_ms", lambda: int(time.time() * 1000) + hours * HOUR_MS)

    fill(new, topic, *COMPACTED)
    copy(new, old, "--topic", topic)
    after(48)
    send(producer(new), topic, [0], key="quiet")
    copy(new, old, "--topic", topic)
    compact_again(new, topic)
    after(25)
    copy(new, old, "--topic", topic)
    compact_again(new, topic)
    after(48)
    assert "tombstones" in refusal(new, old, "--topic", topic)


def test_a_nightly_backup_of_a_compacted_topic_may_be_late(
    new: BrokerProcess, topic: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def after(hours: int) -> None:
        compact_again(new, topic)
        monkeypatch.setattr(backup_run, "now_ms", lambda: int(time.time() * 1000) + hours * HOUR_MS)

    fill(new, topic, *COMPACTED)
    copy(new, tmp_path, "--topic", topic)
    after(25)
    assert not copy(new, tmp_path, "--topic", topic)["lost"]
    after(48)
    assert "tombstones" in refusal(new, tmp_path, "--topic", topic)
    after(25)
    copy(new, tmp_path, "--topic", topic)


def test_until_counts_the_older_records_behind_its_cut(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    until = int(time.time() * 1000) - HOUR_MS
    for name, behind_ms in ((topic, HOUR_MS), (f"{topic}-close", 5000)):
        create(old, name)
        for count, timestamp in ((5, until - HOUR_MS), (1, until), (94, until - behind_ms)):
            send(producer(old), name, range(count), timestamp=timestamp)
    copy(old, tmp_path, "--topic", f"{topic}.*")
    for source in (old, tmp_path):
        cut = "--until", str(until)
        assert "94 records from before --until" in refusal(source, new, "--topic", topic, *cut)
        assert bounds(new, topic) == (0, 5)
        copy(source, new, "--topic", topic, *cut, "--allow-loss")
        assert not copy(source, new, "--topic", f"{topic}-close", *cut)["lost"]


def store_malformed(broker: BrokerProcess, topic: str, timestamp: int) -> None:
    """Append a batch whose record cannot be decoded, as 1.0.0 did for a producer."""
    end = bounds(broker, topic)[1]
    header = {"first_timestamp": timestamp, "max_timestamp": timestamp, "last_offset_delta": 0}
    data = assemble_batch(b"\xff" * 20, base_offset=end, attributes=0, records_count=1, **header)
    request = AppendCopyRequest(topic=topic, expected_offset=end, records=data, timeout_ms=30_000)
    with WireClient(broker.port) as wire:
        assert not wire.call(request, AppendCopyResponse, 0).error_code


@pytest.mark.parametrize("has_backup", [False, True])
@pytest.mark.parametrize("kept", [1, 2], ids=["before it", "at it"])
def test_until_leaves_out_a_malformed_batch(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path, has_backup: bool, kept: int
) -> None:
    began = int(time.time() * 1000) - HOUR_MS
    create(old, topic)
    for number in range(2):
        send(producer(old), topic, [number], timestamp=began + number)
    store_malformed(old, topic, began + 2)
    if has_backup:
        copy(old, tmp_path, "--topic", topic)
    copy(tmp_path if has_backup else old, new, "--topic", topic, "--until", str(began + kept))
    assert bounds(new, topic) == (0, kept)


# -- permissions ----------------------------------------------------------------------------


@pytest.fixture
def guarded(tmp_path: Path) -> Iterator[BrokerProcess]:
    """A broker with two topics, on which all is allowed until it has an ACL."""
    settings = {
        "authorizer.class.name": secured.AUTHORIZER,
        "allow.everyone.if.no.acl.found": "true",
    }
    with running_broker(tmp_path / "data", settings) as broker:
        for name in ("orders", "payments"):
            fill(broker, name)
        yield broker


def test_a_user_with_only_some_topics_must_name_them(
    guarded: BrokerProcess, tmp_path: Path
) -> None:
    must(guarded, f"acls --add {ME} --operation All --topic orders")
    must(guarded, "acls --add --allow-principal User:admin --operation All --topic *")
    for options in ((), ("--verify",), ("--allow-loss",)):
        assert "may not see all topics" in refusal(guarded, tmp_path / "a", *options)
    assert "may not see all topics" in refusal(tmp_path / "a", tmp_path / "b")
    assert copy(tmp_path / "a", tmp_path / "c", "--topic", "orders")["topics"]["orders"]["records"]
    copy(guarded, tmp_path / "a", "--topic", "orders")
    must(guarded, f"acls --add {ME} --operation Read --operation DescribeConfigs --topic *")
    assert [*copy(guarded, tmp_path / "d")["topics"]] == ["orders", "payments"]


def test_a_topic_that_its_own_acls_hide_is_named(guarded: BrokerProcess, tmp_path: Path) -> None:
    prefixed = "--topic pay --resource-pattern-type prefixed"
    must(guarded, f"acls --add --allow-principal User:shop --operation All {prefixed}")
    assert "such as pay." in refusal(guarded, tmp_path / "a")
    copy(guarded, tmp_path / "a", "--exclude-topic", "pay.*")


def test_a_backup_fails_once_its_schemas_can_no_longer_be_continued(
    guarded: BrokerProcess, tmp_path: Path
) -> None:
    fill(guarded, "_schemas")
    must(guarded, f"acls --add {ME} --operation Describe --operation DescribeConfigs --topic *")
    must(guarded, f"acls --add {ME} --operation Read --topic orders --topic _schemas")
    assert "_schemas" in copy(guarded, tmp_path / "a", "--topic", "orders")["topics"]
    must(guarded, f"acls --remove --force {ME} --operation Read --topic _schemas")
    assert "--exclude-topic _schemas" in refusal(guarded, tmp_path / "a", "--topic", "orders")
    copy(guarded, tmp_path / "a", "--topic", "orders", "--exclude-topic", "_schemas")


def test_a_backup_of_one_topic_needs_no_right_to_read_the_schemas(
    guarded: BrokerProcess, tmp_path: Path
) -> None:
    fill(guarded, "_schemas")
    must(guarded, f"acls --add {ME} --operation Describe --operation DescribeConfigs --topic *")
    must(guarded, f"acls --add {ME} --operation Read --topic orders")
    report = copy(guarded, tmp_path / "a", "--topic", "orders")
    assert [*report["topics"]] == ["orders"]
    assert "Schemas, because the source's user may not read _schemas." in report["not_copied"]
    assert "authorization failed" in refusal(guarded, tmp_path / "a", "--topic", "_schemas")


def test_hidden_schemas_are_noted_only_for_records_that_have_an_id(
    guarded: BrokerProcess, tmp_path: Path
) -> None:
    send(producer(guarded), "orders", [0], value=b"\0\0\0\0\1\x0e")
    purge(guarded, "orders", 20)
    note = "may not read _schemas"
    assert note not in str(copy(guarded, tmp_path / "a", "--topic", "orders"))
    must(guarded, "acls --add --allow-principal User:admin --operation All --topic _schemas")
    assert note in str(copy(guarded, tmp_path / "b", "--topic", "orders"))
    assert note not in str(copy(guarded, tmp_path / "c", "--topic", "payments"))


def test_unreadable_acls_and_unseen_groups_fail_a_whole_backup(
    guarded: BrokerProcess, tmp_path: Path
) -> None:
    for resource in ("--group *", "--cluster"):
        must(guarded, f"acls --add --allow-principal User:admin --operation All {resource}")
    message = refusal(guarded, tmp_path / "a")
    assert "--no-acls" in message and "may not see all groups" in message
    assert "had an error: ACLs and quotas" in refusal(tmp_path / "a", tmp_path / "b")
    copy(guarded, tmp_path / "a", "--no-acls", "--exclude-group", ".*")
    copy(guarded, tmp_path / "a", "--topic", "orders")


def test_acls_are_not_dropped_for_a_target_without_an_authorizer(
    guarded: BrokerProcess, tmp_path: Path
) -> None:
    with running_broker(tmp_path / "open") as target:
        copy(guarded, target, "--exclude-topic", "payments")
        must(guarded, f"acls --add {ME} --operation All --topic payments")
        for options in ((), ("--dry-run",)):
            assert "no authorizer" in refusal(guarded, target, *options)
        assert "payments" not in must(target, "topics --list")
        copy(guarded, target, "--topic", "orders")
        copy(guarded, target, "--no-acls")
        assert "1 ACLs" in copy(guarded, target, "--allow-loss")["lost"][0]


# -- schemas --------------------------------------------------------------------------------


def with_registry(directory: Path):
    return running_broker(directory, {"schema.registry.listener": f"127.0.0.1:{free_port()}"})


def register(broker: BrokerProcess, directory: Path, subject: str, field: str) -> None:
    schema = {"type": "record", "name": "R", "fields": [{"name": field, "type": "long"}]}
    (directory / "r.avsc").write_text(json.dumps(schema))
    must(broker, f"schemas register {subject} {directory / 'r.avsc'}")


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """A broker whose topics ``payments`` and ``refunds`` use schemas, and ``plain`` does not."""
    directory = tmp_path_factory.mktemp("shop")
    with with_registry(directory / "data") as broker:
        for name in ("payments", "refunds"):
            register(broker, directory, f"{name}-value", "cents")
            create(broker, name)
        yesterday = int(time.time() * 1000) - 24 * HOUR_MS
        send(producer(broker), "payments", [0], value=b"\0\0\0\0\1\x0e", timestamp=yesterday)
        guid = {"__value_schema_id": b"\1" + bytes(16)}
        send(producer(broker), "refunds", [0], value=b"\x0e", headers=guid)
        fill(broker, "plain")
        send(producer(broker), "plain", [0], value=(1 << 24).to_bytes(8))  # begins like id 1
        yield broker


def test_a_backup_of_one_topic_brings_its_schemas(shop: BrokerProcess, tmp_path: Path) -> None:
    one = "--topic", "payments"
    assert {*copy(shop, tmp_path / "a", *one)["topics"]} == {"_schemas", "payments"}
    assert {*copy(shop, tmp_path / "b", *one, "--as", "p")["topics"]} == {"_schemas", "p"}
    assert {*copy(shop, tmp_path / "c", *one, "--exclude-topic", "_.*")["topics"]} == {"payments"}
    copy(shop, tmp_path / "a", *one, "--verify")
    assert "Schemas" not in str(copy(tmp_path / "a", shop, *one, "--as", "restored")["not_copied"])
    with with_registry(tmp_path / "data") as target:
        assert "add --topic _schemas" in refusal(tmp_path / "a", target, *one)
        copy(tmp_path / "a", target, "--until", "1h")  # before the schema was registered
        assert bounds(target, "payments") == (0, 1)
        assert "cents" in must(target, "schemas show --id 1")


def test_a_target_with_its_own_registry_gets_only_records_that_it_can_decode(
    shop: BrokerProcess, tmp_path: Path
) -> None:
    for name in ("plain", "payments"):
        copy(shop, tmp_path / name, "--topic", name)
    with with_registry(tmp_path / "data") as target:
        register(target, tmp_path, "users-value", "age")
        assert "select the topic _schemas" in str(copy(shop, target, "--topic", "plain"))
        copy(tmp_path / "plain", target)
        assert "such as id 1," in refusal(shop, target, "--topic", "payments")
        assert "such as id 1," in refusal(tmp_path / "payments", target)
        assert "target lacks" in refusal(shop, target, "--topic", "refunds")
        assert "payments" not in must(target, "topics --list")
        register(target, tmp_path, "other-value", "cents")  # it is not read-only
        copy(shop, target, "--topic", "refunds")  # a GUID does not depend on the id
        assert copy(shop, target, "--topic", "payments", "--allow-loss")["lost"]
        assert "such as id 1" in refusal(shop, target, "--topic", "payments", "--verify")


def test_the_schema_check_reads_past_a_malformed_batch(shop: BrokerProcess, tmp_path: Path) -> None:
    create(shop, "broken")
    send(producer(shop), "broken", [0])
    store_malformed(shop, "broken", int(time.time() * 1000))
    with with_registry(tmp_path / "data") as target:
        register(target, tmp_path, "users-value", "age")
        copy(shop, target, "--topic", "broken")
        assert bounds(target, "broken") == (0, 2)
        store_malformed(shop, "broken", int(time.time() * 1000))
        send(producer(shop), "broken", [0], value=b"\0\0\0\0\1\x0e")
        assert "such as id 1," in refusal(shop, target, "--topic", "broken")
