"""``capacity.policy=time_base`` on a volume that two brokers share."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.topic import resolve
from kavka.protocol.messages.k30017_trim_volume import OldSegment, TrimVolumeRequest
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import ManualClock
from kavka.storage.directories.capacity_guard import CapacityGuard
from kavka.storage.fs import DiskSpace, FileSystem
from tests.support.logs import append, new_manager

SEGMENTS = 20  # of each broker, with one record each
UNIT = 600_000  # the size of a segment, and one percent of the volume


class Volume(FileSystem):
    def __init__(self, root):
        self.root = root
        self.other_files = 0  # percent

    def disk_space(self, path):
        used = self.other_files + len(list(self.root.glob("*/*/*.log*")))
        return DiskSpace(100 * UNIT, (100 - used) * UNIT)


class PooledVolume(Volume):
    """A ZFS dataset, whose size changes with every write to its pool."""

    shrunk = 0

    def disk_space(self, path):
        self.shrunk += 512
        total, free = super().disk_space(path)
        return DiskSpace(total - self.shrunk, free - self.shrunk)


class VolumeWithQuotas(Volume):
    """One device with equal project quotas, of which the older broker uses little."""

    def disk_space(self, path):
        if path.endswith("old"):
            return DiskSpace(100 * UNIT, 80 * UNIT)
        used = self.other_files + SEGMENTS + len(list(self.root.glob("new/*/*.log*")))
        return DiskSpace(100 * UNIT, (100 - used) * UNIT)


class VolumeOfBytes(Volume):
    """A volume that also counts the preallocated space of segments."""

    def in_files(self):
        return sum(each.stat().st_size for each in self.root.glob("*/*/*.log*"))

    def disk_space(self, path):
        if not path.endswith(("old", "new")):  # a segment's check before preallocating
            return DiskSpace(100 * UNIT, 100 * UNIT)
        return DiskSpace(100 * UNIT, int((100 - self.other_files) * UNIT) - self.in_files())


class Sibling:
    """The other broker, as the only neighbour."""

    guard = None  # while it is down

    def ids(self):
        return [0] if self.guard else []

    def lacks_sibling(self, present):
        return not present

    async def send(self, requests):
        return {n: await self.guard.trimmer.serve(requests[n], self.guard.rules) for n in requests}


async def start_broker(stack, volume, name, timestamp, settings, segments=SEGMENTS):
    config = BrokerConfig(
        {
            "log.dirs": str(volume.root / name),
            "log.cleaner.enable": "false",
            "log.segment.bytes": "1048576",
            "capacity.policy": "time_base",
            **settings,
        }
    )
    logs = new_manager(config, volume, ManualClock())
    logs.directories.open()
    logs.directories.claim(1, "cluster")
    await logs.start(lambda _: resolve({}, config))
    stack.push_async_callback(logs.stop)
    log = logs.get_or_create(TopicPartition(name, 0), resolve({}, config))
    for number in range(segments):
        append(log, bytes(UNIT), timestamp=timestamp + 2 * number)
    log.advance_high_watermark(log.log_end_offset)
    sibling = Sibling()
    guard = CapacityGuard(config, logs, volume, sibling)
    await guard.start()
    await guard.stop()  # the test decides who checks when
    return guard, sibling


def deleted(
    root, percent=95, *, newer_by=1000, both_check=False, is_down=False, settings=None, kind=Volume
):
    """Fill the volume, and return the segments that the older and the newer broker lose."""

    async def run():
        volume = kind(root)
        async with AsyncExitStack() as stack:
            old, of_old = await start_broker(stack, volume, "old", 1000, settings or {})
            new, of_new = await start_broker(stack, volume, "new", 1000 + newer_by, {})
            of_old.guard = new
            of_new.guard = None if is_down else old
            volume.other_files = percent - 2 * SEGMENTS
            await asyncio.gather(*(each.check() for each in ([new, old] if both_check else [new])))
            assert not new.rejection_reasons()
            return old.deleted_segments, new.deleted_segments

    return asyncio.run(run())


@pytest.mark.parametrize("both_check", [False, True])
@pytest.mark.parametrize(("newer_by", "expected"), [(1000, (4, 0)), (1, (2, 2))])
def test_the_volume_loses_its_oldest_tenth_once(tmp_path, both_check, newer_by, expected):
    assert deleted(tmp_path, newer_by=newer_by, both_check=both_check) == expected


@pytest.mark.parametrize(("percent", "expected"), [(97, (0, 0)), (98, (0, 2))])
def test_a_missing_sibling_is_awaited_while_there_is_space(tmp_path, percent, expected):
    assert deleted(tmp_path, percent, is_down=True) == expected


@pytest.mark.parametrize(
    "settings", [{"capacity.policy": "produce_reject"}, {"capacity.threshold.percent": "99"}]
)
def test_a_broker_loses_records_only_by_its_own_rules(tmp_path, settings):
    assert deleted(tmp_path, settings=settings) == (0, 2)


def test_a_volume_whose_size_varies_is_trimmed(tmp_path):
    assert deleted(tmp_path, kind=PooledVolume) == (4, 0)


def test_a_full_quota_costs_another_directory_no_records(tmp_path):
    assert deleted(tmp_path, kind=VolumeWithQuotas) == (0, 2)


def test_no_broker_is_asked_for_its_segments_while_a_sibling_is_awaited(tmp_path, monkeypatch):
    monkeypatch.setattr(Sibling, "lacks_sibling", lambda self, present: True)
    monkeypatch.setattr(Sibling, "send", lambda self, requests: pytest.fail(str(requests)))
    assert deleted(tmp_path) == (0, 0)


def test_records_that_arrive_after_their_segment_was_chosen_stay(tmp_path):
    async def run():
        async with AsyncExitStack() as stack:
            guard, _ = await start_broker(stack, Volume(tmp_path), "old", 1000, {})
            (log,) = guard._logs
            chosen = [
                OldSegment(topic="old", partition=0, base_offset=each.base_offset, size=each.size)
                for each in log.segments
            ]
            append(log, "new", timestamp=5000)
            log.advance_high_watermark(log.log_end_offset)
            request = TrimVolumeRequest(threshold_percent=95, delete=chosen)
            await guard.trimmer.serve(request, guard.rules)
            return [each.base_offset for each in log.segments]

    assert asyncio.run(run()) == [SEGMENTS - 1, SEGMENTS + 1]


def test_records_written_during_a_trim_do_not_go_before_older_ones(tmp_path):
    async def run():
        volume = Volume(tmp_path)
        settings = {"capacity.threshold.percent": "50"}
        async with AsyncExitStack() as stack:
            old, _ = await start_broker(stack, volume, "old", 1000, settings)
            new, of_new = await start_broker(stack, volume, "new", 2000, settings)
            of_new.guard = old
            (log,) = new._logs

            def produce(count):
                for _ in range(count):
                    append(log, bytes(UNIT), timestamp=3000)
                log.advance_high_watermark(log.log_end_offset)

            async def send_while_producing(requests):
                del of_new.send  # only once
                produce(5)
                return await of_new.send(requests)

            produce(10)
            of_new.send = send_while_producing
            await new.check()
            await new.check()
            assert volume.disk_space("").free > 50 * UNIT
            assert new.deleted_segments == 0

    asyncio.run(run())


def test_space_that_a_neighbour_frees_by_a_flush_gets_no_producer_rejected(tmp_path):
    async def run():
        volume = VolumeOfBytes(tmp_path)
        async with AsyncExitStack() as stack:
            old, _ = await start_broker(stack, volume, "old", 1000, {}, segments=0)
            new, of_new = await start_broker(stack, volume, "new", 1000, {}, segments=0)
            of_new.guard = old
            (log,) = old._logs
            log.on_rolled = lambda _: None  # as if the flushes of its rolls were far behind
            for _ in range(10):
                append(log, bytes(200_000))
                log.roll()
            log.advance_high_watermark(log.log_end_offset)
            unused = volume.in_files() - log.size
            assert 0 < unused < log.size, "more would be flushed before any deletion"
            volume.other_files = 95 - unused / 2 / UNIT  # only a flush and a deletion together help
            await new.check()
            assert not new.rejection_reasons()
            assert old.deleted_segments

    asyncio.run(run())
