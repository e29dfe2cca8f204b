"""Brokers that clients can reach, but that are cut off from ZooKeeper or from the other brokers."""

from collections.abc import Callable

import pytest

from kavka.broker.cluster.isolation import should_be_isolated
from kavka.broker.handlers import k03_metadata
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.topics import TopicPartition
from kavka.replication import stored_metadata, znodes
from kavka.replication.store.base import Create, Delete
from kavka.replication.znodes import TopicNode
from tests.simulator import store
from tests.simulator.cluster import TP, Cluster
from tests.simulator.evictions import EvictionChecker
from tests.simulator.scenario import Plan, simulate
from tests.simulator.steps import OLD_PROTOCOL, SESSION_TIMEOUT, SILENT, pass_time
from tests.support.scale import others_long

pytestmark = pytest.mark.simulator

NEW_ID = b"2" * 16


@pytest.fixture
def start(monkeypatch):
    """Return a function that starts three brokers with the default timeouts."""
    monkeypatch.setattr(store, "SESSION_TIMEOUT", SESSION_TIMEOUT)

    def start_cluster(**settings: str) -> Cluster:
        defaults = {"min_insync_replicas": "2", "replica_lag_time_max_ms": "30000"}
        cluster = Cluster(**defaults | settings, log_retention_ms="-1")
        cluster.checker = EvictionChecker(cluster.zookeeper)
        assert cluster.produce(b"first") is ErrorCode.NONE
        return cluster

    return start_cluster


def metadata(cluster: Cluster, broker: int) -> tuple[set[int], dict[str, int]]:
    """Return the live brokers, and the leader of each topic, as a broker reports them."""
    response = cluster.call(broker, MetadataRequest(topics=None), MetadataResponse, 4)
    leaders = {topic.name: topic.partitions[0].leader_id for topic in response.topics}
    return {each.node_id for each in response.brokers}, leaders


def create(cluster: Cluster, topic: str, replicas: list[int], topic_id: bytes = b"") -> None:
    body = znodes.encode_topic(TopicNode(topic_id or topic.ljust(16).encode(), {0: replicas}))
    cluster.zookeeper.tree.create(Create(znodes.topic_path(topic), body), 0)
    cluster.zookeeper.fire_watches()
    pass_time(cluster, 1)


def recreate(cluster: Cluster, topic: str, replicas: list[int]) -> None:
    cluster.zookeeper.tree.create(Create(znodes.delete_topic_path(topic)), 0)
    cluster.zookeeper.fire_watches()
    cluster.wait(lambda: cluster.zookeeper.tree.exists(znodes.topic_path(topic)) is None)
    create(cluster, topic, replicas, NEW_ID)


# -- cut off from ZooKeeper -----------------------------------------------------------------------


@pytest.mark.parametrize("fast_failover", ["true", "false"])
def test_a_leader_without_zookeeper_sends_its_clients_to_its_successor(
    start, fast_failover: str
) -> None:
    cluster = start(fast_failover_enable=fast_failover)
    cluster.zookeeper.cut.add(1)
    pass_time(cluster, SESSION_TIMEOUT - 1)
    assert cluster.produce(b"second") is ErrorCode.NONE
    cluster.wait(lambda: cluster.leads(2))
    pass_time(cluster, 1)
    assert cluster.produce(b"lost", acks=1) is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert metadata(cluster, 1) == ({2, 3}, {"t": 2})
    create(cluster, "later", [3])
    cluster.nodes[2].kill(power=False)
    pass_time(cluster, SESSION_TIMEOUT + 2)
    assert metadata(cluster, 1) == ({3}, {"t": 3, "later": 3})
    cluster.nodes[2].start()
    cluster.zookeeper.cut.clear()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    pass_time(cluster, 1)  # a follower can join the ISR before the controller has reached it
    assert metadata(cluster, 1) == ({1, 2, 3}, {"t": 3, "later": 3})


