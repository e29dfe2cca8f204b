"""Pruning against a model of a source, in virtual time: a window keeps all that it must."""

import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from kavka.client.consumer.batches import split_batches
from kavka.client.copy import backup, backup_run, copier, prune, store
from kavka.client.copy.batches import origin_of
from kavka.client.copy.concurrency import ReadBudget
from kavka.client.copy.lineage import Lineage
from kavka.client.copy.model import Access, Extent, TopicState
from kavka.client.copy.restore import Choice
from kavka.protocol.messages.k01_fetch import PartitionData
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from tests.copying.helpers import restorable
from tests.support.scale import scaled

WINDOW = 150
EVERYTHING = copier.Options(
    "copy", lambda _: True, lambda _: True, {}, {}, None, None, False, False, None, False, False
)


class Killed(Exception):
    """The end of a run, after it has saved its progress."""


@dataclass
class Log:
    id: str
    policy: str
    records: list[Record] = field(default_factory=list)
    start: int = 0
    end: int = 0
    cleaned: int = 0


class Source:
    """A cluster that changes at random, also while it is read, and remembers all its states."""

    is_backup, cluster_id = False, "model"

    def __init__(self, seed):
        self.rng, self.now, self.logs, self.moments = random.Random(seed), 10_000, {}, {}
        self.reads_left = -1  # until the run is killed
        self.budget, self.described_ids = ReadBudget(), {}

    def change(self, *actions):
        rng, name = self.rng, self.rng.choice("ab")
        self.now += rng.randint(1, 5)
        if log := self.logs.get(name):
            getattr(self, rng.choice(actions))(name, log)
        else:
            self.logs[name] = Log(str(self.now), rng.choice(["compact", "compact", "delete"]))
        self.now += 1  # --until excludes its own millisecond
        self.moments[self.now] = {
            (name, r.offset, r.timestamp, r.key, r.value)
            for name, log in self.logs.items()
            for r in log.records
        }

    def live(self, steps):
        for _ in range(steps):
            self.change(*["write"] * 20, *["clean"] * 12, "purge", "switch", "switch", "delete")

    def write(self, name, log):
        for _ in range(self.rng.randint(1, 6)):
            value = self.rng.choice([None, b"one", b"two", b"three"])
            log.records.append(Record(log.end, self.now, b"%d" % self.rng.randrange(8), value))
            log.end += 1

    def clean(self, name, log):
        if log.policy == "compact":
            stop = self.rng.randint(max(log.cleaned, log.end - 5), log.end)
            expired = self.rng.choice([0, log.cleaned])
            latest = {r.key: r for r in log.records if r.offset < stop}
            log.records = [
                r
                for r in log.records
                if r.offset >= stop or (latest[r.key] is r and (r.value or r.offset >= expired))
            ]
            log.cleaned = stop

    def purge(self, name, log):
        log.start = self.rng.randint(log.start, log.end)
        log.records = [r for r in log.records if r.offset >= log.start]

    def switch(self, name, log):
        log.policy = "delete" if log.policy == "compact" else "compact"

    def delete(self, name, log):
        del self.logs[name]

    async def topic_ids(self):
        return {}

    async def groups(self, wanted):
        self.live(self.rng.choice([0, 0, 5]))
        return {}

    async def topics(self, wanted):
        return {
            name: TopicState(
                origin_of(self.cluster_id, name, log.id),
                1,
                {"cleanup.policy": log.policy, "delete.retention.ms": "20"},
                [Extent(log.start, log.end, log.end)],
            )
            for name, log in self.logs.items()
        }

    async def read(self, tp, start, stop, size):
        self.reads_left -= 1
        if not self.reads_left:
            raise Killed
        if self.rng.random() < 0.2:
            self.change("write", "clean")
        log = self.logs[tp.topic]
        batches = [build_batch([r], base_offset=r.offset) for r in log.records if r.offset >= start]
        batches.append(build_batch([Record(log.end, 0, b"", b"")], base_offset=log.end))
        return split_batches(PartitionData(records=b"".join(batches[:20])), start, stop)

    async def absent(self, names):
        return {name: "deleted" for name in names if name not in self.logs}

    async def access(self):
        return Access()

    def annotate(self, report, wanted):
        pass


@pytest.fixture
def source(request, monkeypatch):
    source = Source(request.param)
    for module in (backup, backup_run, copier, prune):
        monkeypatch.setattr(module, "now_ms", lambda: source.now)
    monkeypatch.setattr(prune, "KEYS_MAX", 5)
    monkeypatch.setattr(store.os, "fsync", lambda _: None)
    monkeypatch.setattr(store.os, "fdatasync", lambda _: None, raising=False)
    return source


