"""The fetch purgatory: Fetch requests that wait for ``min_bytes`` or ``max_wait_ms``.

An idle consumer repeats the same long poll and gets the same empty response every time. A delayed
fetch that expires without records therefore stays attached to its connection, as a fast path for
the next request. If that request is identical and its partitions are unchanged, the same delayed
fetch re-enters the purgatory, without decoding the request or reading the log.
"""

from collections.abc import Hashable, Sequence
from struct import Struct
from typing import Final

from kavka.broker.fetch.changes import SessionChanges
from kavka.broker.fetch.followers import has_stale_log_start
from kavka.broker.fetch.model import FetchOptions, FetchResult, FetchServices
from kavka.broker.fetch.reader import may_still_read, read_partitions
from kavka.broker.fetch.response import FETCH, must_defer, respond, respond_later
from kavka.broker.fetch.sessions import FetchContext
from kavka.broker.requests.request import Pending, Request
from kavka.config.limits import DELAYED_FETCH_PARTITIONS_MAX
from kavka.protocol import headers
from kavka.protocol.messages.k01_fetch import FetchRequest
from kavka.replication.partitions.partition import NO_EPOCH, Partition
from kavka.replication.partitions.purgatory import DelayedOperation

_CACHED_READS_MAX: Final = 8  # with more partitions, a fetch rereads them on expiry
TRACKED_PARTITIONS_MIN: Final = _CACHED_READS_MAX + 1  # fewer are read as quickly as tracked
_REPEATED_BODY_BYTES_MAX: Final = 1 << 10

_FIRST_WITH_SESSIONS: Final = 7
_FIRST_WITHOUT_REPLICA_ID: Final = 15
_KEY_AND_VERSION: Final = Struct(">hh")
_EPOCH_SIZE: Final = 4
_EPOCH_AT: Final = 21  # the session epoch's position in the body
_EPOCH_AT_V15: Final = 17


def must_wait(result: FetchResult, options: FetchOptions) -> bool:
    """Return whether a fetch must wait for more records.

    A fetch waits only if fewer than ``min_bytes`` are available in the log. If enough bytes are
    available but fewer were read, a size limit or the end of a segment kept the response small, so
    waiting would not help.
    """
    if result.size >= options.min_bytes:
        return False
    available = 0
    for read in result.reads:
        if read.error or read.diverging_epoch is not None or read.urgent:
            return False
        available += read.available
    return max(result.size, available) < min(options.min_bytes, options.max_bytes)


