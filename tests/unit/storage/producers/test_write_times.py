"""Producers expire by the broker's clock too, so that a backfill's retry is recognized."""

import asyncio

import pytest

from kavka.config.broker import BrokerConfig
from kavka.config.limits import BACKDATED_PRODUCERS_MAX
from kavka.protocol.records.batch import read_header
from kavka.runtime.clock_jumps import GuardedClock
from kavka.storage.log.truncation import truncate, truncate_fully
from kavka.storage.maintenance.scheduler import LogMaintenance
from kavka.storage.producers.state import ProducerState
from kavka.storage.producers.write_times import MARKS_PER_EXPIRATION
from tests.support.logs import DAY_MS, PartitionDir, append, batch
from tests.support.power_loss_fs import PowerLossFileSystem
from tests.support.scale import scaled

MINUTE = 60
HOUR = 3600
LONG_AGO = 1_000


class Broker:
    """One log under the default settings, with its periodic tasks on a manual clock."""

    def __init__(self, clock=None):
        self.config = BrokerConfig({})
        self.home = PartitionDir("/orders-0", PowerLossFileSystem(lambda: self.clock.wall_ms()))
        self.clock = self.home.clock = clock or self.home.clock
        self.start()

    def start(self, **evidence):
        self.log = self.home.load(topic_id=b"0123456789abcdef", **evidence).log
        self.maintenance = LogMaintenance([self.log], self.config, self.clock, None)

    def restart(self, *, clean, after=0):
        self.log.close() if clean else self.log.abandon()
        self.clock.advance(after)
        self.start(clean=clean, recovery_point=self.log.recovery_point)

    def write(self, producer_id, timestamp=LONG_AGO):
        """Append a producer's first batch, and return whether it was taken for a retry."""
        identity = {"producer_id": producer_id, "producer_epoch": 0, "base_sequence": 0}
        return append(self.log, "v", timestamp=timestamp, **identity).duplicate

    def check(self):
        """Run the periodic tasks once, and return the remaining producers."""

        async def run():
            await self.maintenance.mark_write_times()
            await self.maintenance.expire_producers()

        asyncio.run(run())
        return sorted(self.log.producers.ids())

    def run_for(self, seconds):
        for _ in range(seconds // (10 * MINUTE)):
            self.clock.advance(10 * MINUTE)
            remaining = self.check()
        return remaining


@pytest.fixture
def broker():
    return Broker()


@pytest.mark.parametrize("uptime", [10 * MINUTE, 80 * MINUTE, 50 * HOUR])
def test_a_backfill_stays_for_most_of_the_expiration_time(broker, uptime):
    broker.run_for(uptime)
    broker.write(1)
    assert broker.run_for(22 * HOUR) == [1]
    assert broker.write(1), "the retry is a duplicate"
    assert broker.run_for(2 * HOUR) == []


def test_other_producers_expire_exactly_by_their_timestamps(broker):
    broker.run_for(HOUR)
    now_ms = broker.clock.wall_ms()
    broker.write(1, now_ms)
    broker.write(2, now_ms + DAY_MS)
    assert broker.run_for(24 * HOUR - 10 * MINUTE) == [1, 2]
    assert broker.run_for(10 * MINUTE) == [2]
    assert broker.run_for(24 * HOUR - 10 * MINUTE) == [2]
    assert broker.run_for(10 * MINUTE) == []


def test_a_busy_log_has_few_marks(broker):
    for producer_id in range(3 * 24):
        broker.write(producer_id)
        broker.run_for(HOUR)
        assert len(broker.log.producers.write_times) <= MARKS_PER_EXPIRATION + 1


@pytest.mark.parametrize("remove", [truncate, truncate_fully])
def test_offsets_that_are_written_again_are_new(broker, remove):
    for producer_id in (1, 2, 3):
        broker.write(producer_id)
    broker.run_for(30 * HOUR)
    remove(broker.log, 1)
    broker.write(4)
    assert broker.check() == [4]


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("is_old", [False, True], ids=["first segment", "later segment"])
def test_a_backfill_outlasts_restarts(broker, clean, is_old):
    if is_old:
        broker.write(9)
        broker.run_for(50 * HOUR)
        broker.log.roll()
        broker.log.flush()
    broker.write(1)
    for _ in range(3):
        broker.restart(clean=clean, after=HOUR)
        assert broker.run_for(HOUR) == [1]
    assert broker.write(1), "the retry is a duplicate"
    assert broker.run_for(19 * HOUR) == []  # a day after the first recovery's snapshot


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("rolls", [True, False])
def test_a_broker_that_only_runs_for_minutes_expires_old_producers(broker, clean, rolls):
    runs_kept = 3 if clean else 4  # within a day; a recovery can write a snapshot again
    for run in range(20):
        broker.write(2 * run)
        broker.write(2 * run + 1, broker.clock.wall_ms())
        if rolls:
            broker.log.roll()
            broker.log.flush()
        remaining = broker.run_for(10 * MINUTE)
        assert {2 * run, 2 * run + 1} <= {*remaining}
        assert min(remaining) >= 2 * (run - runs_kept)
        broker.restart(clean=clean, after=6 * HOUR)


def test_a_file_from_the_future_keeps_no_producer(broker):
    broker.write(1)
    broker.log.close()
    for name in broker.home.files():
        broker.home.fs.set_mtime(broker.home.path(name), broker.clock.wall_ms() + 99 * DAY_MS)
    broker.start()
    assert broker.check() == []


class SettableClock(GuardedClock):
    """A system clock that can be set, apart from the time that really passes."""

    def __init__(self):
        self.elapsed, self.offset_ms = 0, 1_800_000_000_000
        super().__init__(self.wall_ms, lambda: self.elapsed)

    def wall_ms(self):
        return self.offset_ms + self.elapsed * 1000

    def advance(self, seconds):
        self.elapsed += seconds


@pytest.mark.parametrize("days", [365, -365])
def test_a_jump_of_the_clock_neither_ends_nor_prolongs_a_backfill(days):
    broker = Broker(SettableClock())
    broker.write(1)
    broker.run_for(2 * HOUR)
    broker.write(2)
    broker.clock.offset_ms += days * DAY_MS
    assert broker.run_for(20 * HOUR) == [1, 2]
    assert broker.run_for(5 * HOUR) == []


def test_short_lived_producers_with_old_timestamps_are_bounded():
    count, now_ms = scaled(1_000_000, default=3 * BACKDATED_PRODUCERS_MAX), 100 * DAY_MS
    state = ProducerState("orders-0", expiration_ms=DAY_MS)
    state.clear(0)
    state.mark_time(now_ms)
    header = read_header(batch("v", producer_id=0, producer_epoch=0, base_sequence=0)[1])

    def write(producer_id):
        state.update(header._replace(producer_id=producer_id), state.end_offset, LONG_AGO)
        state.end_offset += 1

    for producer_id in range(1, count + 1):
        write(producer_id)
        if producer_id % (count // 2) == 0:
            write(0)  # a long backfill, which began before all the others
            for _ in state.remove_expired_in_steps(now_ms):
                pass
            newest = range(producer_id - BACKDATED_PRODUCERS_MAX + 2, producer_id + 1)
            assert sorted(state.ids()) == [0, *newest]
