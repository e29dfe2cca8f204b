"""``/topics/{topic}/records``: search, read, produce and live-tail records."""

import asyncio
import codecs
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Annotated, Final, Literal

import msgspec
from starlette.responses import Response

from kavka.client.consumer.deserializers import (
    Decoded,
    RecordDecoder,
    decoder_for,
    deserializer_named,
)
from kavka.client.consumer.filter_parser import parse
from kavka.client.consumer.filters import Filter
from kavka.client.consumer.found import (
    FoundRecord,
    Outcome,
    TimestampType,
    name_bytes,
)
from kavka.client.consumer.matching import Matcher
from kavka.client.consumer.search import (
    PAGE_BYTES,
    Page,
    Query,
    ReadAhead,
    find_records,
    get_record,
    select_partitions,
)
from kavka.client.consumer.subscription import Subscription
from kavka.client.consumer.tail import TailReader, take_records
from kavka.client.producer import ProducerRecord, produce_one
from kavka.management.forwarding import TAILS_MAX
from kavka.management.http.routes import Call, get, post
from kavka.management.http.streams import GuardedStream
from kavka.management.http.time_parameters import END_IN_MS, TIME_IN_MS
from kavka.management.problems import Problem
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k02_list_offsets import LATEST
from kavka.protocol.records.record import INT64_MAX
from kavka.runtime.texts import plain, tr
from kavka.wire_client import BrokerUnavailable

PREVIEW_BYTES: Final = 4_096  # truncation limit for keys and values in search results
CONCURRENT_QUERIES_MAX: Final = 8
WHERE_CHARACTERS_MAX: Final = 1_000
_QUEUE_SECONDS: Final = 10.0  # maximum wait for a free query slot

_queries = asyncio.Semaphore(CONCURRENT_QUERIES_MAX)
_tails = 0

Encoding = Literal["text", "base64"]


class DecodedData(msgspec.Struct):
    """Result of a deserializer.

    If ``error`` is set, the data could not be decoded. ``format`` is then ``bytes``, and ``text``
    is hexadecimal. ``schema_id`` is the id or GUID of the data's schema, if it has one.
    """

    format: str
    text: str
    truncated: bool
    error: str | None
    schema_id: int | str | msgspec.UnsetType = msgspec.UNSET


class RecordData(msgspec.Struct):
    """Record data: text if it is valid UTF-8, otherwise base64.

    ``decoded`` is included if the request names a deserializer for this part.
    """

    encoding: Encoding
    data: str
    size: int
    truncated: bool = False
    decoded: DecodedData | msgspec.UnsetType = msgspec.UNSET


class Header(msgspec.Struct):
    """Record header. If the name is not valid UTF-8, ``name_base64`` has its exact bytes."""

    name: str
    value: RecordData | None
    name_base64: str | msgspec.UnsetType = msgspec.UNSET


class Record(msgspec.Struct):
    """Record. ``value`` is included only on request, and is null for a tombstone.

    ``transaction`` is null for a record that is not transactional. Consumers that use
    ``read_committed`` see only those records and the ``committed`` ones.
    """

    topic: str
    partition: int
    offset: int
    timestamp: int
    timestamp_type: TimestampType
    transaction: Outcome | None
    size: int
    key: RecordData | None
    headers: list[Header]
    value: RecordData | msgspec.UnsetType | None = msgspec.UNSET


class SearchResult(msgspec.Struct):
    """Records that a search found.

    If ``cursor`` is set, the search is incomplete: repeat the request with that cursor to continue.
    With ``only_late``, the remaining records can match only if their timestamps are out of order.

    ``searched`` and ``searched_bytes`` count the records and bytes that this request read.
    ``offsets_done`` of ``offsets_total`` is the progress of the whole search. ``unreadable`` counts
    the records up to the cursor that might have matched, but are not JSON or failed to decode.

    If no records were found, ``why`` and ``explanation`` give the reason. ``oldest`` and ``newest``
    then give the range of the timestamps or, in a log of more than 2,000 records, the timestamps
    of its first and last records.
    """

    records: list[Record]
    cursor: str | None
    only_late: bool
    searched: int
    searched_bytes: int
    offsets_done: int
    offsets_total: int
    errors: dict[int, str]
    why: str | None
    explanation: str | None
    oldest: int | None
    newest: int | None
    unreadable: int = 0


