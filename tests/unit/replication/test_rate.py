"""Rates, checked against a simple model of Kafka's sampling."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.replication.partitions.rate import Rate
from tests.support.scale import scaled


class Sampled:
    """A model of Kafka 2.3's ``SampledStat`` and ``Rate``: a ring of samples that get reset."""

    def __init__(self, samples: int, size: float) -> None:
        self.samples, self.size = samples, size
        self.ring: list[list[float]] = []  # start, sum
        self.current = 0

    def record(self, amount: float, now: float) -> None:
        if not self.ring:
            self.ring.append([now, 0.0])
        if now - self.ring[self.current][0] >= self.size:
            self.current = (self.current + 1) % self.samples
            if self.current >= len(self.ring):
                self.ring.append([now, 0.0])
            else:
                self.ring[self.current] = [now, 0.0]
        self.ring[self.current][1] += amount

    def measure(self, now: float) -> tuple[float, float]:
        """Return the sum of the samples, and the seconds that they cover."""
        for sample in self.ring:
            if now - sample[0] >= self.samples * self.size:
                sample[:] = [now, 0.0]
        total = sum(held for _, held in self.ring)
        elapsed = now - min((begun for begun, _ in self.ring), default=now)
        full = int(elapsed / self.size)
        if full < self.samples - 1:
            elapsed += (self.samples - 1 - full) * self.size
        return total, elapsed or self.size


EVENTS = st.lists(
    st.tuples(st.integers(0, 24), st.integers(-5, 100_000), st.booleans()), max_size=60
)


@settings(max_examples=scaled(200), deadline=None)
@given(EVENTS, st.integers(1, 11), st.sampled_from((1.0, 2.0)))
def test_rates_match_kafkas_sampling(
    events: list[tuple[int, int, bool]], samples: int, size: float
) -> None:
    """The sums are equal, but the windows may differ by less than one sample.

    Kafka restarts expired samples whenever it measures.
    """
    rate, model = Rate(samples, size), Sampled(samples, size)
    now = 0.0
    model.record(0, now)  # start both at the same time
    for quarters, amount, looked_at in events:
        now += quarters / 4
        rate.record(amount, now)
        model.record(amount, now)
        if looked_at:
            total, window = model.measure(now)
            assert rate.total(now) == pytest.approx(total)
            assert abs(rate.window(now) - window) < size
            assert rate.value(now) == rate.total(now) / rate.window(now)


def test_the_first_events_are_spread_over_the_whole_window() -> None:
    rate = Rate(11, 1.0)
    rate.record(5_000, 0.5)
    assert rate.value(0.5) == pytest.approx(5_000 / 10.5)
    assert rate.excess(1_000, 0.5) == 0


def test_the_throttle_time_follows_kafkas_formula() -> None:
    rate = Rate(11, 1.0, now=100.0)
    rate.record(15_000, 100.0)
    value, window, bound = rate.value(100.0), 10.0, 1_000
    assert rate.excess(bound, 100.0) == pytest.approx((value - bound) / bound * window)
    assert rate.excess(bound, 100.0) == pytest.approx(5.0)
    assert rate.excess(1_500, 100.0) == 0  # exactly at the bound


def test_a_sample_expires_all_at_once() -> None:
    rate = Rate(11, 1.0)
    rate.record(11_000, 0.0)
    assert rate.value(10.9) == pytest.approx(11_000 / 10.9)
    assert rate.total(11.0) == 0
    assert rate.excess(1, 11.0) == 0


def test_a_zero_bound_throttles_for_a_whole_window() -> None:
    rate = Rate(11, 1.0)
    assert rate.excess(0, 0.0) == 0  # nothing recorded yet
    rate.record(1, 0.0)
    assert rate.excess(0, 0.0) == 11
    assert rate.excess(-1, 0.0) == 11


def test_a_single_new_sample_counts_as_a_full_one() -> None:
    rate = Rate(1, 2.0)
    rate.record(8, 0.0)
    assert rate.value(0.0) == 4


def test_rounding_errors_do_not_accumulate() -> None:
    rate = Rate(3, 1.0)
    for step in range(10_000):
        rate.record(0.1, step * 1.0)
    assert rate.total(9_999.0) == pytest.approx(0.3)
    assert rate.total(10_010.0) == 0
