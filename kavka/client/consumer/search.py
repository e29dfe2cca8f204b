"""Record search by partition, offset, time and content, oldest or newest first.

The cost of a query does not depend on the size of the topic. A query stops when it has a full page
of results or has reached its limit on records, bytes or time. The result includes a cursor from
which the next query continues. An empty result includes the reason why nothing was found.
A caller that follows the cursor passes a :class:`ReadAhead`, so that nothing is fetched twice.

Producers choose timestamps, so a log need not be in timestamp order. The time index finds the first
record of a time range, but other records in that range can occur anywhere after it. A search
therefore has two phases. The first phase scans the offsets that would hold the time range if the
log were in timestamp order, plus a margin. The second phase scans the rest of the log for "late"
records, which are in the time range but were appended after newer records.
"""

import asyncio
from collections.abc import AsyncIterator, Container, Iterable, Mapping
from contextlib import closing, suppress
from typing import Final, NamedTuple

import msgspec

from kavka.client.admin.offsets import list_offsets
from kavka.client.admin.topics import describe_topics
from kavka.client.connection import ClusterClient
from kavka.client.consumer.batches import Fetched, count_records, read_batches
from kavka.client.consumer.deserializers import RecordDecoder, decoder_for
from kavka.client.consumer.explanations import (
    EmptyReason,
    EmptySearch,
    TimeSpan,
    explain,
    out_of_range_message,
)
from kavka.client.consumer.fetcher import (
    FETCH_BYTES,
    PARTITION_FETCH_BYTES,
    FetchResults,
    discard,
)
from kavka.client.consumer.filters import Filter
from kavka.client.consumer.found import FoundRecord, in_time_range
from kavka.client.consumer.matching import Matcher
from kavka.client.consumer.outcomes import fetch_with_outcomes
from kavka.client.consumer.scan import BackwardScan, ForwardScan, Scan
from kavka.client.errors import unwrap
from kavka.client.pipelining import LARGE_RESPONSES_MAX, pipelined
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import EARLIEST, LATEST
from kavka.protocol.records.record import INT64_MAX
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

LIMIT_MAX: Final = 10_000
PAGE_BYTES: Final = 16 << 20
"""The maximum total size of the keys and values in one page of search results.

The last record of a page may take the total over this limit.
"""

_FIRST_BYTES: Final = 32 << 10  # first fetch size per partition; often enough to fill a page
_FETCH_GROWTH: Final = 4
_MARGIN: Final = 2_000  # offsets, shared by all partitions
_SPAN_RECORDS: Final = 2_000  # the longest log whose exact time span an empty result reports
_LATE: Final = "late"  # marks the cursor entries of the second phase
# The cursor entry for the number of offsets that earlier pages have passed. It has the form of a
# partition's entry, so that earlier versions ignore it. Cursors of 0.4.0 may also have an entry -2.
_DONE: Final = -1


class Budget(msgspec.Struct, frozen=True):
    """Limits on the records, bytes and time that one query may scan without filling its page."""

    records: int = 10_000  # that were decoded, and did not match
    scanned: int = 200_000  # records that did not match, including those ruled out by their bytes
    bytes: int = 200_000_000
    seconds: float = 10.0


class ReadAhead:
    """The batches that one page has fetched beyond its cursor, kept for the search's next page."""

    def __init__(self) -> None:
        self.search: _Search | None = None  # of the last page

    def close(self) -> None:
        """Drop the batches, and cancel the fetch that is under way."""
        if self.search is not None:
            self.search.close()
            self.search = None


class Query(msgspec.Struct, frozen=True, kw_only=True):
    """Search criteria. Times are inclusive Unix timestamps in ms."""

    topic: str
    partitions: list[int] | None = None  # None: all
    offset: int | None = None  # first offset to read, in either direction
    since: int | None = None
    until: int | None = None
    newest_first: bool = False
    key: bytes | None = None
    contains: bytes | None = None  # substring of the key, the value or a header
    where: Filter | None = None
    ignore_case: bool = False
    decoder: RecordDecoder = decoder_for(None, None)
    committed: bool = False  # read_committed isolation
    limit: int = 100
    needs_span: bool = True  # in an empty result without a time range; it takes more fetches
    cursor: str | None = None  # from the previous page
    read_ahead: ReadAhead | None = None  # the same for all pages of a search


