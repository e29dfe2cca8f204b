"""The simulator notices when a rule is broken that keeps a cluster's promises."""

import pytest

from tests.simulator.mutants import HIDDEN_CHANGE, MUTANTS, Mutant, broken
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


def test_a_hidden_isr_change_is_noticed_by_its_directed_schedule(monkeypatch) -> None:
    from tests.simulator.test_eligible import (  # at the top, pytest would collect it again
        test_a_leader_that_missed_the_answer_to_its_change_acknowledges_nothing_alone as schedule,
    )

    with broken(HIDDEN_CHANGE), pytest.raises(AssertionError, match="REQUEST_TIMED_OUT"):
        schedule(monkeypatch)
