"""A thread completes the files of a rolled segment, and the log stays correct until it has."""

from pathlib import Path

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.fs import File
from kavka.storage.log.deletion import delete_old_segments
from kavka.storage.log.log import Log
from kavka.storage.log.truncation import truncate
from tests.support.logs import FaultyFileSystem, PartitionDir, append, read_values
from tests.unit.storage.cleaner_support import Cleaning, contents, end_transaction, put

SEGMENT = "00000000000000000000"


class Cuts(FaultyFileSystem):
    """A file system that records truncated files."""

    def __init__(self) -> None:
        super().__init__()
        self.cut: list[str] = []

    def truncate(self, file: File, size: int) -> None:
        if file.path.endswith(".log") and self.file_size(file) > size:
            self.cut.append(Path(file.path).name)
        super().truncate(file, size)


@pytest.fixture
def partition_dir(tmp_path: Path) -> PartitionDir:
    return PartitionDir(str(tmp_path / "orders-0"), Cuts(), segment_bytes=1_000_000)


def rolled(partition_dir: PartitionDir) -> Log:
    """Return a log with ten records that has just rolled and has not been flushed yet."""
    log = partition_dir.open()
    log.on_rolled = lambda _: None
    for number in range(10):
        append(log, f"old {number}")
    log.roll()
    append(log, "new")
    log.advance_high_watermark(11)
    return log


def test_the_flush_trims_the_file_and_writes_the_indexes(partition_dir: PartitionDir) -> None:
    log = rolled(partition_dir)
    assert isinstance(partition_dir.fs, Cuts)
    assert partition_dir.fs.cut == []
    assert partition_dir.files(".index") == []
    assert len(read_values(log)) == 11
    job = log.begin_flush()
    assert partition_dir.fs.cut == []  # the event loop trims nothing
    job.run()
    log.finish_flush(job)
    assert partition_dir.fs.cut == [f"{SEGMENT}.log"]
    assert f"{SEGMENT}.index" in partition_dir.files(".index")
    stat = partition_dir.fs.stat(partition_dir.path(f"{SEGMENT}.log"))
    assert stat is not None
    assert stat.size == log.segments.first.size
    assert log.recovery_point == 11
    assert not log.unsynced.has_full_segments


@pytest.mark.parametrize("begun", [False, True])
def test_a_late_flush_does_not_trim_records_written_after_a_truncation(
    partition_dir: PartitionDir, begun: bool
) -> None:
    log = rolled(partition_dir)
    late = log.begin_flush() if begun else None
    truncate(log, 5)
    assert not log.unsynced.has_full_segments
    for number in range(40):
        append(log, f"other {number}" * 20)
    if late is not None:  # its thread runs only now
        late.run()
        log.finish_flush(late)
    log.flush()
    values = [f"old {number}" for number in range(5)]
    values += [f"other {number}" * 20 for number in range(40)]
    assert [*read_values(log).values()] == values
    log.close()
    assert [*read_values(partition_dir.open()).values()] == values


def test_no_space_for_an_index_keeps_the_log_online(partition_dir: PartitionDir) -> None:
    log = rolled(partition_dir)
    assert isinstance(partition_dir.fs, Cuts)
    partition_dir.fs.full = True
    with pytest.raises(KafkaError) as rejected:
        log.flush()
    assert rejected.value.code is ErrorCode.KAFKA_STORAGE_ERROR
    assert (log.offline, log.recovery_point) == (None, 0)
    partition_dir.fs.full = False
    log.flush()
    assert log.recovery_point == 11
    assert f"{SEGMENT}.index" in partition_dir.files(".index")


def test_a_rolled_segment_can_be_deleted_before_its_flush(partition_dir: PartitionDir) -> None:
    log = rolled(partition_dir)
    late = log.begin_flush()
    log.increment_log_start_offset(10)
    (gone,) = delete_old_segments(log, 0)
    late.run()
    log.finish_flush(late)
    gone.run(partition_dir.fs)
    assert not [name for name in partition_dir.files() if name.startswith(SEGMENT)]
    assert read_values(log) == {10: "new"}


def test_compaction_sees_the_aborted_transactions_of_an_unflushed_segment(tmp_path: Path) -> None:
    partition_dir = PartitionDir(
        str(tmp_path / "orders-0"), cleanup_policy=("compact",), delete_retention_ms=0
    )
    log = partition_dir.open()
    log.on_rolled = lambda _: None
    put(log, (b"a", b"1"))
    put(log, (b"a", b"2"), producer_id=7, producer_epoch=0, base_sequence=0, transactional=True)
    end_transaction(log, 7, commit=False)
    log.roll()
    assert log.unsynced.has_full_segments
    assert Cleaning(partition_dir, log).clean()
    assert contents(log) == {0: (b"a", b"1")}


def test_a_late_flush_does_not_affect_a_new_log_with_the_same_name(
    partition_dir: PartitionDir,
) -> None:
    gone = rolled(partition_dir)
    job = gone.begin_flush()
    Path(partition_dir.directory).rename(f"{partition_dir.directory}-delete")
    gone.abandon()
    log = partition_dir.open()
    append(log, "another", timestamp=5_000)
    log.close()
    index = Path(partition_dir.path(f"{SEGMENT}.timeindex"))
    before = index.read_bytes()
    assert before
    job.run()
    gone.finish_flush(job)
    assert index.read_bytes() == before
    assert partition_dir.open().segments.first.max_timestamp == 5_000


def test_a_flush_from_before_a_truncation_does_not_cover_a_segment_rolled_again(
    partition_dir: PartitionDir,
) -> None:
    log = rolled(partition_dir)
    job = log.begin_flush()
    truncate(log, 5)  # the first segment is the active one again
    append(log, "once more")
    log.roll()
    append(log, "new")
    job.run()
    log.finish_flush(job)
    log.close()
    first = log.segments.first
    assert Path(first.path).stat().st_size == first.size
    assert len(read_values(partition_dir.open())) == 7
