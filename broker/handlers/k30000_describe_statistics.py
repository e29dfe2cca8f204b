"""DescribeStatistics (private API): this broker's metrics, one page of partitions at a time.

The message module documents the fields. Pages are small, so that reading the metrics of thousands
of partitions does not delay producers.
"""

from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from kavka.broker.requests.time_slicing import SlicedWork
from kavka.broker.security.authorization import Operation, require_cluster
from kavka.config.limits import STATISTICS_PARTITIONS_MAX
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30000_describe_statistics import (
    ApiStatistics,
    BrokerStatistics,
    Cursor,
    DescribeStatisticsRequest,
    DescribeStatisticsResponse,
    ListenerStatistics,
    PartitionStatistics,
    TopicStatistics,
)
from kavka.protocol.records.walker import walker

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.broker.statistics.counters import ApiCounter
    from kavka.replication.partitions.partition import Partition

_MICROSECONDS: Final = 1_000_000


def handle(
    broker: "Broker", request: "Request", body: DescribeStatisticsRequest
) -> SlicedWork[DescribeStatisticsResponse]:
    require_cluster(broker, request, Operation.CLUSTER_ACTION)
    cursor = body.cursor or Cursor()
    page = broker.replicas.slice(
        cursor.topic, cursor.partition_index, STATISTICS_PARTITIONS_MAX + 1
    )
    response = DescribeStatisticsResponse(
        broker_id=broker.node_id, clock_us=int(broker.clock.monotonic() * _MICROSECONDS)
    )
    if len(page) > STATISTICS_PARTITIONS_MAX:
        following = page.pop()
        response.next_cursor = Cursor(topic=following.topic, partition_index=following.index)
    if body.cursor is None:
        response.broker = _describe_broker(broker)
    for (name, topic_id), partitions in groupby(page, key=attrgetter("topic", "topic_id")):
        topic = TopicStatistics(name=name, topic_id=topic_id)
        response.topics.append(topic)
        for partition in partitions:
            topic.partitions.append(_describe_partition(broker, partition))
            yield
    return response


def error_response(code: ErrorCode, body: DescribeStatisticsRequest) -> DescribeStatisticsResponse:
    return DescribeStatisticsResponse(error_code=code)


def _describe_broker(broker: "Broker") -> BrokerStatistics:
    admission = broker.network.admission
    return BrokerStatistics(
        started_ms=broker.started_ms,
        connections=admission.total,
        listeners=_describe_listeners(broker),
        apis=[_describe_api(key, counter) for key, counter in broker.apis.items() if counter.count],
        unclean_elections=broker.controller.unclean_elections,
        denials=0 if broker.authorizer is None else broker.authorizer.denials,
        walk_state=walker.state,
    )


def _describe_listeners(broker: "Broker") -> list[ListenerStatistics]:
    network = broker.network
    admission = network.admission
    described = []
    for endpoint in network.bound():
        name = endpoint.name
        traffic = network.manager.traffic[name]
        described.append(
            ListenerStatistics(
                name=name,
                protocol=endpoint.protocol,
                port=endpoint.port,
                connections=admission.by_listener[name],
                accepted=traffic.accepted,
                refused=admission.rejected[name],
                failed_logins=traffic.failed_logins,
                throttled=traffic.throttled,
                bytes_in=traffic.bytes_in,
                bytes_out=traffic.bytes_out,
                misdirected=traffic.misdirected,
            )
        )
    return described


def _describe_api(key: int, counter: "ApiCounter") -> ApiStatistics:
    counter.settle()
    return ApiStatistics(
        key=key,
        count=counter.count,
        errors=counter.errors,
        time_us=int(counter.seconds * _MICROSECONDS),
        histogram=counter.histogram,
    )


def _describe_partition(broker: "Broker", partition: "Partition") -> PartitionStatistics:
    log, traffic = partition.log, partition.traffic
    return PartitionStatistics(
        partition_index=partition.index,
        leader_id=partition.leader_id,
        log_start_offset=log.log_start_offset,
        high_watermark=log.high_watermark,
        log_end_offset=log.log_end_offset,
        size=log.size,
        bytes_in=traffic.bytes_in,
        messages_in=traffic.messages_in,
        bytes_out=traffic.bytes_out,
        replicated_in=traffic.replicated_in,
        replicated_out=traffic.replicated_out,
        produces=traffic.produces,
        failed_produces=traffic.failed_produces,
        fetches=traffic.fetches,
        failed_fetches=traffic.failed_fetches,
        min_isr=partition.min_isr,
        missed_offset=broker.missed_offsets.get(partition.topic_partition, -1),
    )
