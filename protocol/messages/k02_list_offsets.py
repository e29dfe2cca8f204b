"""ListOffsets: look up the earliest offset, the latest offset or an offset by timestamp.

Versions:

* v0: Returns the base offsets of segments.
* v1: Returns a single offset with its timestamp.
* v2: Adds the isolation level.
* v4: Adds leader epochs (KIP-320).
* v6: Uses the flexible encoding, with compact lengths and tagged fields.
* v7: Can look up the record with the largest timestamp (KIP-734).
* v8: Can look up the earliest offset in local storage (KIP-405).
* v9: Can look up the latest offset in tiered storage (KIP-1005).
* v10: Adds a timeout (KIP-1075).
* v11: Can look up the earliest offset not yet uploaded to tiered storage (KIP-1023).
"""

from typing import Final

from kavka.protocol.schema import Message, Struct, array, int8, int16, int32, int64, string

# The special values of a request's timestamp.
LATEST: Final = -1  # the end offset; for a client, the high watermark or the last stable offset
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3  # the record with the largest timestamp
EARLIEST_LOCAL: Final = -4
LATEST_TIERED: Final = -5
EARLIEST_PENDING_UPLOAD: Final = -6


class ListOffsetsPartition(Struct):
    partition_index: int = int32()
    current_leader_epoch: int = int32(since=4, default=-1)
    timestamp: int = int64()
    max_num_offsets: int = int32(until=0, default=1)


class ListOffsetsTopic(Struct):
    name: str = string()
    partitions: list[ListOffsetsPartition] = array(ListOffsetsPartition)


class ListOffsetsRequest(Message, key=2, versions=(0, 11), flexible=6):
    replica_id: int = int32()
    isolation_level: int = int8(since=2)
    topics: list[ListOffsetsTopic] = array(ListOffsetsTopic)
    timeout_ms: int = int32(since=10)


class ListOffsetsPartitionResponse(Struct):
    partition_index: int = int32()
    error_code: int = int16()
    old_style_offsets: list[int] = array(int64, until=0)
    timestamp: int = int64(since=1, default=-1)
    offset: int = int64(since=1, default=-1)
    leader_epoch: int = int32(since=4, default=-1)


class ListOffsetsTopicResponse(Struct):
    name: str = string()
    partitions: list[ListOffsetsPartitionResponse] = array(ListOffsetsPartitionResponse)


class ListOffsetsResponse(Message, key=2, versions=(0, 11), flexible=6):
    throttle_time_ms: int = int32(since=2)
    topics: list[ListOffsetsTopicResponse] = array(ListOffsetsTopicResponse)
