"""Snapshots, generations, damage and the ``kavka backup`` commands."""

import shutil
import signal
import tarfile
import time
from pathlib import Path

import pytest

from kavka.client.copy import backup as backup_side
from kavka.client.copy import backup_run, history, prune
from kavka.client.copy.restore import Choice
from kavka.client.copy.store import Store
from tests.copying.helpers import (
    backup,
    bounds,
    commit,
    committed,
    copy,
    copying,
    create,
    fill,
    finished_files,
    headers,
    line,
    must,
    producer,
    purge,
    read,
    refusal,
    restorable,
    send,
    send_after_gap,
)
from tests.support import secured
from tests.support.broker_process import BrokerProcess, running_broker, wait_for
from tests.support.cli import run

COMPACTED = "cleanup.policy=compact", "segment.ms=1", "min.cleanable.dirty.ratio=0"


def offsets(broker: BrokerProcess, topic: str) -> list[int]:
    return [each[0] for each in read(broker, topic)]


def flip(path: Path, position: int) -> None:
    data = bytearray(path.read_bytes())
    data[position] ^= 1
    path.write_bytes(data)


def unpack(version: str, directory: Path) -> None:
    with tarfile.open(Path(__file__).with_name(f"backup-{version}.tar.gz")) as archive:
        archive.extractall(directory)


def test_a_restore_names_a_hole_and_can_leave_out_what_was_deleted(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic, "retention.bytes=2000")
    commit(old, topic, topic, 5)
    copy(old, tmp_path, "--topic", topic, "--fail-on-loss")
    send(producer(old), topic, range(10))
    purge(old, topic, 25)
    must(old, f"groups --delete --group {topic}")
    assert "--allow-loss" in refusal(old, tmp_path, "--topic", topic)
    assert [len(each["defects"]) for each in backup("list", tmp_path)] == [0, 1]
    output = run(*line(tmp_path, new, "--as", f"{topic}-all", "--allow-loss")).stdout
    assert "offsets 20 and 24" in output and "Done" not in output and f"Groups: {topic}" in output
    assert not any(each.is_control for each in headers(new, f"{topic}-all"))
    assert not copy(tmp_path, new, "--exact", "--fail-on-loss")["groups"]
    assert read(new, topic) == read(old, topic)
    assert "retention.bytes=2000" in must(new, f"topics --describe --topic {topic}")
    assert "no snapshot 9" in refusal(tmp_path, new, "--snapshot", "9")
    assert run(*line(old, new, "--exact")).returncode