class DelayedFetch(DelayedOperation):
    """A Fetch request that waits for records (Kafka's ``DelayedFetch``).

    It also implements the connection's ``FastPath`` interface (``take``, ``taken`` and ``run``), to
    serve a consumer that keeps repeating a fetch that returns no records.
    """

    __slots__ = (
        "_broker",
        "_context",
        "_empty_poll",
        "_max_wait",
        "_options",
        "_partitions",
        "_pending",
        "_read_in_round",
        "_result",
    )

    checked_just_before_parking = True
    taken: Final = False  # take() parks a request at once and leaves nothing to run()

    _pending: Pending

    def __init__(
        self,
        broker: FetchServices,
        context: FetchContext,
        options: FetchOptions,
        result: FetchResult,
        max_wait_ms: int,
    ) -> None:
        """Create the delayed fetch. ``result`` is the first read, which found too few bytes."""
        super().__init__()
        self._broker = broker
        self._context = context
        self._options = options
        self._max_wait = max_wait_ms / 1000
        reads = result.reads
        self._partitions: tuple[Partition, ...] = ()  # empty if the session tracks them already
        if context.changes is not None:
            context.changes.collect()
        else:
            partitions = [read.partition for read in reads if read.partition is not None]
            self._partitions = tuple(partitions + result.idle)
            if context.is_stable and len(self._partitions) >= TRACKED_PARTITIONS_MIN:
                self._track_changes(result)
        self._read_in_round = -1  # the purgatory's round in which all partitions were last read
        # The cached result and the cached empty poll are valid until one of the partitions changes.
        self._result: FetchResult | None = None
        self._empty_poll: _EmptyPoll | None = None
        # Do not cache a result that contains records. They would take memory while the fetch waits,
        # and the ACLs may change meanwhile. They are read again when the fetch expires.
        if options.replica_id >= 0 or result.size:
            return
        if context.incremental:
            result.reads = [read for read in reads if read.has_changes]
        if len(result.reads) <= _CACHED_READS_MAX:
            self._result = result
            if (
                len(context.entries) <= _CACHED_READS_MAX
                and context.changes is None
                and not (context.incremental and result.reads)
                and _is_repeatable(broker, options)
            ):
                self._empty_poll = _EmptyPoll(broker, options.request, self._partitions)

    def _track_changes(self, result: FetchResult) -> None:
        """Let this and the session's later fetches skip the partitions that stay idle."""
        context, session = self._context, self._context.session
        entries = {
            each: entry
            for each in self._partitions
            if (entry := context.find(each.topic, each.topic_id, each.index))
        }
        if session is not None and len(entries) == len(context.entries):
            changes = SessionChanges(self._broker.purgatory, entries, session.last_used)
            changes.due = {read.entry for read in result.reads}
            context.changes = session.changes = changes

    def park(self) -> Pending:
        """Enter the purgatory, and return the ``Pending`` that will carry the response."""
        broker, options = self._broker, self._options
        pending = self._pending = Pending(exclusive=options.magic < 2)
        changes = self._context.changes
        keys = self._partitions if changes is None else (changes.group,)
        pending.since = broker.purgatory.park(self, keys, self._max_wait)
        if options.replica_id >= 0:
            broker.follower_fetches.track(options.request.connection, self)
        pending.on_disconnect(self._cancel)
        return pending

    def _cancel(self) -> None:
        self._broker.purgatory.leave(self)
        self._broker.follower_fetches.forget(self._options.request.connection, self)

    def try_complete(self, key: Hashable) -> bool:
        self._result = self._empty_poll = None
        changes, current_round = self._context.changes, self._broker.purgatory.round
        if self._read_in_round == current_round:
            return False
        if changes is None:
            assert isinstance(key, Partition)
            has_more = self._has_more(key)
        else:
            has_more = any(map(self._has_more, changes.collect()))
            if not changes.is_open:
                self.expire()
                return True
        if not has_more and self._options.min_bytes <= 1:
            return False
        self._read_in_round = current_round
        result = read_partitions(self._broker, self._context.due(), self._options)
        if must_wait(result, self._options):
            return False
        self._complete(result)
        return True

    def expire(self) -> None:
        broker, options, result, poll = self._broker, self._options, self._result, self._empty_poll
        if result is None:
            self._complete(read_partitions(broker, self._context.due(), options))
        elif poll is None:
            self._complete(result)
        else:
            response = poll.response or respond(broker, self._context, options, result)
            if response.__class__ is bytes:  # otherwise a new quota has throttled it
                poll.response = response
                if options.request.connection.allows_fast_path:
                    options.request.connection.fast_path = self
            self._pending.complete(response)

    def _has_more(self, partition: Partition) -> bool:
        """Return whether a changed partition has records or an error, without reading it."""
        options = self._options
        if not partition.is_leader or partition.log.health.offline is not None:
            return True
        if options.selector is not None:
            return True  # a preferred replica or a new high watermark also completes the fetch
        bound = partition.fetch_bound(options.replica_id, options.isolation_level)
        entry = self._context.find(partition.topic, partition.topic_id, partition.index)
        return entry is not None and (
            entry.fetch_offset < bound
            or entry.fetch_offset < partition.log.log_start_offset
            or entry.current_leader_epoch not in (NO_EPOCH, partition.leader_epoch)
            or (options.replica_id >= 0 and has_stale_log_start(entry, partition.log))
        )

    def _complete(self, result: FetchResult) -> None:
        if self._options.replica_id >= 0:
            self._broker.follower_fetches.forget(self._options.request.connection, self)
        if must_defer(result, self._options):
            respond_later(self._broker, self._context, self._options, result, self._pending)
        else:
            self._pending.complete(respond(self._broker, self._context, self._options, result))

    # -- the fast path for repeated empty polls ---------------------------------------------------

    def take(self, view: memoryview, at: int, end: int) -> int:
        """Handle the request at position ``at`` of ``view``, if it repeats this empty fetch.

        The request must be identical, and its partitions must be unchanged. This delayed fetch then
        re-enters the purgatory on behalf of the new request. Return the position at which the
        unhandled bytes begin.
        """
        broker, poll, session = self._broker, self._empty_poll, self._context.session
        if poll is None or at + poll.frame_size > end or self.parked:
            return at
        size, api, correlation_id, before_epoch, epoch, after_epoch = poll.read(view, at)
        if (
            (size, api, before_epoch, after_epoch) != poll.fixed_fields
            or ((broker.quotas or broker.authorizer) and not self._is_still_allowed(poll))
            or poll.has_partition_changed()
            or broker.purgatory.watched + len(self._partitions) > DELAYED_FETCH_PARTITIONS_MAX
        ):
            return at
        if session is None:
            if epoch != poll.epoch:
                return at
        elif not broker.fetch_sessions.try_advance(session, int.from_bytes(epoch, "big")):
            return at
        self._repeat(correlation_id, size)
        return at + poll.frame_size

    def run(self) -> None:
        """Do nothing: :meth:`take` has done all the work."""

    def _is_still_allowed(self, poll: "_EmptyPoll") -> bool:
        """Return whether quotas and ACLs, which may have changed, still allow the fast path."""
        quotas, authorizer = self._broker.quotas, self._broker.authorizer
        connection = self._options.request.connection
        if quotas is not poll.quotas:
            return False  # the options were built without these quotas
        if quotas is not None and not quotas.is_unthrottled(connection):
            return False
        return authorizer is None or all(
            may_still_read(authorizer, connection, each.topic) for each in self._partitions
        )

    def _repeat(self, correlation_id: int, size: int) -> None:
        """Re-enter the purgatory for a repeated Fetch, and update the quotas and metrics."""
        broker, request = self._broker, self._options.request
        request.correlation_id = correlation_id  # the previous response is already encoded
        if broker.quotas is not None:
            broker.quotas.on_request(request, size)
            broker.quotas.on_delayed(request)
        counter = broker.apis[FETCH]
        counter.count += 1
        counter.waited += 1
        pending = self.park()
        pending.request = request
        request.connection.enqueue(pending)


