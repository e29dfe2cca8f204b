"""The simulator notices when a rule is broken that keeps a cluster's promises."""

import pytest

from tests.simulator.mutants import MUTANTS, Mutant, broken
from tests.simulator.scenario import simulate

pytestmark = [
    pytest.mark.simulator,
    # Of killed brokers, some coroutines want to tidy up when they are dropped.
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]

CLUSTERS = 60


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_broken_rule_is_noticed(mutant: Mutant) -> None:
    """By one of some clusters: which one, changes with every change of what is simulated."""
    with broken(mutant):
        runs = (
            simulate(seed, mutant.plan(seed)) for seed in range(mutant.seed, mutant.seed + CLUSTERS)
        )
        assert any(finding.problem is not None for finding in runs), mutant.rule
