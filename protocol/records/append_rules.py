"""A topic's validation rules for produced records, and a fast check of a batch against them.

This "fast path" looks only at the batch's header and checksum. Batches that it cannot accept go to
:mod:`kavka.protocol.records.validate`, which also reports why a batch is rejected.
"""

from typing import TYPE_CHECKING, Final

from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.records.batch import (
    CODEC_MASK,
    CRC_START,
    CREATE_TIME,
    DELETE_HORIZON_MASK,
    HEADER_SIZE,
    LOG_APPEND_TIME,
    LOG_OVERHEAD,
    NO_TIMESTAMP,
    TIMESTAMP_TYPE_MASK,
    TRANSACTIONAL_MASK,
    BatchHeader,
    HeaderFields,
    header_fields,
)
from kavka.protocol.records.compression import ZSTD, codec_of_setting, has_usual_header
from kavka.protocol.records.crc import crc32c
from kavka.protocol.records.record import INT64_MAX, MIN_RECORD_SIZE

if TYPE_CHECKING:
    from kavka.config.topic import TopicConfig

UNBOUNDED: Final = INT64_MAX
FIRST_ZSTD_VERSION: Final = 7  # the first Produce version that allows zstd
ANY_COUNT: Final = 2**31 - 1
"""The value of ``trusted_records`` that means "no limit".

A batch with at most ``trusted_records`` records may be accepted without parsing them.
"""
DISTRUSTED: Final = -1
"""The value of ``trusted_records`` with which no batch is ever accepted without parsing it."""

_CHECKSUMMED: Final = slice(CRC_START, None)
_NOT_FROM_PRODUCERS: Final = DELETE_HORIZON_MASK | TIMESTAMP_TYPE_MASK
# Attribute values that the fast path accepts: any codec, with or without the transactional bit.
_FAST_PATH_ATTRIBUTES: Final = frozenset(
    codec | flag for codec in range(ZSTD + 1) for flag in (0, TRANSACTIONAL_MASK)
)


def is_plausible(header: BatchHeader) -> bool:
    """Return whether a correct producer could have written the header's timestamps.

    Sarama before 1.45.1, for example, sends a max timestamp of -1.
    """
    if header.attributes & _NOT_FROM_PRODUCERS or header.max_timestamp < NO_TIMESTAMP:
        return False
    if header.records_count == 1:
        return header.max_timestamp == header.first_timestamp
    return header.max_timestamp >= header.first_timestamp


def has_unusual_compression(attributes: int, batch: memoryview) -> bool:
    """Return whether the codec's frame header casts doubt on a batch, as linked LZ4 blocks do.

    A library can choose other frame options for a large batch than for the small ones with which
    its connection has earned trust.
    """
    codec = attributes & CODEC_MASK
    return codec != 0 and not has_usual_header(codec, batch, HEADER_SIZE)


class AppendRules:
    """A topic's validation rules for produced records, built once per topic configuration.

    ``before_max_ms`` and ``after_max_ms`` limit how far a CreateTime timestamp may be in the past
    and the future (``UNBOUNDED`` for no limit). ``codec`` is the codec that ``compression.type``
    forces, or None to keep the producer's. ``decompressed_limit`` limits the decompressed size of a
    batch's records. With ``validate_all``, the records of every batch are parsed.
    """

    __slots__ = (
        "_always_parses_records",
        "_fast_path_size_max",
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
        validate_all: bool = False,
    ) -> None:
        self.max_message_bytes = max_message_bytes
        self.decompressed_limit = decompressed_limit
        self.compacted = compacted
        self.timestamp_type = timestamp_type
        self.before_max_ms = before_max_ms
        self.after_max_ms = after_max_ms
        self.codec = codec
        self.level = level
        self._always_parses_records = (
            validate_all
            or compacted
            or (timestamp_type == CREATE_TIME and before_max_ms < UNBOUNDED)
        )
        accepts_by_header = (
            not self._always_parses_records and codec is None and timestamp_type == CREATE_TIME
        )
        self._fast_path_size_max = max_message_bytes if accepts_by_header else 0

    @property
    def accepts_by_header(self) -> bool:
        """Whether these rules allow a batch to be validated by its header and checksum alone."""
        return self._fast_path_size_max > 0

    @classmethod
    def of(cls, config: "TopicConfig") -> "AppendRules":
        """Build the rules from a topic's config."""
        return cls(
            max_message_bytes=config.max_message_bytes,
            compacted=config.compact,
            timestamp_type=(
                LOG_APPEND_TIME if config.message_timestamp_type == "LogAppendTime" else CREATE_TIME
            ),
            before_max_ms=config.message_timestamp_before_max_ms,
            after_max_ms=config.message_timestamp_after_max_ms,
            codec=codec_of_setting(config.compression_type),
            level=config.compression_level,
            validate_all=config.validate_all_batches,
        )

    def try_fast_path(
        self, data: memoryview, now_ms: int, produce_version: int, trusted_records: int = ANY_COUNT
    ) -> HeaderFields | None:
        """Try to accept a produced batch by checking only its header and checksum.

        Return the header if the batch can be appended unchanged. Otherwise return None; the batch
        may still be valid, and the caller must pass it to ``validate``. The result is
        always None if the batch has more than ``trusted_records`` records.
        """
        size = len(data)
        if size > self._fast_path_size_max or size < HEADER_SIZE:
            return None
        fields = header_fields(data)
        # fmt: off
        (base_offset, length, _, magic, crc, attributes, last_offset_delta, first_timestamp,
         max_timestamp, producer_id, _, base_sequence, count) = fields
        # fmt: on
        # One condition, because this runs for every batch, and names for its parts would cost time.
        if (
            # The data is exactly one batch of the current format.
            magic != 2
            or length != size - LOG_OVERHEAD
            # Its offsets start at 0, and have no gaps.
            or base_offset
            or count != last_offset_delta + 1
            # The connection is trusted with so many records.
            or not 0 < count <= trusted_records
            # Its flags and its compression are the usual ones.
            or (attributes and not self._accepts(attributes, data, count, produce_version))
            # Uncompressed records fit into its size.
            or (count * MIN_RECORD_SIZE + HEADER_SIZE > size and not attributes & CODEC_MASK)
            # An idempotent producer has sent a sequence.
            or (base_sequence < 0 and producer_id >= 0)
            # Its timestamps pass is_plausible(), and are not too far ahead.
            or max_timestamp < NO_TIMESTAMP
            or (max_timestamp != first_timestamp and (max_timestamp < first_timestamp or count < 2))
            or (max_timestamp > now_ms and max_timestamp - now_ms > self.after_max_ms)
            or crc32c(data[_CHECKSUMMED]) != crc
        ):
            return None
        return fields

    def _accepts(self, attributes: int, data: memoryview, count: int, produce_version: int) -> bool:
        """Return whether the fast path accepts a batch's flags and compression."""
        codec = attributes & CODEC_MASK
        return attributes in _FAST_PATH_ATTRIBUTES and (
            not codec
            or (
                (codec != ZSTD or produce_version >= FIRST_ZSTD_VERSION)
                and count * MIN_RECORD_SIZE <= self.decompressed_limit
                and has_usual_header(codec, data, HEADER_SIZE)
            )
        )

    def must_parse_records(self, header: BatchHeader, now_ms: int) -> bool:
        """Return whether validating a batch requires parsing its records, not only its header."""
        return (
            self._always_parses_records
            or not is_plausible(header)
            or (self.codec is not None and self.codec != header.attributes & CODEC_MASK)
            or (
                header.max_timestamp - now_ms > self.after_max_ms
                and self.timestamp_type == CREATE_TIME
            )
        )
