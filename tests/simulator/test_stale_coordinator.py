"""A transaction coordinator that has not learned of its successor acknowledges no request."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k27_write_txn_markers as k27
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition
from kavka.replication import znodes
from tests.simulator.coordinator_client import GROUP, Coordinators
from tests.simulator.store import SimStore

pytestmark = pytest.mark.simulator

NONE = ErrorCode.NONE
ANY_TIMESTAMP = {"log.message.timestamp.after.max.ms": str(2**63 - 1)}  # batches have the real time


def after_a_transaction(committed):
    client = Coordinators({})
    assert not client.init_producer()
    assert client.producer.add("t") == [NONE]
    assert client.producer.end(committed) == NONE
    client.catch_up()
    return client


def replace_coordinator(client):
    """Cut broker 1 off from all but its clients, and turn to its successor."""
    client.cluster.zookeeper.cut.add(1)
    for other in (2, 3):
        client.cluster.network.cut(1, other)
    client.turn_to(2)


@pytest.mark.parametrize("committed", [True, False], ids=["commit", "abort"])
def test_the_end_of_a_later_transaction_does_not_pass_for_a_retry(committed):
    client = after_a_transaction(committed)
    replace_coordinator(client)
    client.cluster.wait(lambda: client.producer.add("t") == [NONE])

    client.turn_to(1)
    assert client.producer.end(committed) == ErrorCode.COORDINATOR_NOT_AVAILABLE
    client.turn_to(2)
    assert client.transaction().transaction_state == "Ongoing"
    assert client.producer.end(committed) == NONE


@pytest.mark.parametrize("committed", [True, False], ids=["commit", "abort"])
def test_a_real_retry_succeeds_before_and_after_a_failover(committed):
    client = after_a_transaction(committed)
    before = client.transaction()
    assert client.producer.end(committed) == NONE
    client.fail_over()
    assert client.producer.end(committed) == NONE
    assert client.transaction() == before


def test_the_partition_of_a_later_transaction_does_not_pass_for_a_retry():
    client = after_a_transaction(committed=True)
    assert client.producer.add("t") == [NONE]
    assert client.producer.add("t") == [NONE]
    replace_coordinator(client)
    client.cluster.wait(lambda: client.producer.end(committed=True) == NONE)

    client.turn_to(1)
    assert client.producer.add("t") == [ErrorCode.COORDINATOR_NOT_AVAILABLE]


def with_a_topic_on_broker_4():
    """Return a client of a cluster whose controller is broker 3, and the partition of ``u``."""
    client = Coordinators({"machines": "abcd", **ANY_TIMESTAMP})
    cluster, tp = client.cluster, TopicPartition("u", 0)

    async def create():
        store = SimStore(cluster.zookeeper, 0, cluster.outside)
        configs = znodes.encode_config({"min.insync.replicas": "1"})
        await store.create(znodes.config_path("topics", "u"), configs)
        node = znodes.TopicNode(b"u" * 16, {0: [4]})
        await store.create(znodes.topic_path("u"), znodes.encode_topic(node))

    async def depose_controller():
        await SimStore(cluster.zookeeper, 0, cluster.outside).delete(znodes.CONTROLLER)

    while cluster.controller() != 3:
        cluster.run(depose_controller())
        client.catch_up()
    cluster.run(create())
    client.catch_up()
    return client, tp


def test_a_leader_with_old_metadata_refuses_a_delayed_batch_of_an_aborted_transaction():
    client, tp = with_a_topic_on_broker_4()
    cluster, producer = client.cluster, client.producer
    assert not client.init_producer()
    assert producer.add("u") == [NONE]
    cluster.network.block(3, 4)  # broker 4 goes on taking broker 1 for the coordinator
    replace_coordinator(client)
    cluster.wait(lambda: producer.end(committed=False) == NONE, 60)
    cluster.wait(lambda: client.transaction().transaction_state == "CompleteAbort")

    client.turn_to(4)
    assert producer.produce("u", b"aborted") == ErrorCode.NOT_ENOUGH_REPLICAS
    cluster.network.admit(3, 4)
    cluster.wait(lambda: producer.produce("u", b"aborted") == ErrorCode.INVALID_TXN_STATE, 60)
    assert cluster.log(4, tp).log_end_offset == 1  # the marker

    client.turn_to(2)
    assert producer.add("u") == [NONE]
    client.turn_to(4)
    assert producer.produce("u", b"next") == NONE


def test_a_coordinator_that_has_its_successors_marker_confirms_no_delayed_write():
    client = Coordinators(ANY_TIMESTAMP)
    producer = client.producer
    assert not client.init_producer()
    assert producer.add("t") == [NONE]
    assert producer.add_offsets(GROUP) == NONE
    marker = k27.WritableTxnMarker(
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        transaction_result=False,
        coordinator_epoch=1,
        topics=[
            k27.WritableTxnMarkerTopic(name=name, partition_indexes=[0])
            for name in ("t", GROUP_METADATA_TOPIC)
        ],
    )
    client.call(k27.WriteTxnMarkersRequest(markers=[marker]), k27.WriteTxnMarkersResponse, 1)

    assert producer.produce("t", b"aborted") == ErrorCode.NOT_ENOUGH_REPLICAS
    assert producer.commit_offset(GROUP, "t", 1) == ErrorCode.COORDINATOR_NOT_AVAILABLE