def test_a_follower_without_zookeeper_sends_its_consumers_away(start) -> None:
    cluster = start(
        replica_selector_class="org.apache.kafka.common.replica.RackAwareReplicaSelector"
    )
    cluster.zookeeper.cut.add(3)
    assert cluster.consume(3, 0, "rack3").error_code == ErrorCode.NONE
    cluster.wait(lambda: cluster.isr() == {1, 2})
    pass_time(cluster, 1)
    assert cluster.consume(3, 0, "rack3").error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_a_leader_that_has_not_noticed_its_eviction_learns_of_it_from_a_peer(
    start, monkeypatch
) -> None:
    cluster = start()
    monkeypatch.setattr(cluster.nodes[1].process.store, "_notify", lambda event: None)
    cluster.zookeeper.cut.add(1)
    bystander = max({2, 3} - {cluster.controller()})
    cluster.network.cut(1, 5 - bystander)
    cluster.wait(lambda: cluster.leads(2) and not cluster.leads(1), SILENT + 1)


def test_leaders_keep_serving_while_zookeeper_is_down_for_everyone(start) -> None:
    cluster = start()
    cluster.zookeeper.cut.update(cluster.nodes)
    pass_time(cluster, 2 * SESSION_TIMEOUT)
    assert cluster.produce(b"second") is ErrorCode.NONE
    assert metadata(cluster, 1) == ({1, 2, 3}, {"t": 1})


def test_metadata_from_before_a_brokers_registration_is_no_evidence(start) -> None:
    cluster = start()
    cluster.nodes[1].kill(power=False)
    cluster.wait(lambda: metadata(cluster, 3) == ({2, 3}, {"t": 2}))
    cluster.nodes[3].process.broker.metadata.update = lambda request: None
    cluster.nodes[1].start()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    cluster.zookeeper.elect([TP])
    cluster.wait(lambda: cluster.leads(1))
    cluster.zookeeper.cut.update(cluster.nodes)
    pass_time(cluster, 3)
    assert cluster.produce(b"second") is ErrorCode.NONE
    assert metadata(cluster, 1) == ({1, 2, 3}, {"t": 1})


def test_metadata_of_a_foreign_cluster_is_no_evidence(start) -> None:
    cluster = start()
    cluster.nodes[1].process.broker.metadata.cluster_id = "another"
    cluster.zookeeper.cut.add(1)
    cluster.zookeeper.expire(cluster.nodes[1].process.broker.store.session_id)
    pass_time(cluster, 2)
    assert cluster.leads(2) and cluster.leads(1)


def test_a_topic_that_a_peer_does_not_show_is_not_taken_for_deleted(start, monkeypatch) -> None:
    """ACLs may hide it from this broker. A deletion would remove the groups' offsets."""
    cluster = start()
    create(cluster, "hidden", [1])
    deleted: list[TopicPartition] = []
    cluster.nodes[1].process.broker.metadata.on_partitions_deleted(deleted.extend)
    with monkeypatch.context() as patch:
        patch.setattr(k03_metadata, "_describable", lambda broker, request: ["t"])
        cluster.zookeeper.cut.add(1)
        cluster.wait(lambda: cluster.leads(2) and not cluster.leads(1), SESSION_TIMEOUT + 2)
    assert not deleted


def test_coordinators_and_waiting_producers_learn_that_their_partition_has_moved(start) -> None:
    cluster = start()
    broker, resigned = cluster.nodes[1].process.broker, []
    broker.replicas.subscribe_leadership("t", lambda index, epoch: None, resigned.append)
    cluster.zookeeper.cut.add(1)
    cluster.zookeeper.expire(broker.store.session_id)
    cluster.wait(lambda: cluster.leads(2) and cluster.nodes[3].partition(TP).leader_id == 2)
    assert cluster.produce(b"second") is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert resigned == [0]


