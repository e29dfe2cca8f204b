"""A damaged length that covers later batches, in a header that is too damaged to show its end."""

import os
import struct
import zlib

import pytest

from kavka.protocol.records.batch import Record, build_batch
from kavka.storage.integrity.batch_reader import BatchReader
from tests.support.logs import PartitionDir, append
from tests.unit.storage.cleaner_support import Cleaning, put
from tests.unit.storage.recovery_support import change
from tests.unit.storage.survey_support import batch_at, intact_batches, intact_offsets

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
@pytest.mark.parametrize("length", [300, BEYOND_THE_FILE])
def test_recovery_keeps_the_later_batches_of_the_active_segment(tmp_path, length, recovery_point):
    home, log = damaged(tmp_path, length)
    log.abandon()
    log = home.open(clean=False, recovery_point=recovery_point)
    assert (log.log_end_offset, marked(log.segments.first)) == (10, [(1, 1)])


def test_a_search_in_the_active_segment_finds_the_later_batches(tmp_path):
    _, log = damaged(tmp_path, BEYOND_THE_FILE)
    log.segments.first.verify(1)
    assert marked(log.segments.first) == [(1, 1)]


def with_flipped_key(batch: bytes) -> bytes:
    return batch.replace(b"key", b"kez", 1)


def with_erased_header(batch: bytes, length: int | None = None) -> bytes:
    """Return a batch whose header keeps only its offset, and its length unless one is given."""
    return batch[:LENGTH_AT] + wrong_length(length or len(batch) - 12) + batch[61:]


INNER = batch_at(3) + batch_at(4, b"ends in zeros" + bytes(4))
HOLDERS = {
    "value": batch_at(0, INNER),
    "value that the next zeros complete": batch_at(0, INNER[:-3]),
    "padded value": batch_at(0, INNER + bytes(100)),
    "header": batch_at(0, headers=[("copy", INNER)]),
}
with_each_damage = pytest.mark.parametrize("damage", [with_flipped_key, with_erased_header])


@pytest.mark.parametrize("length", [400, 560, BEYOND_THE_FILE], ids=["inner", "last", "beyond"])
def test_batches_inside_the_damaged_value_are_still_skipped(tmp_path, length):
    data = with_erased_header(HOLDERS["value"], length) + b"".join(map(batch_at, range(5, 10)))
    assert intact_offsets(tmp_path, data, 10, is_rolled=True) == [5, 6, 7, 8, 9]


def test_garbage_that_keeps_the_message_format_is_no_usable_header(tmp_path):
    first = batch_at(0)
    garbage = first[:LENGTH_AT] + b"\x7a" * 8 + b"\x02" + b"\x11" * 40 + b"\x7a" * 4 + first[61:]
    assert intact_offsets(tmp_path, garbage + batch_at(1), 2, is_rolled=True) == [1]


def test_batches_inside_later_values_do_not_break_the_run(tmp_path):
    later = [batch_at(offset, batch_at(offset)) for offset in (5, 6, 7)]
    data = with_erased_header(batch_at(0), BEYOND_THE_FILE) + b"".join(later)
    assert intact_offsets(tmp_path, data, 8, is_rolled=True) == [5, 6, 7]


@with_each_damage
@pytest.mark.parametrize("holder", HOLDERS)
@pytest.mark.parametrize("following", [[], [5, 6]])
@pytest.mark.parametrize("zeros", [0, 1_000], ids=["trimmed", "preallocated"])
def test_batches_inside_a_record_do_not_contradict_a_right_length(
    tmp_path, damage, holder, following, zeros
):
    data = damage(HOLDERS[holder]) + b"".join(map(batch_at, following)) + bytes(zeros)
    assert intact_offsets(tmp_path, data, 1 << 31, known_end=5) == following


@pytest.mark.parametrize("following", [[], [5, 6]])
def test_one_flipped_bit_of_a_length_exposes_no_batch_in_a_header(tmp_path, following):
    data = bytearray(HOLDERS["header"] + b"".join(map(batch_at, following)))
    data[LENGTH_AT] ^= 16
    assert intact_offsets(tmp_path, data, 1 << 31) == following


