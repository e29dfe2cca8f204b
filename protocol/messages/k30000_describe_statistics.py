"""DescribeStatistics, a private request: what a broker has counted, in slices.

Ask without a cursor first, then with the ``next_cursor`` of each answer until there is none. The
first answer has the figures of the broker as a whole. A partition that was deleted or has moved
away is left out; it is not answered with zeros.

Counters (``int64``) begin at 0 when the broker starts, those of a partition when it comes to the
broker, and only grow: a rate is the difference of two answers over that of their ``clock_us``. One
that has become smaller began anew, as ``started_ms`` or the topic's id tell, too. The others are
marked as *now*: how it stands at this moment.
"""

from kavka.protocol.schema import (
    Message,
    Struct,
    array,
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
    cursor: Cursor | None = nested(Cursor, nullable=True)  # null: from the beginning


class ListenerStatistics(Struct):
    name: str = string()
    protocol: str = string()  # now: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL
    port: int = int32()  # now: where it really listens
    connections: int = int32()  # now: open ones
    accepted: int = int64()  # connections let in
    refused: int = int64()  # connections closed at once, for a limit or their address
    failed_logins: int = int64()  # by SASL, and TLS handshakes that came to nothing
    throttled: int = int64()  # requests whose client had to wait for a quota
    bytes_in: int = int64()  # all that was received, replication too, without what TLS adds
    bytes_out: int = int64()  # the same, sent
    misdirected: int = int64()  # connections that spoke TLS or HTTP to a listener without


class ApiStatistics(Struct):
    key: int = int16()
    count: int = int64()  # requests
    errors: int = int64()  # requests whose answer tells of an error
    time_us: int = int64()  # all of them together, with waiting: over `count` it is their mean
    histogram: list[int] = array(int64)  # requests by time: the nth, from 0, took less than 2ⁿ µs


class BrokerStatistics(Struct):
    started_ms: int = int64()  # now: when counting began, ms since 1970
    connections: int = int32()  # now: open ones, of all listeners
    listeners: list[ListenerStatistics] = array(ListenerStatistics)
    apis: list[ApiStatistics] = array(ApiStatistics)  # those that were asked for
    unclean_elections: int = int64()  # by this broker: their leaders may lack records


class PartitionStatistics(Struct):
    partition_index: int = int32()
    leader_id: int = int32()  # now: -1 for none
    log_start_offset: int = int64()  # now
    high_watermark: int = int64()  # now
    log_end_offset: int = int64()  # now
    size: int = int64()  # now: bytes of the log here
    bytes_in: int = int64()  # record batches appended for clients
    messages_in: int = int64()  # the records in them
    bytes_out: int = int64()  # record batches sent to consumers
    replicated_in: int = int64()  # bytes taken over from the leader
    replicated_out: int = int64()  # bytes sent to followers
    produces: int = int64()  # Produce requests that wrote to it
    failed_produces: int = int64()  # those that were refused to
    fetches: int = int64()  # Fetch requests of consumers that got something of it
    failed_fetches: int = int64()  # those that were told of an error
    min_isr: int = int32()  # now: how many replicas acks=all needs, as far as there are so many


class TopicStatistics(Struct):
    name: str = string()
    topic_id: bytes = uuid()
    partitions: list[PartitionStatistics] = array(PartitionStatistics)


class DescribeStatisticsResponse(Message, key=30_000, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    broker_id: int = int32(default=-1)
    clock_us: int = int64()  # when this was read, on a clock that never jumps
    broker: BrokerStatistics | None = nested(BrokerStatistics, nullable=True)
    topics: list[TopicStatistics] = array(TopicStatistics)
    next_cursor: Cursor | None = nested(Cursor, nullable=True)  # null: this was the last slice