def test_a_broker_without_zookeeper_stops_leading_a_topic_that_was_recreated(start) -> None:
    cluster = start()
    create(cluster, "again", [1, 2])
    cluster.zookeeper.cut.add(1)
    broker = cluster.nodes[1].process.broker
    broker.loop.pause()
    cluster.zookeeper.expire(broker.store.session_id)
    cluster.wait(lambda: cluster.leads(2))
    recreate(cluster, "again", [3])
    broker.loop.resume()
    cluster.wait(lambda: not cluster.leads(1, TopicPartition("again", 0)), 2)
    assert metadata(cluster, 1) == ({2, 3}, {"t": 2, "again": 3})


# -- cut off from the other brokers ---------------------------------------------------------------

GIVE_WAY = 8.0  # virtual seconds


def cut_off(cluster: Cluster, broker: int, action: str = "block", direction: str = "both") -> None:
    cut = getattr(cluster.network, action)
    for other in cluster.nodes.keys() - {broker}:
        if direction != "out":
            cut(other, broker)
        if direction != "in":
            cut(broker, other)


def move_controller(cluster: Cluster, accept: Callable[[int], bool]) -> None:
    while not accept(cluster.controller()):
        cluster.zookeeper.tree.delete(Delete(znodes.CONTROLLER))
        cluster.zookeeper.fire_watches()
        pass_time(cluster, 0.3)


def isolated(cluster: Cluster) -> list[str]:
    return cluster.zookeeper.tree.children(znodes.ISOLATED)


@pytest.mark.parametrize(
    ("role", "action", "direction"),
    others_long(
        ("controller", "block", "out"),
        ("controller", "reject", "in"),
        ("other broker", "block", "in"),
    ),
)
def test_a_leader_without_peers_gives_way_once_and_keeps_what_only_it_can_serve(
    start, role: str, action: str, direction: str
) -> None:
    cluster = start()
    move_controller(cluster, lambda controller: (controller == 1) == (role == "controller"))
    create(cluster, "single", [1])
    create(cluster, "followed", [3, 1, 2])
    cut_off(cluster, 1, action, direction)
    cluster.wait(lambda: cluster.leads(2) and not cluster.leads(1), GIVE_WAY)
    cluster.wait(lambda: cluster.isr(TopicPartition("followed", 0)) == {2, 3}, 1)
    assert cluster.produce(b"second", to=2) is ErrorCode.NONE
    assert cluster.produce(b"second", tp=TopicPartition("followed", 0), to=3) is ErrorCode.NONE
    assert cluster.produce(b"second", tp=TopicPartition("single", 0)) is ErrorCode.NONE
    cluster.wait(lambda: cluster.controller() in (2, 3), 1)
    state, controller = cluster.zookeeper.state(TP), cluster.controller()
    cluster.zookeeper.elect([TP])
    create(cluster, "later", [1, 3])
    pass_time(cluster, GIVE_WAY)
    assert (cluster.zookeeper.state(TP), cluster.controller()) == (state, controller)
    leaders = {"t": 2, "single": 1, "followed": 3, "later": 3}
    assert all(metadata(cluster, each) == ({1, 2, 3}, leaders) for each in cluster.nodes)
    cluster.network.heal_all()
    cluster.wait(lambda: cluster.isr(TopicPartition("followed", 0)) == cluster.isr() == {1, 2, 3})
    cluster.zookeeper.elect([TP])
    cluster.wait(lambda: cluster.leads(1))
    assert cluster.log(1).log_end_offset == 2 and cluster.checker.evictions == 0


@pytest.mark.parametrize(("min_isr", "leader"), [("2", 2), ("1", 1)])
def test_followers_that_left_the_isr_take_over_only_if_they_have_every_record(
    start, min_isr: str, leader: int
) -> None:
    cluster = start(
        min_insync_replicas=min_isr,
        replica_lag_time_max_ms="1000",
        unclean_leader_election_enable="true",
    )
    cut_off(cluster, 1)
    assert (cluster.produce(b"second") is ErrorCode.NONE) == (leader == 1)
    pass_time(cluster, GIVE_WAY)
    assert isolated(cluster) == ["1"] and cluster.leads(leader)
    assert cluster.produce(b"third", to=leader) is ErrorCode.NONE


