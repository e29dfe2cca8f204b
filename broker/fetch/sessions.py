"""Incremental fetch sessions (KIP-227).

A client lists its partitions once. Later requests carry only the partitions that it changes, and
later responses only those with new data. A session is not tied to a connection. Its epoch counts
requests, so that a lost request is detected.

The session id and epoch of a request mean, as in Kafka:

======================  ===========================================================
id 0, epoch -1          a full fetch without a session, as in versions before 7
any id, epoch 0         close that session if it exists, and create a new one
any id, epoch -1        close that session, and fetch without one
id > 0, epoch > 0       the next request of that session
======================  ===========================================================
"""

import random
from collections.abc import Iterator
from itertools import count
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from kavka.broker.fetch.changes import FetchChanges
from kavka.config.limits import FETCH_SESSION_PARTITIONS_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import MAX_TOPIC_NAME_LENGTH
from kavka.runtime.clock import Clock

if TYPE_CHECKING:
    from kavka.protocol.messages.k01_fetch import FetchRequest

EVICTION_SECONDS: Final = 120.0
_SEARCH_PAUSE_SECONDS: Final = 1.0
INITIAL_EPOCH: Final = 0
FINAL_EPOCH: Final = -1
NO_SESSION: Final = 0
_MAX_EPOCH: Final = 2**31 - 1
_orders: Final = count()
_BY_ORDER: Final = attrgetter("order")

type TopicKey = str | bytes  # name up to Fetch v12, topic id from v13 on


class FetchPartition:
    """A requested partition, and the offsets last sent for it (Kafka's ``CachedPartition``)."""

    __slots__ = (
        "current_leader_epoch",
        "fetch_offset",
        "idle_response",
        "index",
        "last_fetched_epoch",
        "log_start_offset",
        "max_bytes",
        "order",
        "request_bytes",
        "sent_high_watermark",
        "sent_log_start_offset",
        "topic",
        "topic_id",
        "topic_key",
    )

    def __init__(self, topic: str, topic_id: bytes, index: int) -> None:
        self.topic = topic  # empty if the request uses topic ids
        self.topic_id = topic_id
        self.topic_key: TopicKey = topic or topic_id
        self.index = index
        self.order = next(_orders)  # the lowest is read first
        self.fetch_offset = 0
        self.log_start_offset = -1  # reported by followers only
        self.max_bytes = 0
        self.current_leader_epoch = -1
        self.last_fetched_epoch = -1
        self.sent_high_watermark = -1
        self.sent_log_start_offset = -1
        # In a repeated fetch: its part of the last request, and of a response while it is idle.
        self.request_bytes = self.idle_response = b""


type PartitionMap = dict[tuple[TopicKey, int], FetchPartition]


class FetchSession:
    """An incremental fetch session: one client's partitions."""

    __slots__ = (
        "by_id",
        "changes",
        "created",
        "epoch",
        "id",
        "last_used",
        "partitions",
        "privileged",
    )

    def __init__(
        self,
        session_id: int,
        partitions: PartitionMap,
        *,
        by_id: bool,
        privileged: bool,
        now: float,
    ) -> None:
        self.id = session_id
        self.partitions = partitions
        self.by_id = by_id  # topics are identified by id (Fetch v13+)
        self.privileged = privileged  # belongs to a follower, so it is evicted last
        self.epoch = 1  # of the next request
        self.changes: FetchChanges[FetchPartition] | None = None
        self.created = now
        self.last_used = now

    @property
    def rank(self) -> tuple[bool, int]:
        """The order of eviction: consumers before followers, small sessions before large ones."""
        return self.privileged, len(self.partitions)

    def advance(self) -> None:
        self.epoch = 1 if self.epoch == _MAX_EPOCH else self.epoch + 1

    def in_order(self) -> list[FetchPartition]:
        """Return the partitions, least recently served first."""
        return sorted(self.partitions.values(), key=_BY_ORDER)

    def move_to_end(self, partition: FetchPartition) -> None:
        """Move a partition that returned records to the end of the session's reading order.

        Otherwise that partition could use up every response's size limit and starve the others.
        """
        partition.order = next(_orders)


class Listing:
    """The order of a repeated fetch's partitions in its latest request, and so in the response."""

    __slots__ = ("entries", "topics")

    def __init__(self, entries: list[FetchPartition], topics: list[tuple[bytes, int]]) -> None:
        self.entries = entries
        self.topics = topics
        """Each topic's encoded name and partition count, and its end in :attr:`entries`."""


