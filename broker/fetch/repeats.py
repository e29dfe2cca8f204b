"""Repeated fetches: the partitions of a consumer without a fetch session, kept by its connection.

Such a consumer lists all its partitions in every request. librdkafka starts one partition later
each time, which can list a topic twice, and aiokafka shuffles them. So each partition is recognized
by its bytes, wherever they stand. Only partitions with new bytes are decoded, and they count as
named, like those of an incremental request. From there on, :mod:`.changes` applies as in a session.

A request that differs in anything else, or is malformed, is left to the codec. So is a consumer
whose partitions are mostly busy, for which all this would be slower.
"""

from collections.abc import Callable
from functools import cache
from itertools import compress
from operator import not_
from struct import Struct
from typing import TYPE_CHECKING, Final, cast

from kavka.broker.fetch.sessions import (
    INITIAL_EPOCH,
    NO_SESSION,
    FetchContext,
    FetchPartition,
    FetchSessions,
    Listing,
)
from kavka.broker.network.connection import Connection
from kavka.broker.requests.request import Request
from kavka.config.limits import REPEATED_FETCH_ITEMS_MAX
from kavka.protocol import codec
from kavka.protocol.errors import MalformedFrame
from kavka.protocol.primitives import read_uvarint
from kavka.replication.partitions.partition import CONSUMER_REPLICA_ID, READ_COMMITTED
from kavka.runtime.clock import Clock

if TYPE_CHECKING:
    from kavka.broker.fetch.model import FetchOptions
    from kavka.protocol.messages.k01_fetch import FetchRequest

_FIRST_VERSION: Final = 4  # earlier ones need down-conversion
_MISSES_MAX: Final = 4
"""The number of different or mostly busy requests in a row that ends a repeated fetch."""
_OTHER_BYTES_MAX: Final = 256  # of a request without its topics
_ITEMS_PER_FETCH: Final = 4  # the fixed memory of a repeated fetch, counted in partitions
_SPLIT_MAX: Final = 128  # partitions per call, which bounds the cache of splitters

type _Fields = tuple[int, int, int, int, int, int]
"""A partition's index, leader epoch, offset, last fetched epoch, byte limit and count of tags."""

# The log start offset is skipped, because only followers report it.
_PARTITION_V4: Final = Struct(">iqi")
_PARTITION_V5: Final = Struct(">iq8xi")
_PARTITION_V9: Final = Struct(">iiq8xi")
_PARTITION_V12: Final = Struct(">iiqi8xiB")


class _Different(Exception):
    """The request does not repeat the remembered one."""


class _Topic:
    """The remembered partitions of one topic."""

    __slots__ = ("by_bytes", "by_index")

    def __init__(self) -> None:
        self.by_bytes: dict[bytes, FetchPartition] = {}
        self.by_index: dict[int, FetchPartition] = {}


