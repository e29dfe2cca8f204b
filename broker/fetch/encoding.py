"""The zero-copy encoder for Fetch responses.

The generated codec would copy all records into the response. This encoder returns a sequence of
buffers and log slices instead. The buffers hold the response's fields, and any records that are
small and already in memory. The log slices refer to the remaining records, which are sent with
``sendfile``. A property test checks the encoder against the codec for every version.
"""

from collections.abc import Sequence
from struct import Struct
from typing import TYPE_CHECKING, Final

from kavka.broker.fetch.model import PartitionRead
from kavka.protocol.primitives import uvarint
from kavka.storage.log.segment import RECENT_READ_BYTES_MAX

if TYPE_CHECKING:
    from kavka.broker.requests.request import Part
    from kavka.protocol.messages.k01_fetch import NodeEndpoint

_INT16: Final = Struct(">h")
_INT32: Final = Struct(">i")
_TOP_V1: Final = Struct(">i")  # throttle time
_TOP_V7: Final = Struct(">ihi")  # throttle time, error, session id
_PARTITION_V0: Final = Struct(">ihq")  # index, error, high watermark
_PARTITION_V4: Final = Struct(">ihqq")  # + last stable offset
_PARTITION_V5: Final = Struct(">ihqqq")  # + log start offset
# + the count of aborted transactions, which must be null or 0, and the preferred read replica
_PARTITION_V11: Final = Struct(">ihqqqii")
_PARTITION_V12: Final = Struct(">ihqqqBi")
_ABORTED: Final = Struct(">qq")
_DIVERGING: Final = Struct(">iqx")  # epoch, end offset, no tagged fields
_LEADER: Final = Struct(">iix")  # id, epoch, no tagged fields


def group_by_topic(reads: Sequence[PartitionRead]) -> list[list[PartitionRead]]:
    """Group consecutive reads of the same topic."""
    groups: list[list[PartitionRead]] = []
    topic = None
    for read in reads:
        if read.entry.topic_key == topic:
            groups[-1].append(read)
        else:
            groups.append([read])
            topic = read.entry.topic_key
    return groups


def encode_response(
    version: int,
    error: int,
    session_id: int,
    topics: Sequence[Sequence[PartitionRead]],
    endpoints: "Sequence[NodeEndpoint]" = (),
) -> "list[Part]":
    """Return the body of a Fetch response; ``topics`` comes from :func:`group_by_topic`."""
    if version >= 12:
        return _encode_flexible(version, error, session_id, topics, endpoints)
    return _encode_classic(version, error, session_id, topics)


def set_throttle_time(version: int, parts: "list[Part]", throttle_ms: int) -> None:
    """Write ``throttle_time_ms`` into a result of :func:`encode_response`."""
    if version >= 1:
        assert isinstance(parts[0], bytearray)
        _TOP_V1.pack_into(parts[0], 0, throttle_ms)


def _encode_classic(
    version: int, error: int, session_id: int, topics: Sequence[Sequence[PartitionRead]]
) -> "list[Part]":
    parts: list[Part] = []
    out = bytearray()
    if version >= 7:
        out += _TOP_V7.pack(0, error, session_id)
    elif version >= 1:
        out += _TOP_V1.pack(0)
    out += _INT32.pack(len(topics))
    for reads in topics:
        name = reads[0].entry.topic.encode()
        out += _INT16.pack(len(name))
        out += name
        out += _INT32.pack(len(reads))
        for read in reads:
            index, code, high = read.entry.index, read.error, read.high_watermark
            stable, start, aborted = read.last_stable_offset, read.log_start_offset, read.aborted
            count = -1 if aborted is None else len(aborted)
            if version == 11 and not aborted:
                preferred = read.preferred_replica
                out += _PARTITION_V11.pack(index, code, high, stable, start, count, preferred)
            else:
                if version >= 5:
                    out += _PARTITION_V5.pack(index, code, high, stable, start)
                elif version >= 4:
                    out += _PARTITION_V4.pack(index, code, high, stable)
                else:
                    out += _PARTITION_V0.pack(index, code, high)
                if version >= 4:
                    out += _INT32.pack(count)
                    for transaction in aborted or ():
                        out += _ABORTED.pack(transaction.producer_id, transaction.first_offset)
                if version >= 11:
                    out += _INT32.pack(read.preferred_replica)
            size, records = read.size, read.records
            out += _INT32.pack(size)
            if records.__class__ is bytes and size <= RECENT_READ_BYTES_MAX:
                out += records
            elif size:
                parts += out, records
                out = bytearray()
    if out:
        parts.append(out)
    return parts


def _encode_flexible(
    version: int,
    error: int,
    session_id: int,
    topics: Sequence[Sequence[PartitionRead]],
    endpoints: "Sequence[NodeEndpoint]",
) -> "list[Part]":
    parts: list[Part] = []
    out = bytearray(_TOP_V7.pack(0, error, session_id))
    out += uvarint(len(topics) + 1)
    for reads in topics:
        entry = reads[0].entry
        if version >= 13:
            out += entry.topic_id
        else:
            out += compact_string(entry.topic)
        out += uvarint(len(reads) + 1)
        for read in reads:
            index, code, high = read.entry.index, read.error, read.high_watermark
            stable, start, aborted = read.last_stable_offset, read.log_start_offset, read.aborted
            if not aborted:
                count, preferred = 0 if aborted is None else 1, read.preferred_replica
                out += _PARTITION_V12.pack(index, code, high, stable, start, count, preferred)
            else:
                out += _PARTITION_V5.pack(index, code, high, stable, start)
                out += uvarint(len(aborted) + 1)
                for transaction in aborted:
                    out += _ABORTED.pack(transaction.producer_id, transaction.first_offset)
                    out += b"\0"
                out += _INT32.pack(read.preferred_replica)
            size, records = read.size, read.records
            out += uvarint(size + 1)
            if records.__class__ is bytes and size <= RECENT_READ_BYTES_MAX:
                out += records
            elif size:
                parts += out, records
                out = bytearray()
            if read.diverging_epoch is None and read.current_leader is None:
                out += b"\0"
            else:
                out += _tagged_fields(
                    read.diverging_epoch and _DIVERGING.pack(*read.diverging_epoch),
                    read.current_leader and _LEADER.pack(*read.current_leader),
                )
        out += b"\0"
    out += _tagged_fields(encode_endpoints(endpoints)) if endpoints else b"\0"
    parts.append(out)
    return parts


def encode_endpoints(endpoints: "Sequence[NodeEndpoint]") -> bytes:
    """Encode the array of leader addresses that accompanies leader hints."""
    out = uvarint(len(endpoints) + 1)
    for each in endpoints:
        out += _INT32.pack(each.node_id) + compact_string(each.host) + _INT32.pack(each.port)
        out += compact_string(each.rack) + b"\0"
    return out


def _tagged_fields(*fields: bytes | None) -> bytes:
    """Encode tagged fields, skipping those that are None. A field's tag is its argument index."""
    present = [uvarint(tag) + uvarint(len(data)) + data for tag, data in enumerate(fields) if data]
    return uvarint(len(present)) + b"".join(present)


def compact_string(text: str | None) -> bytes:
    """Encode a nullable string of a flexible version."""
    if text is None:
        return b"\0"
    data = text.encode()
    return uvarint(len(data) + 1) + data