class FetchContext:
    """The partitions and the session of one Fetch request, or of each repeat of it in turn."""

    __slots__ = (
        "changes",
        "entries",
        "incremental",
        "is_answered",
        "is_stable",
        "is_unchanged",
        "listing",
        "session",
    )

    def __init__(
        self, entries: PartitionMap, session: FetchSession | None, incremental: bool
    ) -> None:
        self.entries = entries
        self.session = session
        self.incremental = incremental  # the response omits unchanged partitions
        self.is_stable = False  # the request has neither added nor removed a partition
        self.is_unchanged = False  # nor has it changed one, or their order
        self.is_answered = False  # until then, a pipelined repeat needs a context of its own
        self.listing: Listing | None = None
        self.changes: FetchChanges[FetchPartition] | None = None

    @property
    def partitions(self) -> list[FetchPartition]:
        """All partitions, in reading order."""
        if self.listing is not None:
            return self.listing.entries
        if self.session is None or len(self.entries) == 1:
            return list(self.entries.values())
        return self.session.in_order()

    def due(self) -> list[FetchPartition]:
        """Return :attr:`partitions`, without those that are known to be idle."""
        changes = self.changes
        if changes is None:
            return self.partitions
        if changes.group.changed:
            changes.collect()
        if not changes.is_open:
            self.changes = None
            return self.partitions
        due = changes.due
        if len(due) <= 1:
            return list(due)
        if self.listing is None:
            return sorted(due, key=_BY_ORDER)
        return list(filter(due.__contains__, self.listing.entries))

    @property
    def session_id(self) -> int:
        return NO_SESSION if self.session is None else self.session.id

    def find(self, topic: str, topic_id: bytes, index: int) -> FetchPartition | None:
        """Return the entry for a partition, or None if it is not requested."""
        return self.entries.get((topic_id, index)) or self.entries.get((topic, index))