class RepeatedFetch:
    """A consumer's Fetch, whose context serves all requests for the same partitions."""

    __slots__ = (
        "_decode",
        "_head",
        "_last",
        "_size",
        "_tail",
        "_topics",
        "body",
        "context",
        "decoded",
        "encode_idle",
        "items",
        "misses",
        "version",
    )

    def __init__(
        self, version: int, body: "FetchRequest", encoded: bytes, context: FetchContext, items: int
    ) -> None:
        """Remember a request. ``body`` has no topics, and ``encoded`` is its encoding."""
        from kavka.broker.fetch.encoding import encode_topic, idle_encoder  # not needed to start

        self.version = version
        self.body = body
        self.context = context
        self.items = items
        self.misses = 0
        self.decoded = 0  # partitions of the last request
        self.encode_idle = idle_encoder(version, body.isolation_level == READ_COMMITTED)
        topics_at = _topics_position(version)
        self._head = encoded[:topics_at]
        count_size = 1 if version >= 12 else 4
        self._tail = encoded[topics_at + count_size :]
        self._size, self._decode = _partition_format(version)
        self._last: bytes | None = None  # the request that the context reflects
        self._topics: dict[bytes, _Topic] = {}  # by encoded name or id
        key = None
        for entry in context.entries.values():
            if entry.topic_key != key:
                key = entry.topic_key
                topic = self._topics.setdefault(encode_topic(version, entry), _Topic())
            topic.by_index[entry.index] = entry

    def accept(self, data: bytes) -> bool:
        """Update the context from a request's body. Return False if it is a different request."""
        self.decoded = 0
        self.context.is_unchanged = data == self._last
        if self.context.is_unchanged:
            return True
        self._last = None
        try:
            self.context.listing = self._list(data)
        except _Different, LookupError, MalformedFrame:
            return False
        self._last = data
        return True

    def _list(self, data: bytes) -> Listing:
        """Return the request's partitions in its order, and update those that have new bytes."""
        order: list[FetchPartition] = []
        topics = []
        for topic, header, at, count in self._locate_topics(data):
            chunks = _split(data, at, self._size, count)
            entries = list(map(topic.by_bytes.get, chunks))
            if not all(entries):
                self._update(topic, chunks, entries)
            order += cast("list[FetchPartition]", entries)
            topics.append((header, len(order)))
        if len(set(order)) != len(order):
            raise _Different
        return Listing(order, topics)

    def _locate_topics(self, data: bytes) -> list[tuple[_Topic, bytes, int, int]]:
        """Return each listed topic with its header, and its partitions' position and count."""
        if not data.startswith(self._head):
            raise _Different
        version = self.version
        is_flexible = version >= 12
        read_count = _read_compact_count if is_flexible else _read_count
        missing = len(self.context.entries)
        located = []
        previous = None
        topic_count, at = read_count(data, len(self._head))
        for _ in range(topic_count):
            name_end = at + 16 if version >= 13 else _end_of_name(data, at, is_flexible)
            topic = self._topics[data[at:name_end]]
            count, start = read_count(data, name_end)
            is_merged_in_response = topic is previous
            if is_merged_in_response or not 0 < count <= missing:
                raise _Different
            located.append((topic, data[at:start], start, count))
            previous = topic
            missing -= count
            at = start + count * self._size
            if is_flexible:
                if data[at]:  # tagged fields
                    raise _Different
                at += 1
        if missing or at > len(data) or data[at:] != self._tail:
            raise _Different
        return located

    def _update(
        self, topic: _Topic, chunks: tuple[bytes, ...], entries: list[FetchPartition | None]
    ) -> None:
        """Decode the chunks that have no entry yet, fill in their entries, and make those due."""
        changes, decode, by_bytes = self.context.changes, self._decode, topic.by_bytes
        unknown = list(compress(range(len(entries)), map(not_, entries)))
        self.decoded += len(unknown)
        for at in unknown:
            chunk = chunks[at]
            index, epoch, offset, last_epoch, max_bytes, tags = decode(chunk)
            if tags:
                raise _Different
            entry = entries[at] = topic.by_index[index]
            entry.current_leader_epoch = epoch if epoch >= 0 else -1
            entry.fetch_offset = offset
            entry.last_fetched_epoch = last_epoch
            entry.max_bytes = max_bytes
            by_bytes.pop(entry.request_bytes, None)
            by_bytes[chunk] = entry
            entry.request_bytes = chunk
            if changes is not None:
                changes.due.add(entry)