@pytest.mark.parametrize(("damage", "known_end"), [(with_flipped_key, -1), (with_erased_header, 9)])
def test_a_file_that_was_cut_right_after_an_inner_batch_does_not_expose_it(
    tmp_path, damage, known_end
):
    data = damage(batch_at(0, INNER + b"rest of the value"))
    cut = data[: data.index(b"rest of the value")]
    assert intact_offsets(tmp_path, cut, 1 << 31, known_end=known_end) == []


@with_each_damage
def test_a_file_that_was_cut_later_in_the_value_does_not_either(tmp_path, damage):
    data = damage(batch_at(0, INNER + b"rest of the value"))
    assert intact_offsets(tmp_path, data[: data.index(b" of the value")], 1 << 31) == []


@pytest.mark.parametrize("fault", ["flipped length", "cut"])
def test_an_old_message_with_an_intact_header_does_not_expose_its_value(tmp_path, fault):
    rest = b"rest" if fault == "cut" else b""
    body = struct.pack(">bbqii", 1, 0, 1, -1, len(INNER + rest)) + INNER + rest
    data = bytearray(struct.pack(">qiI", 0, len(body) + 4, zlib.crc32(body)) + body)
    if fault == "cut":
        del data[-len(rest) :]
    else:
        data[LENGTH_AT] ^= 16
    assert intact_offsets(tmp_path, data, 1 << 31) == []


@pytest.fixture
def summed(monkeypatch) -> list[int]:
    """Return the sizes of the ranges whose CRC a survey computes from now on."""
    sizes, extend = [], BatchReader.extend_crc

    def counted(reader, batch, crc, position, end):
        sizes.append(end - position)
        return extend(reader, batch, crc, position, end)

    monkeypatch.setattr(BatchReader, "extend_crc", counted)
    return sizes


@pytest.mark.parametrize("length", [BEYOND_THE_FILE, 500_000])
def test_the_later_bytes_are_summed_a_few_times_each(tmp_path, summed, length):
    # From its byte 21 on, a header with this timestamp looks like an old message of 128 KB.
    timestamp = 1 << 33
    records = [Record(offset, timestamp, None, b"v" * 500) for offset in range(2)]
    batches = [bytes(build_batch(records, base_offset=0))] * 500
    batches = [(2 * index).to_bytes(8, "big") + each[8:] for index, each in enumerate(batches)]
    data = with_erased_header(batches[0], length) + b"".join(batches[1:])
    assert intact_offsets(tmp_path, data, 1 << 31) == [*range(2, 1_000, 2)]
    assert sum(summed) < 5 * len(data)


def test_the_length_in_a_header_of_garbage_is_not_summed(tmp_path, summed):
    data = bytearray(b"".join(map(batch_at, range(100))))
    data[:61] = b"\xaa" * LENGTH_AT + (len(data) - 100).to_bytes(4, "big") + b"\xaa" * 49
    assert intact_offsets(tmp_path, data, 100, is_rolled=True) == [*range(1, 100)]
    assert max(summed) < len(batch_at(0))


@pytest.mark.parametrize("following", [[], [5, 6]])
@pytest.mark.parametrize("flipped", [0, 16, 30], ids=["offset", "magic", "timestamp"])
def test_a_right_length_hides_inner_batches_whatever_else_is_flipped(tmp_path, flipped, following):
    data = bytearray(batch_at(0, batch_at(1) + INNER) + b"".join(map(batch_at, following)))
    data[flipped] ^= 0x80
    assert intact_offsets(tmp_path, data, 7, is_rolled=True) == following


def test_an_inner_batch_with_the_next_offset_is_not_exposed_by_a_cut(tmp_path):
    data = batch_at(0, batch_at(1) + b"rest of the value")
    assert intact_offsets(tmp_path, data[:-5], 2, is_rolled=True) == []


