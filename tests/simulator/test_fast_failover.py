"""Fast failover in virtual time: which brokers are evicted, and what happens afterwards."""

import logging
from contextlib import nullcontext
from unittest import mock

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.replication import znodes
from kavka.replication.controller.active import ControllerMoved
from kavka.replication.membership import eviction
from kavka.replication.store.base import Create, StoreError
from tests.simulator import store
from tests.simulator.cluster import TP, Cluster
from tests.simulator.evictions import EvictionChecker
from tests.simulator.mutants import UNFENCED_CONTROLLER, broken
from tests.simulator.node import GRACE, Node
from tests.simulator.scenario import Plan, simulate
from tests.simulator.steps import SESSION_TIMEOUT, SILENT, epoch_of, pass_time
from tests.simulator.world import InvariantViolation

pytestmark = pytest.mark.simulator

FAST = 2.0  # virtual seconds


@pytest.fixture
def cluster(monkeypatch):
    """Run three brokers with the default session timeout."""
    monkeypatch.setattr(store, "SESSION_TIMEOUT", SESSION_TIMEOUT)
    cluster = Cluster(min_insync_replicas="2", replica_lag_time_max_ms="30000")
    cluster.checker = EvictionChecker(cluster.zookeeper)
    assert cluster.produce(b"first") is ErrorCode.NONE
    return cluster


def reject(cluster: Cluster, broker: int) -> None:
    for other in cluster.nodes.keys() - {broker}:
        cluster.network.reject(other, broker)


def silence(cluster: Cluster, broker: int) -> None:
    for other in cluster.nodes.keys() - {broker}:
        cluster.network.cut(other, broker)


def test_the_controller_and_another_broker_are_evicted_together(cluster: Cluster) -> None:
    survivor = max(cluster.nodes.keys() - {cluster.controller()})
    for broker in cluster.nodes.keys() - {survivor}:
        cluster.nodes[broker].kill(power=False)
    cluster.wait(lambda: cluster.leads(survivor) and cluster.controller() == survivor, FAST)
    assert cluster.checker.evictions == 2


@pytest.mark.parametrize("role", ["controller", "other broker"])
def test_a_silent_host_is_replaced_within_six_seconds(cluster: Cluster, role: str) -> None:
    victim = next(n for n in cluster.nodes if (n == cluster.controller()) == (role == "controller"))
    others = cluster.nodes.keys() - {victim}
    silence(cluster, victim)
    cluster.nodes[victim].kill(power=True)
    cluster.wait(lambda: cluster.isr() == others and cluster.leads(min(others)), SILENT)
    assert cluster.produce(b"second", to=min(others)) is ErrorCode.NONE


def test_a_silent_broker_that_did_not_consent_waits_for_its_session(cluster: Cluster) -> None:
    process = cluster.nodes[1].process
    process.loop.start(process.membership._liveness.withdraw())  # like Kafka or Kavka 0.2
    pass_time(cluster, 1)
    process.loop.pause()
    assert cluster.wait(lambda: cluster.leads(2), 2 * SESSION_TIMEOUT) > SESSION_TIMEOUT - 1
    assert cluster.checker.evictions == 0


@pytest.mark.parametrize(
    ("frozen", "running", "link"),
    [(2.0, 1.0, "up"), (4.0, 1.0, "up"), (1.9, 0.05, "up"), (2.0, 1.0, "cut")],
)
def test_a_broker_that_freezes_again_and_again_stays(
    cluster: Cluster, frozen: float, running: float, link: str
) -> None:
    loop = cluster.nodes[1].process.loop
    if link == "cut":
        cluster.network.cut(1, 3)
    for _ in range(4):
        loop.pause()
        pass_time(cluster, frozen)
        loop.resume()
        pass_time(cluster, running)
    assert cluster.checker.evictions == 0 and cluster.zookeeper.state(TP).leader == 1


