"""The encoder for Produce responses without errors.

The generated codec needs a message object for each partition. This encoder packs each partition's
result in one call instead. A property test checks it against the codec for every version.
"""

from collections.abc import Sequence
from itertools import islice
from struct import Struct
from typing import Final

from kavka.broker.produce.write import Write
from kavka.protocol.messages.k00_produce import TopicProduceData
from kavka.protocol.primitives import uvarint

_FIRST_WITH_LOG_START: Final = 5
_FIRST_WITH_RECORD_ERRORS: Final = 8
_FIRST_FLEXIBLE: Final = 9
_FIRST_WITH_TOPIC_IDS: Final = 13

_int16: Final = Struct(">h").pack
_int32: Final = Struct(">i").pack
# The index, error code 0, base offset, log append time and log start offset of one partition.
_pack_result: Final = Struct(">i2xqqq").pack
# The fields after the result: no record errors, a null error message and, in flexible versions, no
# tagged fields.
_NO_ERRORS_V8: Final = _int32(0) + _int16(-1)
_NO_ERRORS_FLEXIBLE: Final = b"\1\0\0"
_NOT_THROTTLED: Final = _int32(0)


def encode_success(
    version: int, topics: Sequence[TopicProduceData], writes: Sequence[Write]
) -> bytes | None:
    """Encode the body of a Produce response in which every write succeeded.

    Returns None if a write was not appended, or if ``version`` is below 5. ``writes`` has one entry
    for each partition of ``topics``.
    """
    if version < _FIRST_WITH_LOG_START:
        return None
    flexible = version >= _FIRST_FLEXIBLE
    if flexible:
        no_errors, no_tags = _NO_ERRORS_FLEXIBLE, b"\0"
    else:
        no_errors, no_tags = _NO_ERRORS_V8 if version == _FIRST_WITH_RECORD_ERRORS else b"", b""
    parts = [uvarint(len(topics) + 1) if flexible else _int32(len(topics))]
    remaining = iter(writes)
    for topic in topics:
        count = len(topic.partition_data)
        if version >= _FIRST_WITH_TOPIC_IDS:
            parts += topic.topic_id, uvarint(count + 1)
        elif flexible:
            name = topic.name.encode()
            parts += uvarint(len(name) + 1), name, uvarint(count + 1)
        else:
            name = topic.name.encode()
            parts += _int16(len(name)), name, _int32(count)
        for write in islice(remaining, count):
            info = write.info
            if info is None or write.error is not None:
                return None
            base_offset, _, append_time, log_start_offset, _, _ = info
            parts.append(_pack_result(write.index, base_offset, append_time, log_start_offset))
            parts.append(no_errors)
        parts.append(no_tags)
    parts += _NOT_THROTTLED, no_tags
    return b"".join(parts)
