"""Znode writes that grow with the cluster, against a low ``jute.maxbuffer``."""

import logging

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k08_offset_commit as k08
from kavka.protocol.messages import k19_create_topics as k19
from kavka.protocol.messages import k49_alter_client_quotas as k49
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller import topic_admin
from kavka.replication.replicas.isr_writer import notify_controller
from kavka.replication.store import sizes
from kavka.replication.store.base import Create, SetData
from kavka.replication.store.sizes import SizeLimit, operation_bytes
from tests.simulator.admin import create, delete, extend, reassign
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import take_down
from tests.simulator.store import SimStore

pytestmark = pytest.mark.simulator

LOWEST_LIMIT = 131072  # of zookeeper.max.request.bytes
LONG_NAME = "n" * 249
NONE, REJECTED = ErrorCode.NONE, ErrorCode.POLICY_VIOLATION


@pytest.fixture
def cluster():
    cluster = Cluster()
    cluster.zookeeper.limit = SizeLimit(LOWEST_LIMIT)
    return cluster


def errors(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno >= logging.ERROR]


def put(cluster, nodes):
    for path, data in nodes.items():
        cluster.zookeeper.tree.create(Create(path, data), 0)
    cluster.zookeeper.fire_watches()


def limit_to_present_size(cluster, path, spare):
    size = operation_bytes(path, cluster.zookeeper.tree.get(path)[0])
    checks = operation_bytes(znodes.start_path(1)) + operation_bytes(znodes.CONTROLLER_EPOCH)
    cluster.zookeeper.limit = SizeLimit(size + checks + spare)


def test_isr_changes_of_many_partitions_are_split(cluster):
    # no controller to consume them
    take_down(cluster, 1), take_down(cluster, 2), take_down(cluster, 3)
    changed = [TopicPartition(LONG_NAME, index) for index in range(4200)]
    cluster.run(notify_controller(SimStore(cluster.zookeeper, 0, cluster.outside), changed))
    tree = cluster.zookeeper.tree
    paths = [f"{znodes.ISR_CHANGES}/{name}" for name in sorted(tree.children(znodes.ISR_CHANGES))]
    found = [tp for path in paths for tp in znodes.decode_partitions(path, tree.get(path)[0])]
    assert [tp for tp in found if tp != TP] == changed


@pytest.mark.parametrize(
    ("parent", "body"),
    [
        (znodes.ISR_CHANGES, znodes.encode_partitions([TP])),
        (znodes.LOG_DIR_EVENTS, znodes.encode_log_dir_event(2)),
        (znodes.DELETE_TOPICS, b""),
    ],
    ids=["isr", "directories", "deletions"],
)
def test_a_backlog_of_notifications_is_removed(cluster, parent, body, caplog):
    put(cluster, {f"{parent}/{'n' * 200}{number:010}": body for number in range(500)})
    cluster.wait(lambda: not cluster.zookeeper.tree.children(parent))
    assert errors(caplog) == []


def test_the_next_controller_finishes_a_deletion_in_parts(cluster, caplog):
    tree, controller = cluster.zookeeper.tree, cluster.controller()
    down, survivor = (each for each in cluster.nodes if each != controller)
    assert create(cluster, LONG_NAME, *[[down]] * 200) == NONE
    last = TopicPartition(LONG_NAME, 199)
    cluster.wait(lambda: cluster.nodes[down].log(last))
    take_down(cluster, down)

    def cut_off_halfway(broker_id):
        if len(tree.children(znodes.partitions_path(LONG_NAME))) < 200 or not tree.exists(
            znodes.state_path(*last)
        ):
            cluster.zookeeper.cut.add(controller)
            cluster.zookeeper.on_write = lambda broker_id: None

    cluster.zookeeper.on_write = cut_off_halfway
    put(cluster, {znodes.delete_topic_path(LONG_NAME): b""})
    cluster.wait(lambda: not tree.exists(znodes.topic_path(LONG_NAME)))
    assert cluster.nodes[survivor].process.broker.controller.active
    assert tree.children(znodes.DELETE_TOPICS) == []
    path = znodes.stale_replicas_path(down, LONG_NAME)
    assert znodes.decode_stale_replicas(path, tree.get(path)[0])[2] == set(range(200))
    assert errors(caplog) == []