def test_a_refusal_in_the_past_does_not_shorten_the_time_of_a_frozen_broker(
    cluster: Cluster,
) -> None:
    reject(cluster, 1)
    pass_time(cluster, 0.5)
    cluster.network.heal_all()
    pass_time(cluster, 2)
    cluster.nodes[1].process.loop.pause()
    pass_time(cluster, 4)
    assert cluster.checker.evictions == 0


def test_brokers_that_were_frozen_together_do_not_suspect_each_other(cluster: Cluster) -> None:
    liveness = znodes.liveness_path(1, epoch_of(cluster, 1))
    pass_time(cluster, 3)
    for node in cluster.nodes.values():
        node.process.loop.pause()
    pass_time(cluster, 10)
    for number in (3, 2, 1):
        cluster.nodes[number].process.loop.resume()
        pass_time(cluster, 0.5)
    assert cluster.zookeeper.tree.exists(liveness).version == 0  # it was never challenged
    assert cluster.zookeeper.tree.children(znodes.BROKEN_LINKS) == []


def test_a_response_to_a_heartbeat_ends_a_challenge(cluster: Cluster) -> None:
    liveness = znodes.liveness_path(1, epoch_of(cluster, 1))
    cluster.zookeeper.cut.add(1)
    cluster.nodes[1].process.loop.pause()
    cluster.wait(lambda: cluster.zookeeper.tree.get(liveness)[0], SILENT)
    cluster.nodes[1].process.loop.resume()
    pass_time(cluster, SILENT)
    assert cluster.checker.evictions == 0


def test_a_broker_without_fast_failover_is_not_evicted_but_follows_evictions(
    cluster: Cluster,
) -> None:
    older = cluster.nodes[2]
    older.settings["fast.failover.enable"] = "false"
    older.process.loop.start(older.process.stop())
    cluster.wait(lambda: not older.is_up)
    older.start()
    cluster.wait(lambda: older.is_ready and cluster.isr() == {1, 2, 3})
    cluster.nodes[1].kill(power=False)
    cluster.wait(lambda: cluster.leads(2), FAST)
    older.kill(power=False)
    assert cluster.wait(lambda: cluster.leads(3), 2 * SESSION_TIMEOUT) > SESSION_TIMEOUT - 1


def test_a_whole_cluster_that_is_killed_restarts_without_waiting(cluster: Cluster) -> None:
    for node in cluster.nodes.values():
        node.kill(power=False)
    cluster.nodes[2].start()
    cluster.wait(lambda: cluster.nodes[2].is_ready and cluster.leads(2), FAST)
    assert cluster.log(2).log_end_offset == 1


def test_a_restarted_broker_evicts_its_predecessor_at_a_silent_address(cluster: Cluster) -> None:
    before = epoch_of(cluster, 1)
    for other in (1, 2, 3):
        cluster.network.cut(other, 1)
    cluster.nodes[1].kill(power=False)
    cluster.nodes[1].start()
    cluster.wait(lambda: epoch_of(cluster, 1) not in (None, before), FAST)


def test_a_quick_restart_after_a_power_loss_does_not_make_the_broker_eligible(
    cluster: Cluster,
) -> None:
    for follower in (3, 2):
        cluster.nodes[follower].kill(power=False)
        cluster.wait(lambda follower=follower: follower not in cluster.isr(), FAST)
    cluster.nodes[1].kill(power=True)
    cluster.nodes[1].start()
    cluster.wait(lambda: cluster.nodes[1].is_ready, FAST)
    assert cluster.zookeeper.state(TP).complete == (2,)
    assert not cluster.leads(1)
    cluster.nodes[2].start()
    cluster.wait(lambda: cluster.leads(2), FAST)
    assert cluster.log(2).log_end_offset == 1


def test_a_firewall_alone_moves_nothing_and_hides_no_later_crash(cluster: Cluster, caplog) -> None:
    before = cluster.zookeeper.state(TP), cluster.controller()
    with caplog.at_level(logging.WARNING, "kavka"):
        for broker in cluster.nodes:
            reject(cluster, broker)
        pass_time(cluster, 10)
    assert (cluster.zookeeper.state(TP), cluster.controller()) == before
    assert "refuses connections but is alive" in caplog.text
    cluster.nodes[1].kill(power=False)
    cluster.wait(lambda: epoch_of(cluster, 1) is None, 6)