class FetchSessions:
    """The broker's session cache (Kafka's ``FetchSessionCache``).

    It is bounded by ``max.incremental.fetch.session.cache.slots`` and by a total partition count.
    """

    def __init__(self, slots: int, clock: Clock, rng: random.Random) -> None:
        self._slots = slots
        self._clock = clock
        self._rng = rng
        self._sessions: dict[int, FetchSession] = {}
        self._search_again_at = 0.0
        self._release_at = 0.0
        self._rejected_rank = (False, 0)
        self.partitions = 0
        """The number of partitions in all sessions."""

    def __len__(self) -> int:
        return len(self._sessions)

    def __iter__(self) -> Iterator[FetchSession]:
        return iter(self._sessions.values())

    def open(self, request: "FetchRequest", version: int, *, follower: bool) -> FetchContext:
        """Create, continue or close the request's fetch session, and return the partitions to read.

        Raises FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH or
        FETCH_SESSION_TOPIC_ID_ERROR; the client then starts over with a full fetch.
        """
        session_id, epoch = request.session_id, request.session_epoch
        by_id = version >= 13
        if epoch in (INITIAL_EPOCH, FINAL_EPOCH):
            if session_id != NO_SESSION:
                self._drop(session_id)
            entries: PartitionMap = {}
            _merge(entries, request, by_id, follower)
            session = None
            if epoch == INITIAL_EPOCH and (by_id or _has_storable_names(request)):
                session = self._create(entries, by_id=by_id, privileged=follower)
            return FetchContext(entries, session, incremental=False)
        session = self._sessions.get(session_id)
        if session is None:
            raise KafkaError(ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        if epoch != session.epoch:
            raise KafkaError(ErrorCode.INVALID_FETCH_SESSION_EPOCH)
        if session.by_id != by_id:
            raise KafkaError(ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR)
        before, named = len(session.partitions), []
        if request.topics:
            if not (by_id or _has_storable_names(request)):
                self._drop(session_id)
                raise KafkaError(ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
            named = _merge(session.partitions, request, by_id, follower)
        for forgotten in request.forgotten_topics_data:
            topic: TopicKey = forgotten.topic_id if by_id else forgotten.topic
            for index in forgotten.partitions:
                session.partitions.pop((topic, index), None)
        self.partitions += len(session.partitions) - before
        if not session.partitions:
            self._drop(session_id)
            _merge(entries := {}, request, by_id, follower)  # served as if it had no session
            return FetchContext(entries, None, incremental=False)
        if self.partitions > FETCH_SESSION_PARTITIONS_MAX:
            self._drop(session_id)
            raise KafkaError(ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        session.advance()
        session.last_used = self._clock.monotonic()
        context = FetchContext(session.partitions, session, True)
        context.is_stable = len(session.partitions) == before and not request.forgotten_topics_data
        context.is_unchanged = context.is_stable and not named
        if (changes := session.changes) is not None and changes.is_open:
            if context.is_stable and request.max_wait_ms > 0:
                changes.on_request(named, session.last_used)
                context.changes = changes
            else:
                changes.close()
        return context

    def try_advance(self, session: FetchSession, epoch: int) -> bool:
        """Increment a session's epoch, and return True, if the session is open and at ``epoch``."""
        if epoch != session.epoch or self._sessions.get(session.id) is not session:
            return False
        session.advance()
        session.last_used = self._clock.monotonic()
        return True

    def would_reject(self, size: int) -> bool:
        """Return whether a consumer of ``size`` partitions is certain to get no session now."""
        return self._is_full(size) and self._is_search_paused(
            (False, size), self._clock.monotonic()
        )

    def discard(self, context: FetchContext) -> None:
        """Close a session that a request has just created, before the client learns its id."""
        if context.session is not None:
            self._drop(context.session.id)
            context.session = None

    def _create(
        self, entries: PartitionMap, *, by_id: bool, privileged: bool
    ) -> FetchSession | None:
        now = self._clock.monotonic()
        if now >= self._release_at:  # abandoned sessions would keep deleted partitions in memory
            self._release_at = now + EVICTION_SECONDS
            for each in self:
                if each.changes is not None and now - each.last_used > EVICTION_SECONDS:
                    each.changes.close()
                    each.changes = None
        size = len(entries)
        if self._is_full(size) and not self._evict(size, privileged, now):
            return None
        if self._is_full(size):
            return None
        session_id = self._rng.randint(1, 2**31 - 1)
        while session_id in self._sessions:
            session_id = self._rng.randint(1, 2**31 - 1)
        session = FetchSession(session_id, entries, by_id=by_id, privileged=privileged, now=now)
        self._sessions[session_id] = session
        self.partitions += size
        return session

    def _is_full(self, size: int) -> bool:
        return (
            len(self._sessions) >= self._slots
            or self.partitions + size > FETCH_SESSION_PARTITIONS_MAX
        )

    def _drop(self, session_id: int) -> None:
        session = self._sessions.pop(session_id, None)
        if session is not None:
            self.partitions -= len(session.partitions)
            if session.changes is not None:
                session.changes.close()

    def _evict(self, size: int, privileged: bool, now: float) -> bool:
        """Try to evict a session to make room for a new session of ``size`` partitions.

        Return whether a session was evicted. If no session can be evicted, the search is not
        repeated for a short time, except for a new session of higher priority. This saves work,
        because a client without a session asks for a session in every fetch.
        """
        rank = (privileged, size)
        if self._is_search_paused(rank, now):
            return False
        evictable = self._find_evictable(rank, now)
        if evictable is None:
            self._search_again_at, self._rejected_rank = now + _SEARCH_PAUSE_SECONDS, rank
            return False
        self._drop(evictable.id)
        return True

    def _is_search_paused(self, rank: tuple[bool, int], now: float) -> bool:
        return now < self._search_again_at and rank <= self._rejected_rank

    def _find_evictable(self, rank: tuple[bool, int], now: float) -> FetchSession | None:
        """Choose a session to evict for a new session of priority ``rank``, or return None.

        The least recently used session is chosen if it has been idle for ``EVICTION_SECONDS``.
        Otherwise the session with the lowest priority is chosen, if that priority is below
        ``rank``. A recently created session is spared, except that a follower's new session may
        always evict a consumer's session.
        """
        sessions = self._sessions.values()
        stalest = min(sessions, key=lambda session: session.last_used, default=None)
        if stalest is None or now - stalest.last_used > EVICTION_SECONDS:
            return stalest
        privileged, _ = rank
        candidates = [
            each
            for each in sessions
            if each.rank < rank
            and (now - each.created > EVICTION_SECONDS or (privileged and not each.privileged))
        ]
        return min(candidates, key=lambda each: (each.rank, each.id), default=None)


def _has_storable_names(request: "FetchRequest") -> bool:
    """Return whether a session may keep the request's topic names.

    The limit on partitions bounds the sessions' memory only if no name is longer than a topic's.
    """
    return all(len(topic.topic) <= MAX_TOPIC_NAME_LENGTH for topic in request.topics)


def _merge(
    entries: PartitionMap, request: "FetchRequest", by_id: bool, follower: bool
) -> list[FetchPartition]:
    """Add or update the entries of the request's partitions, and return those entries."""
    named = []
    for topic in request.topics:
        key: TopicKey = topic.topic_id if by_id else topic.topic
        name, topic_id = ("", topic.topic_id) if by_id else (topic.topic, ZERO_UUID)
        for requested in topic.partitions:
            index = requested.partition
            entry = entries.get((key, index))
            if entry is None:
                entry = entries[key, index] = FetchPartition(name, topic_id, index)
            entry.fetch_offset = requested.fetch_offset
            entry.log_start_offset = requested.log_start_offset
            entry.max_bytes = requested.partition_max_bytes
            epoch = requested.current_leader_epoch
            entry.current_leader_epoch = epoch if epoch >= 0 else -1  # any negative one means none
            entry.last_fetched_epoch = requested.last_fetched_epoch
            if follower:  # it discards responses while it truncates or flushes its log
                entry.sent_high_watermark = -1
            named.append(entry)
    return named