@pytest.mark.parametrize("length", [200, BEYOND_THE_FILE])
def test_the_next_offset_starts_a_run_after_a_wrong_length_and_a_wrong_key(tmp_path, length):
    data = bytearray(with_flipped_key(b"".join(map(batch_at, range(6)))))
    data[LENGTH_AT : LENGTH_AT + 4] = length.to_bytes(4, "big")
    assert intact_offsets(tmp_path, data, 6, is_rolled=True) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("flipped", [0, 16, 57], ids=["offset", "magic", "record count"])
def test_the_last_batch_before_preallocated_space_hides_its_inner_batches(tmp_path, flipped):
    data = bytearray(batch_at(0, batch_at(1) + INNER) + bytes(10_000))
    data[flipped] ^= 0x80
    assert intact_offsets(tmp_path, data, 1 << 31) == []


@pytest.mark.parametrize("zeros", [11, 12, 13])
def test_a_few_preallocated_zeros_are_no_length(tmp_path, zeros):
    home = PartitionDir(str(tmp_path / "orders-0"))
    log = home.open()
    append(log, "v")
    log.abandon()
    os.truncate(log.segments.first.path, log.size + zeros)
    loaded = home.open(clean=False)
    assert (loaded.log_end_offset, loaded.lost_tail) == (1, None)
    assert not [*tmp_path.glob("*/truncated-*")]


def test_a_log_loads_although_a_wrong_length_precedes_its_savepoint(tmp_path):
    home = PartitionDir(str(tmp_path / "orders-0"))
    log = home.open()
    for _ in range(3):
        append(log, "v")
    size, path = log.size // 3, log.segments.first.path
    log.close()
    os.truncate(path, 3 * size + 500)
    change(path, LENGTH_AT, (size - 12 + 4).to_bytes(4, "big"))
    log = home.open(clean=False, recovery_point=3)
    assert (log.log_end_offset, marked(log.segments.first)) == (3, [(0, 0)])


@pytest.mark.parametrize("excess", [4, 20_000], ids=["into the next batch", "past index entries"])
def test_a_walk_through_the_headers_returns_to_the_end_of_the_damage(tmp_path, excess):
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    for _ in range(50):
        append(log, "v" * 1_000)
    segment, size = log.segments.first, log.size // 50
    change(segment.path, size + LENGTH_AT, (size - 12 + excess).to_bytes(4, "big"))
    assert [each.base_offset for each in segment.batches(skip_damage=True)] == [*range(50)]
    assert marked(segment) == [(1, 1)]


@pytest.mark.parametrize("zeros", [0, 10_000], ids=["trimmed", "preallocated"])
@pytest.mark.parametrize("flipped", [0, 16], ids=["offset", "magic"])
def test_a_last_batch_that_ends_in_zeros_hides_its_inner_batches(tmp_path, flipped, zeros):
    data = bytearray(batch_at(0, INNER + bytes(600)) + bytes(zeros))
    data[flipped] ^= 0x80
    assert intact_offsets(tmp_path, data, 1 << 31) == []


@pytest.mark.parametrize("zeros", [0, 10_000], ids=["trimmed", "preallocated"])
def test_a_wrong_length_in_an_invalid_header_hides_no_batch(tmp_path, zeros):
    data = bytearray(b"".join(map(batch_at, range(5))) + bytes(zeros))
    data[16] ^= 0x80
    data[LENGTH_AT + 2] ^= 2  # it now ends shortly after the last batch
    assert intact_offsets(tmp_path, data, 1 << 31) == [1, 2, 3, 4]


def test_garbage_whose_length_leads_to_a_later_batch_hides_none(tmp_path):
    size = len(batch_at(0))
    data = bytearray(b"".join(map(batch_at, range(5))))
    data[LENGTH_AT:size] = (4 * size - 12).to_bytes(4, "big").ljust(size - LENGTH_AT, b"\x7a")
    assert intact_offsets(tmp_path, data, 5, is_rolled=True) == [1, 2, 3, 4]


