"""A wire-level transactional producer that can send each request in any version."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from kavka.broker.embed import EmbeddedBroker
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k00_produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from kavka.protocol.messages.k01_fetch import FetchResponse, PartitionData
from kavka.protocol.messages.k02_list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.messages.k09_offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestTopic,
    OffsetFetchResponse,
)
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.messages.k19_create_topics import (
    CreatableTopic,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kavka.protocol.messages.k22_init_producer_id import (
    InitProducerIdRequest,
    InitProducerIdResponse,
)
from kavka.protocol.messages.k24_add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
)
from kavka.protocol.messages.k25_add_offsets_to_txn import (
    AddOffsetsToTxnRequest,
    AddOffsetsToTxnResponse,
)
from kavka.protocol.messages.k26_end_txn import EndTxnRequest, EndTxnResponse
from kavka.protocol.messages.k28_txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
)
from kavka.protocol.records.batch import Record, build_batch, iter_batches, read_header
from kavka.runtime.clock import SystemClock
from tests.support.wire import WireClient, fetch_request

READ_COMMITTED: Final = 1


class TransactionClient(WireClient):
    """A broker connection with helpers for setting up transaction tests."""

    # -- setup --------------------------------------------------------------------------------

    def create_topic(self, name: str, partitions: int = 1) -> None:
        request = CreateTopicsRequest(
            topics=[CreatableTopic(name=name, num_partitions=partitions, replication_factor=1)],
            timeout_ms=10_000,
        )
        response = self.call(request, CreateTopicsResponse, 4)
        assert response.topics[0].error_code == ErrorCode.NONE, response.topics[0].error_message

    def find_coordinators(self) -> None:
        """Create the coordinators' internal topics by sending FindCoordinator."""
        for key_type in (0, 1):
            response = self.call(
                FindCoordinatorRequest(key="any", key_type=key_type), FindCoordinatorResponse, 1
            )
            assert response.error_code == ErrorCode.NONE


@contextmanager
def serving(settings: Mapping[str, str]) -> Iterator[int]:
    """Run a broker whose coordinators are ready, and yield its port."""
    with EmbeddedBroker(settings) as broker:
        port = int(broker.bootstrap.rpartition(":")[2])
        with TransactionClient(port) as connection:
            connection.find_coordinators()
        yield port


