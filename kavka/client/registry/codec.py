"""Decoding and encoding of keys and values with the schemas of a registry."""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from uuid import UUID

from kavka.client.json_layout import compact
from kavka.client.registry.cache import FAILURE_SECONDS, SchemaCache
from kavka.client.registry.client import Definition, Registered, RegistryClient
from kavka.client.registry.errors import RegistryFailure, Rejected, Unavailable
from kavka.runtime.texts import tr
from kavka.runtime.time_slicing import give_way
from kavka.schemas import (
    InvalidRecord,
    InvalidSchema,
    MissingLibrary,
    Schema,
    deserialize,
    json_text,
    limits,
    parse_schema,
    schema_id_of,
    serialize,
)
from kavka.schemas.wire import header_name

if TYPE_CHECKING:
    from kavka.client.producer import ProducerRecord
    from kavka.protocol.records.record import Header

FAILED_LOOKUPS_MAX: Final = 50
"""The maximum number of failed schema lookups within ``FAILURE_SECONDS``.

Arbitrary binary data can appear to have a different schema id in every record. Without a limit,
each such record would cause a request to the registry.
"""

# A few bytes can take a second to decode, for example an array of 500,000 nulls. The console
# therefore allows each record some CPU time, depending on its size. Once the records of one schema
# have exceeded their allowance by _EXCESS_SECONDS_MAX, the rest of that schema's records in the
# same request are not decoded.
_SECONDS_PER_RECORD: Final = 0.005
_SECONDS_PER_BYTE: Final = 0.000_05
_EXCESS_SECONDS_MAX: Final = 5.0

# Switching to a thread costs more than decoding an ordinary record.
_INLINE_BYTES: Final = 16 << 10
_INLINE_STEPS: Final = 1_000
_INLINE_SECONDS: Final = 0.002  # of decoding, after which other tasks may run


class SchemaData(NamedTuple):
    """A decoded key or value."""

    schema_type: str
    value: Any
    json: str


class SchemaCodec:
    """A decoder of record keys and values that fetches their schemas from the schema registry.

    Create one for each console request or CLI command. Methods raise RegistryFailure.
    """

    def __init__(
        self, client: RegistryClient, cache: SchemaCache | None = None, owner: Hashable = None
    ) -> None:
        """Create the codec.

        The web console passes a ``cache`` that all its codecs share. If ``cache`` is given, records
        that take long are decoded in worker threads.

        ``owner`` identifies the user for whom ``client`` acts. Cache entries are kept separately
        for each owner, because not every user may read every schema.
        """
        self.client = client
        self.dialect: Callable[[Schema], Schema] = lambda schema: schema
        """A function that selects each schema's JSON form. Do not set it with a shared cache."""
        self._cache = cache or SchemaCache()
        self._in_threads = cache is not None
        self._owner = owner
        self._failure_times: deque[float] = deque(maxlen=FAILED_LOOKUPS_MAX)
        self._excess_seconds: dict[int | UUID, float] = {}
        self._inline_seconds = 0.0

    @staticmethod
    def id_of(data: bytes | None, headers: "Sequence[Header]", part: str) -> int | UUID | None:
        """Return the schema id of a key or value, or None if it has no valid one."""
        found = schema_id_of(data, headers, key=part == "key")
        return None if isinstance(found, int) and found <= 0 else found

    async def decode(
        self, schema_id: int | UUID, topic: str, part: str, data: bytes, headers: "Sequence[Header]"
    ) -> SchemaData:
        """Decode a record's key or value with the schema ``schema_id``.

        ``part`` is ``"key"`` or ``"value"``, and says which of the two ``data`` is.
        """
        schema = await self.schema(schema_id, topic, part)
        if self._excess_seconds.get(schema_id, 0) > _EXCESS_SECONDS_MAX:
            raise Rejected(tr("Records with schema %(id)s take too long to decode", id=schema_id))

        def decode(steps: int | None = None) -> SchemaData:
            value = deserialize(schema, data, headers, key=part == "key", steps=steps)
            return SchemaData(schema.type, value, compact(value))

        def decode_and_measure() -> SchemaData:
            start = time.thread_time()
            try:
                return decode()
            finally:
                self._charge(schema_id, data, time.thread_time() - start)

        if self._in_threads and len(data) <= _INLINE_BYTES and schema.is_bounded_by_steps:
            if self._inline_seconds > _INLINE_SECONDS:
                await give_way(self._inline_seconds)
                self._inline_seconds = 0.0
            began = time.perf_counter()
            with suppress(InvalidRecord, UnicodeError):  # the thread decides, with all steps
                result = decode(_INLINE_STEPS)
                self._inline_seconds += time.perf_counter() - began
                self._charge(schema_id, data, 0)
                return result
        try:
            return await asyncio.to_thread(decode_and_measure) if self._in_threads else decode()
        except (InvalidRecord, UnicodeError) as error:
            raise Rejected(
                tr("The data does not match schema %(id)s: %(reason)s", id=schema_id, reason=error)
            ) from None

    def _charge(self, schema_id: int | UUID, data: bytes, seconds: float) -> None:
        excess = self._excess_seconds.pop(schema_id, 0) + seconds
        excess -= _SECONDS_PER_RECORD + len(data) * _SECONDS_PER_BYTE
        if excess > 0:
            self._excess_seconds[schema_id] = excess

    async def schema(self, schema_id: int | UUID, topic: str, part: str) -> Schema:
        """Return the schema that a topic's key or value names."""
        subject = default_subject(topic, part)
        key, outage_key = (self._owner, schema_id, subject), (self._owner,)
        result = self._cache.get(key) or self._cache.get(outage_key)
        if result is None:
            times = self._failure_times
            if len(times) == times.maxlen and times[0] > time.monotonic() - FAILURE_SECONDS:
                raise Rejected(tr("Too many records have unknown schema ids"))
            try:
                result, size = await _load(
                    self.client, await self.client.schema(schema_id, subject)
                )
                result = self.dialect(result)
                self._cache.put(key, result, size)
            except RegistryFailure as error:
                result = error
                times.append(time.monotonic())
                self._cache.put(outage_key if isinstance(error, Unavailable) else key, error)
        if isinstance(result, RegistryFailure):
            raise result.with_traceback(None)  # or the traceback would grow with every record
        return result


