"""Work that runs in parts, or concurrently, is as safe as if it ran item by item."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k30_create_acls as k30
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller import event_handlers
from kavka.replication.controller.operations import ElectionType
from kavka.replication.store.base import Create, TooLarge
from kavka.replication.znodes import TopicNode
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import epoch_of, pass_time
from tests.support import secured

pytestmark = pytest.mark.simulator

ORDERS = TopicPartition("orders", 0)
UNCLEAN = {"unclean.leader.election.enable": "true", "min.insync.replicas": "2"}


class Site(Cluster):
    """Five brokers, of which ``slow`` makes the controller wait between the parts of its work."""

    def __init__(self):
        super().__init__(machines="abcde", fast_failover_enable="false")
        self.first = self.controller()
        others = sorted(self.nodes.keys() - {self.first})
        self.leader, self.complete, self.empty, self.slow = others

    def create(self, name, replicas, configs=None):
        topic = znodes.encode_topic(TopicNode(name.ljust(16).encode(), {0: replicas}))
        config = znodes.encode_config(configs or {})
        self.zookeeper.tree.create(Create(znodes.config_path("topics", name), config), 0)
        self.zookeeper.tree.create(Create(znodes.topic_path(name), topic), 0)
        self.zookeeper.fire_watches()
        pass_time(self, 0.5)

    def fall_behind(self, follower):
        self.network.reject(follower, self.leader)
        self.produce(b"unreplicated", tp=ORDERS, to=self.leader, acks=1)
        self.wait(lambda: follower not in self.isr(ORDERS))

    def kill(self, number):
        self.nodes[number].kill(power=False)
        self.wait(lambda: epoch_of(self, number) is None)

    def register(self, number):
        self.nodes[number].start()
        self.wait(lambda: epoch_of(self, number))

    def start_slow_election(self, kind):
        self.network.block(self.first, self.slow)
        leaderless = TopicPartition(kind.name, 0)
        self.create(leaderless.topic, [9])
        process = self.nodes[self.first].process
        partitions = [leaderless, TP, ORDERS]
        election = process.broker.controller.elect_leaders(kind, partitions, timeout_ms=30_000)
        task = process.loop.start(election)
        pass_time(self, 0.1)
        return task


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(event_handlers, "STATES_PER_PART", 1)
    return Site()


@pytest.mark.parametrize("is_queued", [False, True])
def test_an_unclean_election_spares_a_partition_that_had_a_leader_at_the_request(site, is_queued):
    site.create("orders", [site.leader, site.empty])
    site.fall_behind(site.empty)
    if is_queued:
        site.start_slow_election(ElectionType.PREFERRED)
    election = site.start_slow_election(ElectionType.UNCLEAN)
    site.kill(site.leader)
    site.wait(election.done)
    assert site.isr(ORDERS) == {site.leader}
    assert election.result()[ORDERS].code is ErrorCode.ELECTION_NOT_NEEDED


@pytest.mark.parametrize("stays", [True, False])
def test_an_unclean_recovery_waits_for_a_replica_that_has_registered(site, stays):
    site.create("orders", [site.leader, site.complete, site.empty], UNCLEAN)
    site.fall_behind(site.empty)
    site.fall_behind(site.complete)
    site.kill(site.complete)
    site.start_slow_election(ElectionType.PREFERRED)
    site.register(site.complete)
    if not stays:
        site.nodes[site.complete].kill(power=False)
    site.kill(site.leader)
    site.wait(lambda: site.leads(site.complete if stays else site.empty, ORDERS))


def test_a_new_controller_starts_the_moves_that_its_predecessor_only_recorded(site):
    site.create("orders", [site.leader])
    process, path = site.nodes[site.first].process, znodes.topic_path("orders")
    process.loop.start(process.broker.controller.alter_reassignments({ORDERS: [site.empty]}))
    while not znodes.decode_topic(path, site.zookeeper.tree.get(path)[0]).adding:
        pass_time(site, 0.0005)
    site.kill(site.first)
    site.wait(lambda: site.isr(ORDERS) == {site.empty})


def test_a_cancellation_that_a_dying_controller_only_recorded_stops_the_new_replica(site):
    site.create("orders", [site.leader])
    site.network.reject(site.empty, site.leader)
    process, path = site.nodes[site.first].process, znodes.topic_path("orders")
    process.loop.start(process.broker.controller.alter_reassignments({ORDERS: [site.empty]}))
    pass_time(site, 1)
    process.loop.start(process.broker.controller.alter_reassignments({ORDERS: None}))
    while znodes.decode_topic(path, site.zookeeper.tree.get(path)[0]).adding:
        pass_time(site, 0.0005)
    site.kill(site.first)
    pass_time(site, 2)
    site.network.heal_all()
    pass_time(site, 5)
    assert site.isr(ORDERS) == {site.leader}


def test_a_move_goes_on_if_its_replacement_is_too_large_to_store(site, monkeypatch):
    async def too_large(names, along=None):
        return dict.fromkeys(names, TooLarge("too large"))

    site.create("orders", [site.leader])
    site.network.reject(site.empty, site.leader)
    process = site.nodes[site.first].process
    controller = process.broker.controller
    process.loop.start(controller.alter_reassignments({ORDERS: [site.empty]}))
    pass_time(site, 1)
    with monkeypatch.context() as patch:
        patch.setattr(controller._active, "write_topics", too_large)
        larger = {ORDERS: [site.complete, site.slow]}
        replacement = process.loop.start(controller.alter_reassignments(larger))
        site.wait(replacement.done)
    assert replacement.result()[ORDERS].code is ErrorCode.POLICY_VIOLATION
    site.network.heal_all()
    site.wait(lambda: site.isr(ORDERS) == {site.empty})


def test_an_allow_does_not_pass_a_deny_that_meets_other_writers():
    cluster = Cluster(authorizer_class_name=secured.AUTHORIZER, super_users="User:ANONYMOUS")
    tree, denials = cluster.zookeeper.tree, "/kafka-acl/Topic/secret"
    prefixes = ["s", "se", "sec", "secr"]

    def request(prefix):
        read = {"resource_type": 2, "principal": f"User:{prefix}!", "host": "*", "operation": 3}
        deny = {"resource_name": "secret", "resource_pattern_type": 3, "permission_type": 2}
        allow = {"resource_name": prefix, "resource_pattern_type": 4, "permission_type": 3}
        creations = [k30.AclCreation(**read, **each) for each in (deny, allow)]
        body = k30.CreateAclsRequest(creations=creations)
        return cluster.outside.start(cluster.request(1, body, k30.CreateAclsResponse, 1))

    requests = [request(each) for each in prefixes]
    while not all(each.done() for each in requests):
        pass_time(cluster, 0.001)
        allowed = tree.children("/kafka-acl-extended/prefixed/Topic")
        assert all(f"User:{each}!".encode() in tree.get(denials)[0] for each in allowed)
    assert sorted(allowed) == prefixes