def test_a_restore_ends_at_the_last_finished_run(
    old: BrokerProcess,
    new: BrokerProcess,
    topic: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(*_: object) -> None:
        raise OSError("interrupted")

    fill(old, topic)
    copy(old, tmp_path, "--topic", topic)
    send(producer(old), topic, range(10))
    fill(old, f"{topic}z")
    monkeypatch.setattr(backup_side.BackupSide, "finish", lambda self, *_: fail(self.store.save()))
    refusal(old, tmp_path, "--topic", f"{topic}z?")
    report = copy(tmp_path, new)
    assert sum("did not finish" in each for each in report["not_copied"]) == 2
    assert ([*report["topics"]], bounds(new, topic)) == ([topic], (0, 20))


def test_until_takes_the_state_from_the_snapshot_before_it(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic)
    commit(old, topic, topic, 4)
    copy(old, tmp_path, "--topic", topic)
    send(producer(old), topic, range(5))
    fill(old, f"{topic}-before")
    until = int(time.time() * 1000) + 1
    must(old, f"topics --alter --topic {topic} --partitions 2")
    fill(old, f"{topic}-after")
    send(producer(old), topic, range(5), partition=0)
    commit(old, topic, topic, 30)
    copy(old, tmp_path, "--topic", f"{topic}.*")
    topics = copy(tmp_path, new, "--until", str(until))["topics"]
    assert {n: (t["partitions"], t["records"]) for n, t in topics.items()} == {
        topic: (1, 25),
        f"{topic}-before": (1, 20),
    }
    assert committed(new, topic, topic)[0] == 4
    assert "earlier state" in refusal(old, tmp_path, "--topic", topic, "--until", str(until))


def test_offsets_are_restored_alone_unless_the_topic_was_recreated(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic)
    commit(old, topic, topic, 4)
    copy(old, tmp_path, "--topic", topic)
    records = read(old, topic)
    send(producer(old), topic, range(5))
    commit(old, topic, topic, 25)
    copy(tmp_path, old, "--offsets-only", "--group", topic)
    assert committed(old, topic, topic) == (4, "note")

    must(old, f"topics --delete --topic {topic}")
    fill(old, topic)
    assert "other records" in refusal(tmp_path, old, "--offsets-only", "--group", topic)
    assert "new generation" in copy(old, tmp_path, "--topic", topic)["warnings"][0]
    report = copy(tmp_path, new)
    assert "--snapshot 1 " in report["not_copied"][0] and not report["groups"]
    copy(tmp_path, new, "--snapshot", "1", "--as", f"{topic}-1")
    assert (read(new, topic), read(new, f"{topic}-1")) == (read(old, topic), records)


def test_a_denied_topic_fails_the_job_and_a_deleted_one_does_not(tmp_path: Path) -> None:
    settings = {
        "authorizer.class.name": secured.AUTHORIZER,
        "allow.everyone.if.no.acl.found": "true",
    }
    directory = tmp_path / "b"
    with running_broker(tmp_path / "data", settings) as broker:
        for name in ("denied", "deleted", "other"):
            fill(broker, name)
        copy(broker, directory)
        must(broker, "topics --delete --topic deleted")
        assert "deleted was deleted" in copy(broker, directory)["warnings"][0]
        must(broker, "acls --add --allow-principal User:shop --operation All --topic denied")
        send(producer(broker), "other", [1])
        for options in ((), (), ("--verify",)):
            assert "--exclude-topic" in refusal(broker, directory, *options)
        assert backup("prune", directory, "--keep-last", "1")["removed_topics"] == ["deleted"]
        assert "too old" in backup("check", directory, "--max-age", "1d", code=1)["errors"][0]
        report = copy(directory, tmp_path / "c", "--allow-loss")
        assert {n: t["records"] for n, t in report["topics"].items()} == {"denied": 20, "other": 21}
        assert "denied: changes since snapshot 2" in report["lost"][0]
        copy(broker, directory, "--exclude-topic", "denied")


def test_damage_is_skipped_on_request_and_repaired(
    old: BrokerProcess,
    new: BrokerProcess,
    topic: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(backup_run, "SCRUB_BYTES", 0)  # as in a large backup
    create(old, topic)
    for _ in range(3):
        send(producer(old, batch_num_messages=1), topic, range(5))
        copy(old, tmp_path, "--topic", topic)
    first, second, third = sorted(tmp_path.rglob("*.log"))
    flip(first, 100)
    second.unlink()
    flip(third, -5)
    assert "--skip-damaged" in refusal(tmp_path, new)
    assert len(copy(tmp_path, new, "--skip-damaged", "--as", f"{topic}-rest")["lost"]) == 3
    assert offsets(new, f"{topic}-rest") == [1, 2, 3, 4, 10, 11, 12, 13]
    warnings = copy(old, tmp_path, "--topic", topic)["warnings"]
    assert ["copied again" in each for each in warnings] == [True, True]
    assert len(backup("check", tmp_path, code=1)["errors"]) == 1
    copy(old, tmp_path, "--topic", topic)
    copy(old, tmp_path, "--topic", topic, "--verify")
    assert not first.exists()

    purge(old, topic, 3)
    min(tmp_path.rglob("*.log")).unlink()
    assert "offsets 0 and 2" in refusal(old, tmp_path, "--topic", topic)
    copy(old, tmp_path, "--topic", topic)
    copy(tmp_path, new, "--exact")
    assert read(new, topic) == read(old, topic)
    (tmp_path / "snapshots" / "000001.json").unlink()
    assert "Snapshot 1" in backup("check", tmp_path, code=1)["errors"][0]
    backup("prune", tmp_path, "--keep-last", "1")
    (tmp_path / "manifest.json").unlink()
    assert "manifest.spare.json" in refusal(old, tmp_path)
    shutil.copy(tmp_path / "manifest.spare.json", tmp_path / "manifest.json")
    backup("check", tmp_path, "--max-age", "1h")
    monkeypatch.setattr(history, "now_ms", lambda: time.time() * 1000 + 3_600_001)
    backup("check", tmp_path, "--max-age", "1h", code=1)


def test_no_bad_bit_yields_a_wrong_record(old: BrokerProcess, topic: str, tmp_path: Path) -> None:
    create(old, topic)
    send(producer(old, batch_num_messages=1), topic, range(4), value="v")
    copy(old, tmp_path, "--topic", topic)
    [log] = tmp_path.rglob("*.log")
    for position in range(log.stat().st_size):
        flip(log, position)
        store = Store(tmp_path)
        [(tp, partition)] = store.partitions()
        lost = [n for d in store.check(tp, partition.segments[0]) for n in range(d.start, d.stop)]
        reads = [store.read(tp, partition.segments, n, n + 1, 1) for n in range(4)]
        found = [(r.offset, int(r.key)) for f in reads for b in f.batches for r in b.records()[0]]
        assert lost and found == [(n, n) for n in range(4) if n not in lost]
        flip(log, position)


def test_pruning_compacts_only_what_the_source_had_compacted(
    old: BrokerProcess,
    new: BrokerProcess,
    topic: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(prune, "KEYS_MAX", 3)
    for broker, directory in ((old, tmp_path / "dirty"), (new, tmp_path / "clean")):
        create(broker, topic, *COMPACTED)
        send(producer(broker), topic, [0], key="once")
        for _ in range(4):
            send(producer(broker, linger_ms=1000), topic, range(19))
            send(producer(broker), topic, [0], key="last")  # in a segment of its own
            if broker is new:
                wait_for("compaction", lambda: len(read(new, topic)) <= 13)
            assert not copy(broker, directory, "--topic", topic)["lost"]
        files = finished_files(directory)
        plan = backup("prune", directory, "--keep-last", "1", "--dry-run")
        assert not backup("prune", directory, "--keep-last", "1", "--keep-within", "1h")["removed"]
        assert (plan["removed"], finished_files(directory)) == ([1, 2, 3], files)
        assert backup("prune", directory, "--keep-last", "1")["compacted"] == plan["compacted"]
        assert not copy(directory, old, "--as", f"{topic}-{directory.name}")["lost"]
    assert offsets(old, f"{topic}-dirty") == [*range(81)]
    assert offsets(old, f"{topic}-clean") == [0, *range(50, 61), *range(70, 81)]


def test_a_tombstone_stays_as_long_as_the_source_has_it(
    new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    def has_tombstone() -> bool:
        """Run the job after more compaction, and return whether the backup has the tombstone."""
        send(producer(new), topic, range(100))
        send(producer(new), topic, [0], key="last")
        wait_for("compaction", lambda: len(read(new, topic)) <= 14)
        copy(new, tmp_path, "--topic", topic, "--allow-loss")  # if tombstones last 1 ms
        backup("prune", tmp_path, "--keep-last", "1")
        return None in {each[4] for each in restorable(tmp_path, Choice())}

    create(new, topic, *COMPACTED)
    send(producer(new), topic, [0], key="gone")
    copy(new, tmp_path, "--topic", topic)
    send(producer(new), topic, [0], key="gone", value=None, timestamp=1000)
    assert all(has_tombstone() for _ in range(4))
    must(new, f"topics --delete --topic {topic}")

    topic += "-brief"
    create(new, topic, *COMPACTED, "delete.retention.ms=1")
    send(producer(new), topic, [0], key="gone")
    send(producer(new), topic, [0], key="gone", value=None)
    shutil.rmtree(tmp_path)
    copy(new, tmp_path, "--topic", topic)
    assert None in {each[4] for each in restorable(tmp_path, Choice())}
    wait_for("the tombstone's removal", lambda: not has_tombstone())
    assert b"gone" not in {each[3] for each in restorable(tmp_path, Choice())}


def test_a_window_outlasts_a_pause_and_a_stop_of_the_job(
    old: BrokerProcess,
    new: BrokerProcess,
    topic: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def on(day: int) -> None:
        for module in (backup_side, prune):
            monkeypatch.setattr(module, "now_ms", lambda: day * 86_400_000)

    fill(old, topic)
    fill(old, f"{topic}-other")
    for day in (1, 2, 50):
        on(day)
        if day == 50:
            must(old, f"topics --delete --topic {topic}")
        copy(old, tmp_path, "--topic", f"{topic}.*")
    for day in (50, 500):
        on(day)
        assert backup("prune", tmp_path, "--keep-within", "30d")["kept"] == [2, 3]
    assert copy(tmp_path, new, "--fail-on-loss")["topics"][topic]["records"] == 20
    copy(old, tmp_path, "--topic", f"{topic}.*")
    assert backup("prune", tmp_path, "--keep-within", "30d")["removed_topics"] == [topic]


def test_the_units_of_a_window(
    old: BrokerProcess, topic: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(old, topic)
    monkeypatch.setattr(backup_side, "now_ms", lambda: 1_609_459_200_000)  # 2021-01-01
    copy(old, tmp_path, "--topic", topic)
    for text, date in {
        "6min": "2020-12-31T23:54",
        "2w": "2020-12-18T00:00",
        "1mo": "2020-12-01T00:00",
        "1y": "2020-01-01T00:00",
        "9999999999y": "1970-01-01T00:00",
    }.items():
        done = run("backup", "prune", str(tmp_path), "--keep-within", text)
        assert f"History removed before: {date}" in done.stdout
    done = run("backup", "prune", str(tmp_path), "--keep-within", "6m")
    assert done.returncode == 2 and "6min for minutes, or 6mo for months" in done.stderr
    for text in ("6", "6M", "6months", "0d"):
        done = run("backup", "prune", str(tmp_path), "--keep-within", text)
        assert done.returncode == 2 and "mo (31 days)" in done.stderr


def test_a_restore_says_that_its_time_was_pruned(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic)
    commit(old, topic, topic, 4)
    copy(old, tmp_path, "--topic", topic)
    until = "--until", str(int(time.time() * 1000) + 1)
    send(producer(old), topic, range(10))
    purge(old, topic, 20)
    commit(old, topic, topic, 28)
    copy(old, tmp_path, "--topic", topic)
    assert not copy(tmp_path, new, "--until", "0", "--dry-run")["lost"]
    backup("prune", tmp_path, "--keep-last", "1")
    report = copy(tmp_path, new, *until, "--group", topic, "--allow-loss")
    assert "were pruned" in report["lost"][0] and not report["groups"]
    assert "--allow-loss" in refusal(tmp_path, new, *until)
    assert "not known" in refusal(tmp_path, old, *until, "--offsets-only", "--group", topic)
    assert committed(old, topic, topic)[0] == 28
    for options in ((), ("--until", "2999-01-01"), ("--snapshot", "2")):
        assert copy(tmp_path, new, *options, "--fail-on-loss")["groups"] == [topic]
    renamed = "--topic", topic, "--as", f"{topic}-2"
    report = copy(tmp_path, new, *until, "--snapshot", "2", *renamed, "--allow-loss")
    assert "were pruned" in report["lost"][0] and report["groups"] == [topic]


def test_a_spell_of_compaction_starts_no_generation(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    def is_compacted() -> bool:
        send(producer(new), topic, range(10))
        return offsets(new, topic)[1] >= 500

    create(new, topic, *COMPACTED[1:])
    send(producer(new), topic, [0], key="once")
    for _ in range(2):
        send(producer(new), topic, range(250))
    copy(new, tmp_path, "--topic", topic)
    records = read(new, topic)
    alter = f"configs --alter --topic {topic} --add-config cleanup.policy="
    must(new, f"{alter}compact")
    wait_for("compaction", is_compacted)
    must(new, f"{alter}delete")
    assert not copy(new, tmp_path, "--topic", topic)["warnings"]
    copy(new, tmp_path, "--topic", topic, "--verify")
    copy(tmp_path, old)
    assert read(old, topic)[:501] == records


def test_pruning_does_not_take_the_unused_offsets_of_a_copy_for_compaction(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic, "cleanup.policy=compact")
    for _ in range(2):
        send_after_gap(old, topic)
        copy(old, new, "--topic", topic)
        copy(new, tmp_path, "--topic", topic)
    backup("prune", tmp_path, "--keep-last", "1")
    copy(tmp_path, old, "--exact", "--as", f"{topic}-back")
    assert read(old, f"{topic}-back") == read(new, topic)


def test_a_batch_after_a_gap_is_extended_only_when_it_is_restored(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(old, topic)
    send_after_gap(old, topic)
    for _ in range(2):
        assert not copy(old, tmp_path, "--topic", topic)["warnings"]
    assert "baseOffset: 23 " in run("dump-log", "--files", str(max(tmp_path.rglob("*.log")))).stdout
    copy(tmp_path, new)
    shapes = [(h.base_offset, h.records_count, h.is_control) for h in headers(new, topic)]
    assert shapes[-2:] == [(20, 1, False), (24, 1, True)]
    assert read(new, topic) == read(old, topic)


def test_a_restore_names_missed_tombstones(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    fill(new, topic, *COMPACTED, "delete.retention.ms=1")
    assert not copy(new, tmp_path, "--topic", topic)["lost"]
    send(producer(new), topic, [1], value=None)

    def is_removed() -> bool:
        send(producer(new), topic, [2])
        return 20 not in offsets(new, topic)

    wait_for("the tombstone's removal", is_removed)
    assert "deleted keys may reappear" in refusal(new, tmp_path, "--topic", topic)
    assert "deleted keys may reappear" in refusal(tmp_path, old)


def test_a_backup_of_0_5_is_restored_continued_and_pruned(
    old: BrokerProcess, tmp_path: Path
) -> None:
    """The archive has a broker's data, and its backup after each of four transactions."""
    unpack("0.5.0", tmp_path)
    directory = tmp_path / "backup"
    files = finished_files(directory)
    with running_broker(tmp_path / "data") as broker:
        backup("check", directory)
        copy(directory, old)
        assert read(old, "orders") == read(broker, "orders")
        assert (bounds(old, "orders"), committed(old, "billing", "orders")) == (
            (3, 30),
            (12, "note"),
        )
        assert all(each.records_count for each in headers(old, "orders"))
        must(broker, "topics --delete --topic gone")
        send(producer(broker), "orders", range(5))
        assert copy(broker, directory)["topics"]["orders"]["records"] == 5
        copy(broker, directory, "--verify")
        assert files.items() < finished_files(directory).items()
        purge(broker, "orders", 30)
        copy(broker, directory)
        backup("prune", directory, "--keep-last", "1")
        assert not any(each.exists() for each in files)
        copy(directory, old, "--as", "pruned")
        assert read(old, "pruned") == read(broker, "orders")


def test_a_backup_of_0_6_is_continued_pruned_and_restored(
    old: BrokerProcess, tmp_path: Path
) -> None:
    """The backup was pruned to snapshots 3 and 4, between which the topic ``gone`` was deleted."""
    unpack("0.6.0", tmp_path)
    directory = tmp_path / "backup"
    records = restorable(directory, Choice())
    with running_broker(tmp_path / "data", {"log.retention.ms": "-1"}) as broker:
        assert "were pruned" in refusal(directory, tmp_path / "early", "--until", "0")
        send(producer(broker), "orders", range(5))
        assert not copy(broker, directory, "--fail-on-loss")["warnings"]
        result = backup("prune", directory, "--keep-within", "100y")
        assert result["kept"] == [3, 4, 5]
        assert result["removed_before_ms"] == backup("list", directory)[0]["time_ms"]
        assert records < restorable(directory, Choice())
        assert backup("prune", directory, "--keep-last", "1")["removed_topics"] == ["gone"]
        copy(broker, directory, "--verify")
        for name in ("orders", "table"):
            copy(directory, old, "--topic", name, "--as", f"{name}-6", "--fail-on-loss")
            restored = read(old, f"{name}-6")
            assert restored and all(each in restored for each in read(broker, name))
        assert committed(old, "billing", "orders-6")[0] == 40


@pytest.mark.long
@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGKILL])
def test_follow_leaves_few_snapshots_and_loses_no_pass(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path, stop: int
) -> None:
    def end() -> int:
        latest = (tmp_path / "manifest.json").exists() and Store(tmp_path).manifest.latest
        return latest.topics[topic].partitions[0].end if latest else 0

    create(old, topic)
    with copying(old, tmp_path, "--topic", topic, "--follow") as process:
        for count in range(1, 5):
            send(producer(old), topic, [count])
            wait_for("a pass", lambda count=count: end() == count)
        process.send_signal(stop)
        process.wait(120)
    assert len(backup("list", tmp_path)) == 2 >= len([*tmp_path.rglob("*.log")])
    copy(tmp_path, new)
    assert read(new, topic) == read(old, topic)
