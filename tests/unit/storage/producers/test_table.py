"""Packed producer entries: they behave like plain ones, and many of them cost little."""

import pickle
import random

import pytest

from kavka.storage.compaction.job import PackedLastBatches
from kavka.storage.log import truncation
from kavka.storage.producers import table
from kavka.storage.producers.entry import ProducerEntry
from kavka.storage.producers.snapshots import decode_snapshot, encode_snapshot, snapshot_parts
from kavka.storage.producers.state import ProducerState, saved_entries
from tests.support.logs import PartitionDir
from tests.support.work import counted_calls, finish
from tests.unit.storage.cleaner_support import put
from tests.unit.storage.producer_support import EndMarker, batch, control

MANY = 10_000
EXPIRATION_MS = 60


def append(state: ProducerState, rng: random.Random, offset: int) -> object:
    """Append a random batch or marker as a log does, and return the outcome."""
    producer_id = rng.randrange(30)
    entry = state.get(producer_id) or ProducerEntry(producer_id, 0)
    epoch = entry.epoch + (rng.random() < 0.1)
    timestamp = rng.choice((offset, offset, offset // 2, -1))
    if rng.random() < 0.3:
        header = control(producer_id=producer_id, epoch=epoch)
        return state.update(header, offset, timestamp, EndMarker(True, offset))
    sequence = entry.last_sequence + 1
    header = batch(
        sequence, 1, producer_id=producer_id, epoch=epoch, transactional=rng.random() < 0.2
    )
    if continued := state.continued_by(producer_id, epoch, sequence, header.attributes):
        return continued.extend(sequence, 0, offset, timestamp)
    return state.update(header, offset, timestamp)


def expire(state: ProducerState, now_ms: int) -> None:
    idle = [each for each in state.entries() if 0 <= each.last_timestamp <= now_ms - EXPIRATION_MS]
    expected = [each.producer_id for each in idle if each.txn_first_offset < 0]
    assert state.remove_expired(now_ms) == expected
    assert all(each.last_timestamp >= 0 for each in state.entries())


def history(seed: int) -> list[object]:
    """Run a random schedule, and return everything that could be observed."""
    rng = random.Random(seed)
    state = ProducerState("t-0", expiration_ms=EXPIRATION_MS)
    seen = []
    views = []
    for offset in range(400):
        seen.append(append(state, rng, offset))
        if rng.random() < 0.05:
            expire(state, offset)
        if rng.random() < 0.01:
            state.restore_saved(offset, b"".join(state.save()))
        if rng.random() < 0.05:
            seen.append((repr([*state.entries()]), len(state), state.highest_id()))
            views.append(([each.copy() for each in state.entries()], state.rows(), state.save()))
    for entries, rows, saved in views:  # later appends must not have changed them
        assert b"".join(snapshot_parts(rows)) == encode_snapshot(entries)
        assert [*saved_entries(b"".join(saved))] == [each.pack() for each in entries]
        last_batches = pickle.loads(pickle.dumps(PackedLastBatches(rows)))
        assert [*last_batches] == [(e.producer_id, e.epoch, e.last_offset) for e in entries]
    return seen


@pytest.mark.parametrize("seed", range(12))
def test_packed_entries_behave_like_plain_ones(seed, monkeypatch):
    plain = history(seed)
    monkeypatch.setattr(table, "ACTIVE_ENTRIES", 1 + seed)
    monkeypatch.setattr(table, "PAGE_ENTRIES", 1 + seed % 5)
    assert history(seed) == plain


@pytest.fixture
def crowded(tmp_path, monkeypatch):
    """Return a log with many idle producers."""
    monkeypatch.setattr(table, "ACTIVE_ENTRIES", table.PAGE_ENTRIES)
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    now_ms = log.clock.wall_ms()
    log.producers.restore((ProducerEntry(n, 0, last_timestamp=now_ms) for n in range(MANY)), 0)
    put(log, (b"key", b"value"))
    yield log
    log.abandon()


def test_a_roll_and_a_savepoint_do_not_visit_idle_producers(crowded):
    with counted_calls() as calls:
        crowded.roll()
        crowded.producers.save()
    assert calls.total < MANY / 4
    stored = crowded.fs.read_bytes(crowded.producers.snapshots.path(1))
    assert decode_snapshot(stored) == [*crowded.producers.entries()]


def test_a_savepoint_leaves_the_encoding_of_active_producers_to_its_thread(crowded):
    active = MANY // 5
    for producer_id in range(active):
        crowded.producers.update(batch(0, 1, producer_id=producer_id, epoch=0), producer_id, 0)
    with counted_calls() as calls:
        saved = crowded.producers.save()
    assert calls.total < active / 4
    expected = [each.pack() for each in crowded.producers.entries()]
    assert [*saved_entries(b"".join(saved))] == expected


def test_a_truncation_loads_the_producers_in_short_steps(crowded):
    crowded.roll()
    put(crowded, (b"key", b"value"))
    with counted_calls() as calls:
        finish(truncation.prepare_truncation(crowded, 1), calls.pause)
        assert truncation.truncate(crowded, 1)
    assert calls.longest < MANY / 2
    assert crowded.producers.ids() == [*range(MANY)]


def test_a_truncation_ignores_producers_that_are_half_loaded(crowded):
    crowded.roll()
    put(crowded, (b"key", b"value"))
    preparation = truncation.prepare_truncation(crowded, 1)
    next(preparation)
    assert truncation.truncate(crowded, 1)
    assert [*preparation] == []
    assert len(crowded.producers) == MANY
