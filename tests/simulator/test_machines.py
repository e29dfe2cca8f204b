"""Machines with several brokers, which stop, fail and are cut off together."""

from itertools import product

import pytest

from kavka.broker.cluster.isolation import should_be_isolated, should_hand_over
from kavka.placement.machines import failure_units
from kavka.protocol.errors import ErrorCode
from kavka.replication import znodes
from kavka.replication.stale_disks.rollback import _report_rollback
from tests.simulator.cluster import Cluster
from tests.simulator.steps import kill, move_controller, pass_time, state
from tests.simulator.store import SimStore
from tests.support.scale import others_long

pytestmark = pytest.mark.simulator

DEFAULTS = {
    "replica_lag_time_max_ms": "30000",
    "controlled_shutdown_max_retries": "3",
    "controlled_shutdown_retry_backoff_ms": "5000",
}


def stop(cluster, *numbers):
    """Stop brokers at the same moment, and return the virtual seconds until all have ended."""
    for number in numbers:
        process = cluster.nodes[number].process
        process.loop.start(process.stop())
    return cluster.wait(lambda: not any(cluster.nodes[each].is_up for each in numbers), 60)


def marked(cluster):
    return set(map(int, cluster.zookeeper.tree.children(znodes.ISOLATED)))


def units_of(machines):
    return failure_units(dict(enumerate(machines, start=1)))


@pytest.mark.parametrize(("machines", "successor"), [("aab", 3), ("aaa", 2), ("abc", 2)])
def test_a_stopping_leader_prefers_another_machine(machines, successor) -> None:
    cluster = Cluster(machines=machines)
    stop(cluster, 1)
    assert state(cluster).leader == successor


def test_a_killed_leader_is_replaced_from_another_machine() -> None:
    cluster = Cluster(machines="aab")
    move_controller(cluster, 2)  # a new controller would not know where broker 1 was
    kill(cluster, 1)
    assert state(cluster).leader == 3


def test_a_broker_hands_over_within_its_machine_if_it_must() -> None:
    cluster = Cluster(machines="aab", min_insync_replicas="1")
    stop(cluster, 3)
    stop(cluster, 1)
    assert cluster.produce(b"record", to=2) is ErrorCode.NONE


@pytest.mark.parametrize("seed", range(3))
def test_a_stopping_machine_moves_each_leadership_once(seed, caplog) -> None:
    cluster = Cluster(machines="aabaac", seed=seed, min_insync_replicas="1", **DEFAULTS)
    cluster.nodes[1].process.loop.start(cluster.nodes[1].process.stop())
    cluster.wait(lambda: state(cluster).leader != 1)  # the other requests may arrive later
    assert state(cluster).leader == 3
    stop(cluster, 2, 4, 5)
    assert "stopping anyway" not in caplog.text
    assert cluster.produce(b"record", to=3) is ErrorCode.NONE


def test_the_last_machine_does_not_wait_for_brokers_that_cannot_take_over() -> None:
    cluster = Cluster(machines="abca", **DEFAULTS)
    stop(cluster, 2, 3)
    assert stop(cluster, 1) < 5


@pytest.mark.parametrize("machines", ["abcd", "aaaa", "abcb"])
def test_a_stopping_leader_waits_for_a_replica_that_is_restarting(machines) -> None:
    cluster = Cluster(machines=machines, **DEFAULTS)
    stop(cluster, 2, 3)
    cluster.nodes[1].process.loop.start(cluster.nodes[1].process.stop())
    pass_time(cluster, 2)
    cluster.nodes[2].start()
    cluster.wait(lambda: cluster.leads(2))


@pytest.mark.parametrize("machines", others_long("abcabc", "abcaaa"))
def test_a_machine_that_is_cut_off_gives_way(machines) -> None:
    cluster = Cluster(machines=machines, min_insync_replicas="2", **DEFAULTS)
    inside = {number for number, name in enumerate(machines, start=1) if name == "a"}
    for one, other in product(inside, cluster.nodes.keys() - inside):
        cluster.network.block(one, other)
        cluster.network.block(other, one)
    cluster.wait(lambda: cluster.leads(2) and not cluster.leads(1), 8)
    assert cluster.produce(b"record", to=2) is ErrorCode.NONE
    pass_time(cluster, 5)
    assert marked(cluster) == inside and cluster.controller() not in inside
    cluster.network.heal_all()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3} and not marked(cluster), 30)


@pytest.mark.parametrize(
    ("machines", "one_side", "other_side", "expected"),
    [
        ("aabbcc", {1, 2}, {3, 4, 5, 6}, {1, 2}),
        ("abbb", {1}, {2, 3, 4}, set()),  # either machine could be at fault
        ("aabb", {1}, {2, 3, 4}, {1}),
        ("aabb", {1}, {3, 4}, {1}),  # a firewall that lacks one broker's port
        ("aabbcc", {1}, {2}, set()),
        ("aabbcc", {1, 2}, {3, 4}, set()),
        ("aaa", {1}, {2, 3}, {1}),
    ],
)
def test_which_brokers_are_isolated(machines, one_side, other_side, expected) -> None:
    units = units_of(machines)
    broken = {*product(one_side, other_side), *product(other_side, one_side)}
    alive = one_side | other_side
    assert {n for n in units if should_be_isolated(n, units, broken, alive, set())} == expected


@pytest.mark.parametrize(
    ("machines", "stalled", "expected"),
    [
        ("aaaabc", {1, 2, 3, 4}, True),
        ("abcccc", {1, 2}, False),
        ("aaa", {1}, True),
        ("aaa", {1, 2}, False),
    ],
)
def test_stalled_disks_are_counted_by_machine(machines, stalled, expected) -> None:
    broken = {(each, each) for each in stalled}
    assert should_hand_over(1, units_of(machines), broken, set()) == expected


@pytest.mark.parametrize(
    ("machines", "witnesses", "stops"),
    [("abaa", (1, 3, 4), False), ("abccc", (1, 2), True), ("aaa", (1, 2), True)],
)
def test_witnesses_of_a_rollback_are_counted_by_machine(machines, witnesses, stops) -> None:
    cluster = Cluster(machines=machines)
    kill(cluster, *witnesses)
    store = SimStore(cluster.zookeeper, 0, cluster.outside)
    for number in witnesses:
        cluster.run(_report_rollback(store, number, "evidence"))
    assert (cluster.zookeeper.tree.exists(znodes.RECOVERY) is not None) == stops
