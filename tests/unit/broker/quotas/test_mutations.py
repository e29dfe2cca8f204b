"""The token bucket of the controller mutation quota (KIP-599)."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.broker.quotas.rates import TokenBucket
from kavka.broker.quotas.usage import QuotaWindow
from tests.support.scale import scaled

WINDOW = QuotaWindow(11, 1.0)


class Model:
    """A model of Kafka 2.7's ``TokenBucket``, which starts full."""

    def __init__(self) -> None:
        self.tokens = 0.0
        self.at = -1e9

    def measure(self, rate: float, now: float) -> float:
        self.tokens = min(rate * 11, self.tokens + rate * (now - self.at))
        self.at = now
        return self.tokens

    def record(self, value: float, rate: float, now: float) -> None:
        self.measure(rate, now)
        self.tokens = min(rate * 11, self.tokens - value)


@settings(max_examples=scaled(100), deadline=None)
@given(
    st.lists(st.tuples(st.floats(0, 20), st.integers(0, 200), st.sampled_from((0.5, 5.0, 5.0)))),
)
def test_the_bucket_matches_kafkas(steps: list[tuple[float, int, float]]) -> None:
    bucket, model, now = TokenBucket(WINDOW, 0.0), Model(), 0.0
    for pause, partitions, rate in steps:
        now += pause
        bucket.take(partitions, rate, now)
        model.record(partitions, rate, now)
        tokens = model.measure(rate, now)
        expected = -tokens / rate if tokens < 0 else 0
        assert bucket.debt(rate, now) == pytest.approx(expected, abs=1e-6)


def test_a_whole_window_is_allowed_at_once_and_then_the_rate() -> None:
    bucket = TokenBucket(WINDOW, 0.0)
    bucket.take(110, 10.0, 0.0)
    assert bucket.debt(10.0, 0.0) == 0
    bucket.take(50, 10.0, 0.0)
    assert bucket.debt(10.0, 0.0) == pytest.approx(5.0)
    assert bucket.debt(10.0, 5.0) == 0


def test_a_rate_of_zero_throttles_for_a_whole_window() -> None:
    bucket = TokenBucket(WINDOW, 0.0)
    assert bucket.debt(0.0, 0.0) == 0
    bucket.take(1, 0.0, 0.0)
    assert bucket.debt(0.0, 100.0) == 11
