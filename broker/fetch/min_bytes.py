"""Counting towards ``min_bytes`` by file positions, as Kafka's ``DelayedFetch`` does.

A count only rules out that a waiting fetch can complete; otherwise a normal read decides. So a
count may be too high, which costs a read, but never too low, which would delay the response.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.fetch.followers import has_stale_log_start, is_behind
from kavka.broker.fetch.model import FetchOptions, FetchResult, FetchServices
from kavka.broker.fetch.reader import check_entry, may_redirect
from kavka.broker.fetch.sessions import FetchContext, FetchPartition
from kavka.broker.security.authorization import AuthorizerProvider
from kavka.protocol.errors import KafkaError
from kavka.replication.partitions.partition import CONSUMER_REPLICA_ID, Partition
from kavka.storage.log.queries import max_read_size

if TYPE_CHECKING:
    from kavka.broker.requests.request import Request
    from kavka.replication.metadata import MetadataCache
    from kavka.storage.manager import LogManager

MUST_READ: Final = 1 << 31
"""The count of a partition that may complete the fetch by itself. It exceeds any ``min_bytes``."""

_SAMPLE_STEP: Final = 8  # a sample takes one in so many changed partitions


class CountServices(AuthorizerProvider, Protocol):
    """The parts of the broker that can outdate a count."""

    logs: "LogManager"
    metadata: "MetadataCache"


class ByteCount[P: Hashable]:
    """An upper bound on the bytes that the partitions of a Fetch or ShareFetch have available."""

    __slots__ = ("_broker", "_conditions", "_request", "_sizes", "missing")

    def __init__(self, broker: CountServices, request: "Request", min_bytes: int) -> None:
        self._broker = broker
        self._request = request
        self.missing = min_bytes
        self._sizes: dict[P, int] = {}
        self._conditions = self._current_conditions()

    def _current_conditions(self) -> object:
        broker = self._broker
        access = None
        if broker.authorizer is not None:
            access = broker.authorizer.version, self._request.connection.principal
        return access, broker.metadata.dropped_topics, broker.logs.revision

    @property
    def is_outdated(self) -> bool:
        """Whether a partition may have changed although the purgatory was not notified of it."""
        return self._conditions != self._current_conditions()

    def update(self, changed: Iterable[P], count: Callable[[P], int]) -> bool:
        """Count these partitions again, and return whether all together may have ``min_bytes``.

        ``count`` returns one partition's upper bound. Once the result is True, it stays so.
        """
        sizes, missing = self._sizes, self.missing
        for partition in changed:
            if missing <= 0:
                break
            size = count(partition)
            missing -= size - sizes.get(partition, 0)
            sizes[partition] = size
        self.missing = missing
        return missing <= 0


class FetchCount:
    """The byte count of one waiting Fetch request."""

    __slots__ = ("_broker", "_bytes", "_context", "_options", "_session_epoch", "_uncounted")

    def __init__(
        self,
        broker: FetchServices,
        context: FetchContext,
        options: FetchOptions,
        result: FetchResult,
    ) -> None:
        """Start from the request's first read, which found too few bytes."""
        self._broker = broker
        self._context = context
        self._options = options
        self._session_epoch = None if context.session is None else context.session.epoch
        self._start(result)

    def _start(self, result: FetchResult) -> None:
        options = self._options
        min_bytes = min(options.min_bytes, options.max_bytes)
        self._bytes: ByteCount[Partition] = ByteCount(self._broker, options.request, min_bytes)
        self._uncounted: Sequence[Partition] = ()  # changed, but only sampled so far
        unread = [
            read.partition
            for read in result.reads
            if read.partition and read.entry.fetch_offset < read.partition.log.log_end_offset
        ]
        self._bytes.update(unread, self._count)

    def on_read(self, result: FetchResult) -> None:
        """Bring the count up to date, after a further read that found too few bytes."""
        if self._bytes.is_outdated:
            self._start(result)
        elif self._uncounted:
            self._bytes.update(self._uncounted, self._count)
            self._uncounted = ()

    def may_complete(self, changed: Sequence[Partition]) -> bool:
        """Count the changed partitions, and return whether a read might complete the fetch."""
        session, options = self._context.session, self._options
        if session is not None and session.epoch != self._session_epoch:
            return True  # a pipelined request may have changed the entries
        if options.selector is not None and may_redirect(self._broker, options):
            return True  # a follower can become the preferred replica without a notification
        if self._bytes.is_outdated:
            return True
        if len(changed) >= _SAMPLE_STEP and self._seem_to_suffice(changed):
            self._uncounted = changed
            return True
        return self._bytes.update(changed, self._count)

    def _seem_to_suffice(self, changed: Sequence[Partition]) -> bool:
        """Judge many partitions by a sample, because counting them just before a read is wasted."""
        sample = changed[::_SAMPLE_STEP]
        missing = self._bytes.missing
        self._bytes.update(sample, self._count)
        added_per_partition = (missing - self._bytes.missing) / len(sample)
        return added_per_partition * len(changed) >= missing

    def _count(self, partition: Partition) -> int:
        """Return the most that a read of one partition could add towards ``min_bytes``."""
        options = self._options
        log = partition.log
        entry = self._context.find(partition.topic, partition.topic_id, partition.index)
        if entry is None or log.health.offline is not None:
            return MUST_READ
        is_conversion_refused = options.magic < 2 and not log.config.message_downconversion_enable
        if is_conversion_refused:
            return MUST_READ
        replica_id = options.replica_id
        offset = entry.fetch_offset
        if replica_id != CONSUMER_REPLICA_ID and self._has_news_for_follower(partition, entry):
            return MUST_READ
        try:
            if check_entry(entry, partition, options) is not None:
                return MUST_READ
            bound = partition.fetch_bound(replica_id, options.isolation_level)
            size = max_read_size(log, offset, entry.max_bytes, bound)
        except KafkaError:
            return MUST_READ
        return MUST_READ if size is None else size

    def _has_news_for_follower(self, partition: Partition, entry: FetchPartition) -> bool:
        """Return whether a follower's read may give it more than records."""
        options = self._options
        log = partition.log
        if is_behind(partition, options.replica_id, entry.fetch_offset):
            return True
        if has_stale_log_start(entry, log):
            return True
        serves_consumers = options.selector is not None
        return serves_consumers and log.high_watermark > entry.sent_high_watermark
