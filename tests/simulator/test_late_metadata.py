"""A transaction coordinator tells a deleted partition from one that it has not heard of yet."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TRANSACTION_STATE_TOPIC, TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import Create, Delete
from tests.simulator.coordinator_client import Coordinators
from tests.simulator.steps import move_controller, pass_time, step_until

pytestmark = pytest.mark.simulator

NONE = ErrorCode.NONE
NEW = TopicPartition("u", 0)
STATE = TopicPartition(TRANSACTION_STATE_TOPIC, 0)
ANY_TIMESTAMP = {"log.message.timestamp.after.max.ms": str(2**63 - 1)}  # batches have the real time


def with_controller_4():
    client = Coordinators({"machines": "abcde", **ANY_TIMESTAMP})
    move_controller(client.cluster, 4)
    assert not client.init_producer()
    pass_time(client.cluster, 15)  # no broker has just started
    return client


def create(cluster, path, data=b""):
    cluster.zookeeper.tree.create(Create(path, data), 0)
    cluster.zookeeper.fire_watches()


def create_topic(cluster, topic_id=b"u" * 16, leader=3):
    configs = znodes.encode_config({"min.insync.replicas": "1"})
    create(cluster, znodes.config_path("topics", "u"), configs)
    topic = znodes.TopicNode(topic_id, {0: [leader]})
    create(cluster, znodes.topic_path("u"), znodes.encode_topic(topic))
    step_until(cluster, lambda: cluster.leads(leader, NEW))


def delete_topic(cluster):
    create(cluster, znodes.delete_topic_path("u"))
    cluster.wait(lambda: not cluster.zookeeper.tree.exists(znodes.topic_path("u")), 120)


def write_in_a_transaction(client):
    pass_time(client.cluster, 1)
    assert client.producer.add("u") == [NONE]
    client.turn_to(3)
    assert client.producer.produce("u", b"aborted") == NONE
    client.turn_to(1)


def wait_for_the_abort(client):
    client.cluster.wait(lambda: client.transaction().transaction_state == "CompleteAbort", 60)


def test_a_successor_that_has_missed_a_new_topic_skips_no_marker():
    client = with_controller_4()
    cluster = client.cluster
    cluster.network.block(4, 2)
    create_topic(cluster)
    write_in_a_transaction(client)

    # The controller fails with its backlog, and the next one reaches broker 2 only briefly.
    cluster.nodes[1].kill(power=False)
    cluster.wait(lambda: cluster.isr(STATE) == {2, 3}, 60)
    cluster.nodes[4].kill(power=False)
    for number in (2, 3):
        cluster.zookeeper.cut.add(number)
    cluster.zookeeper.tree.delete(Delete(znodes.CONTROLLER))
    cluster.zookeeper.fire_watches()
    step_until(cluster, lambda: cluster.leads(2, STATE))
    cluster.network.block(5, 2)
    cluster.zookeeper.cut.clear()
    client.turn_to(2)
    cluster.wait(lambda: client.producer.end(committed=False) == NONE)
    pass_time(cluster, 1)
    assert cluster.controller() == 5

    cluster.network.heal_all()
    wait_for_the_abort(client)
    assert cluster.log(3, NEW).log_end_offset == 2  # the record and its marker


def test_a_coordinator_between_a_deletion_and_a_recreation_skips_no_marker():
    client = with_controller_4()
    cluster = client.cluster
    create_topic(cluster)
    pass_time(cluster, 1)
    cluster.network.block(4, 1)
    delete_topic(cluster)
    create_topic(cluster, b"v" * 16)
    write_in_a_transaction(client)

    metadata = cluster.nodes[1].process.broker.metadata
    metadata.on_topic_deleted(lambda *_: cluster.network.block(4, 1))
    cluster.network.admit(4, 1)
    cluster.wait(lambda: not metadata.has_partition(*NEW), 60)
    assert client.producer.end(committed=False) == NONE
    pass_time(cluster, 15)
    assert not metadata.has_partition(*NEW)

    cluster.network.heal_all()
    wait_for_the_abort(client)
    assert cluster.log(3, NEW).log_end_offset == 2


def test_a_coordinator_that_leads_a_topic_before_its_metadata_skips_no_marker():
    client = with_controller_4()
    cluster = client.cluster
    create_topic(cluster, leader=1)
    cluster.network.block(4, 1)
    assert client.producer.produce("u", b"aborted", version=12) == NONE  # adds the partition
    assert client.producer.end(committed=False, version=5) == NONE
    pass_time(cluster, 1)
    assert not cluster.nodes[1].process.broker.metadata.has_partition(*NEW)

    cluster.network.heal_all()
    wait_for_the_abort(client)
    assert cluster.log(1, NEW).log_end_offset == 2


@pytest.mark.parametrize("is_zookeeper_down", [False, True])
def test_a_transaction_on_a_deleted_topic_ends(is_zookeeper_down):
    client = with_controller_4()
    cluster = client.cluster
    create_topic(cluster)
    write_in_a_transaction(client)
    delete_topic(cluster)
    if is_zookeeper_down:
        cluster.zookeeper.cut.add(1)
    assert client.producer.end(committed=False) == NONE
    pass_time(cluster, 1)
    cluster.zookeeper.cut.clear()
    wait_for_the_abort(client)
