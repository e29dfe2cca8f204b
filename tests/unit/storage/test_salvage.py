"""``kavka salvage`` on logs with interleaved transactions, compared with what was written."""

import asyncio
import errno
import os
import random
import re
import tarfile
from pathlib import Path

import pytest

from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import iter_batches, read_header
from kavka.storage.fs import FileSystem
from kavka.storage.loading.losses import skip_lost_tail
from kavka.storage.log.queries import aborted_transactions
from kavka.storage.log.replay import read_marker
from kavka.storage.log.truncated_files import Tail, ranges_from, write_tail
from kavka.storage.log.truncation import truncate_fully
from tests.support.cli import run
from tests.support.logs import TP, new_manager, topic_config
from tests.support.scale import scaled
from tests.unit.storage.cleaner_support import end_transaction, put

KINDS = ("flipped", "marker", "last", "zeroed", "sector", "cut", "missing", "vanished")
HISTORIES = ("stopped", "restarted", "reindexed")


@pytest.fixture(autouse=True)
def no_syncs(monkeypatch):
    for name in ("fdatasync", "sync_dir"):
        monkeypatch.setattr(FileSystem, name, lambda *_: None)


def with_log(root, work, policy="delete"):
    """Load the directory as a broker does, call ``work`` with the log, and shut down."""

    async def main():
        config = topic_config(segment_bytes=9_000, cleanup_policy=(policy,))
        manager = new_manager(BrokerConfig({"log.dirs": str(root), "log.cleaner.threads": "0"}))
        manager.directories.open(lambda path: "mount")
        manager.directories.claim(1, "cluster")
        await manager.start(lambda _: config)
        await manager.directories.clear_data_loss()
        try:
            log = manager.get_or_create(TP, config, bytes(range(16)))
            skip_lost_tail(log)
            log.lost_tail = None
            log.advance_high_watermark(log.log_end_offset)
            return work(log)
        finally:
            await manager.stop()

    return asyncio.run(main())


def write(log, producer):
    entry = log.producers.get(producer)
    sequence = entry.last_sequence + 1 if entry else 0
    fields = {"producer_id": producer, "producer_epoch": 0, "base_sequence": sequence}
    put(log, *[(b"k", b"v" * 150)] * 2, **(fields | {"transactional": True} if producer else {}))


def fill(log, rng):
    for _ in range(120):
        producer = rng.randrange(4)
        if log.producers.is_in_transaction(producer, 0) and rng.random() < 0.6:
            end_transaction(log, producer, commit=rng.random() < 0.5)
        else:
            write(log, producer)
    for producer in (1, 2, 3):
        write(log, producer)
        end_transaction(log, producer, commit=rng.random() < 0.5)
    batches = [(Path(one.path), batch) for one in log.segments for batch in one.batches()]
    return batches, committed(log)


def committed(log):
    """Return the base offsets that a read_committed consumer gets."""
    assert not log.is_damaged
    assert log.last_stable_offset == log.log_end_offset
    found, offset = set(), log.log_start_offset
    while offset < log.log_end_offset:
        part = log.read(offset, 1_000, log.log_end_offset)
        pending, aborted, data = aborted_transactions(log, offset, part), set(), part.view()
        for at, size, _ in iter_batches(data):
            header = read_header(data, at)
            offset = header.next_offset
            aborted.update(each.producer_id for each in pending if each.first_offset < offset)
            pending = [each for each in pending if each.first_offset >= offset]
            if not header.is_control:
                if header.producer_id not in aborted:
                    found.add(header.base_offset)
            elif not read_marker(data[at : at + size], header).committed:
                aborted.discard(header.producer_id)
    return found


def flip(path, position):
    data = bytearray(path.read_bytes())
    data[position] ^= 1
    path.write_bytes(data)


