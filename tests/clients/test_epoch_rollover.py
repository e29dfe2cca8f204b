"""Producer epoch exhaustion with the Java client, on a broker that flushes every write."""

import subprocess

import pytest

from kavka.broker.transactions import records
from kavka.broker.transactions.model import TransactionImage, TransactionState
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.topics import TRANSACTION_STATE_TOPIC
from kavka.runtime.clock import SystemClock
from tests import java
from tests.support.broker_process import running_broker
from tests.support.wire_producer import TransactionClient, batches, fetch_committed

pytestmark = pytest.mark.java

SETTINGS = {
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "100",
    "log.flush.interval.messages": "1",
}
OLD_IDS = {"commit": (500_000, 32_700), "timeout": (400_000, 32_765)}
TRANSACTIONS = 70  # enough for a warm JVM to send before the markers are flushed


def store_epoch(connection, name, producer_id, epoch):
    """Write a transactional id's state to the transaction log, for the next start to load."""
    now_ms = SystemClock().wall_ms()
    image = TransactionImage(producer_id, epoch, 1000, TransactionState.EMPTY, frozenset(), now_ms)
    record = Record(0, now_ms, records.transaction_key(name), records.transaction_value(image))
    data = PartitionProduceData(index=0, records=build_batch([record], base_offset=0))
    request = ProduceRequest(
        acks=-1,
        timeout_ms=30_000,
        topic_data=[TopicProduceData(name=TRANSACTION_STATE_TOPIC, partition_data=[data])],
    )
    response = connection.call(request, ProduceResponse, 9)
    assert response.responses[0].partition_responses[0].error_code == 0


@pytest.mark.long
def test_the_java_producer_continues_with_a_new_producer_id(tmp_path):
    with (
        running_broker(tmp_path / "data", SETTINGS) as broker,
        TransactionClient(broker.port, client_id="__admin_client") as connection,
    ):
        connection.find_coordinators()
        for name, identity in OLD_IDS.items():
            connection.create_topic(name)
            store_epoch(connection, name, *identity)

    with (
        running_broker(tmp_path / "data", SETTINGS) as broker,
        TransactionClient(broker.port) as connection,
    ):
        command = java.own_command("Rollover", broker.bootstrap, str(TRANSACTIONS))
        done = subprocess.run(command, capture_output=True, text=True, timeout=300)
        assert done.returncode == 0, done.stderr
        final = {name: rest for name, *rest in map(str.split, java.lines(done.stdout))}
        for name, epoch, aborted in (("commit", 4, 0), ("timeout", TRANSACTIONS, 1)):
            assert int(final[name][0]) != OLD_IDS[name][0]
            assert int(final[name][1]) == epoch
            data = fetch_committed(connection, name)
            assert len(data.aborted_transactions) == aborted
            assert sum(not is_marker for _, is_marker in batches(data)) == TRANSACTIONS + aborted
