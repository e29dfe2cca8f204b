"""Replicas of a compacted topic keep its keys and values through copies, absences and damage.

To see one seed's event trace, run ``python -m tests.simulator --compacted SEED``.
"""

import pytest

from tests.simulator.compacted import simulate_compacted
from tests.support.scale import scaled

pytestmark = pytest.mark.simulator

# Each of these has found another fault.
FINDINGS = {
    1: "a replica that was trimmed by hand is elected",
    4: "a frozen follower revives deleted keys",
    5: "a compacted replica lacks its oldest segment",
    7: "a returning follower empties the last intact copy",
    10: "a follower that missed a marker keeps a transaction open",
    15: "a slow copy revives deleted keys",
    24: "a file that awaits deletion hides a missing segment",
    29: "a log that was once compacted cannot be repaired",
    35: "old timestamps make a short absence look long",
    20465: "the patch of a damaged batch hides the missing segment after it",
    20490: "a new copy loses its oldest segment before its first flush",
}
SEEDS = [*FINDINGS, *(seed for seed in range(500) if seed not in FINDINGS)]


@pytest.mark.parametrize("seed", SEEDS[: scaled(len(SEEDS), default=1)])
def test_replicas_in_the_isr_yield_the_model(seed):
    result = simulate_compacted(seed, traits=() if seed in FINDINGS else None)
    assert result.problem is None, result.problem
