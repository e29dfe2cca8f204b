"""A batch whose transaction cannot be verified is not admitted, and its producer retries."""

import asyncio
from unittest import mock

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.broker.transactions.model import ProducerIdentity
from kavka.broker.transactions.verification import TransactionVerifier, producer_error
from kavka.protocol.errors import ErrorCode
from tests.support.logs import TP, PartitionDir
from tests.support.wire_producer import (
    TransactionalProducer,
    TransactionClient,
    end_offset,
)


@pytest.mark.parametrize("leader", [-1, 2], ids=["no leader", "no response"])
def test_an_unreachable_coordinator_verifies_nothing(tmp_path, monkeypatch, leader):
    coordinator = mock.Mock(status=lambda _: ErrorCode.NOT_COORDINATOR)
    coordinator.verify.return_value = {TP: ErrorCode.NOT_COORDINATOR}
    coordinator.marker_writer.verified.covers.return_value = False  # nothing is cached
    monkeypatch.setattr(TransactionVerifier, "_coordinator", coordinator)
    metadata = mock.Mock(partition=lambda *_: mock.Mock(leader=leader))
    send = mock.AsyncMock(return_value=None)
    verifier = TransactionVerifier(mock.Mock(), metadata, send)
    partition = mock.Mock(topic_partition=TP, log=PartitionDir(str(tmp_path)).open())
    codes = asyncio.run(verifier.verify("id", ProducerIdentity(7, 0), [partition], add=False))
    error = producer_error(codes[TP], knows_abortable=True, transaction_v2=False)
    assert error is ErrorCode.NOT_ENOUGH_REPLICAS


@pytest.mark.parametrize("version", [11, 12], ids=["verified", "added"])
def test_a_standalone_broker_without_a_coordinator_verifies_nothing(version):
    """A producer has outlived the broker's disk. No marker would ever end its transaction."""
    with (
        EmbeddedBroker({}) as broker,
        TransactionClient(int(broker.bootstrap.rpartition(":")[2])) as connection,
    ):
        connection.create_topic("t")
        producer = TransactionalProducer(connection, "survivor")
        producer.producer_id, producer.epoch = 7, 4
        assert producer.produce("t", b"-", version=version) == ErrorCode.NOT_ENOUGH_REPLICAS
        assert end_offset(connection, "t", isolation_level=0) == 0
