"""The log cleaner's offset map."""

import hashlib
import random

import pytest

from kavka.protocol.records.batch import Record, build_batch, read_header
from kavka.storage.compaction import offset_map, rewrite
from kavka.storage.compaction.offset_map import OffsetMap
from kavka.storage.compaction.record_filter import GOES, STAYS
from tests.support.logs import DAY_MS, PartitionDir
from tests.support.scale import scaled
from tests.unit.storage.cleaner_support import Cleaning, contents, put, raw


def add(offsets: OffsetMap, key: bytes, offset: int) -> int | None:
    return offsets.put(([key], [0], {}), offset, offset)


def is_latest(offsets: OffsetMap, key: bytes, offset: int) -> bool:
    return [*offsets.superseded([key, key], [0, 1], offset - 1)] == [GOES, STAYS]


@pytest.mark.parametrize("span", [400, 2**31 - 1, 2**62])
@pytest.mark.parametrize("hashed", [hash, len], ids=["spread", "colliding"])
def test_the_map_behaves_like_a_dict(span: int, hashed, monkeypatch) -> None:
    monkeypatch.setattr(offset_map, "hash", hashed, raising=False)
    rng, first = random.Random(1), 2**40
    offsets, expected = OffsetMap(9_000, 1.0, first, first + span), {}
    for offset in sorted(rng.sample(range(first, first + span), 350)):
        key = rng.randbytes(rng.randrange(3)) * rng.choice([1, 8, 15])
        assert add(offsets, key, offset) is None
        expected[key] = offset
    assert offsets.size == len(expected)
    assert all(is_latest(offsets, key, offset) for key, offset in expected.items())
    assert not any(offsets.superseded([b"another", b"no"], [0, 0], 0))


def test_a_key_is_not_taken_for_its_digest_or_its_padding(monkeypatch) -> None:
    monkeypatch.setattr(offset_map, "hash", lambda _: 1, raising=False)
    digest = hashlib.md5(bytes(40)).digest()
    keys = [*(bytes(size) for size in range(41)), digest, digest[:15]]
    offsets = OffsetMap(65_536, 0.9, 0, 100)
    for offset, key in enumerate(keys):
        add(offsets, key, offset)
    assert all(is_latest(offsets, key, offset) for offset, key in enumerate(keys))


@pytest.mark.parametrize("span", [10**4, 10**9, 10**12])
def test_the_map_uses_its_memory_and_keeps_one_slot_free(span: int) -> None:
    offsets = OffsetMap(65_536, 1.0, 0, span)
    assert 65_000 < len(offsets._entries) + len(offsets._tags) + len(offsets._marks) <= 65_536
    most = offsets.slots - 1
    assert all(add(offsets, b"%d" % number, number) is None for number in range(most))
    assert add(offsets, b"one too many", most) == most
    assert all(is_latest(offsets, b"%d" % number, number) for number in range(most))
    assert not any(offsets.superseded([b"one too many"], [0], 0))


def test_few_records_take_little_memory() -> None:
    assert 1_000 < OffsetMap(1 << 30, 0.9, 0, 1_000).slots <= 2_000


def test_overlapping_batches_have_no_marks() -> None:
    offsets = OffsetMap(65_536, 0.9, 0, 10)
    add(offsets, b"a", 0)
    assert offsets.marks(0, 0)
    add(offsets, b"b", 0)
    assert not offsets.marks(0, 0)


@pytest.mark.parametrize("deltas", [[-1, 1], [0, 2], [1, 1], [1, 0]])
def test_a_wrong_offset_turns_the_marks_off(deltas: list[int]) -> None:
    """Otherwise, superseding the record would mark another one that has the same offset."""
    offsets = OffsetMap(65_536, 0.9, 0, 10)
    add(offsets, b"a", 0)
    offsets.put(([b"b", b"c"], deltas, {}), 1, 2)
    assert not offsets.marks(0, 0)


def test_the_batch_that_fills_the_map_has_no_marks() -> None:
    offsets = OffsetMap(65_536, 0.0, 0, 10)
    assert offsets.put(([b"a", b"b", b"c"], [0, 1, 2], {}), 0, 2) == 1
    assert not offsets.marks(0, 2)


def compacted(directory) -> Cleaning:
    directory.mkdir(exist_ok=True)
    return Cleaning(PartitionDir(str(directory / "orders-0"), cleanup_policy=("compact",)))


def test_batches_that_stay_or_go_whole_are_not_filtered(tmp_path, monkeypatch) -> None:
    monkeypatch.delattr(rewrite, "filter_batch")
    cleaning = compacted(tmp_path)
    for value in (b"old", b"new"):
        put(cleaning.log, (b"a", value), (b"b", value))
    cleaning.log.roll()
    assert cleaning.clean()
    assert contents(cleaning.log) == {2: (b"a", b"new"), 3: (b"b", b"new")}


def test_a_wrong_offset_supersedes_nothing_past_the_end_of_a_full_map(tmp_path) -> None:
    partition_dir = PartitionDir(str(tmp_path / "orders-0"), cleanup_policy=("compact",))
    cleaning = Cleaning(partition_dir, log_cleaner_io_buffer_load_factor="0.001")  # one key
    records = [Record(offset, 9, key, b"v") for offset, key in [(9, b"a"), (1, b"b"), (2, b"a")]]
    data = bytearray(build_batch(records, base_offset=0))
    cleaning.log.append_as_leader([(read_header(data), memoryview(data))], 0)
    cleaning.log.advance_high_watermark(3)
    cleaning.log.roll()
    assert cleaning.clean()
    assert raw(cleaning.log)[61:] == data[61:]


def random_passes(directory, seed: int) -> list[bytes]:
    """Return the log after each pass. With odd seeds, some records repeat an offset."""
    rng, cleaning, logs = random.Random(seed), compacted(directory), []
    log, keys = cleaning.log, [None, *(b"%d" % n for n in range(rng.choice([5, 30, 80])))]
    for _ in range(2):
        for _ in range(25):
            count = rng.randint(1, 6)
            deltas = [0 if seed % 2 and rng.random() < 0.05 else n for n in range(count)]
            records = [
                Record(n, 9, rng.choice(keys), rng.choice([b"", b"v", None])) for n in deltas
            ]
            data = bytearray(build_batch(records, base_offset=0, last_offset=count - 1))
            log.append_as_leader([(read_header(data), memoryview(data))], 0)
        log.advance_high_watermark(log.log_end_offset)
        log.roll()
        while cleaning.clean():
            logs.append(raw(log))
        assert cleaning.logs.checkpoint == log.log_end_offset
        cleaning.partition_dir.clock.advance(2 * DAY_MS / 1000)
    log.close()
    return logs


@pytest.mark.parametrize("seed", range(scaled(100, default=12)))
def test_marks_give_the_same_log_as_lookups(tmp_path, monkeypatch, seed: int) -> None:
    """The map has room for 25 keys and 60 marks, so both run out within batches."""
    monkeypatch.setattr(rewrite, "OffsetMap", lambda _, __, *span: OffsetMap(480, 0.1, *span))
    marked = random_passes(tmp_path / "marked", seed)
    monkeypatch.setattr(OffsetMap, "marks", lambda *_: b"")
    assert marked == random_passes(tmp_path / "looked-up", seed)