class Page(msgspec.Struct, frozen=True):
    """One page of search results."""

    records: list[FoundRecord]
    cursor: str | None  # None on the last page
    searched: int  # records scanned, including those that the next page scans again
    searched_bytes: int
    errors: dict[int, str]  # by partition
    offsets_done: int = 0  # by this page and those before it
    offsets_total: int = 0  # of the whole search; it grows if the search follows new records
    only_late: bool = False  # further pages can hold only records with out-of-order timestamps
    why: EmptyReason | None = None  # this and the following are set only on an empty first page
    explanation: str | None = None
    span: TimeSpan | None = None
    unreadable: int = 0  # records up to the cursor that might match if they could be decoded
    passed: int = 0  # records scanned up to the cursor, so that the pages of a search add up
    passed_bytes: int = 0


async def find_records(cluster: ClusterClient, query: Query, budget: Budget | None = None) -> Page:
    """Return one page of matches. Raises KafkaError for invalid criteria or an unknown topic."""
    _validate(query)
    bounds, missing = await _bounds(cluster, query)
    search = _Search(cluster, query, bounds, budget or Budget())
    if query.read_ahead is None:
        records = await search.run()
    else:
        records = await search.run_with(query.read_ahead)
    passed, passed_bytes = await search.passed()
    page = Page(
        records=records,
        cursor=search.cursor,
        searched=search.searched,
        searched_bytes=search.searched_bytes,
        errors=missing | search.errors,
        offsets_done=search.offsets_total - search.remaining,
        offsets_total=search.offsets_total,
        only_late=search.only_late,
        unreadable=search.unreadable,
        passed=passed,
        passed_bytes=passed_bytes,
    )
    is_complete = page.cursor is None or (page.only_late and not search.in_time_range)
    if not records and is_complete and query.cursor is None and not page.errors:
        # If the reason cannot be verified, return the page without one.
        with suppress(KafkaError):
            return await _explained(cluster, query, bounds, search, page)
    return page


def _validate(query: Query) -> None:
    for ms in (query.since, query.until):
        if ms is not None and abs(ms) >= INT64_MAX:
            message = tr("Invalid time %(value)s: out of range", value=ms)
            raise KafkaError(ErrorCode.INVALID_REQUEST, message)
    if query.since is not None and query.until is not None and query.since > query.until:
        raise KafkaError(ErrorCode.INVALID_REQUEST, tr("The time range ends before it starts"))


async def get_record(
    cluster: ClusterClient, topic: str, partition: int, offset: int
) -> FoundRecord:
    """Return the record at an offset. Raises KafkaError OFFSET_OUT_OF_RANGE if there is none."""
    tp = TopicPartition(topic, partition)
    bounds, _ = await _bounds(cluster, Query(topic=topic, partitions=[partition]))
    if tp in bounds and offset not in bounds[tp].log:
        message = out_of_range_message(offset, bounds[tp].log)
        raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, message)
    at = {tp: min(max(offset, 0), INT64_MAX - 1)}
    found = await fetch_with_outcomes(cluster, at, stops={tp: offset + 1}, partition_bytes=1)
    for record in (await read_batches(tp, unwrap(found, tp).batches)).records:
        return record
    raise KafkaError(
        ErrorCode.OFFSET_OUT_OF_RANGE,
        tr(
            "Partition %(partition)s has no record at offset %(offset)s. It was removed by "
            "compaction or is a transaction marker",
            partition=tp,
            offset=offset,
        ),
    )


async def records_at(
    cluster: ClusterClient, tp: TopicPartition, offsets: Iterable[int]
) -> AsyncIterator[FoundRecord]:
    """Yield the records that still exist at ``offsets``, reading each batch once."""
    wanted = set(offsets)
    position = 0
    for offset in sorted(wanted):
        if offset < position:
            continue
        found = await fetch_with_outcomes(cluster, {tp: offset}, partition_bytes=1)
        if (
            isinstance(error := found[tp], KafkaError)
            and error.code == ErrorCode.OFFSET_OUT_OF_RANGE
        ):
            continue
        fetched = unwrap(found, tp)
        for record in (await read_batches(tp, fetched.batches)).records:
            if record.offset in wanted:
                yield record
        position = fetched.position


