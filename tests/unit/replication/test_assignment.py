"""Replica assignment: Kafka's test vectors, and properties of every broker layout."""

from collections import Counter
from itertools import chain

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kavka.config.limits import PARTITIONS_PER_TOPIC_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication.assignment import (
    CandidateBroker,
    assign_replicas,
    extension_start,
    rack_alternated,
)

PLAIN = [CandidateBroker(broker) for broker in range(5)]
RACKS = {0: "r1", 1: "r3", 2: "r3", 3: "r2", 4: "r2", 5: "r1"}
RACKED = [CandidateBroker(broker, rack) for broker, rack in RACKS.items()]


def test_assignment_without_racks_matches_kafka() -> None:
    assert assign_replicas(PLAIN, 10, 3, start_index=0, shift=0) == {
        0: [0, 1, 2],
        1: [1, 2, 3],
        2: [2, 3, 4],
        3: [3, 4, 0],
        4: [4, 0, 1],
        5: [0, 2, 3],
        6: [1, 3, 4],
        7: [2, 4, 0],
        8: [3, 0, 1],
        9: [4, 1, 2],
    }


def test_assignment_with_racks_matches_kafka() -> None:
    assert rack_alternated(RACKS) == [0, 3, 1, 5, 4, 2]
    assert assign_replicas(RACKED, 12, 3, start_index=0, shift=0) == {
        0: [0, 3, 1],
        1: [3, 1, 5],
        2: [1, 5, 4],
        3: [5, 4, 2],
        4: [4, 2, 0],
        5: [2, 0, 3],
        6: [0, 4, 2],
        7: [3, 2, 0],
        8: [1, 0, 3],
        9: [5, 3, 1],
        10: [4, 1, 5],
        11: [2, 5, 4],
    }


def test_a_single_broker_gets_every_partition() -> None:
    assert assign_replicas([CandidateBroker(7)], 3, 1, start_index=0, shift=0) == {
        0: [7],
        1: [7],
        2: [7],
    }


def test_added_partitions_continue_the_topics_assignment() -> None:
    whole = assign_replicas(PLAIN, 12, 3, start_index=2, shift=2)
    start = extension_start(PLAIN, whole[0])
    assert start == 2
    added = assign_replicas(PLAIN, 3, 3, start_index=start, shift=start, start_partition=4)
    assert added == {index: whole[index] for index in (4, 5, 6)}


def test_added_partitions_start_at_the_next_broker_if_the_first_is_gone() -> None:
    assert extension_start([CandidateBroker(1), CandidateBroker(5)], [3, 1]) == 1
    assert extension_start([CandidateBroker(1), CandidateBroker(5)], [9]) == 0
    assert extension_start([CandidateBroker(1)], []) == 0


@pytest.mark.parametrize(
    ("partitions", "factor", "code"),
    [
        (0, 1, ErrorCode.INVALID_PARTITIONS),
        (PARTITIONS_PER_TOPIC_MAX + 1, 1, ErrorCode.INVALID_PARTITIONS),
        (2**31 - 1, 1, ErrorCode.INVALID_PARTITIONS),
        (-3, 1, ErrorCode.INVALID_PARTITIONS),
        (1, 0, ErrorCode.INVALID_REPLICATION_FACTOR),
        (1, 6, ErrorCode.INVALID_REPLICATION_FACTOR),
    ],
)
def test_invalid_counts_are_rejected(partitions: int, factor: int, code: ErrorCode) -> None:
    with pytest.raises(KafkaError) as caught:
        assign_replicas(PLAIN, partitions, factor, start_index=0, shift=0)
    assert caught.value.code is code


def test_brokers_without_a_rack_count_as_one_rack() -> None:
    brokers = [CandidateBroker(1, "a"), CandidateBroker(2), CandidateBroker(3)]
    assignment = assign_replicas(brokers, 6, 2, start_index=0, shift=0)
    assert all(1 in replicas for replicas in assignment.values())


@given(
    layout=st.lists(st.tuples(st.sampled_from(["a", "b", None]), st.booleans()), max_size=7),
    data=st.data(),
)
@settings(deadline=None)
def test_dead_brokers_are_used_only_if_live_brokers_or_racks_are_missing(layout, data) -> None:
    brokers = [CandidateBroker(id_, *each) for id_, each in enumerate([(None, True), *layout])]
    factor = data.draw(st.integers(1, len(brokers)))
    start = data.draw(st.integers(0, len(brokers) - 1))
    assignment = assign_replicas(brokers, 8, factor, start_index=start, shift=start)
    for replicas in assignment.values():
        chosen = [brokers[id_] for id_ in replicas]
        assert len(set(replicas)) == factor
        assert chosen[0].alive
        assert len({each.rack for each in chosen}) == min(factor, len({b.rack for b in brokers}))
        racks_with_down = {each.rack for each in chosen if not each.alive}
        assert all(b in chosen for b in brokers if b.alive and b.rack in racks_with_down)


