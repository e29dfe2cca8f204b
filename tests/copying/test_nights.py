"""A nightly job through ninety nights of changes, damage, kills and pruning."""

import random
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from kavka.client.copy.model import now_ms
from kavka.client.copy.prune import prune
from kavka.client.copy.restore import Choice
from tests.copying.helpers import (
    await_end,
    backup,
    bounds,
    commit,
    committed,
    copy,
    create,
    fill,
    finished_files,
    line,
    must,
    producer,
    purge,
    read,
    restorable,
    send,
    transact,
    transactional,
)
from tests.support.broker_process import BrokerProcess, running_broker

pytestmark = pytest.mark.long

# Runs a command that saves after each append, and is killed before its Nth rename or removal.
KILLED = """
import os, runpy, sys
from kavka.client.copy import backup, store
backup._SAVE_SECONDS = store._SAVE_PAUSE = 0
left = [int(sys.argv.pop(1))]
def hook(event, _):
    if event in ("os.rename", "os.remove"):
        left[0] -= 1
        if not left[0]:
            os.kill(os.getpid(), 9)
sys.addaudithook(hook)
runpy.run_module("kavka", run_name="__main__")
"""
TABLE = "cleanup.policy=compact", "segment.bytes=20000", "min.cleanable.dirty.ratio=0.1"


def is_killed(step: int, *arguments: str) -> bool:
    done = subprocess.run(
        [sys.executable, "-c", KILLED, str(step), *arguments], capture_output=True
    )
    assert done.returncode in (0, -signal.SIGKILL), done.stderr
    return done.returncode != 0


def state(broker: BrokerProcess) -> dict[str, Any]:
    names = [each for each in must(broker, "topics --list").split() if not each.startswith("_")]
    return {n: (bounds(broker, n), committed(broker, "g", n), read(broker, n)) for n in names}


def require_restores(directory: Path, seen: dict[int, Any], data: Path) -> None:
    for number in (each["id"] for each in backup("list", directory)):
        with running_broker(
            data.with_suffix(f".{number}"), {"log.cleaner.enable": "false"}
        ) as target:
            copy(directory, target, "--snapshot", str(number), "--exact")
            found, wanted = state(target), dict(seen[number])
        # The backup may have values that the source had already overwritten and compacted.
        (*ours, restored), (*theirs, held) = found.pop("table"), wanted.pop("table")
        assert (found, ours) == (wanted, theirs)
        assert {r[2]: r for r in restored} == {r[2]: r for r in held}
        assert {r[0] for r in restored} >= {r[0] for r in held}


def test_every_remaining_snapshot_restores_and_the_size_levels_off(
    new: BrokerProcess, tmp_path: Path
) -> None:
    rng, directory = random.Random(1), tmp_path / "backup"
    seen, sizes, kills, files = {}, [], [], {}
    fill(new, "table", *TABLE)
    for name in ("events", "payments", "reborn", "restored"):
        fill(new, name)
    writer = transactional(new, "w", compression_type="lz4")
    for night in range(1, 91):
        if night % 11 == 0:
            must(new, "topics --delete --topic reborn")
            create(new, "reborn")
        if night % 13 == 0:
            must(new, "topics --delete --topic restored")
            copy(directory, new, "--topic", "restored", "--exact")
        if night % 6 == 1:
            fill(new, f"scratch{night}")
        elif night % 6 == 3:
            must(new, f"topics --delete --topic scratch{night - 2}")
        client = producer(new, batch_size=2000)
        for _ in range(200):
            client.produce(
                "table", rng.choice([None, *[rng.randbytes(100)] * 9]), f"k{rng.randrange(150)}"
            )
        for name in ("events", "reborn", "restored"):
            send(client, name, range(500 if (name, night % 17) == ("events", 0) else 100))
        for _ in range(3):
            transact(writer, "payments", 30, aborts=rng.random() < 0.4)
        await_end(new, "payments", 20 + 93 * night)
        for name in ("events", "payments", "reborn", "restored"):
            end = bounds(new, name)[1]
            commit(new, "g", name, end - rng.randrange(50))
            if end > 350:
                purge(new, name, end - 350)
        if night % 7 == 0:
            damaged = max(directory.glob("payments-0/*.log"))
            damaged.write_bytes(damaged.read_bytes()[:-1] + b"\xff")
        gap = ["--allow-loss"] if night % 17 == 0 else []  # more events than the source keeps
        if night % 3 == 0:
            kills.append(is_killed(rng.randint(1, 12), *line(new, directory, *gap)))
        latest = copy(new, directory, *gap)["snapshot"]
        seen |= dict.fromkeys(range(len(seen) + 1, latest + 1), state(new))
        if night % 4 == 0:
            arguments = "backup", "prune", str(directory), "--keep-last", "7"
            kills.append(is_killed(rng.randint(1, 10), *arguments))
            backup("check", directory)
        backup("prune", directory, "--keep-last", "7")
        current = finished_files(directory)
        assert all(files.setdefault(path, data) == data for path, data in current.items())
        sizes.append(sum(each.stat().st_size for each in directory.rglob("*.*")))
        if night % 15 == 0:
            copy(new, directory, "--verify")
            require_restores(directory, seen, tmp_path / str(night))
    print("kills:", sum(kills), "sizes:", sizes[9::10])
    assert sum(kills) > 20
    assert max(sizes[60:]) < 1.2 * max(sizes[:30])