@pytest.mark.parametrize("links", [[(1, 2)], [(1, 2), (1, 3), (2, 3)]], ids=["one", "all"])
def test_no_leader_moves_unless_one_broker_has_lost_its_links(start, links) -> None:
    cluster = start()
    for one, other in links:
        cluster.network.cut(one, other)
        pass_time(cluster, 0.7)
    pass_time(cluster, 2 * GIVE_WAY)
    assert not isolated(cluster) and cluster.zookeeper.state(TP).leader_epoch == 0


def test_a_leader_does_not_give_way_to_silent_brokers_that_cannot_be_evicted(start) -> None:
    cluster = start()
    for number in (2, 3):
        process = cluster.nodes[number].process
        process.loop.start(process.membership._liveness.withdraw())
        pass_time(cluster, 0.1)
        process.loop.pause()
    pass_time(cluster, SESSION_TIMEOUT - 2)
    assert not isolated(cluster)


def test_a_link_that_comes_and_goes_moves_the_leader_once(start) -> None:
    cluster = start()
    cut_off(cluster, 1, "reject")
    cluster.wait(lambda: cluster.leads(2), GIVE_WAY)
    state = cluster.zookeeper.state(TP)
    for _ in range(2):
        cluster.network.heal_all()
        pass_time(cluster, 3)
        cluster.zookeeper.elect([TP])
        pass_time(cluster, 0.5)
        cut_off(cluster, 1, "reject")
        pass_time(cluster, GIVE_WAY)
        assert isolated(cluster) == ["1"] and cluster.zookeeper.state(TP) == state
        assert cluster.produce(b"next", to=2) is ErrorCode.NONE


def test_an_isolated_broker_takes_over_when_it_is_the_last(start) -> None:
    cluster = start()
    create(cluster, "single", [1])
    cut_off(cluster, 1)
    cluster.wait(lambda: cluster.leads(2), GIVE_WAY)
    for number in (2, 3):
        cluster.nodes[number].kill(power=False)
    cluster.wait(lambda: cluster.controller() == 1 and not isolated(cluster))


def test_a_leader_that_the_controller_cannot_reach_learns_of_its_successor(start) -> None:
    cluster = start()
    move_controller(cluster, lambda controller: controller == 3)
    cluster.network.block(3, 1)
    pass_time(cluster, 3)
    cluster.zookeeper.reassign({TP: [2]})
    cluster.wait(lambda: cluster.leads(2))
    cluster.wait(lambda: not cluster.leads(1), 1)
    assert metadata(cluster, 1) == ({1, 2, 3}, {"t": 2})


@pytest.mark.parametrize("is_new_controller", [False, True])
def test_the_controllers_backlog_does_not_delete_a_recreated_topic(
    start, is_new_controller
) -> None:
    """A second deletion would remove the offsets that were committed for the new topic."""
    cluster = start()
    move_controller(cluster, lambda controller: controller == 3)
    create(cluster, "again", [2])
    cache, deleted = cluster.nodes[1].process.broker.metadata, []
    cache.on_partitions_deleted(deleted.extend)
    cluster.network.block(3, 1)
    if is_new_controller:
        cluster.network.block(2, 1)
        pass_time(cluster, 15)
        move_controller(cluster, lambda controller: controller == 2)
    recreate(cluster, "again", [2])
    cluster.wait(lambda: cache.topic_id("again") == NEW_ID)
    cluster.network.heal_all()
    pass_time(cluster, 60)
    assert cache.topic_id("again") == NEW_ID
    assert deleted == [TopicPartition("again", 0)]


def test_a_broker_that_gets_no_topic_ids_notices_a_recreation_when_it_rejoins(start) -> None:
    """If it noticed only as the next controller, it would remove the new topic's offsets."""
    cluster = start(**OLD_PROTOCOL)
    create(cluster, "again", [2])
    move_controller(cluster, lambda controller: controller == 1)  # which gives it the ids
    broker, deleted = cluster.nodes[1].process.broker, []
    broker.metadata.on_partitions_deleted(deleted.extend)
    broker.loop.pause()
    cluster.zookeeper.expire(broker.store.session_id)
    cluster.wait(lambda: cluster.leads(2))
    recreate(cluster, "again", [2])
    broker.loop.resume()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert deleted == [TopicPartition("again", 0)]
    assert metadata(cluster, 1)[1]["again"] == 2
    move_controller(cluster, lambda controller: controller == 1)
    assert deleted == [TopicPartition("again", 0)]


