"""What a topic asks of appended records, and the short way to see that a batch keeps it all.

The long way, with the reasons, is :mod:`kavka.protocol.records.validate`.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.records.batch import (
    CODEC_MASK,
    CONTROL_MASK,
    CRC_START,
    CREATE_TIME,
    HEADER_SIZE,
    LOG_APPEND_TIME,
    LOG_OVERHEAD,
    TIMESTAMP_TYPE_MASK,
    TRANSACTIONAL_MASK,
    BatchHeader,
    header_fields,
)
from kavka.protocol.records.compression import ZSTD, codec_of_setting
from kavka.protocol.records.crc import crc32c
from kavka.protocol.records.record import INT64_MAX, MIN_RECORD_SIZE

if TYPE_CHECKING:
    from kavka.config.topic import TopicConfig

UNBOUNDED: Final = INT64_MAX
FIRST_ZSTD_VERSION: Final = 7  # of Produce

_new_header: Final = partial(tuple.__new__, BatchHeader)
_NOT_FOR_CLIENTS: Final = CONTROL_MASK | TIMESTAMP_TYPE_MASK
# Attributes that need no closer look: a codec, perhaps in a transaction.
_ORDINARY_BEFORE_ZSTD: Final = frozenset((*range(ZSTD), *range(TRANSACTIONAL_MASK, 0x14)))
_ORDINARY: Final = _ORDINARY_BEFORE_ZSTD | {ZSTD, TRANSACTIONAL_MASK | ZSTD}


class AppendRules:
    """What a topic asks of appended records; built once per topic configuration.

    ``before_max_ms`` and ``after_max_ms`` bound how far a CreateTime timestamp may lie in the
    past and future (``UNBOUNDED`` for no bound); ``codec`` is the one ``compression.type`` forces,
    None to keep the producer's; ``decompressed_limit`` bounds the bytes of a batch's records.
    """

    __slots__ = (
        "_looks_at_records",
        "_ordinary_size_max",
        "after_max_ms",
        "before_max_ms",
        "codec",
        "compacted",
        "decompressed_limit",
        "level",
        "max_message_bytes",
        "timestamp_type",
    )

    def __init__(
        self,
        *,
        max_message_bytes: int,
        decompressed_limit: int = DECOMPRESSED_BATCH_BYTES_MAX,
        compacted: bool = False,
        timestamp_type: int = CREATE_TIME,
        before_max_ms: int = UNBOUNDED,
        after_max_ms: int = UNBOUNDED,
        codec: int | None = None,
        level: int | None = None,
    ) -> None:
        self.max_message_bytes = max_message_bytes
        self.decompressed_limit = decompressed_limit
        self.compacted = compacted
        self.timestamp_type = timestamp_type
        self.before_max_ms = before_max_ms
        self.after_max_ms = after_max_ms
        self.codec = codec
        self.level = level
        self._looks_at_records = compacted or (
            timestamp_type == CREATE_TIME and before_max_ms < UNBOUNDED
        )
        settled_by_header = (
            not self._looks_at_records and codec is None and timestamp_type == CREATE_TIME
        )
        self._ordinary_size_max = max_message_bytes if settled_by_header else 0

    @property
    def settled_by_header(self) -> bool:
        """Whether the header of a batch can be all that has to be looked at."""
        return self._ordinary_size_max > 0

    @classmethod
    def of(cls, config: "TopicConfig") -> "AppendRules":
        """The rules that a topic's settings make."""
        return cls(
            max_message_bytes=config.max_message_bytes,
            compacted=config.compact,
            timestamp_type=(
                LOG_APPEND_TIME if config.message_timestamp_type == "LogAppendTime" else CREATE_TIME
            ),
            before_max_ms=config.message_timestamp_before_max_ms,
            after_max_ms=config.message_timestamp_after_max_ms,
            codec=codec_of_setting(config.compression_type),
        )

    def ordinary(self, data: memoryview, now_ms: int, produce_version: int) -> BatchHeader | None:
        """The header of a record batch that keeps all rules as it is, which most do.

        None means only that ``validate`` has to look more closely.
        """
        if len(data) < HEADER_SIZE:
            return None
        return self.ordinary_with(header_fields(data), data, now_ms, produce_version)

    def ordinary_with(
        self, fields: tuple[int, ...], data: memoryview, now_ms: int, produce_version: int
    ) -> BatchHeader | None:
        """:meth:`ordinary` for who has read the ``fields`` of the header already."""
        size = len(data)
        # fmt: off
        (base_offset, length, _, magic, crc, attributes, last_offset_delta, _, max_timestamp,
         producer_id, _, base_sequence, count) = fields
        # fmt: on
        if (
            magic != 2
            or length != size - LOG_OVERHEAD
            or base_offset
            or size > self._ordinary_size_max
            or count != last_offset_delta + 1
            or count <= 0
            or attributes
            not in (_ORDINARY if produce_version >= FIRST_ZSTD_VERSION else _ORDINARY_BEFORE_ZSTD)
            or (producer_id >= 0 and base_sequence < 0)
            or count * MIN_RECORD_SIZE
            > (self.decompressed_limit if attributes & CODEC_MASK else size - HEADER_SIZE)
            or max_timestamp - now_ms > self.after_max_ms
            or crc32c(data[CRC_START:]) != crc
        ):
            return None
        return _new_header(fields)

    def must_look_at_records(self, header: BatchHeader, now_ms: int) -> bool:
        """Whether the header alone cannot settle that the batch keeps the rules."""
        return (
            self._looks_at_records
            or (self.codec is not None and self.codec != header.attributes & CODEC_MASK)
            or (
                header.max_timestamp - now_ms > self.after_max_ms
                and self.timestamp_type == CREATE_TIME
            )
        )