@given(
    racks=st.lists(st.sampled_from(["a", "b", "c", None]), min_size=1, max_size=9),
    partitions=st.integers(1, 30),
    data=st.data(),
)
@settings(deadline=None)
def test_replicas_are_distinct_spread_and_balanced(
    racks: list[str | None], partitions: int, data: st.DataObject
) -> None:
    if None in racks:
        racks = [None] * len(racks)
    brokers = [CandidateBroker(broker, rack) for broker, rack in enumerate(racks)]
    factor = data.draw(st.integers(1, len(brokers)))
    start = data.draw(st.integers(0, len(brokers) - 1))
    shift = data.draw(st.integers(0, len(brokers) - 1))
    assignment = assign_replicas(brokers, partitions, factor, start_index=start, shift=shift)
    assert sorted(assignment) == list(range(partitions))
    for replicas in assignment.values():
        assert len(replicas) == len(set(replicas)) == factor
        if None not in racks:
            used = {racks[broker] for broker in replicas}
            assert len(used) == min(factor, len(set(racks)))
    leaders = Counter(replicas[0] for replicas in assignment.values())
    counts = [leaders[broker.broker_id] for broker in brokers]
    assert max(counts) - min(counts) <= 1


def test_a_new_broker_gets_new_topics_first() -> None:
    loads = {1: 6, 2: 6, 3: 6}
    for start in range(4):
        made = assign_replicas(
            [CandidateBroker(number) for number in (1, 2, 3, 4)],
            1,
            1,
            start_index=start,
            shift=0,
            loads=loads,
        )
        assert made == {0: [4]}
    even = [assign_replicas(PLAIN, 1, 1, start_index=at, shift=0, loads={})[0] for at in range(3)]
    assert even == [[PLAIN[at].broker_id] for at in range(3)]  # ties are broken by start_index


def on_machines(machines, racks=None, down=()):
    """Return one broker for each letter, which names its machine."""
    return [
        CandidateBroker(broker, racks and racks[broker], broker not in down, machine)
        for broker, machine in enumerate(machines)
    ]


@pytest.mark.parametrize("machines", ["aaabbbccc", "abcabcabc", "abccc", "aabb", "aabbccdd"])
@pytest.mark.parametrize("start", range(3))
def test_replicas_are_on_different_machines_and_even_within_each(machines, start) -> None:
    placed = assign_replicas(on_machines(machines), 360, 3, start_index=start, shift=start).values()
    assert {len({machines[b] for b in each}) for each in placed} == {min(3, len(set(machines)))}
    assert len(set(Counter(each[0] for each in placed).values())) == 1
    loads = Counter(chain.from_iterable(placed))
    for machine in set(machines):
        shares = [loads[broker] for broker, each in enumerate(machines) if each == machine]
        assert max(shares) - min(shares) <= 2


def test_the_partitions_of_a_failed_broker_go_to_many_others() -> None:
    placed = assign_replicas(on_machines("aaabbbccc"), 90, 3, start_index=0, shift=0).values()
    for leader in range(9):
        successors = [each[1] for each in placed if each[0] == leader]
        assert len(set(successors)) >= 4
        assert list(Counter(each // 3 for each in successors).values()) == [5, 5]


def test_racks_come_before_machines() -> None:
    machines, racks = "aaabbccdd", "xxxyyyyyy"
    placed = assign_replicas(on_machines(machines, racks), 18, 4, start_index=0, shift=0)
    for replicas in placed.values():
        assert sorted(racks[each] for each in replicas) == list("xxyy")
        assert len({machines[each] for each in replicas}) == 3


def test_a_machine_that_is_down_gets_a_follower() -> None:
    brokers = on_machines("aabbcc", down=(0, 1, 2))
    for replicas in assign_replicas(brokers, 12, 3, start_index=0, shift=0).values():
        assert replicas[0] > 2 and 3 in replicas
        assert sorted(each // 2 for each in replicas) == [0, 1, 2]


def test_added_partitions_continue_the_round_of_leaders() -> None:
    brokers = on_machines("aaabbbccc")
    first = assign_replicas(brokers, 3, 3, start_index=1, shift=0)
    assert {each[0] // 3 for each in first.values()} == {0, 1, 2}
    start = extension_start(brokers, first[0])
    added = assign_replicas(brokers, 6, 3, start_index=start, shift=start, start_partition=3)
    assert len({each[0] for each in (first | added).values()}) == 9


@pytest.mark.parametrize("machines", ["aaaaaa", "fedcba"])
@pytest.mark.parametrize("racks", [None, "xxyyzz"])
@pytest.mark.parametrize("down", [(), (1,)])
def test_one_machine_or_one_broker_on_each_changes_nothing(machines, racks, down) -> None:
    named, unnamed = (
        assign_replicas(on_machines(each, racks, down), 20, 3, start_index=2, shift=1)
        for each in (machines, [None] * 6)
    )
    assert named == unnamed
