"""Deserializers, which convert a record's key or value to display text and to data for filters.

Console pages, searches, filters, exports and CLI commands all decode records with a
:class:`RecordDecoder`. To add a format, write a :class:`Deserializer` and register it in
``_DESERIALIZERS``.

Two deserializers use the schema registry, if one is configured. The ``schema`` deserializer
requires the data to have a schema id. The ``auto`` deserializer uses a schema id if there is one,
and otherwise guesses the format.
"""

import asyncio
import re
import struct
import uuid
from array import array
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import msgspec

from kavka.client import json_dialects
from kavka.client.json_layout import compact
from kavka.client.registry.errors import NoRegistry, NotFound, RegistryFailure
from kavka.protocol.errors import ErrorCode, KafkaError, MalformedFrame
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC
from kavka.runtime.decimal_fields import with_numbers
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.client.consumer.found import FoundRecord
    from kavka.client.registry.codec import SchemaCodec
    from kavka.protocol.records.record import Header
    from kavka.schemas import Schema

Part = Literal["key", "value"]
PARTS: Final[tuple[Part, Part]] = ("key", "value")

AUTO: Final = "auto"
SCHEMA: Final = "schema"
BYTES: Final = "bytes"
"""The format name for data that could not be decoded, which is displayed in hexadecimal."""

INTERNAL_FORMATS: Final = {
    GROUP_METADATA_TOPIC: "consumer-offsets",
    TRANSACTION_STATE_TOPIC: "transaction-state",
}
"""The deserializer for the keys and values of an internal topic."""

_SCHEMA_FORMATS: Final = {"AVRO": "avro", "PROTOBUF": "protobuf", "JSON": "json-schema"}
"""The format name for each of the schema registry's schema types.

Users can also give these format names as aliases of the ``schema`` deserializer.
"""

# Control characters that indicate binary data. Tab, CR and LF do not, and neither does ESC, which
# occurs in coloured log lines.
_BINARY: Final = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1a\x1c-\x1f]")
_INLINE_BYTES: Final = 8 << 10  # decoding more in Python would hold up the event loop
_INTERNAL_BYTES_MAX: Final = 16 << 20


class Source(NamedTuple):
    """The origin of the data that a deserializer receives."""

    topic: str
    part: Part
    headers: "Sequence[Header]"
    key: bytes | None = None  # the record's key, if the data is its value


class Decoded(NamedTuple):
    """A deserialized key or value."""

    format: str  # such as "json" or "long"; never "auto"
    text: str  # for output
    value: object  # for filters: dicts, lists, strings, numbers, booleans and None
    is_json: bool = False  # whether ``text`` is a JSON document
    error: str | None = None  # why the deserializer failed; the format is then BYTES
    schema_id: int | str | None = None  # the id or GUID of the data's schema

    @property
    def text_with_numbers(self) -> str:
        """The text, with a number in place of the fields of each of Kafka Connect's decimals."""
        if self.format in ("avro", "protobuf") and '"scale":' in self.text:
            return compact(with_numbers(self.value))
        return self.text

    @property
    def readable_text(self) -> str:
        """The text for people, in which JSON has no needless escapes."""
        return json_dialects.readable(self.text_with_numbers) if self.is_json else self.text

    def as_fields(self) -> dict[str, str | int]:
        """Return this decoded key or value as a dict for JSON output."""
        optional = {"error": self.error, "schema_id": self.schema_id}
        given = {name: value for name, value in optional.items() if value is not None}
        return {"format": self.format, "text": self.text, **given}


class DeserializationError(Exception):
    """The data is not in the deserializer's format. The message gives the reason."""


Deserializer = Callable[[bytes, Source], Awaitable[Decoded]]
"""A coroutine function that decodes non-null data. It raises DeserializationError."""


def _as_bytes(data: bytes, error: str | None = None) -> Decoded:
    text = data.hex()
    return Decoded(BYTES, text, text, error=error)


