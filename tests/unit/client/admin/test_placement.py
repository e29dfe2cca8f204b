"""Replica placement in generated reassignment plans, and the range assignor."""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.client.admin.placement import ReplicaPlacer
from kavka.client.consumer.assignors import assign_ranges
from tests.support.scale import scaled

BROKERS = st.dictionaries(st.integers(1, 9), st.none(), min_size=1, max_size=6)


@settings(max_examples=scaled(50))
@given(BROKERS, BROKERS, st.integers(1, 30), st.integers(1, 3), st.randoms())
def test_replicas_are_spread_evenly(before, after, partitions, factor, random) -> None:
    factor = min(factor, len(before), len(after))
    old = {index: random.sample(sorted(before), factor) for index in range(partitions)}
    placed = ReplicaPlacer(after).place(old)
    load = Counter(dict.fromkeys(after, 0))
    leads = Counter(dict.fromkeys(after, 0))
    for index in range(partitions):
        chosen = placed[index]
        assert len(set(chosen)) == factor and set(chosen) <= set(after)
        load.update(chosen)
        leads[chosen[0]] += 1
    assert max(load.values()) - min(load.values()) <= 1
    if factor == len(after):
        assert max(leads.values()) - min(leads.values()) <= 1
    assert ReplicaPlacer(after).place(placed) == placed  # a balanced placement is unchanged


def test_adding_a_broker_moves_as_few_replicas_as_possible() -> None:
    old = {index: [1 + index % 3, 1 + (index + 1) % 3] for index in range(9)}
    placed = ReplicaPlacer(dict.fromkeys((1, 2, 3, 4))).place(old)
    moved = sum(len(set(placed[index]) - set(old[index])) for index in old)
    assert moved == 4  # only the new broker's share of the 18 replicas moves


def test_replicas_of_a_partition_are_in_different_racks() -> None:
    racks = {1: "a", 2: "a", 3: "b", 4: "b"}
    placed = ReplicaPlacer(racks).place({index: [1, 2] for index in range(8)}, 2)
    assert all(racks[chosen[0]] != racks[chosen[1]] for chosen in placed.values())


def test_single_partition_topics_are_balanced_across_brokers() -> None:
    placer = ReplicaPlacer(dict.fromkeys((1, 2, 3)))
    placed = [placer.place({0: [1]})[0][0] for _ in range(9)]
    assert Counter(placed) == {1: 3, 2: 3, 3: 3}


def test_a_replication_factor_above_the_broker_count_is_rejected() -> None:
    with pytest.raises(
        ValueError, match="Replication factor 3 requires 3 brokers, but only 2 are available"
    ):
        ReplicaPlacer(dict.fromkeys((1, 2))).place({0: [1]}, 3)


def test_the_range_assignor_matches_kafka() -> None:
    subscriptions = {"b": ["t", "u"], "a": ["t"], "c": ["t"]}
    assert assign_ranges(subscriptions, {"t": 7, "u": 1}) == {
        "a": {"t": [0, 1, 2]},
        "b": {"t": [3, 4], "u": [0]},
        "c": {"t": [5, 6]},
    }


def placer_for(machines, racks=None):
    """Return a placer with one broker for each letter, which names its machine."""
    brokers = {broker: racks and racks[broker] for broker in range(len(machines))}
    return ReplicaPlacer(brokers, dict(enumerate(machines)))


@settings(max_examples=scaled(50))
@given(st.text("abcd", min_size=3, max_size=9), st.integers(1, 30), st.integers(1, 3), st.randoms())
def test_replicas_move_to_different_machines(machines, partitions, factor, random) -> None:
    old = {index: random.sample(range(len(machines)), 2) for index in range(partitions)}
    for chosen in placer_for(machines).place(old, factor).values():
        assert len(set(chosen)) == factor
        assert len({machines[each] for each in chosen}) == min(factor, len(set(machines)))
        assert placer_for(machines).find_crowded(chosen) is None


def test_new_brokers_on_the_same_machines_get_equal_shares() -> None:
    old = {index: [(index + each) % 3 for each in range(3)] for index in range(90)}
    machines = "abcaabbcc"
    placed = placer_for(machines).place(old)
    assert all(len({machines[each] for each in chosen}) == 3 for chosen in placed.values())
    assert set(Counter(each for chosen in placed.values() for each in chosen).values()) == {30}
    leads = Counter(chosen[0] for chosen in placed.values())
    assert len(leads) == 9 and max(leads.values()) - min(leads.values()) <= 2
    assert placer_for(machines).place(placed) == placed


@pytest.mark.parametrize(
    ("machines", "racks", "replicas", "crowded"),
    [
        ("aabc", None, [0, 1, 2], 1),
        ("aabb", None, [0, 1, 2], None),  # two machines allow no better
        ("aaab", None, [0, 1, 2], 2),
        ("aabbcc", "xxxxyy", [0, 2], 2),
        ("aabcd", "xxyyy", [0, 1, 2, 3], None),  # the free machine is in the fuller rack
        ("aabc", [None, None, "x", "x"], [0, 2, 3], None),  # a has no rack, but is in only one
        ("aabc", [None, None, "x", "x"], [0, 1, 2], 1),
        ("aaaa", "xxyy", [0, 1], 1),
        ("abcd", "xxyy", [0, 1], 1),
        ("abcd", "xxyy", [0, 1, 2], None),
        ("abc", ["x", "x", None], [0, 1], None),  # c may be in the same rack
    ],
)
def test_which_replica_is_crowded(machines, racks, replicas, crowded) -> None:
    assert placer_for(machines, racks).find_crowded(replicas) == crowded


def test_every_partition_spreads_into_added_racks() -> None:
    racks = "xxxyz"
    old = {index: [(index + each) % 3 for each in range(3)] for index in range(12)}
    placed = placer_for("abcde", racks).place(old)
    assert all(len({racks[each] for each in chosen}) == 3 for chosen in placed.values())
    assert placer_for("abcde", racks).place(placed) == placed
