"""The leader election rules and their invariants."""

from hypothesis import given
from hypothesis import strategies as st

from kavka.protocol.topics import NO_LEADER
from kavka.replication.controller.elections import (
    UNKNOWN_END,
    ElectionResult,
    LogEnd,
    elect_first,
    elect_for_reassignment,
    elect_for_shutdown,
    elect_offline,
    elect_preferred,
    rank_by_log,
    without_replica,
)
from kavka.replication.znodes import StateNode

REPLICAS = st.lists(st.integers(1, 6), min_size=1, max_size=5, unique=True)
BROKERS = st.sets(st.integers(1, 6))


@st.composite
def partitions(draw: st.DrawFn) -> tuple[list[int], list[int], set[int]]:
    """Draw replicas, an ISR that is a subset of them in any order, and the live brokers."""
    replicas = draw(REPLICAS)
    isr = draw(st.lists(st.sampled_from(replicas), unique=True))
    return replicas, isr, draw(BROKERS)


def test_the_first_live_replica_leads_a_new_partition() -> None:
    assert elect_first([3, 1, 2], {1, 2}) == ElectionResult(1, (1, 2))
    assert elect_first([3, 1, 2], {4}) is None


def test_an_offline_leader_is_replaced_from_the_isr_unless_unclean() -> None:
    assert elect_offline([1, 2, 3], [3, 2], {2, 3}, unclean=False) == ElectionResult(2, (3, 2))
    assert elect_offline([1, 2, 3], [1], {2, 3}, unclean=False) is None
    assert elect_offline([1, 2, 3], [1], {2, 3}, unclean=True) == ElectionResult(2, (2,))
    assert elect_offline([1, 2, 3], [1], set(), unclean=True) is None


def test_the_preferred_leader_must_be_alive_and_in_sync() -> None:
    assert elect_preferred([1, 2], [2, 1], {1, 2}) == ElectionResult(1, (2, 1))
    assert elect_preferred([1, 2], [2], {1, 2}) is None
    assert elect_preferred([1, 2], [2, 1], {2}) is None
    assert elect_preferred([], [], {2}) is None


def test_a_reassignment_elects_a_live_in_sync_target_replica() -> None:
    assert elect_for_reassignment([4, 5], [1, 5, 4], {4, 5}) == ElectionResult(4, (1, 5, 4))
    assert elect_for_reassignment([4, 5], [1, 5, 4], {5}) == ElectionResult(5, (1, 5, 4))
    assert elect_for_reassignment([4, 5], [1], {4, 5}) is None


def test_controlled_shutdown_elects_another_isr_member() -> None:
    assert elect_for_shutdown([1, 2, 3], [1, 2, 3], {2, 3}, {1}) == ElectionResult(2, (2, 3))
    assert elect_for_shutdown([1, 2], [1], {2}, {1}) is None


def test_an_offline_replica_leaves_the_isr_unless_it_is_the_last() -> None:
    assert without_replica(1, (1, 2), 1) == ElectionResult(NO_LEADER, (2,))
    assert without_replica(1, (1, 2), 2) == ElectionResult(1, (1,))
    assert without_replica(1, (1,), 1) == ElectionResult(NO_LEADER, (1,))


@given(partitions())
def test_a_clean_election_picks_the_first_live_isr_member(
    case: tuple[list[int], list[int], set[int]],
) -> None:
    replicas, isr, live = case
    choice = elect_offline(replicas, isr, live, unclean=False)
    alive_in_sync = [replica for replica in isr if replica in live]
    if not alive_in_sync:
        assert choice is None
        return
    assert choice is not None
    assert choice.leader in alive_in_sync
    assert list(choice.isr) == alive_in_sync
    # The first candidate in assignment order wins.
    assert choice.leader == min(alive_in_sync, key=replicas.index)


@given(partitions())
def test_an_election_is_unclean_only_if_no_clean_one_is_possible(
    case: tuple[list[int], list[int], set[int]],
) -> None:
    replicas, isr, live = case
    clean = elect_offline(replicas, isr, live, unclean=False)
    choice = elect_offline(replicas, isr, live, unclean=True)
    if clean is not None:
        assert choice == clean
    elif choice is not None:
        assert choice.leader in live
        assert choice.leader in replicas
        assert choice.isr == (choice.leader,)
    else:
        assert not live & set(replicas)


@given(partitions(), BROKERS)
def test_every_elected_leader_is_a_live_replica_in_the_isr(
    case: tuple[list[int], list[int], set[int]], stopping: set[int]
) -> None:
    replicas, isr, live = case
    for choice in (
        elect_first(replicas, live),
        elect_preferred(replicas, isr, live),
        elect_for_reassignment(replicas, isr, live),
        elect_for_shutdown(replicas, isr, live - stopping, stopping),
    ):
        if choice is not None:
            assert choice.leader in live
            assert choice.leader in replicas
            assert choice.leader in choice.isr
            assert set(choice.isr) <= set(replicas)
    successor = elect_for_shutdown(replicas, isr, live - stopping, stopping)
    assert successor is None or not stopping & set(successor.isr)


@given(partitions(), st.integers(1, 6))
def test_the_isr_never_becomes_empty(
    case: tuple[list[int], list[int], set[int]], gone: int
) -> None:
    _, isr, _ = case
    if not isr:
        return
    choice = without_replica(isr[0], isr, gone)
    assert choice.isr
    assert set(choice.isr) <= set(isr)
    assert choice.leader == (NO_LEADER if gone == isr[0] else isr[0])


def test_an_elected_elr_member_is_the_only_isr_member() -> None:
    assert elect_offline([1, 2, 3], [1], {2, 3}, (3,), unclean=True) == ElectionResult(3, (3,))
    assert elect_offline([1, 2, 3], [1], {2, 3}, (3, 2), unclean=False) == ElectionResult(2, (2,))
    assert elect_offline([1, 2, 3], [1], {3}, (2,), unclean=False) is None


def test_a_reset_log_ranks_above_logs_that_hold_only_deleted_records() -> None:
    state = StateNode(NO_LEADER, 3, (), 1)
    ends = {1: LogEnd(0, 28), 2: LogEnd(-1, 0), 3: LogEnd(-1, 37), 4: LogEnd(1, 40)}
    assert rank_by_log(state, ends) == [4, 3, 1, 2]


def test_a_log_of_unknown_length_beats_known_records_only_if_it_was_the_last_to_lead() -> None:
    ends = {1: UNKNOWN_END, 2: LogEnd(1, 10), 3: LogEnd(-1, 0)}
    state = StateNode(NO_LEADER, 3, (), 1)
    assert rank_by_log(state, ends) == [2, 1, 3]
    assert rank_by_log(state._replace(last_known=(1,)), ends) == [1, 2, 3]