async def _auto(data: bytes, source: Source) -> Decoded:
    """Decode data as JSON if possible, or else as text. Leave any other data as bytes.

    Numeric formats are never guessed, because nothing in the bytes identifies them as a number.
    """
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return _as_bytes(data)
    try:
        decoded = _parsed(text)
    except msgspec.DecodeError, ValueError, RecursionError:
        decoded = Decoded("string", text, text)
    return _as_bytes(data) if decoded.format == "string" and _BINARY.search(data) else decoded


def _parsed(text: str) -> Decoded:
    value, is_standard = json_dialects.parse(text)
    # Programs pass the text of the format "json" to parsers that reject NaN.
    return Decoded("json" if is_standard else "string", text, value, is_json=True)


async def _string(data: bytes, source: Source) -> Decoded:
    try:
        text = data.decode()
    except UnicodeDecodeError as error:
        raise DeserializationError(
            tr("Invalid UTF-8 at byte %(position)s", position=error.start)
        ) from None
    return Decoded("string", text, text)


async def _json(data: bytes, source: Source) -> Decoded:
    text = (await _string(data, source)).text
    try:
        return _parsed(text)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise DeserializationError(tr("Invalid JSON: %(error)s", error=error)) from None


def _fixed_size(name: str, layout: str) -> Deserializer:
    """Return the deserializer for one of Kafka's big-endian primitive types."""
    packed = struct.Struct(layout)

    async def deserialize(data: bytes, source: Source) -> Decoded:
        if len(data) != packed.size:
            raise DeserializationError(
                tr(
                    "Cannot deserialize %(size)s bytes as %(type)s: expected %(expected)s bytes",
                    size=len(data),
                    type=name,
                    expected=packed.size,
                )
            )
        (value,) = packed.unpack(data)
        if name == "float":
            value = _shortest_float(value)
        return Decoded(name, str(value).lower(), value)

    return deserialize


def _shortest_float(value: float) -> float:
    """Return the shortest decimal number that represents the same 32-bit float.

    Converting a 32-bit float to a Python float adds spurious digits. For example, this function
    turns 0.10000000149 back into 0.1.
    """
    candidates = (float(f"{value:.{digits}g}") for digits in range(1, 10))
    return next((each for each in candidates if array("f", [each])[0] == value), value)


async def _uuid(data: bytes, source: Source) -> Decoded:
    """Decode a UUID from its text form, which Kafka's serializer writes, or from 16 bytes."""
    try:
        text = str(uuid.UUID(bytes=data) if len(data) == 16 else uuid.UUID(data.decode()))
    except ValueError:
        raise DeserializationError(tr("Not a UUID, either as text or as 16 bytes")) from None
    return Decoded("uuid", text, text)


async def _hex(data: bytes, source: Source) -> Decoded:
    return _as_bytes(data)._replace(format="hex")


def _structured(name: str, read: Callable[[bytes, Source], object]) -> Deserializer:
    """Return the deserializer for a binary format that ``read`` converts to a JSON value."""

    def decoded(data: bytes, source: Source) -> Decoded:
        value = read(data, source)
        return Decoded(name, compact(value), value, is_json=True)

    async def deserialize(data: bytes, source: Source) -> Decoded:
        if len(data) <= _INLINE_BYTES:
            return decoded(data, source)
        return await asyncio.to_thread(decoded, data, source)

    return deserialize


def _read_msgpack(data: bytes, source: Source) -> object:
    from kavka.schemas import InvalidRecord, schemaless

    try:
        return schemaless.decode_msgpack(data)
    except InvalidRecord as error:
        raise _unreadable("MessagePack", error) from None


def _read_protobuf(data: bytes, source: Source) -> object:
    from kavka.schemas import InvalidRecord, schemaless

    try:
        return schemaless.decode_protobuf(data)
    except InvalidRecord as error:
        raise _unreadable("Protobuf", error) from None


