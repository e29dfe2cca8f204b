"""The simulator detects deliberately injected replication bugs."""

import pytest

from tests.simulator.mutants import HIDDEN_CHANGE, MUTANTS, UNCONDITIONAL_ISR, Mutant, broken
from tests.simulator.scenario import simulate
from tests.simulator.steps import assert_no_lone_ack_after_a_lost_isr_response
from tests.simulator.world import InvariantViolation

pytestmark = pytest.mark.simulator

CLUSTERS = 60


@pytest.mark.long
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_the_simulator_detects_the_mutant(mutant: Mutant) -> None:
    """Several seeds are tried, because any change to the simulation shifts which one works."""
    with broken(mutant):
        runs = (
            simulate(seed, mutant.plan(seed)) for seed in range(mutant.seed, mutant.seed + CLUSTERS)
        )
        assert any(result.problem is not None for result in runs), mutant.rule


def test_a_directed_schedule_detects_the_hidden_isr_change_mutant(monkeypatch) -> None:
    with broken(HIDDEN_CHANGE), pytest.raises(AssertionError, match="acknowledged alone"):
        assert_no_lone_ack_after_a_lost_isr_response(monkeypatch)


def test_a_directed_schedule_detects_the_unconditional_isr_write_mutant(monkeypatch) -> None:
    with broken(UNCONDITIONAL_ISR), pytest.raises(InvariantViolation, match=r"epoch .* went back"):
        assert_no_lone_ack_after_a_lost_isr_response(monkeypatch)