def log_with_stale_header(tmp_path, count: int) -> tuple[PartitionDir, str, int]:
    """Return a crashed log whose first header spans 12 batches, its file and a batch's size."""
    before, home = (PartitionDir(str(tmp_path / name)) for name in ("before-0", "orders-0"))
    earlier, log = before.open(), home.open()
    append(earlier, "a longer value" * 500)
    for _ in range(count):
        append(log, "v" * 500)
    path, size = log.segments.first.path, log.segments.first.size // count
    log.abandon()
    os.truncate(path, 1 << 16)
    change(path, 0, earlier.segments.first.pread(512, 0))
    return home, path, size


@pytest.mark.parametrize("recovery_point", [2, 6])
def test_a_stale_header_that_reaches_into_preallocated_space_hides_no_batch(
    tmp_path, recovery_point
):
    home, _, _ = log_with_stale_header(tmp_path, 6)
    log = home.open(clean=False, recovery_point=recovery_point)
    assert (log.log_end_offset, marked(log.segments.first)) == (6, [(0, 0)])


@pytest.mark.parametrize("recovery_point", [2, 6])
@pytest.mark.parametrize("count", [7, 20], ids=["torn batch", "intact batches after a hole"])
@pytest.mark.parametrize("written", [0, 100])
def test_a_stale_header_hides_no_batch_before_a_torn_tail(tmp_path, written, count, recovery_point):
    home, path, size = log_with_stale_header(tmp_path, count)
    change(path, 6 * size + written, bytes(9 * size))
    log = home.open(clean=False, recovery_point=recovery_point)
    assert (log.log_end_offset, marked(log.segments.first)) == (6, [(0, 0)])


@pytest.mark.parametrize(
    "facts",
    [{"known_end": 1}, {"known_end": 2, "may_be_compacted": True}],
    ids=["no offset follows", "compaction explains the gap"],
)
def test_an_inner_batch_with_the_next_offset_needs_evidence_that_this_offset_exists(
    tmp_path, facts
):
    data = with_flipped_key(batch_at(0, batch_at(1))) + bytes(1_000)
    assert intact_offsets(tmp_path, data, 1 << 31, **facts) == []


def test_an_inner_batch_does_not_fill_the_gap_that_the_cleaner_has_just_left(tmp_path):
    home = PartitionDir(str(tmp_path / "orders-0"), segment_bytes=1000, cleanup_policy=("compact",))
    cleaning = Cleaning(home)
    log = cleaning.log
    inner = build_batch([Record(1, 1, b"key", b"inner")], base_offset=1, leader_epoch=0)
    put(log, (b"outer", bytes(inner)))
    for value in (b"old" * 200, b"new" * 300):
        put(log, (b"replaced", value))
        log.roll()
    assert cleaning.clean()
    segment = log.segments.first
    change(segment.path, segment.pread(segment.size, 0).index(b"outer"), b"O")
    segment.verify(0)
    assert marked(segment) == [(0, 1)]


def test_inner_batches_do_not_replace_intact_ones_beyond_the_known_end(tmp_path):
    inner = b"".join(map(batch_at, range(1, 6)))
    data = bytearray(batch_at(0, inner + bytes(100)))
    data += bytes(200)  # in place of offsets 1 and 2
    data += b"".join(map(batch_at, range(3, 8)))
    data = with_flipped_key(bytes(data))
    assert intact_offsets(tmp_path, data, 1 << 31, known_end=2) == [*range(3, 8)]


def test_the_rest_of_a_value_does_not_count_as_a_torn_tail(tmp_path):
    data = batch_at(0, batch_at(1) + b"the rest of a long value")[:-5]
    assert intact_offsets(tmp_path, data, 1 << 31, known_end=2) == []


def with_stale_header(offsets: range, size: int) -> bytes:
    """Return batches, of which the first has a wrong CRC and claims to have ``size`` bytes."""
    data = bytearray(with_flipped_key(b"".join(map(batch_at, offsets))))
    data[LENGTH_AT : LENGTH_AT + 4] = (size - 12).to_bytes(4, "big")
    return bytes(data)


