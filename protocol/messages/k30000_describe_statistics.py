"""DescribeStatistics (private API): a broker's metrics, in pages.

Send the first request without a cursor, then pass each response's ``next_cursor`` until it is null.
The first response includes the broker-level metrics. Partitions that were deleted or reassigned
elsewhere are omitted, not reported as zero.

Fields marked "gauge" hold current values. The other metrics are ``int64`` counters that start at 0
when the broker starts or the partition is assigned to it. To compute a rate, divide the difference
between two responses by the difference in ``clock_us``. A counter decreases only when it is reset,
which also shows as a new ``started_ms`` or topic id.
"""

from kavka.protocol.schema import (
    Message,
    Struct,
    array,
    int8,
    int16,
    int32,
    int64,
    nested,
    string,
    uuid,
)


class Cursor(Struct):
    topic: str = string()
    partition_index: int = int32()


class DescribeStatisticsRequest(Message, key=30_000, versions=(0, 0), flexible=0):
    cursor: Cursor | None = nested(Cursor, nullable=True)  # null for the first page


class ListenerStatistics(Struct):
    name: str = string()
    protocol: str = string()  # PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL
    port: int = int32()  # the port that is actually bound
    connections: int = int32()  # gauge: open connections
    accepted: int = int64()  # connections accepted
    refused: int = int64()  # connections rejected by a connection limit or an address rule
    failed_logins: int = int64()  # failed SASL authentications and TLS handshakes
    throttled: int = int64()  # requests throttled by a quota
    bytes_in: int = int64()  # bytes received, including replication, excluding TLS overhead
    bytes_out: int = int64()  # bytes sent, counted the same way
    misdirected: int = int64()  # connections that sent TLS or HTTP to a non-TLS listener


class ApiStatistics(Struct):
    key: int = int16()
    count: int = int64()  # requests
    errors: int = int64()  # requests whose response had an error
    time_us: int = int64()  # total time of all requests, including time spent waiting
    histogram: list[int] = array(int64)  # bucket n counts requests that took less than 2ⁿ µs


class BrokerStatistics(Struct):
    started_ms: int = int64()  # when the counters started, in epoch ms
    connections: int = int32()  # gauge: open connections on all listeners
    listeners: list[ListenerStatistics] = array(ListenerStatistics)
    apis: list[ApiStatistics] = array(ApiStatistics)  # only APIs that received requests
    unclean_elections: int = int64()  # unclean leader elections performed by this broker
    denials: int = int64(tag=0, default=-1)  # operations that the authorizer denied
    walk_state: int = int8(tag=1, default=-1)  # gauge: a WalkState of records/walker.py


class PartitionStatistics(Struct):
    partition_index: int = int32()
    leader_id: int = int32()  # gauge: -1 if there is no leader
    log_start_offset: int = int64()  # gauge
    high_watermark: int = int64()  # gauge
    log_end_offset: int = int64()  # gauge
    size: int = int64()  # gauge: size of the local log in bytes
    bytes_in: int = int64()  # bytes of record batches appended by producers
    messages_in: int = int64()  # records appended by producers
    bytes_out: int = int64()  # bytes of record batches sent to consumers
    replicated_in: int = int64()  # bytes replicated from the leader
    replicated_out: int = int64()  # bytes sent to followers
    produces: int = int64()  # successful Produce requests
    failed_produces: int = int64()  # failed Produce requests
    fetches: int = int64()  # consumer Fetch requests that returned records
    failed_fetches: int = int64()  # consumer Fetch requests that returned an error
    min_isr: int = int32()  # gauge: min.insync.replicas, capped at the replication factor
    missed_offset: int = int64(tag=0, default=-1)  # the last deleted offset that a consumer needed


class TopicStatistics(Struct):
    name: str = string()
    topic_id: bytes = uuid()
    partitions: list[PartitionStatistics] = array(PartitionStatistics)


class DescribeStatisticsResponse(Message, key=30_000, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    broker_id: int = int32(default=-1)
    clock_us: int = int64()  # monotonic time at which the metrics were read
    broker: BrokerStatistics | None = nested(BrokerStatistics, nullable=True)
    topics: list[TopicStatistics] = array(TopicStatistics)
    next_cursor: Cursor | None = nested(Cursor, nullable=True)  # null on the last page