def records(broker: BrokerProcess) -> set[tuple[Any, ...]]:
    names = [each for each in must(broker, "topics --list").split() if not each.startswith("_")]
    return {(n, r[0], r[1][1], r[2], r[3]) for n in names for r in read(broker, n)}


def test_every_moment_of_a_window_restores_through_pauses_and_changes_of_policy(
    tmp_path: Path,
) -> None:
    rng, directory = random.Random(2), tmp_path / "backup"
    pauses = {*range(20, 32), *range(45, 48), *range(60, 69)}
    moments, copied, sizes, kills, checked = [], set(), [], 0, 0
    with running_broker(tmp_path / "data", {"log.cleaner.backoff.ms": "50"}) as source:
        for name in ("table", "mixed"):
            fill(source, name, *TABLE, "delete.retention.ms=500")
        fill(source, "events")
        for night in range(1, 91):
            if night % 5 == 1:
                fill(source, f"scratch{night}")
            if night % 5 == 2 and night > 15:
                must(source, f"topics --delete --topic scratch{night - 16}")
            client = producer(source, batch_size=2000)
            for policy in (rng.choice(["compact", "delete"]) for _ in range(2)):
                must(source, f"configs --alter --topic mixed --add-config cleanup.policy={policy}")
                for name in ["table", "mixed"] * 150:
                    value = rng.choice([None, *[rng.randbytes(100)] * 9])
                    client.produce(name, value, f"k{rng.randrange(100)}")
                send(client, "events", range(50))
            purge(source, "events", max(bounds(source, "events")[1] - 350, 1))
            moments.append((now_ms() + 1, records(source)))
            if night in pauses:
                continue
            if night % 3 == 0:
                kills += is_killed(rng.randint(1, 8), *line(source, directory, "--allow-loss"))
            assert "generation" not in str(copy(source, directory, "--allow-loss")["warnings"])
            copied |= restorable(directory, Choice())
            window = moments[-7:]
            keep_ms = backup("list", directory)[-1]["time_ms"] - window[0][0] + 1
            if night % 4 == 0:
                arguments = "--keep-within", f"{keep_ms // 1000 + 1}s"
                kills += is_killed(rng.randint(1, 8), "backup", "prune", str(directory), *arguments)
            assert not prune(directory, 1, keep_ms, dry_run=False).errors
            for until, held in window:
                assert not (held & copied) - restorable(directory, Choice(until)), night
                checked += 1
            sizes.append(sum(each.stat().st_size for each in directory.rglob("*.*")))
            if night % 15 == 0 or night - 1 in pauses:
                until, held = window[0]
                settings = {"log.cleaner.enable": "false"}
                with running_broker(tmp_path / str(night), settings) as target:
                    report = copy(directory, target, "--until", str(until), "--allow-loss")
                    assert "pruned" not in str(report["lost"])
                    assert not (held & copied) - records(target), night
    print("kills:", kills, "moments:", checked, "sizes:", sizes[5::6])
    assert max(sizes[-10:]) < 1.5 * max(sizes[:20])