def test_a_stale_length_that_ends_between_two_batches_hides_none(tmp_path):
    data = with_stale_header(range(6), 3 * len(batch_at(0)))
    assert intact_offsets(tmp_path, data, 1 << 31, known_end=6) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("rest", [b"", bytes(3_000)], ids=["cut", "preallocated"])
def test_a_torn_tail_may_begin_inside_an_offset(tmp_path, rest):
    data = with_stale_header(range(300), 300 * len(batch_at(0)) + 500) + batch_at(300)[:7] + rest
    assert intact_offsets(tmp_path, data, 1 << 31, known_end=300) == [*range(1, 300)]


def test_a_stale_header_hides_no_batch_if_the_torn_tail_had_known_offsets(tmp_path):
    data = with_stale_header(range(3), 2_000) + batch_at(3)[:30] + bytes(3_000)
    assert intact_offsets(tmp_path, data, 1 << 31, known_end=5) == [1, 2]


def first_intact_position(tmp_path, data: bytes) -> int | None:
    """Return where a survey first finds an intact batch, in a log that has two known offsets."""
    found = intact_batches(tmp_path, data, 1 << 31, known_end=2)
    return found[0].position if found else None


def test_a_batch_inside_the_torn_tail_does_not_replace_the_real_one(tmp_path):
    torn = batch_at(2, batch_at(1) + batch_at(2) + bytes(40) + b"the rest of the value")[:-10]
    data = with_stale_header(range(2), 2_000) + torn
    assert first_intact_position(tmp_path, data) == len(batch_at(0))


def test_a_stale_length_that_ends_inside_a_batch_does_not_expose_its_value(tmp_path):
    data = with_stale_header(range(1), 100) + batch_at(1, batch_at(1) + b"the rest of the value")
    assert first_intact_position(tmp_path, data) == len(batch_at(0))


def test_an_unwritten_offset_in_the_torn_tail_does_not_contradict_the_run(tmp_path):
    data = with_stale_header(range(2), 200) + bytes(300) + batch_at(0) + batch_at(4)
    assert first_intact_position(tmp_path, data) == len(batch_at(0))


def test_a_raised_offset_does_not_let_an_inner_batch_replace_the_next_ones(tmp_path):
    holder = with_flipped_key(batch_at(4, batch_at(5) + bytes(40)))  # its offset was 0
    data = holder + b"".join(map(batch_at, range(1, 4)))
    assert intact_offsets(tmp_path, data, 1 << 31, known_end=8) == [1, 2, 3]


@pytest.mark.parametrize("spanned", [3, 6], ids=["between two batches", "end of the file"])
def test_a_stale_length_that_ends_with_a_batch_hides_none_in_a_rolled_segment(tmp_path, spanned):
    data = with_stale_header(range(6), spanned * len(batch_at(0)))
    assert intact_offsets(tmp_path, data, 6, is_rolled=True) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_stale_header_hides_no_batch_before_later_damage(tmp_path, is_compacted):
    data = with_stale_header(range(3), BEYOND_THE_FILE) + with_flipped_key(batch_at(3))
    facts = {"is_rolled": True, "may_be_compacted": is_compacted}
    assert intact_offsets(tmp_path, data + batch_at(4), 5, **facts) == [1, 2, 4]


def test_a_stale_header_hides_no_batch_of_a_segment_that_ends_in_a_gap(tmp_path):
    data = with_stale_header(range(4), BEYOND_THE_FILE)
    assert intact_offsets(tmp_path, data, 9, is_rolled=True, may_be_compacted=True) == [1, 2, 3]


@pytest.mark.parametrize("following", [[], [5, 6]])
def test_an_inner_batch_does_not_fill_a_gap_after_a_right_length(tmp_path, following):
    data = with_flipped_key(batch_at(0, batch_at(1))) + b"".join(map(batch_at, following))
    assert intact_offsets(tmp_path, data, 9, is_rolled=True, may_be_compacted=True) == following