def test_a_topic_whose_node_is_full_rejects_changes_and_keeps_working(cluster, caplog):
    assert create(cluster, "wide", *[[1]] * 40) == NONE
    controller = cluster.nodes[cluster.controller()].process.broker.controller
    epoch, wide = controller.epoch, TopicPartition("wide", 0)
    limit_to_present_size(cluster, znodes.topic_path("wide"), 5)
    for _ in range(2):
        assert extend(cluster, "wide", 100) == REJECTED
        assert cluster.run(controller.alter_reassignments({wide: [2, 3]}))[wide].code == REJECTED
    assert cluster.zookeeper.replicas(wide) == [1]
    assert cluster.produce(b"value", tp=wide) == NONE
    assert reassign(cluster, [2, 1]) == NONE
    (error,) = errors(caplog)
    assert "/brokers/topics/wide" in error
    cluster.zookeeper.limit = SizeLimit(LOWEST_LIMIT)
    assert delete(cluster, "wide") == NONE
    assert controller.epoch == epoch


def test_a_full_node_without_a_topic_id_does_not_stop_the_controller(cluster, caplog):
    body = b'{"version":1,"partitions":{"0":[1]}}'
    put(cluster, {znodes.topic_path("old"): body})
    cluster.wait(lambda: cluster.leads(1, TopicPartition("old", 0)))
    cluster.zookeeper.limit = SizeLimit(400)
    controller = cluster.nodes[cluster.controller()].process.broker.controller
    epoch = controller.epoch
    cluster.zookeeper.tree.set(SetData(znodes.topic_path("old"), body), 0)
    cluster.zookeeper.fire_watches()
    cluster.world.run(cluster.world.now + 3)
    assert len(errors(caplog)) == 1 and controller.epoch == epoch


def test_a_topic_with_too_large_a_config_is_not_created(cluster):
    config = k19.CreatableTopicConfig(
        name="leader.replication.throttled.replicas", value=",".join(["0:1"] * 8000)
    )
    cluster.zookeeper.limit = SizeLimit(30_000)
    topic = k19.CreatableTopic(name="big", num_partitions=1, replication_factor=1, configs=[config])
    request = k19.CreateTopicsRequest(topics=[topic], timeout_ms=5000)
    (result,) = cluster.call(cluster.controller(), request, k19.CreateTopicsResponse, 5).topics
    assert result.error_code == REJECTED
    assert "/config/topics/big" in result.error_message and "jute.maxbuffer" in result.error_message
    assert cluster.zookeeper.tree.exists(znodes.topic_path("big")) is None


def set_quota(cluster, **names):
    entity = [
        k49.EntityData(entity_type=kind.replace("_", "-"), entity_name=name)
        for kind, name in names.items()
    ]
    entry = k49.EntryData(entity=entity, ops=[k49.OpData(key="producer_byte_rate", value=1e6)])
    request = k49.AlterClientQuotasRequest(entries=[entry])
    return cluster.call(1, request, k49.AlterClientQuotasResponse, 1).entries[0].error_code


def commit_v0(cluster, group):
    topic = k08.OffsetCommitRequestTopic(
        name="t", partitions=[k08.OffsetCommitRequestPartition(committed_offset=1)]
    )
    request = k08.OffsetCommitRequest(group_id=group, topics=[topic])
    return cluster.call(1, request, k08.OffsetCommitResponse, 0).topics[0].partitions[0].error_code


def test_child_lists_are_bounded(cluster, monkeypatch):
    monkeypatch.setattr(sizes, "STORE_CHILDREN_MAX", 2)
    monkeypatch.setattr(topic_admin, "STORE_CHILDREN_MAX", 2)
    assert [create(cluster, name, [1]) for name in "ab"] == [NONE, REJECTED]
    assert [set_quota(cluster, user=name) for name in "abca"] == [NONE, NONE, REJECTED, NONE]
    assert [set_quota(cluster, user=name, client_id="x") for name in "ac"] == [NONE, REJECTED]
    clients = ["a", "long" * 100, "b"]
    assert [set_quota(cluster, client_id=name) for name in clients] == [NONE, REJECTED, NONE]
    full = ErrorCode.INVALID_COMMIT_OFFSET_SIZE
    assert [commit_v0(cluster, group) for group in "abca"] == [NONE, NONE, full, NONE]
