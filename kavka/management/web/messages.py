"""Message pages: search by time, offset, key or content; view; produce; and live tail."""

import asyncio
from typing import Annotated, Final, Literal, NamedTuple

import msgspec
from starlette.responses import RedirectResponse, Response

from kavka.client.admin.topics import list_topics
from kavka.client.consumer.deserializers import INTERNAL_FORMATS, NAMES, SCHEMA
from kavka.client.consumer.found import FoundRecord
from kavka.client.consumer.search import Page, get_record, records_at, select_partitions
from kavka.client.producer import ProducerRecord
from kavka.client.registry.errors import Unavailable
from kavka.management.api.records import (
    WHERE_CHARACTERS_MAX,
    DeserializerQuery,
    SearchQuery,
    live_tail,
    produce,
    search_page,
)
from kavka.management.http.permissions import registry_for
from kavka.management.http.routes import Call, get, post
from kavka.management.http.signature import segment
from kavka.management.http.time_parameters import parse_field
from kavka.management.problems import Problem
from kavka.management.web import message_download, message_form
from kavka.management.web.forms import integer
from kavka.management.web.message_columns import Column, most_useful, parse_columns
from kavka.management.web.message_display import detail_of, row_of
from kavka.management.web.page import form_error, page, redirect
from kavka.management.web.page_access import may_open
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.record import INT64_MAX
from kavka.runtime.texts import tr
from kavka.runtime.times import end_of

_PAGE_SIZE: Final = 50
_ROWS_MAX: Final = 500  # rows that the live tail keeps, and that a running search collects
_DIGITS_MAX: Final = 40

_Count = Annotated[int, msgspec.Meta(ge=0, le=INT64_MAX)]


@get("/messages")
async def choose(call: Call) -> Response:
    """Show the topic selector, or redirect to the selected topic."""
    if topic := call.query.get("topic"):
        return RedirectResponse(f"/topics/{segment(topic.strip())}/messages", 303)
    names = sorted(each.name for each in await list_topics(call.cluster) if not each.internal)
    return page(call, "messages_choose", names=names)


class SearchForm(DeserializerQuery, kw_only=True, rename={"since": "from", "until": "to"}):
    """Raw fields of the search and live tail forms. Any of them may be empty.

    ``matches`` and the fields after it are the totals of the pages before ``cursor``.
    """

    partition: str = ""
    offset: str = ""
    since: str = ""
    until: str = ""
    key: str = ""
    contains: str = ""
    where: str = ""
    ignore_case: bool = False
    committed: bool = False
    order: str = "newest"
    columns: str = ""
    cursor: str = ""
    matches: _Count = 0
    searched: _Count = 0
    searched_bytes: _Count = 0
    unreadable: _Count = 0

    @property
    def has_more_options(self) -> bool:
        """Whether a field that is usually folded away affects the results."""
        return any((self.key, self.committed, self.key_deserializer, self.value_deserializer))

    @property
    def has_criteria(self) -> bool:
        """Whether the user searches by content, rather than browses by position or time."""
        return bool(self.key or self.contains or self.where.strip())

    @property
    def rows_max(self) -> int:
        """The number of matches after which the page stops following the cursor by itself."""
        return _ROWS_MAX if self.has_criteria else _PAGE_SIZE

    def parse(self) -> SearchQuery:
        """Return the search that the form describes. Raises Problem for an invalid field."""
        if len(self.where) > WHERE_CHARACTERS_MAX:
            message = tr(
                "The filter is longer than %(limit)s characters", limit=WHERE_CHARACTERS_MAX
            )
            raise Problem(400, "INVALID_REQUEST", message, "where")
        partition, offset = _number(self.partition, "partition"), _number(self.offset, "offset")
        return SearchQuery(
            partitions=None if partition is None else [partition],
            offset=offset,
            since=parse_time(self.since, "from"),
            until=parse_end(self.until, "to"),
            key=self.key or None,
            contains=self.contains or None,
            where=self.where,
            ignore_case=self.ignore_case,
            committed=self.committed,
            key_deserializer=self.key_deserializer,
            value_deserializer=self.value_deserializer,
            newest_first=self.order == "newest" and offset is None,
            cursor=self.cursor or None,
            limit=min(_PAGE_SIZE, self.rows_max - self.matches % self.rows_max),
        )


class Progress(NamedTuple):
    """The totals of a search, from its first page up to and including the current one."""

    matches: int
    searched: int
    searched_bytes: int
    unreadable: int
    percent: int  # rounded down, so that only a complete search shows 100
    goes_on: bool  # whether the page's script fetches the next page without being asked


def _progress(form: SearchForm, found: Page) -> Progress:
    matches = form.matches + len(found.records)
    is_full = bool(found.records) and matches % form.rows_max == 0
    return Progress(
        matches=matches,
        searched=form.searched + found.passed,
        searched_bytes=form.searched_bytes + found.passed_bytes,
        unreadable=form.unreadable + found.unreadable,
        percent=100 * found.offsets_done // max(found.offsets_total, 1) if found.cursor else 100,
        goes_on=found.cursor is not None and not is_full,
    )