def _read_internal(topic: str, data: bytes, source: Source) -> object:
    """Decode a key or value in the format of an internal topic, as Kafka's formatters print it."""
    from kavka.protocol.records import internal_json

    types_of = {
        GROUP_METADATA_TOPIC: internal_json.offsets_types,
        TRANSACTION_STATE_TOPIC: internal_json.transaction_types,
    }[topic]
    key = data if source.part == "key" else source.key
    if key is None:
        raise _unreadable(topic, tr("the record has no key"))
    if len(data) > _INTERNAL_BYTES_MAX:
        raise _unreadable(topic, tr("it is larger than %(limit)s bytes", limit=_INTERNAL_BYTES_MAX))
    try:
        record_type, version = internal_json.version_of(key), internal_json.version_of(data)
        if (types := types_of(record_type)) is None:
            raise _unreadable(topic, tr("the record type %(type)s is unknown", type=record_type))
        if source.part == "key":
            return {"type": record_type, "data": internal_json.fields_of(types.key, data, version)}
        return {"version": version, "data": internal_json.fields_of(types.value, data, version)}
    except (MalformedFrame, KafkaError) as error:
        raise _unreadable(topic, error) from None


def _unreadable(name: str, reason: object) -> DeserializationError:
    return DeserializationError(
        tr("Cannot deserialize as %(format)s: %(reason)s", format=name, reason=reason)
    )


async def _without_registry(data: bytes, source: Source) -> Decoded:
    raise DeserializationError(str(NoRegistry()))


def _with_registry(schemas: "SchemaCodec", *, is_guess: bool) -> Deserializer:
    """Return a deserializer that decodes data with its schema from the schema registry.

    With ``is_guess``, this is the ``auto`` deserializer, which falls back to JSON or text for data
    without a schema. Otherwise it is the ``schema`` deserializer, which rejects such data.
    """

    async def deserialize(data: bytes, source: Source) -> Decoded:
        topic, part, headers = source.topic, source.part, source.headers
        schema_id = schemas.id_of(data, headers, part)
        if schema_id is None:
            if is_guess:
                return await _auto(data, source)
            raise DeserializationError(tr("The data has no schema id"))
        shown_id = schema_id if isinstance(schema_id, int) else str(schema_id)
        try:
            kind, value, text = await schemas.decode(schema_id, topic, part, data, headers)
        except RegistryFailure as error:
            if is_guess and _may_lack_schema(data, source, error):
                return await _auto(data, source)
            known_id = None if isinstance(error, NotFound) else shown_id
            return _as_bytes(data, str(error))._replace(schema_id=known_id)
        return Decoded(_SCHEMA_FORMATS[kind], text, value, is_json=True, schema_id=shown_id)

    return deserialize


def _may_lack_schema(data: bytes, source: Source, error: RegistryFailure) -> bool:
    """Return whether data that failed to decode may have been written without a schema."""
    return isinstance(error, NoRegistry) or (
        isinstance(error, NotFound) and may_be_plain(data, source)
    )


def may_be_plain(data: bytes, source: Source) -> bool:
    """Return whether data whose schema id is unknown may have been written without a schema.

    The first bytes of other data, such as a serialized long or UUID, can look like a schema id by
    chance.
    """
    from kavka.schemas.wire import header_name

    in_header = header_name(source.part == "key") in dict(source.headers)
    return not in_header and (len(data) in (8, 16) or data[0] != 0)


_DESERIALIZERS: Final[Mapping[str, Deserializer]] = {
    AUTO: _auto,
    SCHEMA: _without_registry,
    "string": _string,
    "json": _json,
    "short": _fixed_size("short", ">h"),
    "int": _fixed_size("int", ">i"),
    "long": _fixed_size("long", ">q"),
    "float": _fixed_size("float", ">f"),
    "double": _fixed_size("double", ">d"),
    "boolean": _fixed_size("boolean", "?"),
    "uuid": _uuid,
    "hex": _hex,
    "msgpack": _structured("msgpack", _read_msgpack),
    "protobuf-raw": _structured("protobuf-raw", _read_protobuf),
    **{
        name: _structured(name, partial(_read_internal, topic))
        for topic, name in INTERNAL_FORMATS.items()
    },
}
NAMES: Final = tuple(_DESERIALIZERS)


