"""AppendCopy (private API): append copied batches at their own offsets, for ``kavka copy``."""

from typing import Final

from kavka.protocol.schema import (
    Buffer,
    Message,
    boolean,
    int16,
    int32,
    int64,
    record_data,
    string,
    uuid,
)

OFFSETS_MAX: Final = 2**31 - 1
"""The most offsets that the batches of one request may cover, so that they fit into a segment."""


class AppendCopyRequest(Message, key=30_014, versions=(0, 0), flexible=0):
    topic: str = string()  # empty to test only for the API and the cluster permission
    topic_id: bytes = uuid()  # zero if the cluster does not show topic ids
    partition: int = int32()
    expected_offset: int = int64()  # act only if this is still the log end offset
    log_start_offset: int = int64()  # the log start offset is raised to this before the append
    timeout_ms: int = int32()  # how long to wait for replication
    records: Buffer | None = record_data(nullable=True)


class AppendCopyResponse(Message, key=30_014, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()  # INVALID_UPDATE_VERSION if the topic id or the offset differs
    error_message: str | None = string(nullable=True, default=None)
    accepts_markers: bool = boolean(tag=0)  # if the request has no topic; 1.0.0 reads it
