"""The minimum ISR where ``min.insync.replicas`` is set nowhere."""

import pytest

from kavka.client.admin.configs import (
    Change,
    ConfigResource,
    Operation,
    alter_configs,
    describe_configs,
)
from kavka.client.admin.synchronous import describe_switches
from kavka.management.instances.restart_safety import restart_blocker
from kavka.placement.disk_layout import ReplicaMove
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.topics import TopicPartition
from tests.simulator.admin import client_of, create, reassign
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import kill, move_controller, pass_time, start, state

pytestmark = pytest.mark.simulator

MIN_ISR = "min.insync.replicas"


def ask(cluster, question):
    """Return the result of ``question``, which gets an admin client."""

    async def run():
        client = client_of(1)
        try:
            return await question(client)
        finally:
            await client.close()

    return cluster.run(run())


def described(cluster, name, kind=ConfigResource.TOPIC):
    (found,) = ask(cluster, lambda c: describe_configs(c, kind, [name], only=[MIN_ISR]))[name]
    return found.value, found.source


def alone(**settings):
    cluster = Cluster(**settings)
    assert cluster.produce(b"replicated") is ErrorCode.NONE
    kill(cluster, 3, 2)
    cluster.wait(lambda: cluster.isr() == {1})
    return cluster


def test_one_of_three_replicas_acknowledges_nothing_and_its_lost_disk_loses_nothing():
    cluster = alone()
    assert cluster.produce(b"alone") is ErrorCode.NOT_ENOUGH_REPLICAS
    assert state(cluster).eligible == (2,)
    kill(cluster, 1)
    cluster.nodes[1].replace_disk()
    start(cluster, 1, 3, 2)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert b"replicated" in bytes(cluster.consume(state(cluster).leader, 0).records)


@pytest.mark.parametrize(
    "settings",
    [
        {"min_insync_replicas": "1"},
        {"kafka_defaults": "true"},
        {"inter_broker_protocol_version": "2.3"},
    ],
    ids=lambda settings: next(iter(settings)),
)
def test_these_settings_keep_a_minimum_of_one(settings):
    cluster = alone(**settings)
    assert cluster.produce(b"alone") is ErrorCode.NONE
    assert state(cluster).eligible == ()
    assert described(cluster, "t")[0] == "1"


def test_setting_it_to_one_for_the_cluster_reaches_the_leaders_and_so_does_its_deletion():
    cluster = alone()

    def alter(change):
        ask(cluster, lambda client: alter_configs(client, ConfigResource.BROKER, {"": [change]}))
        pass_time(cluster, 1)

    alter(Change(MIN_ISR, "1"))
    assert cluster.produce(b"alone") is ErrorCode.NONE
    assert state(cluster).eligible == ()
    alter(Change(MIN_ISR, None, Operation.DELETE))
    assert cluster.produce(b"alone") is ErrorCode.NOT_ENOUGH_REPLICAS


def test_any_one_broker_may_stop():
    cluster = Cluster()
    assert not create(cluster, "pair", [1, 2])
    assert ask(cluster, lambda client: restart_blocker(client, 2)) is None
    kill(cluster, 2)
    for tp in (TP, TopicPartition("pair", 0)):
        assert cluster.produce(b"record", tp=tp) is ErrorCode.NONE
    assert "writes require 2" in ask(cluster, lambda client: restart_blocker(client, 3))


def test_writes_continue_while_one_replica_is_raised_to_three():
    cluster = Cluster()
    assert not reassign(cluster, [1])
    leader = cluster.nodes[1].partition(TP)
    cluster.wait(lambda: leader.replicas == [1])
    kill(cluster, 3, 2)
    assert not reassign(cluster, [1, 2, 3])
    cluster.wait(lambda: leader.adding == 2)
    assert cluster.produce(b"during the move") is ErrorCode.NONE
    start(cluster, 2, 3)
    cluster.wait(lambda: leader.min_isr == 2)
    assert cluster.produce(b"after the move") is ErrorCode.NONE


def test_each_partition_has_the_minimum_of_its_own_replicas():
    cluster = Cluster(2)
    assert not reassign(cluster, [1, 2])
    cluster.wait(lambda: cluster.nodes[1].partition(TP).replicas == [1, 2])
    assert [cluster.nodes[1].partition(tp).min_isr for tp in cluster.tps] == [1, 2]
    assert ask(cluster, lambda client: restart_blocker(client, 2)) is None


def test_the_default_is_described_with_its_value():
    cluster = Cluster()
    for factor, expected in ((1, "1"), (2, "1"), (3, "2")):
        topic = k19.CreatableTopic(name=f"r{factor}", num_partitions=1, replication_factor=factor)
        request = k19.CreateTopicsRequest(topics=[topic], timeout_ms=5000)
        (created,) = cluster.call(cluster.controller(), request, k19.CreateTopicsResponse, 5).topics
        assert [each.value for each in created.configs if each.name == MIN_ISR] == [expected]
        pass_time(cluster, 1)
        assert described(cluster, topic.name) == (expected, "DEFAULT_CONFIG")
    assert described(cluster, "1", ConfigResource.BROKER) == ("2", "DEFAULT_CONFIG")


def test_lowering_three_replicas_to_two_does_not_turn_on_synchronous_replication():
    move = ReplicaMove(TP, 0, [1, 2, 3], [1, 2])
    assert ask(Cluster(), lambda client: describe_switches(client, [move])) == []


def upgrading(*, old):
    """Return a cluster with only the leader and the controller 4 left. Broker ``old`` uses 1."""
    cluster = Cluster(machines="abcd")
    change = {str(old): [Change(MIN_ISR, "1")]}
    assert not any(ask(cluster, lambda c: alter_configs(c, ConfigResource.BROKER, change)).values())
    move_controller(cluster, 4)
    assert cluster.produce(b"replicated") is ErrorCode.NONE
    kill(cluster, 3, 2)
    assert cluster.leads(1)
    return cluster


def test_a_leader_with_the_earlier_default_leaves_no_incomplete_replica_eligible():
    cluster = upgrading(old=1)
    assert cluster.produce(b"alone") is ErrorCode.NONE
    kill(cluster, 1)
    start(cluster, 2, 3)
    assert state(cluster).leader == -1
    start(cluster, 1)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert b"alone" in bytes(cluster.consume(1, 0).records)


def test_a_leader_refuses_alone_under_a_controller_with_the_earlier_default():
    cluster = upgrading(old=4)
    assert cluster.produce(b"alone") is ErrorCode.NOT_ENOUGH_REPLICAS
    start(cluster, 2)
    cluster.wait(lambda: cluster.produce(b"replicated") is ErrorCode.NONE)