class RecordDecoder:
    """A pair of deserializers, for keys and for values.

    Decoding never fails: if a deserializer rejects the data, the result has the format BYTES and
    carries the reason. Null data gives None.
    """

    def __init__(
        self,
        key: Deserializer | None = None,
        value: Deserializer | None = None,
        default: Deserializer = _auto,
        *,
        names: tuple[str, str] = ("", ""),
        schemas: "SchemaCodec | None" = None,
    ) -> None:
        """Create a decoder. ``default`` is used in place of ``key`` or ``value`` if it is None.

        ``names`` are those of the two deserializers. A search is faster if it knows them.
        """
        self.names = names
        self.has_registry = schemas is not None
        self._schemas = {
            part: schemas
            for part, name in zip(PARTS, names, strict=True)
            if schemas is not None and uses_registry(name)
        }
        self._key = key or default
        self._value = value or default
        parts = (("decoded_key", key, self.key), ("decoded_value", value, self.value))
        self._chosen = {name: part for name, given, part in parts if given is not None}
        self.fields = tuple(self._chosen)
        """The extra output fields for exports and CLI commands.

        This contains ``decoded_key`` if a key deserializer was given, and ``decoded_value`` if a
        value deserializer was given.
        """

    async def key(self, record: "FoundRecord") -> Decoded | None:
        """Decode a record's key."""
        return await decode(self._key, record.key, Source(record.topic, "key", record.headers))

    async def value(self, record: "FoundRecord") -> Decoded | None:
        """Decode a record's value."""
        source = Source(record.topic, "value", record.headers, record.key)
        return await decode(self._value, record.value, source)

    def is_verbatim(self, part: Part) -> bool:
        """Return whether a part's text, if it has one and has no schema, is the data itself."""
        return self.names[part == "value"] in (AUTO, "string", "json")

    def schema_id(self, record: "FoundRecord", part: Part) -> int | uuid.UUID | None:
        """Return the id of the schema that a key or value would be decoded with, if any."""
        schemas = self._schemas.get(part)
        return schemas.id_of(getattr(record, part), record.headers, part) if schemas else None

    async def schema(self, schema_id: int | uuid.UUID, topic: str, part: Part) -> "Schema | None":
        """Return the schema for a result of :meth:`schema_id`, or None if it is unavailable."""
        try:
            return await self._schemas[part].schema(schema_id, topic, part)
        except RegistryFailure:
            return None

    async def chosen(self, record: "FoundRecord") -> dict[str, Decoded | None]:
        """Decode a record's key and value, each only if a deserializer was given for it.

        The results are returned under the names ``decoded_key`` and ``decoded_value``.
        """
        return {name: await part(record) for name, part in self._chosen.items()}


async def decode(deserializer: Deserializer, data: bytes | None, source: Source) -> Decoded | None:
    """Apply a deserializer, and fall back to bytes if it fails."""
    if data is None:
        return None
    try:
        return await deserializer(data, source)
    except DeserializationError as error:
        return _as_bytes(data, str(error))


def uses_registry(name: str | None) -> bool:
    """Return whether the deserializer with this name uses the schema registry."""
    return (name or "").lower() in (AUTO, SCHEMA, *_SCHEMA_FORMATS.values())


def deserializer_named(name: str, schemas: "SchemaCodec | None" = None) -> Deserializer:
    """Return a deserializer. Raises KafkaError for an unknown name."""
    if uses_registry(name):
        is_guess = name.lower() == AUTO
        if schemas is not None:
            return _with_registry(schemas, is_guess=is_guess)
        name = AUTO if is_guess else SCHEMA
    try:
        return _DESERIALIZERS[name.lower()]
    except KeyError:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            tr(
                "Unknown deserializer %(name)s. Choose from: %(choices)s",
                name=repr(name),
                choices=", ".join(NAMES),
            ),
        ) from None


def decoder_for(
    key: str | None, value: str | None, schemas: "SchemaCodec | None" = None
) -> RecordDecoder:
    """Return a record decoder that uses the named key and value deserializers.

    Raises KafkaError if a name is unknown.
    """
    return RecordDecoder(
        deserializer_named(key, schemas) if key else None,
        deserializer_named(value, schemas) if value else None,
        deserializer_named(AUTO, schemas),
        names=((key or AUTO).lower(), (value or AUTO).lower()),
        schemas=schemas,
    )