def back_up(source, directory):
    with backup.write_backup(directory, Lineage(source.cluster_id), dry_run=False) as side:
        run = backup_run.BackupRun(source, side, EVERYTHING)
        with suppress(Killed):
            asyncio.run(run.run(pytest.fail))
        side.store.save()
    assert not run.report.errors
    return run.report.warnings


def tables(directory):
    """Return the value of each key that a consumer of the latest snapshot ends up with."""
    records = sorted(restorable(directory, Choice(exact=True), follows_notes=False), key=by_offset)
    latest = {(name, key): value for name, _, _, key, value in records}
    return {key: value for key, value in latest.items() if value}


def by_offset(record):
    return record[1]


@pytest.mark.parametrize("source", range(scaled(200, default=1)), indirect=True)
def test_every_moment_of_the_window_restores(source: Source, tmp_path: Path) -> None:
    rng, copied, removed = source.rng, set(), []
    for night in range(25):
        source.live(rng.choice([3, 8, 8, 8, 50]))
        if night < 2 or rng.random() < 0.8:  # otherwise only pruning runs
            source.reads_left = rng.choice([2, 3, *[-1] * (1 if night == 0 else 10)])
            assert "truncated" not in str(back_up(source, tmp_path))
        if not (times := store.Store(tmp_path).manifest.times):
            continue
        copied |= restorable(tmp_path, Choice())
        before = tables(tmp_path)
        result = prune.prune(tmp_path, rng.choice([1, 1, 3]), WINDOW, dry_run=False)
        removed += result.removed
        assert not result.errors and tables(tmp_path) == before
        since = max(times.values()) - WINDOW
        assert sum(times[n] < since for n in result.kept) <= 3
        window = sorted({since, *(each for each in source.moments if each > since)})
        for until in {*window[:2], *rng.choices(window, k=2)}:
            held = source.moments.get(max((t for t in source.moments if t <= until), default=0))
            missing = (copied & (held or set())) - restorable(tmp_path, Choice(until))
            assert not missing, f"night {night}, at {until}"
    assert removed


@pytest.mark.parametrize("source", [0], indirect=True)
def test_a_truncation_is_found_behind_offsets_without_records(
    source: Source, tmp_path: Path
) -> None:
    """The source has written other records, and then only transaction markers."""
    log = source.logs["t"] = Log(
        "id", "delete", [Record(n, 1, b"k", b"old") for n in range(9)], 0, 9
    )
    source.change = lambda *_: None
    back_up(source, tmp_path)
    log.records[3:] = [Record(3, 2, b"k", b"new")]
    assert "truncated" in back_up(source, tmp_path)[0]


@pytest.mark.parametrize("source", [0], indirect=True)
def test_a_run_that_ends_within_the_window_is_not_before_it(source: Source, tmp_path: Path) -> None:
    def delete_later(_steps):
        source.now += 50
        source.logs.clear()

    source.logs["t"] = Log("id", "delete", [Record(0, 1, b"k", b"v")], 0, 1)
    source.change = lambda *_: None
    back_up(source, tmp_path)
    source.now += 1000
    source.live = delete_later
    back_up(source, tmp_path)
    source.now += WINDOW - 10
    back_up(source, tmp_path)
    assert not prune.prune(tmp_path, 1, WINDOW, dry_run=False).removed
    assert restorable(tmp_path, Choice())


@pytest.mark.parametrize("source", [0], indirect=True)
def test_a_run_whose_clock_was_behind_is_not_before_the_window(
    source: Source, tmp_path: Path
) -> None:
    source.logs["t"] = Log("id", "delete", [Record(0, 1, b"k", b"v")], 0, 1)
    source.change = lambda *_: None
    back_up(source, tmp_path)
    source.logs.clear()
    for source.now in (5, 20_000):
        back_up(source, tmp_path)
    assert not prune.prune(tmp_path, 1, WINDOW, dry_run=False).removed
    assert restorable(tmp_path, Choice())


@pytest.mark.parametrize("source", [0], indirect=True)
def test_a_tombstone_below_the_start_offset_outlasts_its_value(
    source: Source, tmp_path: Path
) -> None:
    records = [Record(n, 1, b"%d" % (n % 7), None if n == 7 else b"v") for n in range(9)]
    log = source.logs["t"] = Log("id", "compact", records, 0, 9)
    source.change = lambda *_: None
    back_up(source, tmp_path)
    log.records, log.start, log.end = [records[8], Record(10, 1, b"new", b"v")], 8, 11
    back_up(source, tmp_path)
    assert prune.prune(tmp_path, 1, 0, dry_run=False).compacted
    assert b"v" not in {each[4] for each in restorable(tmp_path, Choice()) if each[3] == b"0"}
