"""The limits of a coordinator's listing. The simulator's tests cover its use in a cluster."""

from kavka.broker.transactions.model import ProducerIdentity
from kavka.broker.transactions.verified_partitions import (
    LISTING_SECONDS,
    LISTINGS_MAX,
    VerifiedPartitions,
)
from kavka.runtime.clock import ManualClock
from tests.unit.broker.transactions.harness import P0, P1

PRODUCER = ProducerIdentity(0, 3)


def test_a_listing_covers_only_what_was_verified_and_expires():
    clock = ManualClock()
    verified = VerifiedPartitions(clock, lambda: 0)
    verified.begin("x", PRODUCER)["t"] = frozenset({0})
    verified.forget(PRODUCER.producer_id + 1)
    assert verified.covers("x", PRODUCER, [P0])
    assert not verified.covers("x", PRODUCER, [P0, P1])
    assert not verified.covers("y", PRODUCER, [P0])
    assert not verified.covers("x", PRODUCER._replace(epoch=4), [P0])
    clock.advance(LISTING_SECONDS)
    assert not verified.covers("x", PRODUCER, [P0])


def test_a_marker_voids_the_response_that_it_overtakes():
    verified = VerifiedPartitions(ManualClock(), lambda: 0)
    overtaken = verified.begin("x", PRODUCER)
    verified.forget(PRODUCER.producer_id)
    verified.begin("x", PRODUCER)
    overtaken["t"] = frozenset({0})
    assert not verified.covers("x", PRODUCER, [P0])


def test_the_oldest_listing_is_evicted():
    verified = VerifiedPartitions(ManualClock(), lambda: 0)
    producers = [ProducerIdentity(number, 0) for number in range(LISTINGS_MAX + 1)]
    for producer in producers:
        verified.begin("x", producer)["t"] = frozenset({0})
    assert [each for each in producers if verified.covers("x", each, [P0])] == producers[1:]
