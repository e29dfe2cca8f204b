"""The result of an append, and validation of the batches that a follower fetched."""

from typing import Final, NamedTuple

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import (
    CRC_START,
    HeaderFields,
    header_fields,
    iter_batches,
    named_header,
)
from kavka.protocol.records.crc import crc32c
from kavka.protocol.topics import TopicPartition
from kavka.storage.producers.entry import AppendOrigin, Duplicate

__all__ = ["NO_TIMESTAMP", "AppendInfo", "AppendOrigin"]

NO_TIMESTAMP: Final = -1
ANY_EPOCH: Final = 2**31 - 1


class AppendInfo(NamedTuple):
    """Result of an append, for the Produce response. Kafka's ``LogAppendInfo``."""

    first_offset: int
    last_offset: int
    log_append_time: int  # ms since the epoch; -1 with CreateTime
    log_start_offset: int
    size: int  # bytes written, 0 for a duplicate
    duplicate: bool = False  # the batch was already in the log, so nothing was written

    @classmethod
    def of_duplicate(cls, duplicate: Duplicate, log_start_offset: int) -> "AppendInfo":
        """Return the result for a retried batch, with the offsets of the original append."""
        return cls(
            duplicate.first_offset,
            duplicate.last_offset,
            duplicate.timestamp,
            log_start_offset,
            0,
            True,
        )


type AppendFields = tuple[int, int, int, int, int, bool]
"""The fields of an :class:`AppendInfo` as a plain tuple, which is much faster to build and read."""


def has_old_format(headers: list[HeaderFields]) -> bool:
    """Return whether any of the headers belongs to a message in format 0 or 1."""
    return any(named_header(each).magic < 2 for each in headers)


def read_leader_batches(
    data: memoryview, next_offset: int, topic_partition: TopicPartition, max_epoch: int
) -> tuple[list[HeaderFields], int, int, int, int]:
    """Validate the complete batches in ``data`` that a follower has fetched.

    Returns their headers, their total size, the offset that follows them, their largest timestamp,
    and the last offset of the batch with that timestamp.

    Stops before the first batch whose leader epoch is above ``max_epoch``. Raises KafkaError:
    CORRUPT_MESSAGE for a corrupt batch, OFFSET_OUT_OF_RANGE if offsets go backwards.
    """
    headers: list[HeaderFields] = []
    end = 0
    timestamp, timestamp_offset = NO_TIMESTAMP, next_offset
    for position, size, magic in iter_batches(data):
        if magic == 2:
            header = header_fields(data, position)
        else:
            from kavka.protocol.records.replicated import legacy_header  # only Kafka's logs need it

            header = legacy_header(data, position, size, next_offset)
        base_offset, _, epoch, _, crc, _, delta, _, max_timestamp, _, _, _, _ = header
        if magic == 2 and crc32c(data[position + CRC_START : position + size]) != crc:
            raise KafkaError(
                ErrorCode.CORRUPT_MESSAGE,
                f"corrupt batch for {topic_partition} at byte {position} of a Fetch response",
            )
        if epoch > max_epoch:
            break
        if base_offset < next_offset or delta < 0:
            raise KafkaError(
                ErrorCode.OFFSET_OUT_OF_RANGE,
                f"{topic_partition} received offset {base_offset} from its leader, but "
                f"expected {next_offset} or later",
            )
        next_offset = base_offset + delta + 1
        if max_timestamp > timestamp:
            timestamp, timestamp_offset = max_timestamp, next_offset - 1
        headers.append(header)
        end = position + size
    return headers, end, next_offset, timestamp, timestamp_offset