@pytest.mark.parametrize("after_store_error", [False, True])
def test_a_broker_that_is_known_to_live_behind_a_firewall_may_pause(
    cluster: Cluster, after_store_error: bool
) -> None:
    reject(cluster, 1)
    pass_time(cluster, 2 * GRACE)
    if after_store_error:
        with mock.patch.object(eviction, "challenge", side_effect=StoreError("lost")) as challenge:
            cluster.wait(lambda: challenge.called)
    loop = cluster.nodes[1].process.loop
    for _ in range(3):
        loop.pause()
        pass_time(cluster, 3 * GRACE)
        loop.resume()
        pass_time(cluster, GRACE)
    assert cluster.checker.evictions == 0


def test_a_wrongly_evicted_controller_rejoins_and_is_exempt_for_a_while(
    cluster: Cluster, monkeypatch
) -> None:
    monkeypatch.setattr(eviction, "EXEMPTION_SECONDS", 12.0)
    suspect = cluster.controller()
    process = cluster.nodes[suspect].process

    def suspect_wrongly() -> None:
        reject(cluster, suspect)
        process.loop.pause()
        pass_time(cluster, 3 * GRACE)
        process.loop.resume()
        cluster.network.heal_all()
        pass_time(cluster, 3)

    suspect_wrongly()
    assert cluster.checker.wrong_evictions == 1
    assert not process.broker.controller.active and cluster.controller() is not None
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    suspect_wrongly()
    assert cluster.checker.wrong_evictions == 1
    pass_time(cluster, 12)
    cluster.nodes[suspect].kill(power=False)
    cluster.wait(lambda: epoch_of(cluster, suspect) is None, FAST)


@pytest.mark.parametrize("fenced", [True, False], ids=["real", "mutant"])
def test_a_write_that_a_deposed_controller_resends_is_fenced(request, fenced: bool) -> None:
    with nullcontext() if fenced else broken(UNFENCED_CONTROLLER):
        cluster = request.getfixturevalue("cluster")
    suspect = cluster.controller()
    process = cluster.nodes[suspect].process

    async def write() -> None:
        with pytest.raises(ControllerMoved):
            await active.write([Create("/stale")])

    active = process.broker.controller._active
    cluster.zookeeper.cut.add(suspect)
    writing = process.loop.start(write())
    reject(cluster, suspect)
    cluster.wait(lambda: cluster.controller() != suspect, FAST)
    cluster.zookeeper.cut.clear()
    with nullcontext() if fenced else pytest.raises(InvariantViolation, match="deposed controller"):
        cluster.wait(writing.done)


def test_the_exemption_doubles_up_to_a_day() -> None:
    seconds = [eviction.exemption_seconds(count) for count in (0, 1, 2, 3, 100)]
    assert seconds == [0, 600, 1200, 2400, 86_400]


@pytest.mark.parametrize("rejected", [False, True])
def test_a_second_process_with_the_same_id_changes_nothing(
    cluster: Cluster, rejected: bool
) -> None:
    def snapshot() -> object:
        history = cluster.zookeeper.tree.get(znodes.log_dirs_path(1))
        return epoch_of(cluster, 1), cluster.zookeeper.state(TP), history

    before = snapshot()
    if rejected:
        cluster.network.reject(4, 1)
    settings = {"broker.id": "1", "zookeeper.session.timeout.ms": "100"}
    Node(cluster.world, 4, cluster.network, cluster.zookeeper, settings).start()
    cluster.wait(lambda: any("broker.id=1 is in use" in line for line in cluster.world.trace))
    assert snapshot() == before


def test_invariants_hold_under_wrong_suspicions() -> None:
    result = simulate(1, Plan.suspecting(1))
    assert result.problem is None, "\n".join(result.trace[-80:])
    assert result.wrong_evictions > 0