# -- offset ranges --------------------------------------------------------------------------


class _Bounds(NamedTuple):
    """The offsets to search in one partition."""

    log: range  # all offsets that are visible at the query's isolation level
    low: int  # no earlier record is in the time range
    late: int  # where the second phase starts


async def select_partitions(
    cluster: ClusterClient, topic: str, indexes: Iterable[int] | None
) -> list[TopicPartition]:
    """Return the given partitions of a topic, or all. Raises KafkaError if one does not exist."""
    described = unwrap(await describe_topics(cluster, [topic]), topic)
    existing = {each.index for each in described.partitions}
    selected = existing if indexes is None else set(indexes)
    if unknown := selected - existing:
        raise KafkaError(
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
            tr(
                "Topic %(topic)s has no partition %(partition)s (partition count: %(count)s)",
                topic=topic,
                partition=min(unknown),
                count=len(existing),
            ),
        )
    return [TopicPartition(topic, index) for index in sorted(selected)]


async def _bounds(
    cluster: ClusterClient, query: Query
) -> tuple[dict[TopicPartition, _Bounds], dict[int, str]]:
    """Return the offsets to search in each available partition, and errors for the others."""
    tps = await select_partitions(cluster, query.topic, query.partitions)
    starts, ends = await asyncio.gather(
        list_offsets(cluster, dict.fromkeys(tps, EARLIEST)),
        list_offsets(cluster, dict.fromkeys(tps, LATEST), committed=query.committed),
    )
    lows, beyond = starts, ends
    if query.since is not None:
        lows = await list_offsets(cluster, dict.fromkeys(tps, max(query.since, 0)))
    if query.until is not None:
        beyond = await list_offsets(cluster, dict.fromkeys(tps, max(query.until + 1, 0)))
    bounds, errors = {}, {}
    for tp in tps:
        try:
            start, end, low, late = (
                unwrap(each, tp).offset for each in (starts, ends, lows, beyond)
            )
        except KafkaError as error:
            errors[tp.partition] = str(error)
            continue
        bounds[tp] = _Bounds(
            log=range(start, max(start, end)),
            low=end if low < 0 else low,
            late=end if late < 0 else min(end, late + _MARGIN // len(tps)),
        )
    return bounds, errors


def _scans(query: Query, bounds: Mapping[TopicPartition, _Bounds]) -> tuple[list[Scan], list[Scan]]:
    """Create the partition scans for the two phases of a search.

    The first list covers the offsets where the query's time range is expected. The second covers
    the rest of each log, which may hold records with out-of-order timestamps.
    """
    resumed, resumed_late = ({}, {}) if query.cursor is None else _read_cursor(query.cursor)
    first: list[Scan] = []
    second: list[Scan] = []
    for tp, (log, low, late) in bounds.items():
        high = log.stop
        if query.offset is not None and query.newest_first:
            high = min(high, query.offset + 1)
        elif query.offset is not None:
            low = max(low, query.offset)
        if query.cursor is not None:
            late = resumed_late.get(tp.partition, high)
        second.append(ForwardScan(tp, max(low, late), high))
        at, high = resumed.get(tp.partition), min(high, late)
        if query.cursor is not None and at is None:
            continue
        if query.newest_first:
            first.append(BackwardScan(tp, low, high if at is None else min(high, at)))
        else:
            first.append(ForwardScan(tp, low if at is None else max(low, at), high))
    return first, second


def _read_cursor(text: str) -> tuple[dict[int, int], dict[int, int]]:
    """Parse a page cursor into the offsets at which the search continues, by partition.

    The first dict is for the main scan, and the second for the scan for out-of-order timestamps.
    """
    first: dict[int, int] = {}
    second: dict[int, int] = {}
    try:
        for entry in text.split(","):
            partition, offset = entry.removesuffix(f":{_LATE}").split(":")
            (second if entry.endswith(_LATE) else first)[int(partition)] = int(offset)
    except ValueError:
        raise KafkaError(ErrorCode.INVALID_REQUEST, tr("Invalid page cursor")) from None
    return first, second


# -- the search -----------------------------------------------------------------------------


class _Search:
    """One search across several partitions, which merges their matching records by timestamp.

    The search stops reading when it reaches the query's limit on records, bytes or time. While it
    decodes batches, the next fetch is under way.
    """

    def __init__(
        self,
        cluster: ClusterClient,
        query: Query,
        bounds: Mapping[TopicPartition, _Bounds],
        budget: Budget,
    ) -> None:
        self._cluster = cluster
        self._query = query
        self._first, self._second = _scans(query, bounds)
        self._budget = budget
        self._deadline = asyncio.get_running_loop().time() + budget.seconds
        self.matcher = Matcher(
            query.decoder, query.key, query.contains, query.where, query.ignore_case
        )
        self._prefilter = self.matcher.prefilter(query.topic)
        self._fetch_bytes = _FIRST_BYTES
        self._fetching: asyncio.Task[None] | None = None
        self._decoded = 0
        self._matched = 0
        self._fetched_bytes = 0
        self._wanted_bytes = 0
        self.searched = 0
        self.searched_bytes = 0
        self.in_time_range = 0
        self.errors: dict[int, str] = {}
        carried = {} if query.cursor is None else _read_cursor(query.cursor)[0]
        self._initial = self.remaining
        self.offsets_total = min(max(carried.get(_DONE, 0), 0), INT64_MAX) + self._initial

    @property
    def remaining(self) -> int:
        """The number of offsets that the cursor has yet to pass."""
        return sum(scan.remaining for scan in self._first + self._second)

    @property
    def unreadable(self) -> int:
        """The number of unreadable records, without those that the next page reads again."""
        return sum(
            (offset < scan.next) == isinstance(scan, ForwardScan)
            for scan in self._first + self._second
            for offset in scan.unreadable
        )

    @property
    def cursor(self) -> str | None:
        """The position from which the next page continues, or None if the search is complete."""
        entries = [
            f"{scan.tp.partition}:{scan.next}{suffix}"
            for scans, suffix in ((self._first, ""), (self._second, f":{_LATE}"))
            for scan in scans
            if not scan.done
        ]
        if not entries:
            return None
        entries.append(f"{_DONE}:{self.offsets_total - self.remaining}")
        return ",".join(entries)

    @property
    def only_late(self) -> bool:
        """Whether all that remains is to scan for records with out-of-order timestamps."""
        return all(scan.done for scan in self._first) and self.cursor is not None

    async def passed(self) -> tuple[int, int]:
        """Return the records and bytes scanned, without those that the next page scans again."""
        records = self.searched
        size = self._wanted_bytes
        for scan in self._first + self._second:
            for batch in scan.found_in:
                if repeated := batch.within(scan.ahead):
                    size -= repeated.wanted_bytes
                    with suppress(KafkaError):  # the next page reports a corrupt batch
                        records -= await count_records(scan.tp, repeated)
        return records, size

    async def run(self) -> list[FoundRecord]:
        """Return the page's records."""
        with closing(self):
            return await self._fill_page()

    async def run_with(self, read_ahead: ReadAhead) -> list[FoundRecord]:
        """Return the page's records, starting with what the previous page has fetched."""
        if read_ahead.search is not None:
            await self._take_over(read_ahead.search)
        read_ahead.search = self
        return await self._fill_page()

    def close(self) -> None:
        """Cancel the fetch that runs ahead, if there is one."""
        if self._fetching is not None:
            discard(self._fetching)
            self._fetching = None

    async def _take_over(self, previous: "_Search") -> None:
        if previous._fetching is not None:
            with suppress(KafkaError, BrokerUnavailable):  # this page fetches those batches again
                await previous._fetching
        self._fetch_bytes = previous._fetch_bytes
        self._first = _continued(self._first, previous._first, previous.errors)
        self._second = _continued(self._second, previous._second, previous.errors)

    async def _fill_page(self) -> list[FoundRecord]:
        limit = min(self._query.limit, LIMIT_MAX)
        found: list[FoundRecord] = []
        size = 0
        while len(found) < limit and size < PAGE_BYTES:
            scans = self._current_scans()
            if await self._advance([scan for scan in scans if not scan.found]):
                continue
            heads = [scan for scan in scans if scan.found]
            if not heads:
                break
            record = min(heads, key=self._order).found.popleft()
            found.append(record)
            size += record.memory_size
        return found

    def _current_scans(self) -> list[Scan]:
        """Return the unfinished scans of the current phase."""
        first = [scan for scan in self._first if not scan.done]
        return first or [scan for scan in self._second if not scan.done]

    def _order(self, scan: Scan) -> tuple[int, int]:
        timestamp = scan.found[0].timestamp
        return (-timestamp if self._query.newest_first else timestamp), scan.tp.partition

    async def _advance(self, scans: list[Scan]) -> bool:
        """Decode or fetch for scans that have no match waiting. Return False if that has ended."""
        if not scans:
            return False
        # Keep reading beyond the budget until the cursor has moved. With many partitions, the
        # budget can run out before any scan has advanced.
        if not self._may_decode() and self.remaining < self._initial:
            return False
        if ready := [scan for scan in scans if scan.batches]:
            self._fetch_ahead(scans)
            for scan in ready:
                await self._decode(scan)
                if self._is_overdue():
                    break
        elif self._fetching is not None:
            fetching, self._fetching = self._fetching, None
            await fetching
        elif self._may_fetch() or self.remaining == self._initial:
            await self._fetch(scans)
        else:
            return False
        return True

    def _may_decode(self) -> bool:
        return not self._is_overdue() and self._decoded_in_vain < self._budget.records

    @property
    def _decoded_in_vain(self) -> int:
        return self._decoded - self._matched - self.matcher.undecoded

    def _will_decode_more(self, undecoded: int) -> bool:
        """Predict whether the page goes on after the ``undecoded`` offsets that were fetched."""
        growth = 1 + undecoded / self.searched
        return self._decoded_in_vain * growth < self._budget.records

    def _is_overdue(self) -> bool:
        return asyncio.get_running_loop().time() > self._deadline

    def _may_fetch(self, undecoded: int = 0) -> bool:
        """Return whether the budget lasts beyond the ``undecoded`` offsets that were fetched."""
        scanned = self.searched + undecoded - self._matched
        return scanned < self._budget.scanned and self._fetched_bytes < self._budget.bytes

    async def _decode(self, scan: Scan) -> None:
        """Search the next few batches of a scan."""
        query = self._query
        is_timed = query.since is not None or query.until is not None
        # To explain an empty result, the first page looks at whole records until it has seen one in
        # the time range, and each of the filter's fields.
        is_learning = query.cursor is None and not (
            self.matcher.has_seen_fields and (self.in_time_range or not is_timed)
        )
        try:
            records, scanned, size, batches = await read_batches(
                scan.tp,
                scan.batches,
                None if is_learning else self._prefilter,
                descending=isinstance(scan, BackwardScan),
            )
        except KafkaError as error:
            scan.batches.clear()
            self._fail(scan, error)
            return
        self.searched += scanned
        self.searched_bytes += size
        self._wanted_bytes += sum(each.wanted_bytes for each in batches)
        self._decoded += len(records)
        if is_timed:
            records = [
                each for each in records if in_time_range(each.timestamp, query.since, query.until)
            ]
        self.in_time_range += len(records)
        matches = await self.matcher.select(records, scan.unreadable)
        self._matched += len(matches)
        scan.found += matches
        scan.found_in = batches if matches else []

    def _fail(self, scan: Scan, error: KafkaError) -> None:
        if error.code == ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            raise error  # this applies to the whole topic
        self.errors.setdefault(scan.tp.partition, str(error))
        scan.abort()

    def _fetch_ahead(self, scans: list[Scan]) -> None:
        """Start the next fetch, once the search has shown that it passes over most records."""
        if self._fetching is not None or self.searched <= 2 * self._matched:
            return
        wanted = [scan for scan in scans if scan.can_fetch and scan.has_room]
        undecoded = sum(scan.undecoded for scan in scans)
        will_be_used = self._query.read_ahead is not None or self._will_decode_more(undecoded)
        if wanted and will_be_used and self._may_fetch(undecoded):
            self._fetching = asyncio.create_task(self._fetch(wanted))

    async def _fetch(self, scans: list[Scan]) -> None:
        """Fetch the next batches of each scan."""
        size = min(self._fetch_bytes, max(FETCH_BYTES // len(scans), _FIRST_BYTES))
        self._fetch_bytes = min(size * _FETCH_GROWTH, PARTITION_FETCH_BYTES)
        results = await self._request(scans, size)
        # The next batch may be larger than the fetch size. A broker returns such a batch only for
        # the first partition of a request.
        stuck = [scan for scan in scans if _is_stuck(scan, results[scan.tp])]
        alone = pipelined(lambda scan: self._request([scan], size), stuck, LARGE_RESPONSES_MAX)
        async for _, found in alone:
            results |= found
        for scan in scans:
            result = results[scan.tp]
            if not scan.can_fetch:
                continue  # it met a corrupt batch in the meantime
            if isinstance(result, KafkaError):
                self._fail(scan, result)
                continue
            if _is_stuck(scan, result):  # the partition has no more records
                result = result._replace(next_offset=scan.high)
            self._fetched_bytes += len(result.data)
            scan.add(result, self._fetch_bytes)

    async def _request(self, scans: list[Scan], size: int) -> FetchResults:
        return await fetch_with_outcomes(
            self._cluster,
            {scan.tp: scan.position for scan in scans},
            stops={scan.tp: scan.high for scan in scans},
            committed=self._query.committed,
            partition_bytes={scan.tp: scan.fetch_size(size) for scan in scans},
        )


def _continued(fresh: list[Scan], previous: list[Scan], failed: Container[int]) -> list[Scan]:
    """Replace each fresh scan with the previous page's, unless an error has cut that one short."""
    intact = {scan.tp: scan for scan in previous if scan.tp.partition not in failed}
    for scan in intact.values():
        scan.rewind()
    return [intact[scan.tp].continued_as(scan) if scan.tp in intact else scan for scan in fresh]


def _is_stuck(scan: Scan, result: Fetched | KafkaError) -> bool:
    return isinstance(result, Fetched) and result.next_offset <= scan.position


# -- explaining an empty result -------------------------------------------------------------


async def _explained(
    cluster: ClusterClient,
    query: Query,
    bounds: Mapping[TopicPartition, _Bounds],
    search: _Search,
    page: Page,
) -> Page:
    """Return a copy of the empty result ``page`` that explains why the search found nothing."""
    logs = {tp: each.log for tp, each in bounds.items()}
    is_timed = query.since is not None or query.until is not None
    span = await _time_span(cluster, query, logs) if is_timed or query.needs_span else None
    empty = EmptySearch(
        logs=logs,
        offset=query.offset,
        newest_first=query.newest_first,
        since=query.since,
        until=query.until,
        committed=query.committed,
        where=query.where,
        in_time_range=search.in_time_range,
        missing_fields=search.matcher.missing_fields,
        span=span or TimeSpan(None, None, 0, exact=False),
    )
    why, message = await explain(cluster, empty)
    if page.cursor is not None and why not in ("aged", "earlier"):
        # The search is incomplete, and the unread records could disprove any other reason.
        return page
    return msgspec.structs.replace(page, why=why, explanation=message, span=span)


async def _time_span(
    cluster: ClusterClient, query: Query, logs: Mapping[TopicPartition, range]
) -> TimeSpan:
    bounds = {tp: _Bounds(log, log.start, log.stop) for tp, log in logs.items()}
    everything = Query(topic=query.topic, committed=query.committed, limit=_SPAN_RECORDS)
    forward = _Search(cluster, everything, bounds, Budget())
    read = [each.timestamp for each in await forward.run()]
    times = [each for each in read if each > 0]
    untimed = len(read) - len(times)
    if forward.cursor is None and not forward.errors:
        return TimeSpan(min(times, default=None), max(times, default=None), untimed, exact=True)
    backward = msgspec.structs.replace(everything, newest_first=True, limit=1)
    last = await _Search(cluster, backward, bounds, Budget()).run()
    newest = next((each.timestamp for each in last if each.timestamp > 0), None)
    return TimeSpan(next(iter(times), None), newest, untimed, exact=False)
