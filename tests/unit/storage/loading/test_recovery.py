"""Log loading and log recovery: after a clean shutdown, a crash or an interrupted operation."""

import logging
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from kavka.storage.fs import FileSystem
from kavka.storage.log.truncation import truncate
from tests.support.logs import (
    FaultyFileSystem,
    PartitionDir,
    append,
    batch,
    max_timestamp_offset,
    read_values,
)
from tests.unit.storage.recovery_support import CountingFileSystem, change, fill

Make = Callable[..., PartitionDir]


@pytest.fixture
def new_partition_dir(tmp_path: Path) -> Make:
    def make(fs: FileSystem | None = None, **settings: object) -> PartitionDir:
        return PartitionDir(str(tmp_path / "orders-0"), fs, **settings)

    return make


# -- clean ----------------------------------------------------------------------------------


def test_a_clean_start_reads_only_the_tail(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir(segment_bytes=1 << 20)
    values = fill(log := partition_dir.open(), 4_000, 1_000)
    log.close()
    fs = CountingFileSystem()
    again = new_partition_dir(fs, segment_bytes=1 << 20)
    log = again.open(recovery_point=4_000)
    assert (log.log_end_offset, log.size) == (4_000, sum(s.size for s in log.segments))
    assert fs.read[".log"] < 8_000 * len(log.segments)
    assert sum(fs.read.values()) < 60_000
    assert read_values(log) == values


def test_files_are_trimmed_at_a_clean_shutdown(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    fill(log, 50)
    path = partition_dir.path("00000000000000000000.log")
    assert Path(path).stat().st_size > log.size
    log.close()
    assert Path(path).stat().st_size == log.size


def test_files_evicted_from_the_open_file_cache_are_trimmed_too(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    fill(log, 50)
    log.segments.last.close_file()
    log.close()
    assert Path(partition_dir.path("00000000000000000000.log")).stat().st_size == log.size
    assert partition_dir.load().recovery.segments == 0


def test_the_topic_id_is_kept(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.load(topic_id=bytes(range(16))).log
    append(log, "a")
    log.close()
    text = Path(partition_dir.path("partition.metadata")).read_text()
    assert text == "version: 0\ntopic_id: AAECAwQFBgcICQoLDA0ODw\n"
    assert partition_dir.open().topic_id == bytes(range(16))
    Path(partition_dir.path("partition.metadata")).write_text("topic_id: ?")
    assert partition_dir.load(topic_id=bytes([7] * 16)).log.topic_id == bytes([7] * 16)
    assert partition_dir.open().topic_id == bytes([7] * 16)


def test_a_start_offset_past_the_end_restarts_the_log_after_a_power_loss(
    new_partition_dir: Make,
) -> None:
    partition_dir = new_partition_dir()
    fill(log := partition_dir.open(), 3)
    log.close()
    log = partition_dir.open(clean=False, log_start_offset=10)
    assert (log.log_start_offset, log.log_end_offset) == (10, 10)
    assert append(log, "a").first_offset == 10
    assert partition_dir.files(".log") == ["00000000000000000010.log"]


def test_the_start_offset_comes_from_the_checkpoint(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    values = fill(log := partition_dir.open(), 5)
    log.close()
    log = partition_dir.open(log_start_offset=2)
    assert log.log_start_offset == 2
    assert read_values(log) == {offset: values[offset] for offset in (2, 3, 4)}


# -- after a crash --------------------------------------------------------------------------


def test_preallocated_space_is_trimmed_silently(
    new_partition_dir: Make, caplog: pytest.LogCaptureFixture
) -> None:
    partition_dir = new_partition_dir()
    values = fill(log := partition_dir.open(), 50)
    log.abandon()
    loaded = partition_dir.load(clean=False)
    assert loaded.recovery.cut_bytes == 0
    assert not caplog.records
    assert read_values(loaded.log) == values
    assert Path(partition_dir.path("00000000000000000000.log")).stat().st_size == loaded.log.size


def test_a_torn_batch_is_truncated_and_logged_once(
    new_partition_dir: Make, caplog: pytest.LogCaptureFixture
) -> None:
    partition_dir = new_partition_dir()
    values = fill(log := partition_dir.open(), 5)
    whole = log.size
    fill(log, 1)
    log.abandon()
    path = partition_dir.path("00000000000000000000.log")
    os.truncate(path, whole + 70)
    with caplog.at_level(logging.INFO, "kavka"):
        loaded = partition_dir.load(clean=False)
    assert [record.getMessage() for record in caplog.records] == [
        f"Log recovery truncated a corrupt segment: a batch of {loaded.log.size // 5} bytes "
        "is incomplete; a crash interrupted the last write "
        f"partition=orders-0 file={path} position={whole} offset=5 bytes=70 "
        "later_segments_set_aside=0"
    ]
    assert read_values(loaded.log) == values
    assert append(loaded.log, "next").first_offset == 5


def test_damage_in_the_middle_ends_the_log_there(
    new_partition_dir: Make, caplog: pytest.LogCaptureFixture
) -> None:
    partition_dir = new_partition_dir(segment_bytes=1_000)
    values = fill(log := partition_dir.open(), 30)
    log.abandon()
    second = log.segments[1]
    change(second.path, 2 * (second.size // 5) + 100, b"!")
    loaded = partition_dir.load(clean=False)
    kept = second.base_offset + 2
    assert read_values(loaded.log) == {offset: values[offset] for offset in range(kept)}
    assert loaded.log.log_end_offset == kept
    assert len(partition_dir.files(".log")) == 2
    (message,) = [record.getMessage() for record in caplog.records]
    assert "the checksum of a batch does not match" in message
    assert f"later_segments_set_aside={len(log.segments) - 2}" in message
    # A batch may end with a zero byte, which looks like preallocated space.
    assert loaded.recovery.cut_bytes == pytest.approx(log.size - loaded.log.size, abs=5)
    assert append(loaded.log, "next").first_offset == kept
    assert read_values(partition_dir.load(clean=False).log)[kept] == "next"


def test_only_data_past_the_recovery_point_is_read(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir(segment_bytes=1 << 20)
    values = fill(log := partition_dir.open(), 150, 20_000)
    log.savepoints.request()
    log.flush()
    values |= fill(log, 5, 20_000)
    point = log.recovery_point
    assert point == 150
    log.abandon()
    fs = CountingFileSystem()
    again = new_partition_dir(fs, segment_bytes=1 << 20)
    loaded = again.load(clean=False, recovery_point=point)
    assert loaded.recovery.segments == 1
    assert 100_000 < loaded.recovery.bytes < 110_000
    assert fs.read[".log"] < 250_000
    assert read_values(loaded.log) == values


def test_corruption_below_the_recovery_point_truncates_nothing(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    fill(log := partition_dir.open(), 10)
    log.flush()
    fill(log, 2)
    log.abandon()
    change(log.segments.last.path, 200, b"!")
    assert partition_dir.load(clean=False, recovery_point=10).log.log_end_offset == 12
    assert partition_dir.load(clean=False, recovery_point=0).log.log_end_offset == 12  # it is known
    Path(partition_dir.path("damaged-offsets")).unlink()
    assert partition_dir.load(clean=False, recovery_point=0).log.log_end_offset == 1


def test_recovered_data_is_flushed(new_partition_dir: Make) -> None:
    fs = FaultyFileSystem()
    partition_dir = new_partition_dir(fs)
    fill(log := partition_dir.open(), 3)
    log.abandon()
    fs.broken = {"fdatasync"}
    with pytest.raises(OSError, match="Input/output"):
        partition_dir.load(clean=False)
    fs.broken = set()
    assert partition_dir.load(clean=False).log.recovery_point == 3


def test_decreasing_offsets_end_the_log(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    fill(log := partition_dir.open(), 3)
    log.close()
    _, again = batch("again", base_offset=1)
    with open(partition_dir.path("00000000000000000000.log"), "ab") as file:
        file.write(again)
    assert partition_dir.load(clean=False).log.log_end_offset == 3


def test_trailing_garbage_in_a_cleanly_closed_log_is_truncated(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    values = fill(log := partition_dir.open(), 3)
    log.close()
    with open(partition_dir.path("00000000000000000000.log"), "ab") as file:
        file.write(b"garbage " * 20)
    log = partition_dir.open()
    assert read_values(log) == values
    assert append(log, "next").first_offset == 3


# -- indexes --------------------------------------------------------------------------------


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("suffix", [".index", ".timeindex"])
@pytest.mark.parametrize("damage", ["missing", "torn", "zeros"])
def test_damaged_indexes_are_rebuilt(
    new_partition_dir: Make, clean: bool, suffix: str, damage: str
) -> None:
    partition_dir = new_partition_dir(segment_bytes=20_000, index_interval_bytes=500)
    values = fill(log := partition_dir.open(), 500)
    log.close()
    before = {
        name: Path(partition_dir.path(name)).read_bytes() for name in partition_dir.files(suffix)
    }
    for name, data in before.items():
        path = Path(partition_dir.path(name))
        if damage == "missing":
            path.unlink()
        else:
            path.write_bytes(data[:-3] if damage == "torn" else bytes(len(data)))
    log = partition_dir.open(clean=clean, recovery_point=500)
    assert read_values(log) == values
    assert max_timestamp_offset(log) == (1_000, 0, 0)
    log.close()
    assert {name: Path(partition_dir.path(name)).read_bytes() for name in before} == before


def test_an_index_with_a_wrong_entry_is_rebuilt_on_use(
    new_partition_dir: Make, caplog: pytest.LogCaptureFixture
) -> None:
    partition_dir = new_partition_dir(index_interval_bytes=500)
    values = fill(log := partition_dir.open(), 500)
    log.close()
    path = Path(partition_dir.path("00000000000000000000.index"))
    right = path.read_bytes()
    entries = [right[at : at + 8] for at in range(0, len(right), 8)]
    path.write_bytes(
        b"".join(e[:4] + (int.from_bytes(e[4:], "big") + 7).to_bytes(4, "big") for e in entries)
    )
    log = partition_dir.open()
    assert log.log_end_offset == 500
    assert "invalid index entry" in caplog.text
    assert {offset: read_values(log, offset)[offset] for offset in (0, 1, 250, 499)} == {
        offset: values[offset] for offset in (0, 1, 250, 499)
    }
    log.close()
    assert path.read_bytes() == right


def test_indexes_without_a_log_are_removed(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    fill(log := partition_dir.open(), 3)
    log.close()
    for suffix in (".index", ".timeindex", ".txnindex"):
        Path(partition_dir.path(f"00000000000000000007{suffix}")).write_bytes(b"")
    partition_dir.open()
    assert (
        not partition_dir.files("07.index")
        + partition_dir.files("07.timeindex")
        + partition_dir.files("07.txnindex")
    )


# -- epochs ---------------------------------------------------------------------------------


@pytest.mark.parametrize("clean", [True, False])
def test_leader_epochs_survive_a_restart(new_partition_dir: Make, clean: bool) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    for epoch in (0, 0, 3, 5):
        append(log, "x", epoch=epoch)
    log.close()
    if not clean:
        Path(partition_dir.path("leader-epoch-checkpoint")).unlink()
    log = partition_dir.open(clean=clean)
    assert log.leader_epochs.entries() == [(0, 0), (3, 2), (5, 3)]


def test_leader_epochs_from_before_a_truncation_do_not_hide_later_ones(
    new_partition_dir: Make,
) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    append(log, "a", epoch=0)
    append(log, "b", epoch=1)
    append(log, "c", epoch=1)
    log.flush()
    truncate(log, 1)
    append(log, "B", epoch=1)
    truncate(log, 0)
    append(log, "A", epoch=1)
    log.abandon()
    log = partition_dir.open(clean=False)
    assert log.leader_epochs.entries() == [(1, 0)]


def test_corrupt_leader_epochs_are_rebuilt_from_the_records(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    log = partition_dir.open()
    for epoch in (0, 0, 3, 5):
        append(log, "x", epoch=epoch)
    log.close()
    Path(partition_dir.path("leader-epoch-checkpoint")).write_text("0\n2\n1 1\n")
    assert partition_dir.open().leader_epochs.entries() == [(0, 0), (3, 2), (5, 3)]


# -- interrupted work -----------------------------------------------------------------------


def test_deleted_files_are_removed(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    fill(log := partition_dir.open(), 3)
    log.close()
    Path(partition_dir.path("00000000000000000000.log.deleted")).write_bytes(b"x")
    Path(partition_dir.path("00000000000000000000.index.deleted")).write_bytes(b"x")
    assert partition_dir.open().log_end_offset == 3
    assert not partition_dir.files(".deleted")


def three_segments(partition_dir: PartitionDir) -> dict[int, str]:
    """Write segments with the offsets 0-9, 10-19 and 20-29."""
    log = partition_dir.open()
    values = {}
    for _ in range(3):
        values |= fill(log, 10)
        log.roll()
    log.close()
    return values


def as_swap(partition_dir: PartitionDir, values: dict[int, str], base: int, suffix: str) -> None:
    """Write ``values`` as compaction's replacement for the segment at ``base``."""
    data = b"".join(batch(value, base_offset=offset)[1] for offset, value in sorted(values.items()))
    Path(partition_dir.path(f"{base:020d}.log{suffix}")).write_bytes(data)


def test_a_complete_swap_file_replaces_its_segments(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    values = three_segments(partition_dir)
    kept = {offset: values[offset] for offset in (3, 7, 15)}
    as_swap(partition_dir, kept, 0, ".swap")
    log = partition_dir.open()
    assert read_values(log) == kept | {offset: values[offset] for offset in range(20, 30)}
    assert [segment.base_offset for segment in log.segments] == [0, 20, 30]
    assert not partition_dir.files(".swap")
    log.close()
    assert read_values(partition_dir.open()).keys() == {3, 7, 15, *range(20, 30)}


def test_unfinished_compaction_is_thrown_away(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    values = three_segments(partition_dir)
    as_swap(partition_dir, {3: "three"}, 0, ".cleaned")
    for suffix in (".index", ".timeindex"):
        Path(partition_dir.path(f"{0:020d}{suffix}.cleaned")).write_bytes(b"")
    assert read_values(partition_dir.open()) == values
    assert not partition_dir.files(".cleaned")


def test_a_swap_file_after_a_cleaned_file_is_discarded_as_an_unfinished_split(
    new_partition_dir: Make,
) -> None:
    partition_dir = new_partition_dir()
    values = three_segments(partition_dir)
    as_swap(partition_dir, {3: "three"}, 0, ".cleaned")
    as_swap(partition_dir, {12: "twelve"}, 10, ".swap")
    assert read_values(partition_dir.open()) == values
    assert not partition_dir.files(".cleaned") + partition_dir.files(".swap")


def test_an_empty_directory_is_a_new_log(new_partition_dir: Make) -> None:
    partition_dir = new_partition_dir()
    Path(partition_dir.directory).mkdir()
    log = partition_dir.open(clean=False, log_start_offset=0, recovery_point=7)
    assert (log.log_start_offset, log.log_end_offset) == (0, 0)
    assert append(log, "a").first_offset == 0


def test_a_copied_log_is_readable(new_partition_dir: Make, tmp_path: Path) -> None:
    partition_dir = new_partition_dir()
    values = fill(log := partition_dir.open(), 20)
    log.close()
    there = PartitionDir(str(tmp_path / "elsewhere" / "orders-0"))
    Path(there.directory).mkdir(parents=True)
    shutil.copy(partition_dir.path("00000000000000000000.log"), there.directory)
    assert read_values(there.open()) == values
