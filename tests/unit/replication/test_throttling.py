"""The pace of a throttled replica, in virtual time."""

import pytest

from kavka.config.broker import BrokerConfig
from kavka.replication.partitions.throttling import ReplicationThrottle
from kavka.runtime.clock import ManualClock

MB = 1_000_000
RATE = "follower.replication.throttled.rate"


def throttled(rate):
    clock, config = ManualClock(), BrokerConfig()
    throttle = ReplicationThrottle("follower", config, 1, clock)
    config.set_dynamic_broker({RATE: str(rate)})
    clock.advance(3_600)
    return throttle, clock, config


@pytest.mark.parametrize("fetch_size", [MB // 10, MB, 8 * MB])
def test_the_data_moved_follows_the_rate_at_every_moment(fetch_size):
    throttle, clock, _ = throttled(2 * MB)
    moved = 0
    for tick in range(6_000):
        if not throttle.is_exceeded:
            throttle.record(fetch_size)
            moved += fetch_size
        allowed = 2 * MB * tick / 100
        assert allowed <= moved <= allowed + 2 * MB + fetch_size
        clock.advance(0.01)


@pytest.mark.parametrize("rate", [0, 2 * MB])
def test_traffic_of_in_sync_replicas_is_forgotten_after_the_window(rate):
    throttle, clock, _ = throttled(rate)
    for _ in range(100):
        throttle.record(100 * MB)
    assert throttle.wait == 11
    clock.advance(11)
    assert not throttle.is_exceeded


def test_a_higher_rate_applies_at_once():
    throttle, _, config = throttled(1_000)
    throttle.record(MB)
    assert throttle.is_exceeded
    config.set_dynamic_broker({RATE: str(100 * MB)})
    assert not throttle.is_exceeded


def test_a_follower_with_a_long_fetch_wait_gets_the_whole_rate():
    clock, config = ManualClock(), BrokerConfig({"replica.fetch.wait.max.ms": "5000"})
    throttle = ReplicationThrottle("leader", config, 1, clock)
    config.set_dynamic_broker({"leader.replication.throttled.rate": str(2 * MB)})
    moved = 0
    for _ in range(12):
        while not throttle.is_exceeded:
            throttle.record(MB)
            moved += MB
        clock.advance(5)  # the leader holds the fetch that found nothing to send
    assert moved == pytest.approx(60 * 2 * MB, abs=MB)
