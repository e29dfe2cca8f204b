"""DescribeProducers (61): describe the active producers of partitions (KIP-664). v0 only.

A partition that is listed several times is described only once, which bounds the response size.
"""

from typing import TYPE_CHECKING

from kavka.broker.requests.time_slicing import SlicedWork, lazy_array
from kavka.broker.security.authorization import Operation, Resource, denied_among
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k61_describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    PartitionResponse,
    ProducerState,
    TopicResponse,
)
from kavka.protocol.topics import require_topic_name
from kavka.storage.producers.entry import ProducerRow, read_rows

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.storage.log.log import Log


async def handle(
    broker: "Broker", request: "Request", body: DescribeProducersRequest
) -> DescribeProducersResponse:
    # A coroutine's response is encoded in time slices, however quickly it was built.
    return await broker.scheduler.complete(_describe(broker, request, body))


def _describe(
    broker: "Broker", request: "Request", body: DescribeProducersRequest
) -> SlicedWork[DescribeProducersResponse]:
    denied = denied_among(
        broker, request, Operation.READ, Resource.TOPIC, (topic.name for topic in body.topics)
    )
    response = DescribeProducersResponse()
    for topic in {topic.name: topic for topic in body.topics}.values():
        result = TopicResponse(name=topic.name)
        for index in dict.fromkeys(topic.partition_indexes):
            partition_result = PartitionResponse(partition_index=index)
            try:
                if topic.name in denied:
                    raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
                require_topic_name(topic.name)
                partition = broker.replicas.partition(topic.name, index)
                partition_result.active_producers = _producers_of(partition.log)
            except KafkaError as error:
                partition_result.error_code = error.code
                partition_result.error_message = error.message
            result.partitions.append(partition_result)
            yield
        response.topics.append(result)
    return response


def _producers_of(log: "Log") -> list[ProducerState]:
    rows = log.producers.rows()
    return lazy_array(len(log.producers), lambda: map(_producer, read_rows(rows)))


def _producer(row: ProducerRow) -> ProducerState:
    return ProducerState(
        producer_id=row.producer_id,
        producer_epoch=row.epoch,
        last_sequence=row.last_sequence,
        last_timestamp=row.last_timestamp,
        coordinator_epoch=row.coordinator_epoch,
        current_txn_start_offset=row.txn_first_offset,
    )
