"""A batch whose transaction cannot be verified is not admitted."""

import asyncio
from unittest import mock

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.produce.transactions import verify
from kavka.broker.transactions.verification import TransactionVerifier
from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.batch import Record, build_batch, read_header
from kavka.protocol.topics import TRANSACTION_STATE_TOPIC
from tests.support.logs import TP, PartitionDir
from tests.support.wire_producer import (
    TransactionalProducer,
    TransactionClient,
    end_offset,
)


@pytest.mark.parametrize(
    ("leader", "is_standalone"),
    [(-1, False), (2, False), (-1, True)],
    ids=["no leader", "no response", "offline on a standalone broker"],
)
def test_a_producer_retries_while_its_coordinator_is_unreachable(
    tmp_path, monkeypatch, leader, is_standalone
):
    coordinator = mock.Mock(status=lambda _: ErrorCode.NOT_COORDINATOR)
    coordinator.verify.return_value = {TP: ErrorCode.NOT_COORDINATOR}
    coordinator.marker_writer.verified.covers.return_value = False  # nothing is cached
    monkeypatch.setattr(TransactionVerifier, "_coordinator", coordinator)
    metadata = mock.Mock(partition=lambda *_: mock.Mock(leader=leader))
    metadata.topics = {TRANSACTION_STATE_TOPIC: mock.Mock()}
    send = None if is_standalone else mock.AsyncMock(return_value=None)
    verifier = TransactionVerifier(mock.Mock(), metadata, send)
    partition = mock.Mock(topic_partition=TP, log=PartitionDir(str(tmp_path)).open())
    batch = build_batch(
        [Record(0, 0, None, b"-")],
        base_offset=0,
        producer_id=7,
        producer_epoch=0,
        transactional=True,
    )
    write = mock.Mock(partition=partition, header=read_header(batch), error=None)
    asyncio.run(verify(verifier, "id", [write], version=11))
    assert write.error.code is ErrorCode.NOT_ENOUGH_REPLICAS
    assert write.error.message.endswith("cannot be verified now: COORDINATOR_NOT_AVAILABLE.")


@pytest.mark.parametrize("version", [11, 12], ids=["verified", "added"])
@pytest.mark.parametrize("has_coordinator", [False, True])
def test_a_producer_that_has_outlived_a_standalone_brokers_data_fails_at_once(
    version, has_coordinator
):
    """No marker would ever end its transaction, and no retry would be verified."""
    with (
        EmbeddedBroker({}) as broker,
        TransactionClient(int(broker.bootstrap.rpartition(":")[2])) as connection,
    ):
        connection.create_topic("t")
        if has_coordinator:
            connection.find_coordinators()
        producer = TransactionalProducer(connection, "survivor")
        producer.producer_id, producer.epoch = 7, 4
        code = producer.produce("t", b"-", version=version)
        assert code == ErrorCode.INVALID_PRODUCER_ID_MAPPING
        assert end_offset(connection, "t", isolation_level=0) == 0