def damage(kind, batches, rng, monkeypatch):
    """Damage the log, and return the base offsets of the batches that this hits."""
    paths = sorted({path for path, _ in batches})
    if kind in ("flipped", "marker", "last"):
        pool = [each for each in batches if kind != "marker" or each[1].header.is_control]
        hit = batches[-1:] if kind == "last" else rng.sample(pool, 4)
        for path, batch in hit:
            flip(path, batch.position + rng.randrange(17, batch.size))
        return {batch.base_offset for _, batch in hit}
    path = rng.choice(paths[:-1] if kind in ("zeroed", "sector") else paths[1:])
    data, start, end = path.read_bytes(), 4096, 8192
    if kind == "zeroed":
        path.write_bytes(data[:start] + bytes(4096) + data[end:])
    elif kind == "sector":
        pread = FileSystem.pread

        def failing(fs, file, size, position):
            is_hit = file.path == str(path) and position < end and position + size > start
            if is_hit and path.read_bytes() == data:
                raise OSError(errno.EIO, "Input/output error")
            return pread(fs, file, size, position)

        monkeypatch.setattr(FileSystem, "pread", failing)
    elif kind == "cut":
        start, end = rng.randrange(len(data)), len(data)
        path.write_bytes(data[:start])
    else:
        start, end = 0, len(data)
        for each in [*path.parent.glob(f"{path.stem}.*")] if kind == "vanished" else [path]:
            each.unlink()
    own = (batch for each, batch in batches if each == path)
    return {each.base_offset for each in own if start - each.size < each.position < end}


def contents(root):
    return {path: path.read_bytes() for path in root.glob("*/*") if path.is_file()}


@pytest.mark.parametrize("seed", range(scaled(20, default=1)))
@pytest.mark.parametrize("history", HISTORIES)
@pytest.mark.parametrize("kind", KINDS)
def test_only_what_is_shown_is_lost(tmp_path, monkeypatch, kind, history, seed):
    rng = random.Random(f"{kind}{history}{seed}")
    batches, before = with_log(tmp_path, lambda log: fill(log, rng))
    hit = damage(kind, batches, rng, monkeypatch)
    go_through(history, tmp_path)
    has_guesses = salvage_and_compare(tmp_path, batches, before, hit)
    assert not has_guesses or history != "stopped" or kind in ("cut", "missing", "vanished")


@pytest.mark.parametrize("seed", range(scaled(400, default=4)))
def test_only_what_is_shown_is_lost_after_several_losses(tmp_path, monkeypatch, seed):
    rng, hit = random.Random(seed), set()
    batches, before = with_log(tmp_path, lambda log: fill(log, rng))
    for _ in range(rng.randint(2, 3)):
        left = [each for each in batches if each[1].base_offset not in hit]
        kind = rng.choice(["flipped", "marker", "cut", "missing", "vanished"])
        hit |= damage(kind, left, rng, monkeypatch)
        go_through(rng.choice(HISTORIES), tmp_path)
    salvage_and_compare(tmp_path, batches, before, hit)


def go_through(history, root):
    if history == "reindexed":
        for path in root.glob("*/*.index"):
            path.unlink()
    if history != "stopped":
        with_log(root, lambda log: None)


def salvage_and_compare(root, batches, before, hit):
    """Check that salvage loses only what it shows. Return whether it guessed an outcome."""
    files = contents(root)
    shown = run("salvage", str(root))
    print(shown.stdout)  # shown after a failure
    assert (shown.returncode, shown.stderr) == (0, "")
    assert contents(root) == files
    done = run("salvage", str(root), "--execute")
    assert (done.returncode, done.stderr) == (0, "")
    checked = run("check", str(root), "--deep")
    assert (checked.returncode, checked.stdout) == (0, "")
    after, end = with_log(root, lambda log: (committed(log), log.log_end_offset))
    guesses = re.findall(r"Producer (\d+): its records in offsets (\d+) to (\d+)", shown.stdout)
    guessed = {
        batch.base_offset
        for _, batch in batches
        for producer, first, last in guesses
        if batch.header.producer_id == int(producer)
        and int(first) <= batch.base_offset <= int(last)
    }
    assert before - hit - guessed <= after <= before - guessed
    assert end == batches[-1][1].last_offset + 1
    return bool(guesses)


def segment_files(root):
    return sorted(root.glob("*/*.log"))


@pytest.mark.parametrize("loses_abort", [False, True])
def test_an_index_rebuilt_after_a_loss_proves_no_abort(tmp_path, loses_abort):
    """It has missed the commit, so the later abort seems to cover both transactions."""

    def work(log):
        write(log, 1)
        log.roll()
        end_transaction(log, 1, commit=True)
        write(log, 1)
        end_transaction(log, 1, commit=False)
        log.roll()
        write(log, 1)
        end_transaction(log, 1, commit=False)
        log.roll()
        write(log, 0)

    with_log(tmp_path, work)
    _, with_commit, with_abort, _ = segment_files(tmp_path)
    for path in (with_commit, *tmp_path.glob("*/*.index")):
        path.unlink()
    with_log(tmp_path, lambda log: None)
    if loses_abort:
        with_abort.unlink()
    done = run("salvage", str(tmp_path), "--execute")
    assert "Producer 1: its records in offsets 0 to 1 get ABORTED" in done.stdout