def _for_topic[Query: DeserializerQuery](query: Query, topic: str) -> Query:
    """Choose an internal topic's own format for each part that has no deserializer yet."""
    name = INTERNAL_FORMATS.get(topic)
    return msgspec.structs.replace(
        query,
        key_deserializer=query.key_deserializer or name,
        value_deserializer=query.value_deserializer or name,
    )


def _number(text: str, name: str) -> int | None:
    """Parse a partition or offset. Return None for blank text."""
    text = text.strip().replace(",", "")
    if not text:
        return None
    if not text.isascii() or not text.isdigit():
        message = tr("%(value)s is not a number", value=repr(text))
    elif len(text) > _DIGITS_MAX or int(text) > INT64_MAX:
        message = tr("%(value)s is too large", value=text[:_DIGITS_MAX])
    else:
        return int(text)
    raise Problem(400, "INVALID_REQUEST", message, name)


def parse_time(text: str, name: str) -> int | None:
    """Convert an ISO 8601 time, an age such as ``1h``, or digits to a Unix timestamp in ms.

    A time without a zone is in UTC. Returns None for empty text. For invalid text, raises a Problem
    that names the form field ``name``.
    """
    text = text.strip()
    return parse_field(text, name, "2026-03-01 12:00") if text else None


def parse_end(text: str, name: str) -> int | None:
    """Like :func:`parse_time`, for the end of a search, which includes the second that it names."""
    time_ms = parse_time(text, name)
    return None if time_ms is None else end_of(text.strip(), time_ms)


async def _partitions(call: Call, topic: str) -> list[int]:
    return [tp.partition for tp in await select_partitions(call.cluster, topic, None)]


@get("/topics/{topic}/messages")
async def messages(call: Call, topic: str, query: SearchForm) -> Response:
    """Show the search form and one page of its results. The script appends the further pages."""
    partitions = await _partitions(call, topic)
    found: Page | None = None
    columns: list[Column] = []
    rows, error, where = [], "", None
    try:
        columns = parse_columns(query.columns)
        search = _for_topic(query.parse(), topic)
        decoder, where = search.decoder(call), search.filter()
        found = await search_page(call, topic, search)
        rows = [await row_of(each, decoder, columns) for each in found.records]
    except Exception as failure:
        error = form_error(failure)
    return page(
        call,
        "messages",
        topic=topic,
        partitions=partitions,
        deserializers=NAMES,
        query=query,
        found=found,
        progress=found and _progress(query, found),
        rows=rows,
        columns=columns,
        suggestions=most_useful([each.suggestions for each in rows], columns),
        where=where,
        error=error,
    )


class TableForm(SearchForm, kw_only=True):
    """A search, and the matches that its page shows, each as ``partition:offset``."""

    at: str


@get("/topics/{topic}/messages:table")
async def table(call: Call, topic: str, query: TableForm) -> Response:
    """Render messages that a search has found with other columns, without searching again."""
    columns, decoder = parse_columns(query.columns), _for_topic(query, topic).decoder(call)
    offsets: dict[int, list[int]] = {}
    for position in query.at.split(",", _ROWS_MAX - 1):  # a longer list ends in an invalid offset
        partition, _, offset = position.partition(":")
        number = integer(offset, "at", 0, INT64_MAX - 1)
        offsets.setdefault(integer(partition, "at"), []).append(number)
    rows = [
        await row_of(record, decoder, columns)
        for tp in await select_partitions(call.cluster, topic, offsets)
        async for record in records_at(call.cluster, tp, offsets[tp.partition])
    ]
    suggestions = most_useful([each.suggestions for each in rows], columns)
    return page(
        call,
        "message_table",
        topic=topic,
        query=query,
        rows=rows,
        columns=columns,
        suggestions=suggestions,
    )


class DownloadForm(SearchForm, kw_only=True):
    """A search, and the file format for its matches."""

    format: message_download.Format = "csv"


@get("/topics/{topic}/messages:download")
async def download(call: Call, topic: str, query: DownloadForm) -> Response:
    """Download all matches of a search."""
    search, columns = _for_topic(query.parse(), topic), parse_columns(query.columns)
    return await message_download.download(call, topic, search, columns, query.format)


class MessageQuery(DeserializerQuery, kw_only=True):
    """Query parameters of the message page.

    If ``step`` is set, the page shows the record before or after the offset in the URL path.
    """

    step: Literal["previous", "next"] | None = None


@get("/topics/{topic}/messages/{partition}/{offset}")
async def show(
    call: Call, topic: str, partition: int, offset: int, query: MessageQuery
) -> Response:
    """Show one message. The side panel next to a message list shows the same content.

    If there is no record at the offset, redirect to a list of the messages after that offset.
    """
    neighbour = None
    if query.step is not None:
        neighbour = await _neighbour(call, topic, partition, offset, query.step == "previous")
    try:
        record = neighbour or await get_record(call.cluster, topic, partition, offset)
    except KafkaError as error:
        if error.code != ErrorCode.OFFSET_OUT_OF_RANGE:
            raise
        where = f"partition={partition}&offset={max(offset, 0)}&order=oldest"
        return RedirectResponse(f"/topics/{segment(topic)}/messages?{where}", 303)
    return page(
        call,
        "message",
        topic=topic,
        query=query,
        message=await detail_of(record, _for_topic(query, topic).decoder(call)),
        is_at_end=query.step is not None and neighbour is None,
    )


