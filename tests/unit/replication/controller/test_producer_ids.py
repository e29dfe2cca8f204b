"""The start of a block of producer ids, given the clock, the stored counter and the logs."""

import asyncio

import pytest

from kavka.protocol.errors import KafkaError
from kavka.replication.controller.producer_ids import BLOCK_SIZE, ProducerIds
from kavka.replication.store.base import StoreUnavailable
from kavka.replication.store.local import LocalStore
from kavka.runtime.clock import ManualClock

NOW_MS = 1_800_000_000_000
NOW_ID = NOW_MS * 1000


@pytest.fixture
def run():
    with asyncio.Runner() as runner:
        yield runner.run


@pytest.fixture
def store(run, tmp_path):
    store = run(LocalStore.open(str(tmp_path / "metadata.db"), ManualClock()))
    yield store
    run(store.close())


def test_every_block_follows_the_clock(run, store):
    async def take_block():
        return [await ids.next() for _ in range(BLOCK_SIZE)]

    clock = ManualClock(NOW_MS)
    ids = ProducerIds(store, 1, clock=clock)
    assert run(take_block())[0] == NOW_ID
    clock.advance(1)
    assert run(take_block())[0] == NOW_ID + 1_000_000


@pytest.mark.parametrize("wall_ms", [-1, 0, NOW_MS, 2**52 // 1000 + 1, 2**63])
def test_the_counter_goes_on_if_the_clock_is_behind_or_implausible(run, store, wall_ms):
    run(ProducerIds(store, 1, clock=ManualClock(NOW_MS)).next())
    assert run(ProducerIds(store, 2, clock=ManualClock(wall_ms)).next()) == NOW_ID + BLOCK_SIZE


def test_the_logs_still_count_after_a_failed_reservation(run, store, monkeypatch):
    def fail(*_):
        raise StoreUnavailable("the disk is full")

    ids = ProducerIds(store, 1, lambda: 4711)
    with monkeypatch.context() as outage:
        outage.setattr(store, "set", fail)
        with pytest.raises(KafkaError):
            run(ids.next())
    assert run(ids.next()) == 4712