class TransactionalProducer:
    """A transactional id with its current producer id and epoch."""

    def __init__(self, connection: TransactionClient, name: str) -> None:
        self.connection = connection
        self.name = name
        self.producer_id = -1
        self.epoch = -1
        self.sequences: dict[str, int] = {}

    def request_init(
        self, version: int = 4, claim: bool = False, timeout_ms: int = 60_000
    ) -> InitProducerIdResponse:
        request = InitProducerIdRequest(
            transactional_id=self.name,
            transaction_timeout_ms=timeout_ms,
            producer_id=self.producer_id if claim else -1,
            producer_epoch=self.epoch if claim else -1,
        )
        return self.connection.call(request, InitProducerIdResponse, version)

    def init(self, claim: bool = False) -> "TransactionalProducer":
        response = self.request_init(claim=claim)
        assert response.error_code == ErrorCode.NONE
        self.producer_id, self.epoch = response.producer_id, response.producer_epoch
        self.sequences.clear()
        return self

    def add(self, *topics: str, version: int = 3, partition: int = 0) -> list[ErrorCode]:
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=self.name,
            v3_and_below_producer_id=self.producer_id,
            v3_and_below_producer_epoch=self.epoch,
            v3_and_below_topics=[
                AddPartitionsToTxnTopic(name=topic, partitions=[partition]) for topic in topics
            ],
        )
        response = self.connection.call(request, AddPartitionsToTxnResponse, version)
        assert [result.name for result in response.results_by_topic_v3_and_below] == list(topics)
        return [
            ErrorCode(code.partition_error_code)
            for result in response.results_by_topic_v3_and_below
            for code in result.results_by_partition
        ]

    def produce(
        self, topic: str, *values: bytes, version: int = 9, transactional_id: str | None = ""
    ) -> ErrorCode:
        """Produce in the transaction, by default with the producer's own transactional id."""
        sequence = self.sequences.get(topic, 0)
        # With old timestamps, the marker's current timestamp would roll a new segment.
        now_ms = SystemClock().wall_ms()
        batch = build_batch(
            [Record(i, now_ms, None, value) for i, value in enumerate(values)],
            base_offset=0,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            base_sequence=sequence,
            transactional=True,
        )
        data = PartitionProduceData(index=0, records=batch)
        request = ProduceRequest(
            transactional_id=self.name if transactional_id == "" else transactional_id,
            acks=-1,
            timeout_ms=30_000,
            topic_data=[TopicProduceData(name=topic, partition_data=[data])],
        )
        response = self.connection.call(request, ProduceResponse, version)
        code = ErrorCode(response.responses[0].partition_responses[0].error_code)
        if code is ErrorCode.NONE:
            self.sequences[topic] = sequence + len(values)
        return code

    def end(self, committed: bool, version: int = 3) -> ErrorCode:
        return ErrorCode(self.request_end(committed, version).error_code)

    def request_end(self, committed: bool, version: int = 5) -> EndTxnResponse:
        request = EndTxnRequest(
            transactional_id=self.name,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            committed=committed,
        )
        return self.connection.call(request, EndTxnResponse, version)

    def add_offsets(self, group: str, version: int = 3) -> ErrorCode:
        request = AddOffsetsToTxnRequest(
            transactional_id=self.name,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            group_id=group,
        )
        return ErrorCode(self.connection.call(request, AddOffsetsToTxnResponse, version).error_code)

    def commit_offset(
        self,
        group: str,
        topic: str,
        offset: int,
        version: int = 3,
        *,
        metadata: str = "",
        member_id: str = "",
        generation: int = -1,
    ) -> ErrorCode:
        request = TxnOffsetCommitRequest(
            transactional_id=self.name,
            group_id=group,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            generation_id=generation,
            member_id=member_id,
            topics=[
                TxnOffsetCommitRequestTopic(
                    name=topic,
                    partitions=[
                        TxnOffsetCommitRequestPartition(
                            partition_index=0,
                            committed_offset=offset,
                            committed_metadata=metadata,
                        )
                    ],
                )
            ],
        )
        response = self.connection.call(request, TxnOffsetCommitResponse, version)
        return ErrorCode(response.topics[0].partitions[0].error_code)


# -- inspection -----------------------------------------------------------------------------------


def fetch_committed(connection: TransactionClient, topic: str, offset: int = 0) -> PartitionData:
    request = fetch_request(topic, offset)
    request.isolation_level = READ_COMMITTED
    return connection.call(request, FetchResponse, 11).responses[0].partitions[0]


def batches(data: PartitionData) -> list[tuple[int, bool]]:
    """Return each batch's base offset, and whether the batch is a marker."""
    stored = bytes(data.records or b"")
    headers = [read_header(stored, position) for position, _, _ in iter_batches(stored)]
    return [(header.base_offset, header.is_control) for header in headers]


def end_offset(connection: TransactionClient, topic: str, isolation_level: int) -> int:
    request = ListOffsetsRequest(
        replica_id=-1,
        isolation_level=isolation_level,
        topics=[
            ListOffsetsTopic(
                name=topic, partitions=[ListOffsetsPartition(partition_index=0, timestamp=-1)]
            )
        ],
    )
    response = connection.call(request, ListOffsetsResponse, 5)
    return response.topics[0].partitions[0].offset


def group_offset(
    connection: TransactionClient, group: str, topic: str, require_stable: bool = False
) -> int | ErrorCode:
    """Return the committed offset, -1 if there is none, or the error."""
    request = OffsetFetchRequest(
        group_id=group,
        topics=[OffsetFetchRequestTopic(name=topic, partition_indexes=[0])],
        require_stable=require_stable,
    )
    only = connection.call(request, OffsetFetchResponse, 7).topics[0].partitions[0]
    return ErrorCode(only.error_code) if only.error_code else only.committed_offset