class Encoder(NamedTuple):
    """A serializer that converts a record's key or value from JSON to a schema's wire format.

    ``part`` is ``"key"`` or ``"value"``, and selects which of the two is converted.
    """

    part: str
    schema: Schema
    schema_id: int | UUID
    message: str | None

    def encode(self, record: "ProducerRecord") -> "ProducerRecord":
        """Return a copy of the record with its key or value serialized, according to ``part``.

        A null key or value stays null. Raises Rejected if the data is not JSON or does not match
        the schema.
        """
        is_key = self.part == "key"
        text = record.key if is_key else record.value
        if text is None:
            return record
        name = tr("Key") if is_key else tr("Value")
        try:
            value = json_text.loads(text.decode())
        except (ValueError, RecursionError, limits.LimitExceeded) as error:
            message = tr("%(field)s: invalid JSON: %(error)s", field=name, error=error)
            raise Rejected(message) from None
        try:
            data, added = serialize(
                self.schema, self.schema_id, value, key=is_key, message=self.message
            )
        except InvalidRecord as error:
            message = tr(
                "%(field)s: the data does not match schema %(id)s: %(reason)s",
                field=name,
                id=self.schema_id,
                reason=error,
            )
            raise Rejected(message) from None
        # Drop any existing schema id header, because consumers would use it instead of the new id.
        kept = (each for each in record.headers if each[0] != header_name(is_key))
        record = record._replace(headers=(*kept, *added))
        return record._replace(key=data) if is_key else record._replace(value=data)


async def encoder_for(
    client: RegistryClient,
    part: str,
    registered: Registered,
    message: str | None = None,
    *,
    in_header: bool = False,
) -> Encoder:
    """Return an encoder that serializes record keys or values with the schema ``registered``.

    ``part`` is ``"key"`` or ``"value"``. ``message`` selects a message type in a Protobuf schema.
    With ``in_header``, the schema's GUID is written to a record header. Otherwise, the schema's id
    is written before the data. Raises RegistryFailure.
    """
    schema, _ = await _load(client, registered)
    try:
        schema.message_indexes(message)
    except InvalidRecord as error:
        raise Rejected(str(error)) from None
    schema_id = registered.guid if in_header else registered.id
    if schema_id is None:
        raise Rejected(tr("This registry has no GUIDs, which schema id headers require"))
    return Encoder(part, schema, schema_id, message)


async def record_name(client: RegistryClient, definition: Definition) -> str | None:
    """Return the name by which ``RecordNameStrategy`` files a schema. Raises RegistryFailure."""
    unregistered = Registered(definition.schema, definition.schema_type, definition.references)
    schema, _ = await _load(client, unregistered)
    return schema.name


def default_subject(topic: str, part: str) -> str:
    """Return the default subject name for a topic's keys or values, such as ``orders-value``."""
    return f"{topic}-{part}"


async def _load(client: RegistryClient, root: Registered) -> tuple[Schema, int]:
    """Parse a schema, after fetching the schemas that it references.

    Return the parsed schema and the total number of characters in all these schemas.
    """
    parsed: dict[tuple[str, int], Schema] = {}
    size = 0

    async def load(registered: Registered, depth: int) -> Schema:
        nonlocal size
        size += len(registered.schema)
        if (
            depth > limits.MAX_REFERENCE_DEPTH
            or len(parsed) > limits.MAX_REFERENCES
            or size > limits.MAX_TOTAL_BYTES
        ):
            raise InvalidSchema(tr("its references are circular, too many or too large"))
        references = {}
        for each in registered.references or ():
            key = in_context_of(registered.subject, each.subject), each.version
            if key not in parsed:
                parsed[key] = await load(await client.version(*key, deleted=True), depth + 1)
            references[each.name] = parsed[key]
        return await asyncio.to_thread(
            parse_schema, registered.schema_type, registered.schema, references, strict=False
        )

    try:
        schema = await load(root, 0)
    except (InvalidSchema, MissingLibrary) as error:
        raise Rejected(
            tr("Cannot use schema %(id)s: %(reason)s", id=root.id or root.guid, reason=error)
        ) from None
    return schema, size


def in_context_of(referrer: str, subject: str) -> str:
    """Return the name ``subject``, prefixed with the schema context of the subject ``referrer``.

    A context is a namespace in the registry, written as in ``:.context:subject``. A reference that
    names no context belongs to the same context as the schema that contains the reference.
    """
    if subject.startswith(":.") or not referrer.startswith(":."):
        return subject
    return f":{referrer[1:].partition(':')[0]}:{subject}"