async def _neighbour(
    call: Call, topic: str, partition: int, offset: int, backward: bool
) -> FoundRecord | None:
    """Return the record before ``offset`` if ``backward`` is true, or else the one after it.

    Transaction markers and offsets removed by compaction are skipped. Returns None if there is no
    such record.
    """
    start = offset - 1 if backward else offset + 1
    query = SearchQuery(partitions=[partition], offset=start, newest_first=backward, limit=1)
    return next(iter((await search_page(call, topic, query)).records), None)


@get("/topics/{topic}/messages:follow")
async def follow(call: Call, topic: str, query: SearchForm) -> Response:
    """Show the live tail."""
    error = ""
    columns: list[Column] = []
    try:
        columns = parse_columns(query.columns)
        query.decoder(call)
        query.parse().filter()
    except Problem as failure:
        error = form_error(failure)
    return page(
        call,
        "messages_follow",
        topic=topic,
        partitions=await _partitions(call, topic),
        deserializers=NAMES,
        query=query,
        error=error,
        columns=columns,
        rows_max=_ROWS_MAX,
    )


@get("/topics/{topic}/messages:stream")
async def stream(call: Call, topic: str, query: SearchForm) -> Response:
    """Stream the live tail's table rows as server-sent events, newest first."""
    search, columns = _for_topic(query.parse(), topic), parse_columns(query.columns)
    decoder = search.decoder(call)

    async def as_events(records: list[FoundRecord]) -> list[object]:
        if len({each.partition for each in records}) > 1:
            records = sorted(records, key=lambda each: each.timestamp)
        rows = [await row_of(each, decoder, columns) for each in reversed(records[-_ROWS_MAX:])]
        html = page(call, "message_rows", topic=topic, query=query, rows=rows, columns=columns).body
        return [{"count": len(records), "rows": bytes(html).decode()}]

    return await live_tail(call, topic, search, as_events, b"event: %s\ndata: %s\n\n")


@get("/topics/{topic}/messages:new")
async def form(call: Call, topic: str) -> Response:
    """Show the form for a new message, optionally prefilled from an existing one."""
    original = await _original(call, topic, call.query.get("partition"), call.query.get("offset"))
    fields = {} if original is None else message_form.fields_of(original)
    return await _form_page(call, topic, fields, "")


@post("/topics/{topic}/messages")
async def send(call: Call, topic: str) -> Response:
    """Produce one message."""
    fields = await call.form()
    try:
        original = None
        if message_form.needs_original(fields):
            source = fields.get("original_partition"), fields.get("original_offset")
            original = await _original(call, topic, *source)
        partition = _number(fields.get("partition", ""), "partition")
        record = await _encoded(call, topic, fields, message_form.record_of(fields, original))
        position = await produce(call, topic, record, partition)
    except Exception as failure:
        return await _form_page(call, topic, fields, form_error(failure))
    path = f"/topics/{segment(topic)}/messages/{position.partition}/{position.offset}"
    if not may_open(call, path):
        path = f"/topics/{segment(topic)}/messages:new"
    return redirect(path, "sent")


async def _encoded(
    call: Call, topic: str, fields: dict[str, str], record: ProducerRecord
) -> ProducerRecord:
    """Encode the record's key and value with a schema, where the form's format is ``schema``.

    The schema is the latest version of the subject in the form, or of the topic's default subject.
    """
    for part, data in (("key", record.key), ("value", record.value)):
        if fields.get(f"{part}_format") != SCHEMA or data is None:
            continue
        from kavka.client.registry.codec import default_subject, encoder_for

        own = default_subject(topic, part)
        subject = fields.get(f"{part}_subject", "").strip() or own
        message = fields.get(f"{part}_message", "").strip() or None
        try:
            registry = await registry_for(call, None if subject == own else "viewer")
            encoder = await encoder_for(registry, part, await registry.version(subject), message)
        except Unavailable as error:  # report it in the form, to keep the user's input
            raise Problem(400, error.code.name, str(error)) from None
        record = await asyncio.to_thread(encoder.encode, record)
    return record


async def _original(
    call: Call, topic: str, partition_text: str | None, offset_text: str | None
) -> FoundRecord | None:
    """Fetch the existing record that the form copies, or return None for a new message."""
    partition = _number(partition_text or "", "partition")
    offset = _number(offset_text or "", "offset")
    if partition is None or offset is None:
        return None
    return await get_record(call.cluster, topic, partition, offset)


async def _form_page(call: Call, topic: str, fields: dict[str, str], error: str) -> Response:
    partitions = await _partitions(call, topic)
    return page(
        call,
        "message_new",
        topic=topic,
        partitions=partitions,
        given=fields,
        error=error,
        has_registry=call.app.has_registry,
    )
