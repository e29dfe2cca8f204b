"""Zeroed sectors that end inside a batch's offset, which its CRC does not cover."""

import pytest

from kavka.protocol.records.batch import Record, build_batch
from kavka.storage.encryption.keys import NO_KEYS
from kavka.storage.fs import FileSystem
from kavka.storage.integrity.batch_reader import BatchReader
from kavka.storage.integrity.survey import Damage
from kavka.storage.integrity.verdict import Evidence
from kavka.storage.salvage.damaged_log import DamagedLog
from tests.support.logs import PartitionDir, append
from tests.unit.storage.recovery_support import change
from tests.unit.storage.survey_support import batch_at, intact_offsets


def damaged(tmp_path, zeroed: int, following: int, rolled=False) -> tuple[PartitionDir, int]:
    """Zero a log up to the first ``zeroed`` bytes of a batch, and return that batch's offset."""
    home = PartitionDir(str(tmp_path / "orders-0"))
    log = home.open()
    while log.log_end_offset < 256 or (log.size + zeroed) % 512:
        append(log, "v")
    offset, end = log.log_end_offset, log.size + zeroed
    for _ in range(1 + following):
        append(log, "v")
    if rolled:
        log.roll()
        append(log, "v")
    log.abandon()
    change(log.segments.first.path, 0, bytes(end))
    return home, offset


@pytest.mark.parametrize("following", [0, 3])
def test_unflushed_sectors_are_a_tear(tmp_path, following):
    home, _ = damaged(tmp_path, 9, following)
    log = home.open(clean=False)
    assert (log.log_end_offset, log.is_damaged) == (0, False)


@pytest.mark.parametrize(("zeroed", "is_intact"), [(6, True), (7, False), (9, False)])
def test_a_flushed_batch_is_not_served_at_a_wrong_offset(tmp_path, zeroed, is_intact):
    home, offset = damaged(tmp_path, zeroed, 3)
    (found,) = home.open(clean=False, recovery_point=offset + 4).segments.first.damage
    assert (found.base_offset, found.last_offset) == (0, offset - is_intact)


@pytest.mark.parametrize("clean", [False, True])
@pytest.mark.parametrize(("zeroed", "is_intact"), [(6, True), (7, False), (9, False)])
def test_the_last_batch_of_a_segment_does_not_hide_lost_offsets(tmp_path, zeroed, is_intact, clean):
    home, offset = damaged(tmp_path, zeroed, 0, rolled=True)
    segment = home.open(clean=clean, recovery_point=offset + 2).segments.first
    segment.verify(0)
    (found,) = segment.damage
    assert (found.base_offset, found.last_offset) == (0, offset - is_intact)


@pytest.mark.parametrize(("zeroed", "is_intact"), [(4, True), (6, True), (7, False), (9, False)])
def test_the_last_batch_of_a_log_does_not_take_an_earlier_offset(tmp_path, zeroed, is_intact):
    home, offset = damaged(tmp_path, zeroed, 0)
    log = home.open(clean=False, recovery_point=offset + 1)
    served = [each.base_offset for each in log.segments.last.batches(skip_damage=True)]
    assert served == [offset] * is_intact
    assert (log.log_end_offset if is_intact else log.lost_tail.end_offset) == offset + 1


@pytest.mark.parametrize("has_index", [True, False])
def test_a_confirmed_last_batch_survives_the_next_start(tmp_path, has_index):
    home, offset = damaged(tmp_path, 6, 0)
    home.open(clean=False, recovery_point=offset + 1).close()
    if not has_index:
        next(tmp_path.glob("*/*.index")).unlink()
    log = home.open(recovery_point=offset + 1)
    assert (log.log_end_offset, log.segments.last.damage[0].last_offset) == (offset + 1, offset - 1)


def test_the_header_before_a_lost_sector_confirms_the_last_batch(tmp_path):
    home = PartitionDir(str(tmp_path / "orders-0"))
    log = home.open()
    append(log, "v" * 1_000)
    append(log, "v" * (1_000 + (-5 - 2 * log.size) % 512))
    sector = log.size + 5 - 512
    append(log, "intact")
    log.abandon()
    change(log.segments.first.path, sector, bytes(512))
    assert home.open(clean=False, recovery_point=2).log_end_offset == 3


def test_salvage_keeps_a_last_batch_that_the_recovery_point_confirms(tmp_path):
    _, offset = damaged(tmp_path, 6, 0)
    stored = DamagedLog(FileSystem(), str(tmp_path / "orders-0"), NO_KEYS, Evidence(offset + 1))
    (loss,) = stored.find_losses()
    assert loss.damage.last_offset == offset - 1


@pytest.mark.parametrize("following", [0, 3])
@pytest.mark.parametrize(
    ("before", "to_sector_end", "zeroed"),
    [(4, range(12, 512), 8), (300, range(12, 512), 7), (1, range(1, 6), 8)],
    ids=["offset 0", "a lower offset", "past a sector's end"],
)
def test_zeros_that_end_inside_a_sector_move_no_batch(
    tmp_path, before, to_sector_end, zeroed, following
):
    home = PartitionDir(str(tmp_path / "orders-0"))
    log = home.open()
    while log.log_end_offset < before or -log.size % 512 not in to_sector_end:
        append(log, "v")
    offset, end = log.log_end_offset, log.size + zeroed
    for _ in range(1 + following):
        append(log, "v")
    log.roll()
    append(log, "v")
    log.abandon()
    change(log.segments.first.path, 0, bytes(end))
    segment = home.open(clean=False, recovery_point=offset + 2 + following).segments.first
    segment.verify(0)
    (found,) = segment.damage
    assert (found.base_offset, found.last_offset) == (0, offset)


