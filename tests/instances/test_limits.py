"""Scaling an instance respects a flavour and a budget that the user has set."""

import pytest
from msgspec.structs import replace

from kavka.management.instances.limits import limit_settings, raised_limits, restored_limits
from kavka.management.instances.states import State
from tests.instances.samples import instance

FLAVOUR, BUDGET = "instance.flavour", "capacity.budget.bytes"
INSTANCE = instance(State.RUNNING)
BEFORE = replace(INSTANCE.size, storage=400, nodes=INSTANCE.nodes[:2])
SIZES = {
    "brokers": INSTANCE.size,
    "storage": replace(BEFORE, storage=800),
    "flavour": replace(BEFORE, flavour="300"),
}
ORIGINAL = limit_settings(INSTANCE, BEFORE)


@pytest.mark.parametrize("scaled", SIZES)
@pytest.mark.parametrize(
    "edit", [{}, {BUDGET: "9000000000"}, {BUDGET: "0"}, {FLAVOUR: "1200"}, {FLAVOUR: "none"}]
)
def test_a_higher_limit_of_any_broker_stays(scaled, edit):
    found = raised_limits(INSTANCE, BEFORE, SIZES[scaled], [ORIGINAL, ORIGINAL | edit])
    assert found == limit_settings(INSTANCE, SIZES[scaled]) | edit


@pytest.mark.parametrize(
    ("scaled", "budget"), [("brokers", "5"), ("flavour", "5"), ("storage", "347000000")]
)
def test_a_lower_budget_stays_until_storage_is_added(scaled, budget):
    found = raised_limits(INSTANCE, BEFORE, SIZES[scaled], [ORIGINAL | {BUDGET: "5"}])
    assert found[BUDGET] == budget


def test_an_undo_takes_back_only_what_the_scaling_set():
    defaults = {FLAVOUR: "300", BUDGET: "9000000000"}
    assert restored_limits(INSTANCE, BEFORE, SIZES["flavour"], defaults) == {FLAVOUR: "100"}