def assert_first_records_are_withheld(log):
    with pytest.raises(KafkaError, match="is damaged at offset"):
        aborted_transactions(log, 0, log.read(0, 100, log.log_end_offset))


@pytest.mark.parametrize("kept_bytes", [0, 100])
def test_an_outcome_stays_unknown_when_the_damage_grows(tmp_path, kept_bytes):
    """The index was rebuilt without the abort, so the records would count as committed."""

    def work(log):
        for producer in (1, 0, 0):
            write(log, producer)
        end_transaction(log, 1, commit=False)
        log.roll()
        write(log, 0)
        return [*log.segments.first.batches()]

    batches = with_log(tmp_path, work)
    path = segment_files(tmp_path)[0]
    os.truncate(path, batches[2].position + kept_bytes)
    go_through("reindexed", tmp_path)
    os.truncate(path, batches[1].position + kept_bytes)
    with_log(tmp_path, assert_first_records_are_withheld)
    assert "offsets 0 to 1 get ABORTED" in run("salvage", str(tmp_path)).stdout


@pytest.mark.parametrize("is_damaged", [False, True])
def test_consumers_stop_at_records_whose_abort_is_in_a_missing_segment(tmp_path, is_damaged):
    def work(log):
        write(log, 1)
        write(log, 0)
        log.roll()
        end_transaction(log, 1, commit=False)
        log.roll()
        write(log, 0)

    with_log(tmp_path, work)
    before, missing, _ = segment_files(tmp_path)
    missing.unlink()
    if is_damaged:
        flip(before, -3)
    with_log(tmp_path, assert_first_records_are_withheld)


def test_a_commit_without_an_offset_is_shown_with_its_whole_transaction(tmp_path):
    """Producer 2's outcome is unknown, and its abort takes the offset of producer 1's commit."""

    def work(log):
        write(log, 3)
        write(log, 1)
        end_transaction(log, 3, commit=False)  # 4
        write(log, 1)
        write(log, 2)
        end_transaction(log, 1, commit=True)  # 9
        write(log, 2)
        write(log, 1)
        end_transaction(log, 1, commit=False)
        log.roll()
        write(log, 0)  # 15
        log.roll()
        end_transaction(log, 2, commit=True)
        return [(Path(one.path), batch) for one in log.segments for batch in one.batches()]

    batches = with_log(tmp_path, work)
    before = with_log(tmp_path, committed)
    for path, batch in batches:
        if batch.base_offset in (4, 9):
            flip(path, batch.position + 70)
    segment_files(tmp_path)[1].unlink()
    assert salvage_and_compare(tmp_path, batches, before, hit={15})


