"""Confluent's wire format, which identifies the schema of a record's key or value.

The schema identifier is either the byte 0 followed by a 32-bit id, or the byte 1 followed by a
16-byte GUID. For Protobuf, it is followed by the message indexes, which select a message type in
the schema. The identifier is stored either as a prefix of the payload or in a record header.
"""

import contextlib
from collections.abc import Iterable
from typing import Any, Final, NamedTuple
from uuid import UUID

from kavka.schemas.base import Schema
from kavka.schemas.binary import Reader, zigzag
from kavka.schemas.errors import InvalidRecord
from kavka.schemas.limits import MAX_MESSAGE_DEPTH

Headers = Iterable[tuple[str, bytes | None]]

_LOWEST_TAG: Final = b"\x08"  # the lowest byte that can start a Protobuf field (field 1, varint)


class Serialized(NamedTuple):
    """An encoded key or value, and the headers to add to its Kafka record."""

    data: bytes
    headers: list[tuple[str, bytes]]


def schema_id_of(
    data: bytes | None, headers: Headers = (), *, key: bool = False
) -> int | UUID | None:
    """Return the id or GUID of the schema that ``data`` was written with, or None if it has none.

    ``data`` is a record's value, or the record's key if ``key`` is true.
    """
    if data is None:
        return None
    header = _last_header(headers, key)
    return _split_id(data if header is None else header)[0]


def deserialize(
    schema: Schema,
    data: bytes,
    headers: Headers = (),
    *,
    key: bool = False,
    native: bool = False,
    steps: int | None = None,
) -> Any:
    """Decode a record's value, or the record's key if ``key`` is true.

    ``schema`` must be the schema whose id :func:`schema_id_of` returned. See :meth:`Schema.decode`
    for the form of the result. Raises InvalidRecord if the data cannot be decoded.
    """
    header = _last_header(headers, key)
    schema_id, after_id = _split_id(data if header is None else header)
    if schema_id is None:
        raise InvalidRecord("the record has no schema id")
    if schema.type != "PROTOBUF":
        return schema.decode(after_id if header is None else data, native=native, steps=steps)
    reader = Reader(after_id)
    try:
        indexes = _read_indexes(reader)
        payload = reader.take(reader.remaining) if header is None else data
        return schema.decode(payload, indexes=indexes, native=native, steps=steps)
    except InvalidRecord:
        # KafkaJS's registry client omits the message indexes, so the Protobuf data directly follows
        # the schema id. If the bytes after the id can start a field, decode them that way.
        # With fewer steps than usual, the failure does not show that the indexes are missing.
        if header is None and steps is None and after_id[:1] >= _LOWEST_TAG:
            with contextlib.suppress(InvalidRecord):
                return schema.decode(after_id, native=native)
        raise


def serialize(
    schema: Schema,
    schema_id: int | UUID,
    value: Any,
    *,
    key: bool = False,
    message: str | None = None,
) -> Serialized:
    """Encode ``value`` as a record's value, or as the record's key if ``key`` is true.

    An integer ``schema_id`` is written as a prefix of the data, and a GUID is written to a header.
    ``message`` names the Protobuf message type to use, by default the first one in the schema.
    Raises InvalidRecord if the value does not match the schema.
    """
    indexes = schema.message_indexes(message)
    payload = schema.encode(value, indexes=indexes)
    path = _write_indexes(indexes) if indexes else b""
    if isinstance(schema_id, UUID):
        return Serialized(payload, [(header_name(key), b"\x01" + schema_id.bytes + path)])
    return Serialized(b"\x00" + schema_id.to_bytes(4, signed=True) + path + payload, [])


def without_protobuf_prefix(data: bytes) -> bytes:
    """Remove the schema id and the message indexes from Protobuf data, if it starts with them.

    No Protobuf message starts with their magic byte. Raises InvalidRecord.
    """
    schema_id, after_id = _split_id(data)
    if schema_id is None:
        return data
    reader = Reader(after_id)
    if after_id < _LOWEST_TAG:  # KafkaJS omits the indexes
        _read_indexes(reader)
    return reader.take(reader.remaining)


def header_name(key: bool) -> str:
    """Return the name of the record header that holds the key's or the value's schema
    identifier.
    """
    return "__key_schema_id" if key else "__value_schema_id"


def _last_header(headers: Headers, key: bool) -> bytes | None:
    return dict(headers).get(header_name(key)) if headers else None


def _split_id(data: bytes) -> tuple[int | UUID | None, bytes]:
    if len(data) >= 5 and data[0] == 0:
        return int.from_bytes(data[1:5], signed=True), data[5:]
    if len(data) >= 17 and data[0] == 1:
        return UUID(bytes=data[1:17]), data[17:]
    return None, data


def _read_indexes(reader: Reader) -> list[int]:
    count = reader.zigzag()
    if not 0 <= count <= MAX_MESSAGE_DEPTH:
        raise InvalidRecord("the Protobuf message indexes are invalid")
    return [reader.zigzag() for _ in range(count)]


def _write_indexes(indexes: tuple[int, ...]) -> bytes:
    # The wire format abbreviates the most common case, the indexes (0,), to an empty list.
    return b"\x00" if indexes == (0,) else b"".join(map(zigzag, (len(indexes), *indexes)))
