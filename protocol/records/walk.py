"""The walk over a batch's records, which checks all their lengths and creates no objects.

CPython runs these functions as they are, and :mod:`.compiled_walk` compiles them. They may
therefore use only integers of 64 bits, the payload, tables of integers, each other, and exceptions
with constant messages. numba also fails on ``:=``. Call the walk through :mod:`.walker`.
"""

from typing import Final

from kavka.protocol.records.field_sizes import (
    LONGER_FIELD,
    NULL_SIZE,
    SHORT_FIELD,
    SHORT_OR_NULL_FIELD,
)
from kavka.protocol.records.record import INT64_MAX, INT64_MIN

type Payload = bytes | memoryview
"""The uncompressed records of a batch."""

type Summary = tuple[int, int, bool, bool, int]
"""The result of a walk.

It holds the least and the greatest timestamp delta, whether the offset deltas are 0, 1, 2…,
whether all records have keys, and the number of headers.
"""

_KEY: Final = 0
_VALUE: Final = 1
_HEADER_VALUE: Final = 2


class Malformed(Exception):
    """The error for records that cannot be parsed."""


def walk(payload: Payload, count: int, headers_max: int) -> Summary:
    """Check ``count`` records. Raises Malformed, or IndexError if one is truncated.

    The walk stops early once it has counted more than ``headers_max`` headers.
    """
    size = len(payload)
    least, most = INT64_MAX, INT64_MIN
    sequential = keyed = True
    last_time = -1
    headers = end = 0
    # Varints of one and two bytes are handled inline, because a call costs as much as a field.
    for zigzag_index in range(0, 2 * count, 2):
        # The record's length and its attributes.
        raw = payload[end]
        if raw < 0x80:
            record_bytes = SHORT_FIELD[raw]
            at = end + 2
        else:
            record_bytes = LONGER_FIELD[payload[end + 1]][raw]
            at = end + 3
        if not record_bytes:
            at, record_bytes = _unusual_record(payload, end)
        end += record_bytes
        if end > size:
            raise Malformed("a record does not fit into its batch")

        # The timestamp delta.
        raw = payload[at]
        if raw < 0x80:
            at += 1
        else:
            byte = payload[at + 1]
            if byte < 0x80:
                raw += (byte - 1) * 0x80
                at += 2
            else:
                delta, at = _signed_varlong(payload, at)
                least, most = min(least, delta), max(most, delta)
                raw = last_time  # nothing is left to note
        if raw != last_time:  # neighbours usually share their timestamp
            last_time = raw
            delta = (raw >> 1) ^ -(raw & 1)
            if delta > most:
                most = delta
            if delta < least:
                least = delta

        # The offset delta.
        raw = payload[at]
        if raw < 0x80:
            at += 1
        else:
            byte = payload[at + 1]
            if byte < 0x80:
                raw += (byte - 1) * 0x80
                at += 2
            else:
                raw, at = _varint(payload, at)
        if raw != zigzag_index:
            sequential = False

        # The key.
        raw = payload[at]
        key_bytes = SHORT_FIELD[raw]
        if key_bytes:
            at += key_bytes
        elif raw == NULL_SIZE:
            keyed = False
            at += 1
        else:
            if raw & 1:  # a negative size is odd
                keyed = False
            at += _nullable_field(payload, at, _KEY)

        # The value.
        raw = payload[at]
        value_bytes = SHORT_OR_NULL_FIELD[raw] if raw < 0x80 else LONGER_FIELD[payload[at + 1]][raw]
        at += value_bytes or _nullable_field(payload, at, _VALUE)

        # The headers.
        raw = payload[at]
        at += 1
        if raw:
            if raw >= 0x80:
                raw, at = _varint(payload, at - 1)
            if raw & 1 or raw > end - at:  # raw is twice their number, and each takes two bytes
                raise Malformed("a record has an invalid header count")
            left = raw >> 1
            headers += left
            if headers > headers_max:
                return least, most, sequential, keyed, headers
            while left:  # a range would cost as much as a header
                at += SHORT_FIELD[payload[at]] or _header_key(payload, at)
                at += SHORT_OR_NULL_FIELD[payload[at]] or _nullable_field(
                    payload, at, _HEADER_VALUE
                )
                left -= 1
        if at != end:
            raise Malformed("a record's length does not match its fields")
    if end != size:
        raise Malformed("bytes are left after a batch's last record")
    return least, most, sequential, keyed, headers


def _varint(payload: Payload, at: int) -> tuple[int, int]:
    """Return the zigzag-encoded varint at ``at``, and the position after it."""
    raw = 0
    for shift in range(0, 35, 7):
        byte = payload[at]
        at += 1
        raw |= (byte & 0x7F) << shift
        if byte < 0x80:
            if raw >> 32:
                break
            return raw, at
    raise Malformed("a varint is too long")


def _signed_varlong(payload: Payload, at: int) -> tuple[int, int]:
    """Return the value of the varlong of several bytes at ``at``, and the position after it."""
    # The sign is kept apart, because the zigzag encoding does not fit into a signed integer.
    sign = -(payload[at] & 1)
    magnitude = (payload[at] & 0x7F) >> 1
    for shift in range(6, 63, 7):
        at += 1
        byte = payload[at]
        if shift == 62 and byte > 1:
            break
        magnitude |= (byte & 0x7F) << shift
        if byte < 0x80:
            return magnitude ^ sign, at + 1
    raise Malformed("a varint is too long")


def _unusual_record(payload: Payload, start: int) -> tuple[int, int]:
    """Return the position after a record's attributes, and the bytes that the record takes."""
    raw, after = _varint(payload, start)
    if raw & 1:
        raise Malformed("a record does not fit into its batch")
    return after + 1, after - start + (raw >> 1)


def _nullable_field(payload: Payload, at: int, kind: int) -> int:
    """Return the bytes that a field takes, if the tables do not cover its size."""
    raw, after = _varint(payload, at)
    if not raw & 1 or raw == NULL_SIZE:
        return after - at + (raw >> 1)
    if kind == _KEY:
        raise Malformed("a key has a negative size")
    if kind == _VALUE:
        raise Malformed("a value has a negative size")
    raise Malformed("a header value has a negative size")


def _header_key(payload: Payload, at: int) -> int:
    """Return the bytes that a header's key takes, if the tables do not cover its size."""
    raw, after = _varint(payload, at)
    if raw & 1:
        raise Malformed("a header has no key")
    return after - at + (raw >> 1)