@pytest.mark.parametrize("renames", range(5))
def test_an_interrupted_salvage_can_be_repeated(tmp_path, monkeypatch, renames):
    rng = random.Random(renames)
    batches, before = with_log(tmp_path, lambda log: fill(log, rng))
    for path, batch in [each for each in batches if each[1].header.is_control][::4]:
        flip(path, batch.position + 70)
    rename, left = FileSystem.rename, iter(range(renames))

    def failing(*arguments):
        if next(left, None) is None:
            raise OSError(errno.ENOSPC, "No space left on device")
        rename(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(FileSystem, "rename", failing)
        assert "No space" in run("salvage", str(tmp_path), "--execute").stderr
    assert run("salvage", str(tmp_path), "--execute").returncode == 0
    assert with_log(tmp_path, committed) == before


def test_an_ongoing_transaction_stays_open(tmp_path):
    def work(log):
        write(log, 1)
        write(log, 2)
        end_transaction(log, 2, commit=True)

    with_log(tmp_path, work)
    flip(next(tmp_path.glob("*/*.log")), -3)
    assert "A transaction marker" in run("salvage", str(tmp_path), "--execute").stdout
    with_log(tmp_path, lambda log: end_transaction(log, 1, commit=False))
    assert with_log(tmp_path, committed) == {2}


def test_lost_offsets_keep_their_leader_epochs(tmp_path):
    with_log(tmp_path, lambda log: [put(log, (b"k", b"v"), epoch=each) for each in range(4)])
    for position in (135, 205):
        flip(next(tmp_path.glob("*/*.log")), position)
    assert "offsets 1 to 2" in run("salvage", str(tmp_path), "--execute").stdout
    batches = with_log(tmp_path, lambda log: [*log.segments.first.batches()])
    assert [each.leader_epoch for each in batches] == [0, 1, 2, 3]


def test_a_marked_gap_is_no_loss(tmp_path):
    with_log(tmp_path, lambda log: (write(log, 0), log.skip_to(10), write(log, 0)))
    assert run("check", str(tmp_path)).returncode == 0
    assert run("salvage", str(tmp_path)).stdout == "Found no damaged records\n"
    next(tmp_path.glob("*/*.gap")).unlink()
    assert "kavka salvage" in run("check", str(tmp_path)).stderr
    assert "offsets 2 to 9" in run("salvage", str(tmp_path)).stdout
    assert "no partition x-0" in run("salvage", str(tmp_path), "--partition", "x-0").stderr


def test_an_export_omits_a_transaction_whose_marker_is_damaged(tmp_path):
    root, output = tmp_path / "data", tmp_path / "out.tar"
    tail = str(root / str(TP) / Tail(1, True, 0, 5, 0).name)

    def work(log):
        for commit in (False, True):
            write(log, 1)
            end_transaction(log, 1, commit=commit)
        return log.segments.first.find_position(2)

    def set_aside(log):
        log.segments.first.verify(2)
        write_tail(log.fs, tail, ranges_from(log, 0), lambda: False, 0)

    position = with_log(root, work)
    flip(next(root.glob("*/*.log")), position + 70)
    with_log(root, set_aside)
    done = run("export-truncated", tail, "--output", str(output))
    assert done.returncode == 1 and "left out 1 batches" in done.stderr
    with tarfile.open(output) as archive:
        data = archive.extractfile(archive.next()).read()
    assert [read_header(data, at).base_offset for at, *_ in iter_batches(data)] == [3, 5]


def test_no_checkpoint_keeps_the_old_producer_state(tmp_path):
    def work(log):
        write(log, 1)
        log.roll()
        write(log, 0)
        log.savepoints.request()

    with_log(tmp_path, work)
    flip(min(tmp_path.glob("*/*.log")), -3)
    assert run("salvage", str(tmp_path), "--execute").returncode == 0
    assert with_log(tmp_path, committed) == {2}


def test_the_preview_dates_a_loss_by_its_neighbours(tmp_path):
    def work(log):
        for second in range(1, 6):
            put(log, (b"k", b"v"), timestamp=4_102_444_800_000 + second * 1000)

    with_log(tmp_path, work)
    flip(next(tmp_path.glob("*/*.log")), 205)
    shown = run("salvage", str(tmp_path)).stdout
    assert "before: 2100-01-01T00:00:02.000Z, after: 2100-01-01T00:00:04.000Z" in shown


@pytest.mark.parametrize("is_known", [True, False])
def test_a_guessed_outcome_needs_salvage_on_every_replica(tmp_path, is_known):
    def work(log):
        write(log, 1)
        end_transaction(log, 1, commit=True)

    with_log(tmp_path, work)
    flip(next(tmp_path.glob("*/*.log")), -3)
    if not is_known:
        next(tmp_path.glob("*/*.snapshot")).unlink()
    assert ("stop all its replicas" in run("salvage", str(tmp_path)).stdout) != is_known


def test_a_wrong_directory_is_left_alone(tmp_path):
    assert "not a broker's log directory" in run("salvage", str(tmp_path)).stderr
    assert not [*tmp_path.iterdir()]


def test_root_leaves_no_files_that_the_broker_cannot_write(tmp_path, monkeypatch):
    with_log(tmp_path, lambda log: write(log, 0))
    flip(next(tmp_path.glob("*/*.log")), -3)
    os.chown(tmp_path, os.geteuid() or 1000, -1)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    files = contents(tmp_path)
    assert "loses" in run("salvage", str(tmp_path)).stdout
    assert "as that user" in run("salvage", str(tmp_path), "--execute").stderr
    assert contents(tmp_path) == files


@pytest.mark.parametrize("first", [100, 5 * 2**31])
def test_deleted_offsets_that_were_marked_as_lost_can_be_given_up(tmp_path, first):
    """Release 0.7.0 left these files if the leader epochs had missed a deletion."""
    with_log(tmp_path, lambda log: (truncate_fully(log, first), write(log, 0)))
    home = tmp_path / str(TP)
    (home / "leader-epoch-checkpoint").write_text("0\n1\n0 0\n")
    (home / "damaged-offsets").write_text("0 -1\n")
    (home / f"{0:020}.log").touch()
    assert with_log(tmp_path, lambda log: log.is_damaged)
    assert run("salvage", str(tmp_path), "--execute").returncode == 0
    assert run("check", str(tmp_path)).returncode == 0
    assert with_log(tmp_path, committed) == {first}


def vanish(path):
    for each in path.parent.glob(f"{path.stem}.*"):
        each.unlink()


@pytest.mark.parametrize("policy", ["delete", "compact"])
@pytest.mark.parametrize("also", ["nothing", "flipped", "zeroed", "snapshots", "crash"])
def test_records_stay_aborted_if_the_marker_vanishes_with_its_indexes(tmp_path, policy, also):
    def work(log):
        write(log, 2)
        end_transaction(log, 2, commit=True)
        write(log, 1)  # 3
        log.roll()
        write(log, 0)
        log.roll()
        end_transaction(log, 1, commit=False)
        log.roll()
        write(log, 1)  # 8
        end_transaction(log, 1, commit=True)

    def assert_stops_at_transaction(log):
        part = log.read(0, 9_000, log.log_end_offset)
        aborted_transactions(log, 0, part)
        assert part.size == log.segments.first.find_position(3)
        with pytest.raises(KafkaError, match="is damaged at offset"):
            aborted_transactions(log, 3, log.read(3, 100, log.log_end_offset))

    with_log(tmp_path, work, policy)
    _, before, missing, _ = segment_files(tmp_path)
    vanish(missing)
    if also == "flipped":
        flip(before, -3)
    elif also == "zeroed":
        before.write_bytes(bytes(before.stat().st_size))
    elif also == "snapshots":
        for path in sorted(before.parent.glob("*.snapshot"))[:-1]:
            path.unlink()
    elif also == "crash":
        for pattern in (".kafka_clean*", "recovery-point*", "*/segment-checkpoint*"):
            for path in tmp_path.glob(pattern):
                path.unlink()
    if also != "crash":
        assert "offsets 3 to 4 get ABORTED" in run("salvage", str(tmp_path)).stdout
    for _ in range(2):
        with_log(tmp_path, assert_stops_at_transaction, policy)
    assert "offsets 3 to 4 get ABORTED" in run("salvage", str(tmp_path), "--execute").stdout
    assert with_log(tmp_path, committed, policy) - {5} == {0, 8}


def test_a_transaction_may_span_a_gap_from_compaction(tmp_path):
    def work(log):
        write(log, 1)
        end_transaction(log, 1, commit=True)
        for producer in (1, 0):
            write(log, producer)
            log.roll()
        end_transaction(log, 1, commit=True)
        log.files.allow_gaps_before(log.segments.last.base_offset)

    with_log(tmp_path, work, "compact")
    vanish(segment_files(tmp_path)[1])  # as by a cleaning pass that was then interrupted
    assert with_log(tmp_path, committed, "compact") == {0, 3}


@pytest.mark.parametrize("position", [7, 11, 16, 26, 60, 70, "zeroed", "cut"])
def test_damage_at_the_end_of_a_segment_aborts_no_committed_transaction(tmp_path, position):
    """The damaged header, or else the time index, shows that no segment has vanished after it."""

    def work(log):
        write(log, 1)
        is_newest = isinstance(position, str)
        end_transaction(log, 1, commit=True, timestamp=log.segments.last.max_timestamp + is_newest)
        log.roll()
        write(log, 0)
        return log.segments.first.find_position(2)

    start = with_log(tmp_path, work)
    path = segment_files(tmp_path)[0]
    if isinstance(position, int):
        flip(path, start + position)
    else:
        data = path.read_bytes()
        is_cut = position == "cut"
        path.write_bytes(data[: start + 15] if is_cut else data[:start].ljust(len(data), b"\0"))
    with_log(tmp_path, lambda log: aborted_transactions(log, 0, log.read(0, 100, 2)))
    assert "ABORTED" not in run("salvage", str(tmp_path), "--execute").stdout
    assert with_log(tmp_path, committed) == {0, 3}


@pytest.mark.parametrize("has_vanished", [False, True])
def test_a_cut_at_the_end_of_the_log_may_hide_a_segment(tmp_path, has_vanished):
    def work(log):
        write(log, 1)
        write(log, 0)
        if has_vanished:
            log.roll()
        end_transaction(log, 1, commit=not has_vanished, timestamp=log.segments.first.max_timestamp)
        return log.segments.first.find_position(2)

    position = with_log(tmp_path, work)
    if has_vanished:
        vanish(segment_files(tmp_path)[1])
    os.truncate(segment_files(tmp_path)[0], position + 20)
    assert ("ABORTED" in run("salvage", str(tmp_path), "--execute").stdout) is has_vanished
    assert with_log(tmp_path, committed) == (set() if has_vanished else {0})
