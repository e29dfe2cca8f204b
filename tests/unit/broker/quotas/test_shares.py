"""The brokers' shares of a cluster's limits."""

import pytest

from kavka.broker.quotas.shares import share_divisor


@pytest.mark.parametrize(
    ("replicas", "divisors"),
    [
        ([0, 0, 0], [3, 3, 3]),
        ([12, 10, 6], [3, 3, 3]),
        ([90] * 3 + [0] * 6, [3] * 3 + [9] * 6),
        ([91] * 3 + [1] * 6, [3.4] * 3 + [9] * 6),  # one new topic does not undo it
        ([30] * 9, [9] * 9),
    ],
)
def test_emptier_brokers_take_less_from_the_others(replicas, divisors):
    counts = dict(enumerate(replicas))
    assert [round(share_divisor(counts, node), 1) for node in counts] == divisors