class RepeatedFetches:
    """The repeated fetch of each connection, within ``REPEATED_FETCH_ITEMS_MAX``."""

    def __init__(self, sessions: FetchSessions, clock: Clock) -> None:
        self._sessions = sessions
        self._now = clock.monotonic
        self.by_connection: dict[Connection, RepeatedFetch] = {}
        self.items = 0

    def match(self, request: Request) -> RepeatedFetch | None:
        """Return the fetch that ``request`` repeats, with its context ready to read, or None."""
        fetch = self.by_connection.get(request.connection)
        if fetch is None or not fetch.context.is_answered:
            return None
        if fetch.misses >= _MISSES_MAX:
            self._forget(request.connection)
            return None
        context = fetch.context
        wants_session = fetch.body.session_epoch == INITIAL_EPOCH
        if (
            request.version != fetch.version
            or (wants_session and not self._sessions.would_reject(len(context.entries)))
            or not fetch.accept(request.body.tobytes())
        ):
            fetch.misses += 1
            return None
        is_mostly_busy = 2 * fetch.decoded > len(context.entries)
        fetch.misses = fetch.misses + 1 if is_mostly_busy else 0
        context.is_answered = False
        context.is_stable = True
        if context.changes is not None:
            context.changes.on_request((), self._now())
        return fetch

    def remember(
        self, options: "FetchOptions", body: "FetchRequest", context: FetchContext
    ) -> None:
        """Keep a sessionless fetch that has waited, if it qualifies. ``body`` has no topics.

        A fetch with an error does not wait, so its topic names are valid, and of bounded size.
        """
        connection, version = options.request.connection, options.version
        if connection in self.by_connection or version < _FIRST_VERSION:
            return
        is_forwarded = not isinstance(connection, Connection)
        is_consumer = options.replica_id == CONSUMER_REPLICA_ID
        closes_a_session = body.session_id != NO_SESSION
        if is_forwarded or connection.closed or closes_a_session or not is_consumer:
            return
        topics = {topic for topic, _ in context.entries}
        items = _ITEMS_PER_FETCH + len(topics) + len(context.entries)
        if self.items + items > REPEATED_FETCH_ITEMS_MAX:
            return
        encoded = codec.encode(body, version)
        if len(encoded) <= _OTHER_BYTES_MAX:
            self.by_connection[connection] = RepeatedFetch(version, body, encoded, context, items)
            self.items += items
            connection.add_close_listener(self._forget)

    def _forget(self, connection: Connection) -> None:
        fetch = self.by_connection.pop(connection, None)
        if fetch is not None:
            self.items -= fetch.items
            if fetch.context.changes is not None:
                fetch.context.changes.close()


def _topics_position(version: int) -> int:
    """Return the size of the fields that precede a request's topics."""
    replica_id = 4 if version < 15 else 0
    limits_and_isolation = 13
    session = 8 if version >= 7 else 0
    return replica_id + limits_and_isolation + session


@cache
def _partition_format(version: int) -> tuple[int, Callable[[bytes], _Fields]]:
    """Return the size of a requested partition without tagged fields, and its decoder."""
    if version >= 12:
        return _PARTITION_V12.size, _PARTITION_V12.unpack
    layout = _PARTITION_V9 if version >= 9 else _PARTITION_V5 if version >= 5 else _PARTITION_V4

    def with_epoch(chunk: bytes) -> _Fields:
        index, epoch, offset, max_bytes = layout.unpack(chunk)
        return index, epoch, offset, -1, max_bytes, 0

    def without_epoch(chunk: bytes) -> _Fields:
        index, offset, max_bytes = layout.unpack(chunk)
        return index, -1, offset, -1, max_bytes, 0

    return layout.size, with_epoch if version >= 9 else without_epoch


def _read_count(data: bytes, at: int) -> tuple[int, int]:
    return int.from_bytes(data[at : at + 4], "big"), at + 4


def _read_compact_count(data: bytes, at: int) -> tuple[int, int]:
    value, end = read_uvarint(data, at)
    if not data[end - 1]:  # null, or padded, which the response must not copy
        raise _Different
    return value - 1, end


def _end_of_name(data: bytes, at: int, is_flexible: bool) -> int:
    if is_flexible:
        length, start = _read_compact_count(data, at)
        return start + length
    return at + 2 + int.from_bytes(data[at : at + 2], "big")


def _split(data: bytes, at: int, size: int, count: int) -> tuple[bytes, ...]:
    """Return ``count`` consecutive chunks of ``size`` bytes, without Python code per chunk."""
    if count <= _SPLIT_MAX:
        return _splitter(size, count).unpack_from(data, at)
    half = count // 2
    return _split(data, at, size, half) + _split(data, at + half * size, size, count - half)


@cache
def _splitter(size: int, count: int) -> Struct:
    return Struct(f"{size}s" * count)
