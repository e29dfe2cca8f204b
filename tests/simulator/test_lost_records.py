"""A cluster names a partition as having lost records only if no replica is known to be complete."""

import pytest

from kavka.runtime.standing_problems import Kind
from tests.simulator.cluster import Cluster
from tests.simulator.steps import kill, pass_time, produce, start, state
from tests.support.scale import others_long

pytestmark = pytest.mark.simulator


def advice(cluster: Cluster) -> list[str]:
    brokers = (node.process.broker for node in cluster.nodes.values())
    return [text for each in brokers for text in dict(each.problems).get(Kind.RECORDS_LOST, ())]


def outage(cluster: Cluster, without_power: tuple[int, ...], *, gap: float = 0) -> None:
    """Kill all brokers, and start them ``gap`` seconds apart."""
    for number, node in cluster.nodes.items():
        node.kill(power=number in without_power)
    for node in cluster.nodes.values():
        node.start()
        pass_time(cluster, gap)
    cluster.wait(lambda: all(node.is_ready for node in cluster.nodes.values()))
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})


@pytest.mark.parametrize("gap", [0, 8])
@pytest.mark.parametrize("seed", others_long(0, 1, 2))
def test_one_broker_reports_a_blackout_also_after_its_restart(seed: int, gap: int) -> None:
    cluster = Cluster(seed=seed)
    produce(cluster, 20)
    outage(cluster, (1, 2, 3), gap=gap)
    cluster.wait(cluster.replicas_match)
    [detail] = advice(cluster)
    assert int(detail.removeprefix("t-0 from offset ")) <= cluster.log(1).log_end_offset
    outage(cluster, ())
    assert advice(cluster) == [detail]


@pytest.mark.parametrize("without_power", [(), (1,), (3,), (1, 2), (2, 3)])
def test_a_complete_replica_needs_no_advice(without_power: tuple[int, ...]) -> None:
    cluster = Cluster()
    produce(cluster, 20)
    outage(cluster, without_power)
    assert advice(cluster) == []


def test_a_synced_topic_needs_no_advice() -> None:
    cluster = Cluster(log_flush_interval_messages="1")
    produce(cluster, 20)
    outage(cluster, (1, 2, 3))
    assert advice(cluster) == []


def test_an_unclean_election_does_not_hide_a_blackout() -> None:
    """The first broker is elected before the last can find that no replica is complete."""
    cluster = Cluster(unclean_leader_election_enable="true")
    produce(cluster, 20)
    outage(cluster, (1, 2, 3), gap=8)
    assert advice(cluster) == ["t-0 in an unclean election"]
    outage(cluster, ())
    assert advice(cluster) == ["t-0 in an unclean election"]


def test_the_advice_survives_a_controller_that_dies_at_its_unclean_election() -> None:
    cluster = Cluster(unclean_leader_election_enable="true", min_insync_replicas="1")
    kill(cluster, 2, 3)
    cluster.wait(lambda: cluster.isr() == {1})
    produce(cluster, 5)
    kill(cluster, 1)
    survivor = cluster.nodes[2]

    def kill_once_elected(_: int) -> None:
        if state(cluster).leader == 2:
            cluster.zookeeper.on_write = lambda _: None
            cluster.zookeeper.loop.call_soon(lambda: survivor.kill(power=False))

    cluster.zookeeper.on_write = kill_once_elected
    survivor.start()
    cluster.wait(lambda: not survivor.is_up, 60)
    survivor.start()
    cluster.wait(lambda: survivor.is_ready, 60)
    start(cluster, 1, 3)
    assert advice(cluster) == ["t-0 in an unclean election"]
