"""The requests that a transaction takes if its coordinator does not lead its partitions."""

import pytest

from kavka.broker.transactions.marker_sender import MarkerSender
from kavka.config.limits import RECEIVE_BUFFER_BYTES
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from kavka.protocol.messages.k24_add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from kavka.protocol.records.batch import Record, build_batch
from tests.simulator.steps import pass_time
from tests.simulator.transaction_client import COORDINATOR, LEADER, NONE, Client
from tests.support.wire_producer import TransactionalProducer

pytestmark = pytest.mark.simulator


@pytest.fixture
def client():
    return Client()


@pytest.fixture
def slow_markers(monkeypatch):
    monkeypatch.setattr(MarkerSender, "send", lambda *_: None)


def test_a_late_batch_does_not_join_a_committed_transaction(client, slow_markers):
    assert client.write(0) is NONE
    assert client.producer.end(True) is NONE
    assert client.write(1) is ErrorCode.NOT_ENOUGH_REPLICAS


def test_a_fenced_producer_is_rejected_before_the_markers_arrive(client, slow_markers):
    assert client.write(0) is NONE
    TransactionalProducer(client, client.producer.name).request_init()
    assert client.write(1) is ErrorCode.INVALID_PRODUCER_EPOCH


def test_a_transaction_that_the_coordinator_has_lost_opens_no_further_partition(client):
    assert client.write(0) is NONE
    name = client.producer.name
    coordinator = client.cluster.nodes[COORDINATOR].process.broker.transactions
    coordinator._owner_of(name).transactions.discard(name)
    assert client.write(1) is ErrorCode.INVALID_PRODUCER_ID_MAPPING


def test_the_next_transaction_is_not_rejected(client):
    assert client.producer.end(True) is NONE
    assert client.producer.add("t") == [NONE]
    assert client.producer.end(True) is NONE
    assert client.producer.add_offsets("group") is NONE


def test_another_brokers_request_is_not_held(client):
    producer = client.producer
    assert producer.end(True) is NONE
    transaction = AddPartitionsToTxnTransaction(
        transactional_id=producer.name,
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        topics=[AddPartitionsToTxnTopic(name="t", partitions=[0])],
    )
    request = AddPartitionsToTxnRequest(transactions=[transaction])
    (result,) = client.call(request, AddPartitionsToTxnResponse, 5).results_by_transaction
    code = result.topic_results[0].results_by_partition[0].partition_error_code
    assert code == ErrorCode.CONCURRENT_TRANSACTIONS


@pytest.mark.parametrize("size", [5, RECEIVE_BUFFER_BYTES])
def test_a_verified_batch_does_not_delay_the_next_until_it_is_replicated(client, size):
    cluster, producer = client.cluster, client.producer
    link = cluster.run(cluster.network.connect(LEADER, 10.0))
    results = []

    async def send(partition, sequence):
        batch = build_batch(
            [Record(0, 1, None, bytes(size))],
            base_offset=0,
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            base_sequence=sequence,
            transactional=True,
        )
        data = PartitionProduceData(index=partition, records=batch)
        request = ProduceRequest(
            transactional_id=producer.name,
            acks=-1,
            timeout_ms=10_000,
            topic_data=[TopicProduceData(name="t", partition_data=[data])],
        )
        response = await link.send(request, ProduceResponse, 7, 10.0)
        result = response.responses[0].partition_responses[0]
        results.append((result.error_code, result.index, result.base_offset))

    sent = [(0, 0), (0, 1), (1, 0), (1, 1)]
    cluster.network.cut(LEADER, 2)
    for partition, sequence in sent:
        cluster.outside.start(send(partition, sequence))
    pass_time(cluster, 0.5)
    assert [cluster.log(LEADER, tp).log_end_offset for tp in cluster.tps] == [2, 2]
    assert not results
    cluster.network.heal(LEADER, 2)
    cluster.wait(lambda: len(results) == len(sent))
    assert results == [(NONE, *each) for each in sent]
