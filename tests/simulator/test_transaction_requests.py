"""The requests that a transaction takes if its coordinator does not lead its partitions."""

import pytest

from kavka.broker.handlers import k24_add_partitions_to_txn
from kavka.broker.transactions import verified_partitions
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import ProduceRequest
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.messages.k24_add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from tests.simulator.cluster import Cluster
from tests.simulator.steps import pass_time
from tests.support.wire_producer import TransactionalProducer

pytestmark = pytest.mark.simulator

NONE = ErrorCode.NONE
LEADER = 1
COORDINATOR = 3
ADDED = 4


class Client:
    """A producer whose transaction has all partitions but the last."""

    def __init__(self):
        self.cluster = cluster = Cluster(
            ADDED + 1,
            transaction_state_log_num_partitions="3",
            log_message_timestamp_after_max_ms=str(2**62),  # the producer has the real time
        )
        cluster.network.delay = lambda: 0.005
        self.partition = 0
        cluster.wait(lambda: self.find("a", key_type=0) > 0 and self.find("a") > 0)
        pass_time(cluster, 2)
        name = next(name for name in "abc" if self.find(name) == COORDINATOR)
        self.producer = TransactionalProducer(self, name).init()
        for index in range(ADDED):
            assert self.producer.add("t", partition=index) == [NONE]

    def find(self, key, key_type=1):
        request = FindCoordinatorRequest(key=key, key_type=key_type)
        return self.call(request, FindCoordinatorResponse, 1).node_id

    def call(self, request, response_class, version):
        if not isinstance(request, ProduceRequest):
            return self.cluster.call(COORDINATOR, request, response_class, version)
        request.topic_data[0].partition_data[0].index = self.partition
        return self.cluster.call(LEADER, request, response_class, version)

    def write(self, partition):
        """Send a partition's first batch; return the error code and the number of verifications."""
        self.partition = partition
        self.producer.sequences.clear()
        apis = self.cluster.nodes[COORDINATOR].process.broker.apis
        counter = apis[AddPartitionsToTxnRequest.API_KEY]
        before = counter.count
        return self.producer.produce("t", b"value"), counter.count - before


@pytest.fixture
def client(monkeypatch):
    monkeypatch.setattr(verified_partitions, "LISTING_SECONDS", 1000)  # expiry would hide faults
    return Client()


def test_one_verification_serves_all_partitions_of_a_transaction():
    client = Client()
    assert [*map(client.write, range(ADDED))] == [(NONE, 1)] + [(NONE, 0)] * (ADDED - 1)
    assert client.write(ADDED) == (ErrorCode.INVALID_TXN_STATE, 1)
    assert client.producer.add("t", partition=ADDED) == [NONE]
    assert client.write(ADDED) == (NONE, 1)


def test_without_a_listing_each_partition_is_verified(client, monkeypatch):
    monkeypatch.setattr(k24_add_partitions_to_txn, "LISTED_PARTITIONS_MAX", ADDED - 1)
    assert [*map(client.write, range(ADDED))] == [(NONE, 1)] * ADDED


def test_a_late_batch_for_a_listed_partition_is_rejected(client):
    client.write(0)
    assert client.producer.end(False) is NONE
    pass_time(client.cluster, 0.5)
    assert client.write(1) == (ErrorCode.INVALID_TXN_STATE, 1)


def test_an_election_voids_the_listing(client):
    client.write(0)
    client.cluster.nodes[2].kill(power=False)  # the leader takes over an internal partition
    pass_time(client.cluster, 10)
    assert client.write(1) == (NONE, 1)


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
