"""A damaged length that covers later batches, in a header that is too damaged to show its end."""

import pytest

from kavka.protocol.records.batch import Record, build_batch
from kavka.storage.fs import FileSystem
from kavka.storage.integrity.survey import BatchReader, Damage
from tests.support.logs import PartitionDir, append
from tests.unit.storage.recovery_support import change

LENGTH_AT = 8
BEYOND_THE_FILE = 1 << 28


def wrong_length(length: int) -> bytes:
    """Return a length and zeros for the rest of the header, which then has message format v0."""
    return length.to_bytes(4, "big") + bytes(49)


def damaged(tmp_path, length: int, *, is_rolled=False, count=10):
    """Return the directory and the open log, whose batch at offset 1 has this length."""
    home = PartitionDir(str(tmp_path / "orders-0"))
    log = home.open()
    for _ in range(count):
        append(log, "v")
    second = log.size // count
    if is_rolled:
        log.roll()
    change(log.segments.first.path, second + LENGTH_AT, wrong_length(length))
    return home, log


def marked(segment) -> list[tuple[int, int]]:
    return [(each.base_offset, each.last_offset) for each in segment.damage]


@pytest.mark.parametrize("length", [300, 5_000, BEYOND_THE_FILE])
def test_the_later_batches_of_a_rolled_segment_stay_intact(tmp_path, length):
    _, log = damaged(tmp_path, length, is_rolled=True)
    log.segments.first.verify(1)
    assert marked(log.segments.first) == [(1, 1)]


@pytest.mark.parametrize("recovery_point", [5, 10])
@pytest.mark.parametrize("length", [300, 5_000, BEYOND_THE_FILE])
def test_recovery_keeps_the_later_batches_of_the_active_segment(tmp_path, length, recovery_point):
    home, log = damaged(tmp_path, length)
    log.abandon()
    log = home.open(clean=False, recovery_point=recovery_point)
    assert (log.log_end_offset, marked(log.segments.first)) == (10, [(1, 1)])


def test_the_later_batches_are_verified_a_few_times_each(tmp_path, monkeypatch):
    _, log = damaged(tmp_path, BEYOND_THE_FILE, is_rolled=True, count=500)
    sizes, verify = [], BatchReader._checksum_ok
    monkeypatch.setattr(
        BatchReader,
        "_checksum_ok",
        lambda own, batch: sizes.append(batch.size) or verify(own, batch),
    )
    log.segments.first.verify(1)
    assert sum(sizes) < 5 * log.size


def batch_at(offset, value=b"value", headers=()):
    return bytes(build_batch([Record(offset, 1, b"key", value, headers)], base_offset=offset))


def intact_offsets(tmp_path, data, limit, **facts):
    path, fs = tmp_path / "segment", FileSystem()
    path.write_bytes(data)
    file = fs.open(str(path))
    found = [*BatchReader(fs, file, len(data), limit, **facts).survey(0, 0)]
    file.close()
    return [each.base_offset for each in found if not isinstance(each, Damage)]


def with_flipped_key(batch: bytes) -> bytes:
    return batch.replace(b"key", b"kez", 1)


INNER = batch_at(3) + batch_at(4)


@pytest.mark.parametrize("length", [400, BEYOND_THE_FILE])
def test_batches_inside_the_damaged_value_are_still_skipped(tmp_path, length):
    outer = batch_at(0, INNER)
    outer = outer[:LENGTH_AT] + wrong_length(length) + outer[61:]
    data = outer + b"".join(map(batch_at, range(5, 10)))
    assert intact_offsets(tmp_path, data, 10, is_rolled=True) == [5, 6, 7, 8, 9]


@pytest.mark.parametrize(
    "outer",
    [
        batch_at(0, INNER),
        batch_at(0, INNER[:-5]),
        batch_at(0, INNER + bytes(100)),
        batch_at(0, headers=[("copy", INNER)]),
    ],
    ids=["value", "cut value", "padded value", "header"],
)
@pytest.mark.parametrize("following", [[], [5, 6]])
def test_batches_inside_a_record_do_not_contradict_a_right_length(tmp_path, outer, following):
    data = with_flipped_key(outer) + b"".join(map(batch_at, following))
    assert intact_offsets(tmp_path, data, 7, is_rolled=True) == following


@pytest.mark.parametrize("known_end", [-1, 0, 1, 4, 5])
@pytest.mark.parametrize("zeros", [0, 1_000], ids=["trimmed", "preallocated"])
def test_batches_inside_a_torn_value_do_not_contradict_its_length(tmp_path, known_end, zeros):
    outer = batch_at(0, INNER + b"rest of the value")
    data = outer[: outer.index(b" of the value")] + bytes(zeros)
    assert intact_offsets(tmp_path, data, 1 << 31, known_end=known_end) == []


def test_a_last_batch_accounts_for_the_known_end_before_those_in_its_value(tmp_path):
    data = with_flipped_key(batch_at(4, batch_at(4))) + bytes(1_000)
    assert intact_offsets(tmp_path, data, 1 << 31, known_end=5) == []
