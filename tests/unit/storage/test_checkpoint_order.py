"""Checkpoint files must never be ahead of the log that they describe."""

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from kavka.storage.checkpoints import LOG_START_OFFSETS, RECOVERY_POINTS, read_offsets
from kavka.storage.directories.log_directories import DataLoss
from kavka.storage.fs import FileSystem
from kavka.storage.log.truncation import truncate, truncate_fully
from kavka.storage.manager import LogManager
from tests.support.logs import (
    FaultyFileSystem,
    append,
    ordered_thread,
    read_values,
    topic_config,
)
from tests.unit.storage.manager_support import A0, Disks, need
from tests.unit.storage.power_loss_world import Queue


@pytest.fixture
def disks(tmp_path: Path) -> Disks:
    """Disks whose threads run a job only when something waits for it."""
    disks = Disks(tmp_path, **{"log.cleaner.enable": "false"})
    disks.workers = Queue
    return disks


def live(disks: Disks, step: Callable[[LogManager], None]) -> None:
    """Start a log manager, run ``step``, and crash without running the queued thread jobs."""

    async def main() -> None:
        manager = disks.manager()
        await manager.start(disks.topic)
        try:
            step(manager)
        finally:
            await manager.maintenance.end()
            for directory in manager.directories:
                directory.unlock()

    asyncio.run(main())


def recovery_point(disks: Disks) -> int | None:
    path = disks.file(RECOVERY_POINTS)
    return read_offsets(FileSystem(), str(path)).get(A0)


def fill(manager: LogManager) -> None:
    """Flush five records, delete four of them, and request all checkpoints."""
    log = manager.get_or_create(A0, topic_config())
    for _ in range(5):
        append(log, "old")
    log.flush()
    log.advance_high_watermark(5)
    log.increment_log_start_offset(4)
    list(manager.directories.checkpoint_all(RECOVERY_POINTS))
    list(manager.directories.checkpoint_all(LOG_START_OFFSETS))


def test_a_truncated_log_accepts_no_appends_until_its_checkpoint_is_written(disks: Disks) -> None:
    disks.fs = fs = FaultyFileSystem()

    def cut(manager: LogManager) -> None:
        fill(manager)
        ordered_thread(manager).wait()
        log = manager.get_or_create(A0, topic_config())
        truncate(log, 4)
        fs.full = True
        ordered_thread(manager).wait()
        fs.full = False
        assert recovery_point(disks) == 5
        append(log, "new")
        assert recovery_point(disks) == 4

    live(disks, cut)


@pytest.mark.parametrize("written", ["on disk", "soon", "before a restart"])
def test_a_recreated_partition_does_not_inherit_old_checkpoints(disks: Disks, written: str) -> None:
    """This holds whether the old entries are already written or still queued for a thread."""

    def replace(manager: LogManager) -> None:
        fill(manager)
        if written != "soon":
            ordered_thread(manager).wait()
        manager.delete(A0)
        if written == "before a restart":
            return
        log = manager.get_or_create(A0, topic_config())
        if written == "soon":  # write the old entries, but not the deletion's checkpoint
            ordered_thread(manager).jobs.pop(0)()
            ordered_thread(manager).jobs.pop(0)()
        append(log, "new")
        log.flush()

    def begin(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config())
        if written == "before a restart":
            append(log, "new")
            log.flush()

    def look(manager: LogManager) -> None:
        assert read_values(manager.get_or_create(A0, topic_config())) == {0: "new"}

    live(disks, replace)
    live(disks, begin)
    live(disks, look)


def test_an_empty_log_keeps_its_start_offset_without_a_segment_file(disks: Disks) -> None:
    disks.fs = fs = FaultyFileSystem()

    def empty(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config())
        fs.full = True
        truncate_fully(log, 100)
        fs.full = False
        ordered_thread(manager).wait()

    def look(manager: LogManager) -> None:
        log = manager.get_or_create(A0, topic_config())
        assert (log.log_start_offset, log.log_end_offset) == (100, 100)

    live(disks, empty)
    live(disks, look)


def grow_to(manager: LogManager, end: int) -> None:
    log = manager.get_or_create(A0, topic_config())
    while log.log_end_offset < end:
        append(log, "value")
        log.roll()
    log.advance_high_watermark(end)


async def clean_five(manager: LogManager) -> None:
    grow_to(manager, 5)
    manager.checkpoint_cleaned(A0, 5)


@pytest.mark.parametrize("lost", ["directory", "files", "newest segments", "truncated", "nothing"])
def test_records_that_are_fetched_again_count_as_dirty(tmp_path: Path, lost: str) -> None:
    disks = Disks(tmp_path, **{"log.cleaner.enable": "false"})
    disks.run(clean_five)
    home = disks.file(str(A0))
    if lost in ("directory", "files"):
        shutil.rmtree(home)
    if lost == "files":
        home.mkdir()
    if lost == "newest segments":
        for path in sorted(home.glob("*.log"))[2:]:
            path.unlink()

    async def refetch(manager: LogManager) -> None:
        if lost == "truncated":
            truncate_fully(need(manager, A0), 0)
        grow_to(manager, 8)

    async def look(manager: LogManager) -> None:
        assert (manager.cleaned_to(A0) or 0) == (5 if lost == "nothing" else 0)

    disks.run(refetch, look, stop=False)
    disks.run(look)


def test_a_missing_log_counts_as_wiped_until_its_loss_is_handled(tmp_path: Path) -> None:
    disks = Disks(tmp_path)
    disks.run(clean_five)
    shutil.rmtree(disks.file(str(A0)))

    async def is_wiped(manager: LogManager) -> None:
        assert manager.directories.loss(A0) is DataLoss.WIPED

    async def begin_again(manager: LogManager) -> None:
        await manager.directories.clear_data_loss()
        grow_to(manager, 1)

    async def is_whole(manager: LogManager) -> None:
        assert need(manager, A0).lost_tail is None

    disks.run(is_wiped, stop=False)
    disks.run(is_wiped)
    disks.run(is_wiped, begin_again, stop=False)
    disks.run(is_whole)


def test_a_less_compacted_directory_in_place_of_a_log_counts_as_dirty(tmp_path: Path) -> None:
    disks = Disks(tmp_path)
    disks.run(clean_five)
    disks.file(f"{A0}/compaction-bounds").write_text("0 2\n")  # as copied from another broker

    async def look(manager: LogManager) -> None:
        assert not manager.cleaned_to(A0)
        assert need(manager, A0).bounds.value.clean_to == 2

    disks.run(look, stop=False)
    disks.run(look)
