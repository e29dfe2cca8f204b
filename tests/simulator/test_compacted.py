"""Replicas of a compacted topic keep its keys and values through copies, absences and damage.

To see one seed's event trace, run ``python -m tests.simulator --compacted SEED``.
"""

import pytest

from tests.simulator.compacted import simulate_compacted
from tests.support.scale import scaled

pytestmark = pytest.mark.simulator


@pytest.mark.parametrize("seed", range(scaled(500, default=8)))
def test_replicas_in_the_isr_yield_the_model(seed):
    result = simulate_compacted(seed)
    assert result.problem is None, result.problem
