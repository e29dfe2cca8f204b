"""A topic's validation rules for produced records, and a fast check of a batch against them.

This "fast path" accepts a valid batch that can be stored as it was sent. All others go to
:mod:`kavka.protocol.records.validate`, which also reports why a batch is rejected.
"""

from typing import TYPE_CHECKING, Final

from kavka.config.limits import DECOMPRESSED_BATCH_BYTES_MAX
from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import (
    CODEC_MASK,
    CRC_START,
    CREATE_TIME,
    HEADER_SIZE,
    LOG_APPEND_TIME,
    LOG_OVERHEAD,
    NO_TIMESTAMP,
    TRANSACTIONAL_MASK,
    HeaderFields,
    header_fields,
)
from kavka.protocol.records.budget import (
    LAST_BATCH_COST_MAX,
    SCANNED_BYTES_PER_COST,
    OverBudget,
    Slice,
)
from kavka.protocol.records.compression import ZSTD, codec_of_setting, decompress
from kavka.protocol.records.crc import crc32c
from kavka.protocol.records.record import INT64_MAX
from kavka.protocol.records.walk import Payload
from kavka.protocol.records.walker import walker

if TYPE_CHECKING:
    from kavka.config.topic import TopicConfig

UNBOUNDED: Final = INT64_MAX
FIRST_ZSTD_VERSION: Final = 7  # the first Produce version that allows zstd

_CHECKSUMMED: Final = slice(CRC_START, None)
_RECORDS: Final = slice(HEADER_SIZE, None)
# A larger batch gains nothing here, and would be decompressed again if it exceeded the budget.
_COMPRESSED_SIZE_MAX: Final = 64 * 1024
# Attribute values that the fast path accepts: any codec, with or without the transactional bit.
_FAST_PATH_ATTRIBUTES: Final = frozenset(
    codec | flag for codec in range(ZSTD + 1) for flag in (0, TRANSACTIONAL_MASK)
)


class AppendRules:
    """A topic's validation rules for produced records, built once per topic configuration.

    ``before_max_ms`` and ``after_max_ms`` limit how far a CreateTime timestamp may be in the past
    and the future (``UNBOUNDED`` for no limit). ``codec`` is the codec that ``compression.type``
    forces, or None to keep the producer's. ``decompressed_limit`` limits the decompressed size of a
    batch's records.
    """

    __slots__ = (
        "_fast_path_size_max",
        "_limits_age",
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
        self._limits_age = before_max_ms < UNBOUNDED
        stores_as_sent = codec is None and timestamp_type == CREATE_TIME
        self._fast_path_size_max = max_message_bytes if stores_as_sent else 0

    @property
    def stores_as_sent(self) -> bool:
        """Whether these rules leave a correct batch unchanged, so that the fast path applies."""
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
        )

    def try_fast_path(
        self, data: memoryview, now_ms: int, produce_version: int, budget: Slice
    ) -> HeaderFields | None:
        """Try to accept a produced batch as it is, after checking all its records.

        Return the header if the batch can be appended unchanged. Otherwise return None; the batch
        may still be valid, and the caller must pass it to ``validate``. The result is
        always None once ``budget`` is over.
        """
        size = len(data)
        if (
            size > self._fast_path_size_max
            or size < HEADER_SIZE
            or budget.left < LAST_BATCH_COST_MAX
        ):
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
            or count <= 0
            # Its flags and its compression are the usual ones.
            or (attributes and not _is_usual(attributes, size, produce_version))
            # An idempotent producer has sent a sequence.
            or (base_sequence < 0 and producer_id >= 0)
            # It has a max timestamp, unlike Sarama's before 1.45.1, or no timestamps at all.
            or (max_timestamp < 0 and not max_timestamp == first_timestamp == NO_TIMESTAMP)
            # That timestamp is not too far ahead.
            or (max_timestamp > now_ms and max_timestamp - now_ms > self.after_max_ms)
            # Its records are few enough for the event loop.
            or (cost := count * walker.form.record_cost + size // SCANNED_BYTES_PER_COST)
            > LAST_BATCH_COST_MAX
            or crc32c(data[_CHECKSUMMED]) != crc
        ):
            return None
        budget.left -= cost
        payload: Payload = data[_RECORDS]
        try:
            if codec := attributes & CODEC_MASK:
                payload = decompress(codec, payload, self.decompressed_limit, 2, budget)
            least, most, sequential, keyed, _ = walker.scan(payload, count, budget)
        except KafkaError, OverBudget:
            return None
        if (
            not sequential
            or (self.compacted and not keyed)
            or first_timestamp + most != max_timestamp
            # The earliest timestamp is not too old, and has not wrapped around.
            or (
                (self._limits_age or least < 0)
                and now_ms - first_timestamp - least > self.before_max_ms
            )
        ):
            return None
        return fields


def _is_usual(attributes: int, size: int, produce_version: int) -> bool:
    """Return whether the fast path accepts a batch's flags and compression."""
    codec = attributes & CODEC_MASK
    return (
        attributes in _FAST_PATH_ATTRIBUTES
        and (not codec or size <= _COMPRESSED_SIZE_MAX)
        and (codec != ZSTD or produce_version >= FIRST_ZSTD_VERSION)
    )