@pytest.mark.parametrize(
    ("count", "zeroed"), [(400, [(17, 18), (20, 21)]), (20, [(17, 18)])], ids=["between", "last"]
)
def test_an_intact_batch_after_zeros_is_kept(tmp_path, count, zeroed):
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    for _ in range(count):
        append(log, "v")
    segment, size = log.segments.first, log.size // count
    if len(zeroed) > 1:
        log.roll()
    for first, last in zeroed:
        change(segment.path, first * size, bytes((last + 1 - first) * size))
    found = [each for each in segment.survey(0, 0) if isinstance(each, Damage)]
    assert [(each.base_offset, each.last_offset) for each in found] == zeroed


@pytest.mark.parametrize("following", [0, 5])
@pytest.mark.parametrize("next_zeroed", [8, 40], ids=["next offset", "next header"])
def test_further_damage_does_not_confirm_a_partly_zeroed_offset(tmp_path, next_zeroed, following):
    log = PartitionDir(str(tmp_path / "orders-0")).open()
    for _ in range(302 + following):
        append(log, "v")
    segment, size = log.segments.first, log.size // log.log_end_offset
    log.roll()
    change(segment.path, 0, bytes(300 * size + 7))  # offset 300 now reads as 44
    change(segment.path, 301 * size, bytes(next_zeroed))
    (found, *intact) = segment.survey(0, 0)
    assert (found.base_offset, found.last_offset) == (0, 301)
    assert [each.base_offset for each in intact] == [*range(302, 302 + following)]


def surveyed(tmp_path, data, limit, **facts):
    """Return the offsets of a rolled segment's intact batches."""
    return intact_offsets(tmp_path, data, limit, is_rolled=True, **facts)


@pytest.mark.parametrize("offsets", [[3], [3, 260]])
def test_a_value_that_ends_in_zeros_casts_no_doubt_on_the_batch_before_a_gap(tmp_path, offsets):
    flipped = batch_at(1, b"name" + bytes(28)).replace(b"name", b"nome")
    data = b"".join([batch_at(0), flipped, *map(batch_at, offsets)])
    assert surveyed(tmp_path, data, 404) == [0, *offsets]


def test_a_lost_header_and_such_a_value_cast_none_in_a_compacted_segment(tmp_path):
    data = bytes(512) + batch_at(0, b"v" * 1_000 + bytes(28))[512:] + batch_at(1)
    assert surveyed(tmp_path, data, 404, may_be_compacted=True) == [1]


def test_a_flipped_offset_delta_and_such_a_value_cast_none(tmp_path):
    flipped = bytearray(batch_at(1, bytes(28)))
    flipped[26] ^= 8
    assert surveyed(tmp_path, batch_at(0) + flipped + batch_at(2), 404) == [0, 2]


def test_the_next_batch_overrules_an_intact_header_after_a_sector_of_zeros(tmp_path):
    data = batch_at(1, b"v" * 1_000)[:-900] + bytes(907) + batch_at(300)[7:] + batch_at(301)
    assert surveyed(tmp_path, data, 302, may_be_compacted=True) == [301]


def test_a_damaged_header_does_not_vouch_for_an_offset_within_its_own(tmp_path):
    records = [Record(offset, 1, None, b"v") for offset in range(300)]
    first = bytes(build_batch(records, base_offset=0))
    assert surveyed(tmp_path, first[:-20] + bytes(27) + batch_at(300)[7:], 301) == []


def test_a_zeroed_record_count_does_not_vouch_for_a_zeroed_offset(tmp_path):
    up_to_count = batch_at(0)[:57].ljust(len(batch_at(0)), b"\0")
    data = up_to_count + bytes(8) + batch_at(1)[8:] + batch_at(2)
    assert surveyed(tmp_path, data, 3) == [2]


def test_a_compacted_batchs_record_count_does_not_vouch_for_an_offset(tmp_path):
    records = [Record(offset, 1, b"key", b"v") for offset in (*range(43), 299)]
    first = bytes(build_batch(records, base_offset=0))
    data = first[:-20] + bytes(27) + batch_at(300)[7:] + batch_at(301)  # 300 now reads as 44
    assert surveyed(tmp_path, data, 302, may_be_compacted=True) == [301]


@pytest.mark.parametrize(("zeroed", "intact"), [(6, [300, 305]), (7, [305])])
def test_a_gap_does_not_confirm_an_offset_in_a_lost_sector(tmp_path, zeroed, intact):
    data = bytes(512) + batch_at(300)[zeroed:] + batch_at(305)
    assert surveyed(tmp_path, data, 306) == intact


def test_batches_inside_a_damaged_value_are_verified_a_few_times_each(tmp_path, monkeypatch):
    inner = b"".join(bytes(12) + batch_at(offset) for offset in range(200, 100, -1))
    data = bytes(61) + batch_at(0, inner)[61:] + batch_at(1_000_000)
    calls, flaw = [], BatchReader.flaw
    monkeypatch.setattr(BatchReader, "flaw", lambda *each: calls.append(1) or flaw(*each))
    assert surveyed(tmp_path, data, 1_000_001)[-1] == 1_000_000
    assert len(calls) < 1_000