class DeserializerQuery(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Deserializers for keys and values.

    The names are auto, schema, string, json, short, int, long, float, double, boolean, uuid, hex,
    msgpack, protobuf-raw, consumer-offsets and transaction-state. ``auto`` and ``schema`` decode
    Avro, Protobuf and JSON Schema through the schema registry.
    """

    key_deserializer: str | None = None
    value_deserializer: str | None = None

    def decoder(self, call: Call) -> RecordDecoder:
        """Return a record decoder that uses the query's key and value deserializers.

        Raises Problem if a deserializer name is unknown.
        """
        for field in ("key_deserializer", "value_deserializer"):
            try:
                if name := getattr(self, field):
                    deserializer_named(name)
            except KafkaError as error:
                raise Problem(400, "INVALID_REQUEST", str(error), field) from None
        schemas = call.app.schemas_for(call.user)
        return decoder_for(self.key_deserializer, self.value_deserializer, schemas)


class TailQuery(DeserializerQuery, kw_only=True):
    """Partitions to read, by default all, and criteria for their records.

    ``key`` matches the whole key, and ``contains`` a substring of the key, value or headers.
    ``where`` is a filter, such as ``amount > 50 and (state = paid or $key = 7)``. All three also
    apply to the deserialized data, and follow ``ignore_case``. ``committed`` omits aborted and open
    transactions.
    """

    partitions: list[Annotated[int, msgspec.Meta(ge=0)]] | None = None
    key: str | None = None
    contains: str | None = None
    where: Annotated[str, msgspec.Meta(max_length=WHERE_CHARACTERS_MAX)] = ""
    ignore_case: bool = False
    committed: bool = False

    def filter(self) -> Filter | None:
        """Parse the ``where`` filter. If it is invalid, raise Problem with the error's position."""
        try:
            return parse(self.where)
        except KafkaError as error:
            raise Problem(400, "INVALID_REQUEST", str(error), "where") from None


class SearchQuery(TailQuery, kw_only=True, rename={"since": "from", "until": "to"}):
    """Record search parameters.

    A time may also be in ISO 8601, ``now``, or an age such as ``1h30m``.

    ``from`` and ``to`` are Unix timestamps in ms. ``offset`` is the first offset to read in each
    partition. ``key`` matches the whole key, and ``contains`` a substring of the key, value or
    headers. ``where`` is a filter, such as ``amount > 50 and (state = paid or $key = 7)``. Its
    operators are =, !=, <, <=, >, >=, ~ (contains) and !~. ``ignore_case`` applies to all three.
    """

    offset: Annotated[int, msgspec.Meta(ge=0, le=INT64_MAX)] | None = None
    since: Annotated[int, TIME_IN_MS] | None = None
    until: Annotated[int, END_IN_MS] | None = None
    newest_first: bool = False
    limit: Annotated[int, msgspec.Meta(ge=1, le=1_000)] = 100
    cursor: str | None = None
    values: bool = False


@get("/topics/{topic}/records")
async def search(call: Call, topic: str, query: SearchQuery) -> SearchResult:
    """Search a topic's records. One request scans up to about 200,000, for up to 10 seconds."""
    page = await search_page(call, topic, query)
    decoder = query.decoder(call)
    return SearchResult(
        records=[await _record_info(each, decoder, values=query.values) for each in page.records],
        cursor=page.cursor,
        only_late=page.only_late,
        searched=page.searched,
        searched_bytes=page.searched_bytes,
        offsets_done=page.offsets_done,
        offsets_total=page.offsets_total,
        errors=page.errors,
        why=page.why,
        explanation=page.explanation,
        oldest=None if page.span is None else page.span.oldest,
        newest=None if page.span is None else page.span.newest,
        unreadable=page.unreadable,
    )


async def search_page(
    call: Call, topic: str, query: SearchQuery, read_ahead: ReadAhead | None = None
) -> Page:
    """Run a record search, first waiting if too many other searches are running."""
    for field, ms in (("from", query.since), ("to", query.until)):
        if ms is not None and abs(ms) >= INT64_MAX:
            message = tr("Invalid time %(value)s: out of range", value=ms)
            raise Problem(400, "INVALID_REQUEST", message, field)
    record_query = Query(
        topic=topic,
        partitions=query.partitions,
        offset=query.offset,
        since=query.since,
        until=query.until,
        newest_first=query.newest_first,
        key=_encoded(query.key),
        contains=_encoded(query.contains),
        where=query.filter(),
        ignore_case=query.ignore_case,
        decoder=query.decoder(call),
        committed=query.committed,
        limit=query.limit,
        cursor=query.cursor,
        read_ahead=read_ahead,
    )
    try:
        async with asyncio.timeout(_QUEUE_SECONDS):
            await _queries.acquire()
    except TimeoutError:
        raise Problem(
            429,
            "TOO_MANY_QUERIES",
            tr("Too many searches are running. Try again shortly"),
            retry_after="5",
        ) from None
    try:
        return await find_records(call.cluster, record_query)
    finally:
        _queries.release()


def _encoded(text: str | None) -> bytes | None:
    return None if text is None else text.encode()


async def _record_info(
    record: FoundRecord, decoder: RecordDecoder, *, values: bool, limit: int = PREVIEW_BYTES
) -> Record:
    """Convert a record to its API representation."""
    decoded = await decoder.chosen(record)
    return Record(
        topic=record.topic,
        partition=record.partition,
        offset=record.offset,
        timestamp=record.timestamp,
        timestamp_type=record.timestamp_type,
        transaction=record.transaction,
        size=record.size,
        key=_data(record.key, limit, decoded.get("decoded_key")),
        headers=[_header(name, _data(value, limit)) for name, value in record.headers],
        value=_data(record.value, limit, decoded.get("decoded_value")) if values else msgspec.UNSET,
    )


def _header(name: str, value: RecordData | None) -> Header:
    raw = name_bytes(name)
    text = raw.decode(errors="replace")
    return Header(text, value, msgspec.UNSET if text == name else b64encode(raw).decode())


def _data(data: bytes | None, limit: int, decoded: Decoded | None = None) -> RecordData | None:
    """Encode up to ``limit`` bytes for JSON: as text if they are valid UTF-8, else as base64."""
    if data is None:
        return None
    truncated = len(data) > limit
    chunk = data[:limit]
    try:
        # Truncation may split a multi-byte character, which is then dropped.
        text, _ = codecs.utf_8_decode(chunk, "strict", not truncated)
        result = RecordData("text", text, len(data), truncated)
    except UnicodeDecodeError:
        result = RecordData("base64", b64encode(chunk).decode(), len(data), truncated)
    if decoded is not None:
        text = decoded.text
        result.decoded = DecodedData(decoded.format, text[:limit], len(text) > limit, decoded.error)
        if decoded.schema_id is not None:
            result.decoded.schema_id = decoded.schema_id
    return result


class DownloadQuery(DeserializerQuery, kw_only=True):
    """Query with ``download``, which returns the raw key or value as a file."""

    download: Literal["key", "value"] | None = None


@get("/topics/{topic}/records/{partition}/{offset}")
async def one(call: Call, topic: str, partition: int, offset: int, query: DownloadQuery) -> Record:
    """Get a single record without truncation."""
    record = await get_record(call.cluster, topic, partition, offset)
    if query.download is None:
        return await _record_info(record, query.decoder(call), values=True, limit=1 << 30)
    data = record.key if query.download == "key" else record.value
    name = f"{topic}-{partition}-{offset}.{query.download}"
    return Response(  # type: ignore[return-value]
        data or b"",
        media_type="application/octet-stream",
        headers={"content-disposition": f'attachment; filename="{name}"'},
    )


class NewHeader(msgspec.Struct, forbid_unknown_fields=True):
    """Header to produce. ``encoding`` applies to the value."""

    name: str
    value: str | None
    encoding: Encoding = "text"


class NewRecord(msgspec.Struct, forbid_unknown_fields=True):
    """Record to produce.

    A null value is a tombstone, which deletes the key in a compacted topic. ``encoding`` applies to
    the value, and to the key unless ``key_encoding`` is set. Give ``headers`` as a list if they are
    repeated, null or binary.
    """

    value: str | None
    key: str | None = None
    headers: dict[str, str] | list[NewHeader] = {}
    partition: Annotated[int, msgspec.Meta(ge=0)] | None = None
    encoding: Encoding = "text"
    key_encoding: Encoding | None = None


class RecordPosition(msgspec.Struct):
    """Partition and offset of the produced record."""

    partition: int
    offset: int


@post("/topics/{topic}/records")
async def write(call: Call, topic: str, body: NewRecord) -> RecordPosition:
    """Produce a record."""
    headers = body.headers
    if isinstance(headers, dict):
        headers = [NewHeader(name, value) for name, value in headers.items()]
    record = ProducerRecord(
        value=_bytes(body.value, body.encoding, "value"),
        key=_bytes(body.key, body.key_encoding or body.encoding, "key"),
        headers=tuple(
            (each.name, _bytes(each.value, each.encoding, f"headers[{index}].value"))
            for index, each in enumerate(headers)
        ),
    )
    return await produce(call, topic, record, body.partition)


async def produce(
    call: Call, topic: str, record: ProducerRecord, partition: int | None
) -> RecordPosition:
    """Produce a record, after checking that the topic exists.

    Without the check, a mistyped topic name could auto-create a topic.
    """
    await select_partitions(call.cluster, topic, None if partition is None else [partition])
    return RecordPosition(*await produce_one(call.cluster, topic, record, partition=partition))


def _bytes(text: str | None, encoding: Encoding, field: str) -> bytes | None:
    if text is None:
        return None
    try:
        return text.encode() if encoding == "text" else b64decode(text, validate=True)
    except ValueError:
        raise Problem(
            400, "INVALID_BODY", tr("The %(field)s is not valid base64", field=field), field
        ) from None


@get("/topics/{topic}/records:follow")
async def follow(call: Call, topic: str, query: TailQuery) -> Response:
    """Stream new records as server-sent events.

    The comment ``: unreadable=N`` counts further records that the criteria could not be checked on.
    The comment ``: exists=false`` says that the topic was deleted, and ``: exists=true`` that it
    was created again.
    """
    decoder = query.decoder(call)

    async def as_events(records: list[FoundRecord]) -> list[object]:
        return [await _record_info(each, decoder, values=True) for each in records]

    return await live_tail(call, topic, query, as_events, b": %s=%s\n\n")


EventEncoder = Callable[[list[FoundRecord]], Awaitable[list[object]]]
"""A function that converts new records to the JSON data of server-sent events."""


async def live_tail(
    call: Call, topic: str, query: TailQuery, encode: EventEncoder, notice: bytes
) -> Response:
    """Return a stream of server-sent events about the new records that match ``query``.

    ``notice`` is the format of an event that has a name and a value instead of records.
    """
    global _tails
    if _tails >= TAILS_MAX:
        raise Problem(
            429,
            "TOO_MANY_TAILS",
            tr("The limit of %(limit)s concurrent live tails has been reached", limit=TAILS_MAX),
            retry_after="30",
        )
    matcher = Matcher(
        query.decoder(call),
        _encoded(query.key),
        _encoded(query.contains),
        query.filter(),
        query.ignore_case,
    )
    tps = await select_partitions(call.cluster, topic, query.partitions)
    subscription = Subscription(topic, query.partitions)
    reader = TailReader(call.cluster, subscription, committed=query.committed, outcomes=True)
    await reader.assign(dict.fromkeys(tps, LATEST))
    _tails += 1
    return GuardedStream(
        _events(topic, reader, matcher, encode, notice), media_type="text/event-stream"
    )


async def _events(
    topic: str, reader: TailReader, matcher: Matcher, encode: EventEncoder, notice: bytes
) -> AsyncIterator[bytes]:
    global _tails
    try:
        prefilter = matcher.prefilter(topic)
        reported = 0
        exists = True
        while True:
            records: list[FoundRecord] = []
            size = 0
            for tp, fetched in (await reader.poll()).items():
                while fetched.batches:
                    matches = await matcher.select(await take_records(tp, fetched, prefilter))
                    records += matches
                    size += sum(each.memory_size for each in matches)
                    if size > PAGE_BYTES:
                        yield b"".join(map(_event, await encode(records)))
                        records, size = [], 0
            events = b"".join(map(_event, await encode(records))) if records else b""
            if matcher.unreadable > reported:
                events += notice % (b"unreadable", b"%d" % (matcher.unreadable - reported))
                reported = matcher.unreadable
            if reader.has_partitions != exists:
                exists = reader.has_partitions
                events += notice % (b"exists", msgspec.json.encode(exists))
            yield events or b": \n\n"  # a keep-alive comment detects disconnected clients
    except (KafkaError, BrokerUnavailable) as error:
        yield b"event: error\n" + _event(str(error))
    finally:
        reader.close()
        _tails -= 1


def _event(data: object) -> bytes:
    return b"data: " + msgspec.json.encode(data, enc_hook=plain) + b"\n\n"
