"""``max.compaction.lag.ms`` erases an overwritten value, although nothing more is appended."""

import asyncio
import time

import pytest

from kavka.runtime.clock import ManualClock
from kavka.storage.fs import FileSystem
from kavka.storage.log.truncation import truncate
from tests.support.logs import DAY_MS, topic_config
from tests.unit.storage.cleaner_support import contents, keyed_batch, put
from tests.unit.storage.manager_support import A0, B0, Disks

COMPACT = {"cleanup_policy": ("compact",)}
LAG = {"max_compaction_lag_ms": DAY_MS}
CONFIG = topic_config(**COMPACT, **LAG, min_cleanable_dirty_ratio=1.0)
PAIRS = ((b"user", b"secret"), (b"user", b"erased"))


class OwnFileSystem(FileSystem):
    """A subclass, which makes the cleaner use a thread instead of a process."""


@pytest.fixture
def disks(tmp_path):
    disks = Disks(tmp_path, **{"log.cleaner.backoff.ms": "5"})
    disks.fs = OwnFileSystem()
    return disks


async def cleaned(manager, log):
    async with asyncio.timeout(20):
        while manager.cleaned_to(log.topic_partition) != log.log_end_offset:
            await asyncio.sleep(0.002)


async def checked(manager):
    """Wait until the cleaner has looked at all logs, by giving it another one to clean."""
    other = manager.get_or_create(B0, topic_config(**COMPACT, min_cleanable_dirty_ratio=0.0))
    put(other, *PAIRS)
    other.roll()
    await cleaned(manager, other)


@pytest.mark.parametrize("case", ["leader", "follower", "truncated"])
def test_a_quiet_log_is_compacted_once_it_is_overdue(disks, case):
    async def work(manager):
        log = manager.get_or_create(A0, CONFIG)
        now_ms = disks.clock.wall_ms()
        if case == "follower":
            log.append_as_follower(keyed_batch(*PAIRS, timestamp=now_ms)[1])
            log.advance_high_watermark(2)
        else:
            put(log, *PAIRS, timestamp=now_ms)
        if case == "truncated":
            put(log, *PAIRS, timestamp=now_ms)
            truncate(log, 2)
        disks.clock.advance(DAY_MS / 1000)
        await checked(manager)
        assert len(log.segments) == 1
        disks.clock.advance(1)
        await cleaned(manager, log)
        assert contents(log) == {1: PAIRS[1]}

    disks.run(work)


@pytest.mark.parametrize("settings", [COMPACT, LAG])
def test_only_a_compacted_topic_with_the_setting_is_rolled(disks, settings):
    async def work(manager):
        log = manager.get_or_create(A0, topic_config(**settings))
        put(log, *PAIRS, timestamp=1)
        await checked(manager)
        assert len(log.segments) == 1

    disks.run(work)


def test_records_without_timestamps_age_with_their_file(disks):
    async def work(manager):
        log = manager.get_or_create(A0, CONFIG)
        put(log, *PAIRS, timestamp=-1)
        await cleaned(manager, log)

    disks.clock = ManualClock(wall_ms=int(time.time() * 1000) + 2 * DAY_MS)
    disks.run(work)


def test_old_timestamps_cause_one_roll_in_each_period(disks):
    async def work(manager):
        log = manager.get_or_create(A0, CONFIG)
        put(log, *PAIRS, timestamp=1)
        await cleaned(manager, log)
        put(log, *PAIRS, timestamp=1)
        await checked(manager)
        assert log.segments.last.base_offset == 2
        disks.clock.advance(DAY_MS / 1000 + 1)
        await cleaned(manager, log)
        assert contents(log) == {3: PAIRS[1]}

    disks.run(work)
