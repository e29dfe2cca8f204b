"""The runner reports violations, and never takes a search that was cut short for a proof."""

import pytest

from tests.models.spin import IncompleteSearch, check, needs_spin

pytestmark = [pytest.mark.long, needs_spin]

COUNTER = """
byte count;
active proctype counter() {
end:
    do
    :: d_step { count < 50 -> count++; printf("count %d\\n", count); assert(count != BAD) }
    od
}
"""


@pytest.fixture
def counter(tmp_path):
    path = tmp_path / "counter.pml"
    path.write_text(COUNTER)
    return path


def test_a_complete_search_counts_all_states(counter) -> None:
    result = check(counter, "BAD=99")
    assert (result.violation, result.states) == (None, 51)


@pytest.mark.parametrize("shortest", [False, True])
def test_a_violation_has_its_trace(counter, shortest) -> None:
    result = check(counter, "BAD=2", shortest=shortest)
    assert result.violation == "assertion violated (count!=2)"
    assert result.trace == ["count 1", "count 2"]


@pytest.mark.parametrize("shortest", [False, True])
@pytest.mark.parametrize("bound", [{"max_depth": 10}, {"max_megabytes": 1}], ids=str)
def test_a_search_that_reaches_a_bound_fails(counter, bound, shortest) -> None:
    with pytest.raises(IncompleteSearch):
        check(counter, "BAD=40", shortest=shortest, **bound)
