"""The checks that keep an eviction from deleting anything but the suspect's own znodes."""

from typing import Any

import pytest

from kavka.replication import znodes
from kavka.replication.membership import eviction
from kavka.replication.membership.eviction import Member, Verdict
from kavka.replication.store.base import Delete, MultiFailed
from tests.simulator.cluster import Cluster
from tests.simulator.steps import epoch_of, pass_time
from tests.simulator.store import SimStore

pytestmark = pytest.mark.simulator


@pytest.fixture
def cluster():
    cluster = Cluster()
    cluster.challenger = SimStore(cluster.zookeeper, 0, cluster.outside)
    return cluster


def member(cluster: Cluster, broker: int) -> Member:
    return cluster.run(eviction.read_member(cluster.challenger, broker))


def challenge(cluster: Cluster, suspect: Member) -> Verdict:
    """Challenge a broker that is frozen, for less time than its session lasts."""
    cluster.nodes[suspect.id].process.loop.pause()
    return cluster.run(eviction.challenge(cluster.challenger, suspect, 0, 0.1, lambda: True))


def delete(cluster: Cluster, path: str) -> None:
    cluster.zookeeper.tree.delete(Delete(path))
    cluster.zookeeper.fire_watches()


def test_an_eviction_spares_a_controller_that_was_elected_meanwhile(cluster: Cluster) -> None:
    suspect, multi = member(cluster, cluster.controller()), cluster.challenger.multi
    elected = []

    async def elect_first(operations: Any) -> Any:
        if not elected:
            delete(cluster, znodes.CONTROLLER)
            while (stat := await cluster.challenger.exists(znodes.CONTROLLER)) is None:
                pass
            elected.append(stat)
        return await multi(operations)

    cluster.challenger.multi = elect_first
    assert challenge(cluster, suspect) is Verdict.EVICTED
    assert epoch_of(cluster, suspect.id) is None
    assert [cluster.zookeeper.tree.exists(znodes.CONTROLLER)] == elected


def test_evicting_another_broker_leaves_the_controller(cluster: Cluster) -> None:
    before = cluster.zookeeper.tree.exists(znodes.CONTROLLER)
    suspect = member(cluster, max(cluster.nodes.keys() - {cluster.controller()}))
    assert challenge(cluster, suspect) is Verdict.EVICTED
    assert cluster.zookeeper.tree.exists(znodes.CONTROLLER) == before


def test_a_liveness_znode_of_a_later_session_is_no_consent(cluster: Cluster) -> None:
    """A broker's request to create the znode may wait until its next session has begun."""
    old = member(cluster, 3)
    cluster.zookeeper.expire(old.session)
    cluster.wait(lambda: epoch_of(cluster, 3) not in (None, old.epoch))
    process, registered = cluster.nodes[3].process, epoch_of(cluster, 3)
    cluster.wait(process.loop.start(eviction.consent(process.broker.store, 3, old.epoch)).done)
    assert challenge(cluster, old) is Verdict.NO_CONSENT
    assert epoch_of(cluster, 3) == registered


def test_a_delayed_eviction_fails_once_the_broker_has_registered_again(cluster: Cluster) -> None:
    old = member(cluster, 3)
    tree = cluster.zookeeper.tree
    delayed = eviction.eviction_operations(
        old,
        challenge_version=tree.exists(znodes.liveness_path(3, old.epoch)).version,
        controller_epoch_version=tree.exists(znodes.CONTROLLER_EPOCH).version,
        controller_session=0,
    )
    delete(cluster, znodes.broker_path(3))  # by an operator, so that the liveness znode remains
    cluster.wait(lambda: epoch_of(cluster, 3) is not None)
    with pytest.raises(MultiFailed):
        cluster.zookeeper.multi(cluster.challenger, delayed)
    assert epoch_of(cluster, 3) is not None


@pytest.mark.parametrize(("quiet", "exempt"), [(0.0, 2.0), (3.0, 1.0)])
def test_the_exemption_starts_over_after_a_long_time_without_an_eviction(
    cluster: Cluster, monkeypatch, quiet: float, exempt: float
) -> None:
    monkeypatch.setattr(eviction, "EXEMPTION_SECONDS", 1.0)
    monkeypatch.setattr(eviction, "FORGET_SECONDS", 2.0)

    def evict_and_time_the_exemption() -> float:
        delete(cluster, znodes.broker_path(3))
        cluster.wait(lambda: epoch_of(cluster, 3) is not None)
        liveness = znodes.liveness_path(3, epoch_of(cluster, 3))
        return cluster.wait(lambda: cluster.zookeeper.tree.exists(liveness))

    evict_and_time_the_exemption()
    pass_time(cluster, quiet)
    assert evict_and_time_the_exemption() == pytest.approx(exempt, abs=0.2)
