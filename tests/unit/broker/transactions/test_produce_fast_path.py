"""The produce fast path with transactions.

Batches of an ongoing transaction are appended together; all others are validated one by one.
"""

from collections.abc import Iterator, Mapping
from itertools import count
from typing import Any

import pytest

from kavka.broker.security.acl.model import Operation, PatternType, Permission, Resource
from kavka.broker.transactions.verification import TransactionVerifier
from kavka.protocol import headers
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from kavka.protocol.messages.k26_end_txn import EndTxnRequest, EndTxnResponse
from kavka.protocol.messages.k30_create_acls import (
    AclCreation,
    CreateAclsRequest,
    CreateAclsResponse,
)
from kavka.protocol.records.batch import Record, build_batch
from kavka.runtime.clock import SystemClock
from tests.support.wire import produce_request
from tests.support.wire_producer import (
    TransactionalProducer,
    TransactionClient,
    end_offset,
    serving,
)

SETTINGS: Mapping[str, str] = {
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "authorizer.class.name": "kafka.security.auth.SimpleAclAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}
VERSIONS = (5, 8, 9, 11, 12)
NUMBERS = count()
MANY = 20
NONE = ErrorCode.NONE


@pytest.fixture(scope="module")
def port() -> Iterator[int]:
    with serving(SETTINGS) as port:
        yield port


@pytest.fixture
def producer(port: int) -> Iterator[TransactionalProducer]:
    """Provide a producer with an ongoing transaction and one batch in a topic of its name."""
    with TransactionClient(port) as connection:
        name = f"t{next(NUMBERS)}"
        connection.create_topic(name)
        producer = TransactionalProducer(connection, name).init()
        assert producer.add(name) == [NONE]
        assert producer.produce(name, b"first") is NONE
        yield producer


def batch(producer: TransactionalProducer, sequence: int) -> bytes:
    """Return a batch with one record."""
    return build_batch(
        [Record(0, SystemClock().wall_ms(), None, b"value")],
        base_offset=0,
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        base_sequence=sequence,
        transactional=True,
    )


def frame(producer: TransactionalProducer, sequence: int, version: int) -> bytes:
    request = produce_request(producer.name, batch(producer, sequence))
    request.transactional_id = producer.name
    return headers.encode_request(0, version, sequence, producer.connection.client_id, request)


def send(producer: TransactionalProducer, version: int, sequences: range) -> None:
    frames = (frame(producer, sequence, version) for sequence in sequences)
    producer.connection.socket.sendall(b"".join(frames))


def receive(producer: TransactionalProducer, version: int) -> tuple[ErrorCode, int]:
    """Return the error and base offset of the next response."""
    response = producer.connection.receive(ProduceResponse, version)
    only = response.responses[0].partition_responses[0]
    return ErrorCode(only.error_code), only.base_offset


@pytest.mark.parametrize("version", VERSIONS)
def test_batches_of_an_ongoing_transaction_are_appended_together(
    producer: TransactionalProducer, runs: list[int], version: int
) -> None:
    send(producer, version, range(1, MANY + 1))
    assert [receive(producer, version) for _ in range(MANY)] == [
        (NONE, offset) for offset in range(1, MANY + 1)
    ]
    assert sum(runs) >= MANY - 1  # the first request of each version takes the slow path
    assert producer.end(committed=True) is NONE
    assert end_offset(producer.connection, producer.name, 1) == MANY + 2


@pytest.mark.parametrize("version", VERSIONS[:-1])  # the last version adds partitions implicitly
def test_batches_after_end_txn_are_rejected(
    producer: TransactionalProducer, runs: list[int], version: int
) -> None:
    """Batches sent before the EndTxn response arrives are rejected too."""
    client = producer.connection
    end = EndTxnRequest(
        transactional_id=producer.name,
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        committed=True,
    )
    send(producer, version, range(1, MANY))
    client.socket.sendall(headers.encode_request(26, 3, 0, client.client_id, end))
    send(producer, version, range(MANY, 2 * MANY))
    assert {receive(producer, version)[0] for _ in range(1, MANY)} == {NONE}
    assert client.receive(EndTxnResponse, 3).error_code == NONE
    rejected = {receive(producer, version)[0] for _ in range(MANY)}
    assert rejected and NONE not in rejected
    assert runs
    assert end_offset(client, producer.name, 0) == MANY + 1  # including the marker


@pytest.mark.parametrize("version", VERSIONS[:-1])
def test_requests_with_several_partitions(
    producer: TransactionalProducer, monkeypatch: pytest.MonkeyPatch, version: int
) -> None:
    verifications = []
    verify_now = TransactionVerifier.verify_now

    def noted(*args: Any) -> Any:
        verifications.append(args)
        return verify_now(*args)

    monkeypatch.setattr(TransactionVerifier, "verify_now", noted)
    client, names = producer.connection, [producer.name, f"{producer.name}-other"]
    client.create_topic(names[1])

    def produce(sequence: int) -> list[int]:
        request = ProduceRequest(transactional_id=producer.name, acks=-1, timeout_ms=30_000)
        for name, behind in zip(names, (0, 1), strict=True):  # the second topic has one batch fewer
            data = PartitionProduceData(records=batch(producer, sequence - behind))
            request.topic_data.append(TopicProduceData(name=name, partition_data=[data]))
        response = client.call(request, ProduceResponse, version)
        return [topic.partition_responses[0].error_code for topic in response.responses]

    assert producer.add(names[1]) == [NONE]
    assert produce(1) == [NONE, NONE]
    assert verifications  # the second topic was verified with the coordinator
    verifications.clear()
    assert produce(2) == produce(3) == [NONE, NONE]
    assert not verifications
    assert producer.end(committed=True) is NONE
    assert NONE not in produce(4)
    assert verifications


@pytest.mark.parametrize("version", VERSIONS)
def test_revoked_permission_applies_within_a_transaction(
    producer: TransactionalProducer, runs: list[int], version: int
) -> None:
    send(producer, version, range(1, MANY))
    assert {receive(producer, version)[0] for _ in range(1, MANY)} == {NONE}
    assert runs
    denial = AclCreation(
        resource_type=Resource.TRANSACTIONAL_ID,
        resource_name=producer.name,
        resource_pattern_type=PatternType.LITERAL,
        principal="User:ANONYMOUS",
        host="*",
        operation=Operation.WRITE,
        permission_type=Permission.DENY,
    )
    response = producer.connection.call(
        CreateAclsRequest(creations=[denial]), CreateAclsResponse, 1
    )
    assert response.results[0].error_code == NONE
    send(producer, version, range(MANY, 2 * MANY))
    assert {receive(producer, version)[0] for _ in range(MANY)} == {
        ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    }
