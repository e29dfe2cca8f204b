"""The zero-copy encoder for Fetch responses.

The generated codec would copy all records into the response. This encoder returns a sequence of
buffers and log slices instead. The buffers hold the response's fields, and any records that are
small and already in memory. The log slices refer to the remaining records, which are sent with
``sendfile``. A property test checks the encoder against the codec for every version.
"""

from collections.abc import Sequence
from functools import cache
from struct import Struct
from typing import TYPE_CHECKING, Final

from kavka.broker.fetch.model import IdleEncoder, PartitionRead
from kavka.broker.fetch.sessions import NO_SESSION, FetchPartition, Listing
from kavka.protocol.primitives import uvarint
from kavka.storage.log.segment import RECENT_READ_BYTES_MAX

if TYPE_CHECKING:
    from kavka.broker.requests.request import Part
    from kavka.protocol.messages.k01_fetch import NodeEndpoint
    from kavka.storage.log.log import Log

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
    parts: list[Part] = []
    out = _begin(version, error, session_id, len(topics))
    for reads in topics:
        out += encode_topic(version, reads[0].entry)
        if version >= 12:
            out += uvarint(len(reads) + 1)
            out = _add_flexible(version, reads, out, parts)
            out += b"\0"
        else:
            out += _INT32.pack(len(reads))
            out = _add_classic(version, reads, out, parts)
    if version >= 12:
        out += _tagged_fields(encode_endpoints(endpoints)) if endpoints else b"\0"
    if out:
        parts.append(out)
    return parts


def encode_repeated(
    version: int,
    listing: Listing,
    reads: Sequence[PartitionRead],
    endpoints: "Sequence[NodeEndpoint]",
) -> "list[Part]":
    """Return the response to a repeated fetch, whose partitions without a read are idle.

    The ``reads`` must be in the order of the listing.
    """
    add_reads, end_of_topic = (_add_flexible, b"\0") if version >= 12 else (_add_classic, b"")
    entries = listing.entries
    idle = [entry.idle_response for entry in entries]
    parts: list[Part] = []
    out = _begin(version, 0, NO_SESSION, len(listing.topics))
    at = done = 0  # how many entries and reads are encoded
    read_at = entries.index(reads[0].entry) if reads else len(entries)
    for header, end in listing.topics:
        out += header
        while read_at < end:
            if at < read_at:
                out += b"".join(idle[at:read_at])
            out = add_reads(version, (reads[done],), out, parts)
            at = read_at + 1
            done += 1
            read_at = entries.index(reads[done].entry, at) if done < len(reads) else len(entries)
        out += b"".join(idle[at:end])
        out += end_of_topic
        at = end
    if version >= 12:
        out += _tagged_fields(encode_endpoints(endpoints)) if endpoints else b"\0"
    if out:
        parts.append(out)
    return parts


@cache
def idle_encoder(version: int, is_read_committed: bool) -> IdleEncoder:
    """Return the encoder of a consumer's partition without records or an error, from v4 on."""
    empty = PartitionRead(FetchPartition("", b"", 0), None)
    empty.aborted = () if is_read_committed else None
    add_reads = _add_flexible if version >= 12 else _add_classic
    offsets = _PARTITION_V5 if version >= 5 else _PARTITION_V4
    rest = bytes(add_reads(version, (empty,), bytearray(), [])[offsets.size :])
    pack = offsets.pack

    def encode_v4(index: int, log: "Log") -> bytes:
        return pack(index, 0, log.high_watermark, log.last_stable_offset) + rest

    def encode(index: int, log: "Log") -> bytes:
        start = log.log_start_offset
        return pack(index, 0, log.high_watermark, log.last_stable_offset, start) + rest

    return encode if version >= 5 else encode_v4


def set_throttle_time(version: int, parts: "list[Part]", throttle_ms: int) -> None:
    """Write ``throttle_time_ms`` into a result of :func:`encode_response`."""
    if version >= 1:
        assert isinstance(parts[0], bytearray)
        _TOP_V1.pack_into(parts[0], 0, throttle_ms)


def encode_topic(version: int, entry: FetchPartition) -> bytes:
    """Encode the name or id of an entry's topic, which is the same in requests and responses."""
    if version >= 13:
        return entry.topic_id
    if version >= 12:
        return compact_string(entry.topic)
    name = entry.topic.encode()
    return _INT16.pack(len(name)) + name


def _begin(version: int, error: int, session_id: int, topic_count: int) -> bytearray:
    """Return the fields that precede the first topic."""
    count = uvarint(topic_count + 1) if version >= 12 else _INT32.pack(topic_count)
    if version >= 7:
        return bytearray(_TOP_V7.pack(0, error, session_id) + count)
    return bytearray(_TOP_V1.pack(0) + count if version >= 1 else count)


def _add_classic(
    version: int, reads: Sequence[PartitionRead], out: bytearray, parts: "list[Part]"
) -> bytearray:
    """Append partitions to ``out``, and return the buffer in which the response continues.

    Records that are not copied end a buffer. Both are then appended to ``parts``.
    """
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
    return out


def _add_flexible(
    version: int, reads: Sequence[PartitionRead], out: bytearray, parts: "list[Part]"
) -> bytearray:
    """Do what :func:`_add_classic` does, for v12 and later."""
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
    return out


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