def test_the_only_leader_continues_in_an_epoch_that_it_was_not_told_of(start) -> None:
    cluster = start(min_insync_replicas="1")
    move_controller(cluster, lambda controller: controller == 3)
    cluster.network.block(3, 1)
    cluster.nodes[2].kill(power=False)
    cached = cluster.nodes[1].process.broker.metadata
    cluster.wait(lambda: cached.partition(*TP).leader_epoch > 0, SILENT)
    assert cluster.leads(1)


def test_reading_zookeeper_neither_overtakes_the_controller_nor_forgets_offline_replicas(
    start, monkeypatch
) -> None:
    cluster = start()
    process = cluster.nodes[1].process
    cache, read_brokers = process.broker.metadata, stored_metadata.read_brokers
    partitions = {0: cache.partition(*TP)._replace(offline_replicas=(3,))}
    cache.topics = {"t": cache.topics["t"]._replace(partitions=partitions)}
    seen = []
    cache.on_partitions_deleted(seen.extend)

    async def create_meanwhile(store):
        if "new" not in cache.topics and not seen:
            body = znodes.encode_topic(TopicNode(b"n" * 16, {0: [2]}))
            await store.create(znodes.topic_path("new"), body)
            await cache.wait_until(lambda: "new" in cache.topics, 1)
        return await read_brokers(store)

    monkeypatch.setattr(stored_metadata, "read_brokers", create_meanwhile)
    process.loop.call_soon(process.membership._catch_up.poll_store, True)
    pass_time(cluster, 2)
    assert "new" in cache.topics and not seen
    assert cache.partition(*TP).offline_replicas == (3,)


def test_an_isolated_broker_abstains_from_the_controller_election(start) -> None:
    cluster = start()
    cut_off(cluster, 1)
    cluster.wait(lambda: cluster.leads(2) and cluster.controller() in (2, 3), GIVE_WAY)
    epoch = cluster.zookeeper.tree.get(znodes.CONTROLLER_EPOCH)
    for number in (2, 3):
        cluster.nodes[number].process.loop.pause()
    cluster.zookeeper.tree.delete(Delete(znodes.CONTROLLER))
    cluster.zookeeper.fire_watches()
    pass_time(cluster, 0.2)
    assert cluster.zookeeper.tree.get(znodes.CONTROLLER_EPOCH) == epoch


@pytest.mark.parametrize(
    ("brokers", "broken", "alive", "marked", "expected"),
    [
        ({1, 2}, {(2, 1)}, {2}, set(), False),  # either could be at fault
        ({1, 2}, {(2, 1)}, {2}, {1}, True),
        ({1, 2}, {(2, 1)}, {2}, {1, 2}, False),  # one of them must be the controller
        ({1, 2, 3}, {(2, 1), (1, 3)}, {2, 3}, set(), True),
        ({1, 2, 3}, {(2, 1), (1, 3)}, {2}, set(), False),
        ({1, 2, 3, 4}, {(2, 1), (3, 1), (1, 4)}, {2, 3}, set(), False),  # half is not most
        ({1, 2, 3, 4, 5}, {(2, 1), (3, 1), (4, 1), (1, 5)}, {2, 3, 4}, set(), True),
    ],
)
def test_the_rule_of_isolation(brokers, broken, alive, marked, expected: bool) -> None:
    units = {each: each for each in brokers}
    assert should_be_isolated(1, units, broken, alive, marked) == expected


def test_invariants_hold_while_brokers_are_cut_off() -> None:
    result = simulate(0, Plan.cutting_off(0)._replace(schedules=4))
    assert result.problem is None, "\n".join(result.trace[-80:])
