"""The first batch of a producer that a partition does not know yet."""

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import Record, build_batch, read_header
from tests.simulator.cluster import TP, Cluster

pytestmark = pytest.mark.simulator


def append(cluster: Cluster, *sequences: int, producer: int = 1) -> ErrorCode:
    """Append batches in one call, as the Produce fast path does with pipelined requests."""
    node, batches = cluster.nodes[1], []
    record = Record(offset=0, timestamp=node.clock.wall_ms(), key=None, value=b"v", headers=())
    for sequence in sequences:
        data = build_batch(
            [record], base_offset=0, producer_id=producer, producer_epoch=0, base_sequence=sequence
        )
        batches.append((read_header(data), memoryview(bytearray(data))))
    try:
        node.process.broker.replicas.append(node.partition(TP), batches, -1)
    except KafkaError as error:
        return error.code
    return ErrorCode.NONE


@pytest.mark.parametrize("oldest", [0, 1])
def test_an_empty_partition_makes_a_producer_resend_its_oldest_batch(oldest: int) -> None:
    cluster = Cluster()
    assert append(cluster, 1) is ErrorCode.LEADER_NOT_AVAILABLE
    assert append(cluster, 2) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert append(cluster, *range(oldest, 3)) is ErrorCode.NONE
    assert append(cluster, 5, producer=2) is ErrorCode.NONE


def test_a_batch_that_was_rejected_for_a_small_isr_is_not_overtaken() -> None:
    cluster = Cluster(min_insync_replicas="3")
    assert cluster.produce(b"earlier") is ErrorCode.NONE
    partition = cluster.nodes[1].partition(TP)
    cluster.nodes[3].kill(power=False)
    cluster.wait(lambda: partition.under_min_isr)
    assert append(cluster, 0) is ErrorCode.NOT_ENOUGH_REPLICAS
    cluster.nodes[3].start()
    cluster.wait(lambda: not partition.under_min_isr)
    assert append(cluster, 1) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert append(cluster, 0, 1) is ErrorCode.NONE