def _is_repeatable(broker: FetchServices, options: FetchOptions) -> bool:
    """Return whether repeats of this empty Fetch may be served without decoding them again."""
    request = options.request
    return (
        options.selector is None
        and options.magic == 2
        and request.connection.allows_fast_path
        and len(request.body) <= _REPEATED_BODY_BYTES_MAX
        and (broker.quotas is None or broker.quotas.is_unthrottled(request.connection))
    )


class _EmptyPoll:
    """A snapshot of a request that found no records: its bytes and the state of its partitions."""

    __slots__ = ("_states", "epoch", "fixed_fields", "frame_size", "quotas", "read", "response")

    def __init__(
        self, broker: FetchServices, request: Request, partitions: Sequence[Partition]
    ) -> None:
        self.quotas = broker.quotas
        self.response: bytes | None = None  # set when the request first expires
        self._states = [
            (
                partition,
                partition.leader_epoch,
                partition.log.high_watermark,
                partition.log.last_stable_offset,
                partition.log.log_start_offset,
            )
            for partition in partitions
        ]
        # Only the correlation id and the session epoch may differ in a repeat.
        version, body = request.version, request.body
        epoch_at = epoch_end = 0
        if version >= _FIRST_WITH_SESSIONS:
            epoch_at = _EPOCH_AT_V15 if version >= _FIRST_WITHOUT_REPLICA_ID else _EPOCH_AT
            epoch_end = epoch_at + _EPOCH_SIZE
        header = headers.encode_client_id(
            request.connection.client_id_bytes, FetchRequest.is_flexible(version)
        )
        before, after = header + body[:epoch_at], body[epoch_end:].tobytes()
        self.epoch = body[epoch_at:epoch_end].tobytes()
        frame = Struct(f">i4si{len(before)}s{len(self.epoch)}s{len(after)}s")
        self.frame_size = frame.size  # including the size field
        self.fixed_fields = (frame.size - 4, _KEY_AND_VERSION.pack(FETCH, version), before, after)
        self.read = frame.unpack_from

    def has_partition_changed(self) -> bool:
        """Return whether reading any of the partitions could give a different result now."""
        for partition, leader_epoch, high_watermark, last_stable, log_start in self._states:
            log = partition.log
            if (
                log.high_watermark != high_watermark
                or log.last_stable_offset != last_stable
                or log.log_start_offset != log_start
                or partition.leader_epoch != leader_epoch
                or not partition.is_leader
                or log.offline is not None
            ):
                return True
        return False
