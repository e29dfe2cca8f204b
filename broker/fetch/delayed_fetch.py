"""The fetch purgatory: Fetch requests that wait for ``min_bytes`` or ``max_wait_ms``."""

from collections.abc import Collection, Hashable
from typing import Final, Protocol

from kavka.broker.fetch.changes import FetchChanges, is_wide
from kavka.broker.fetch.empty_poll import EmptyPoll, has_lasting_options
from kavka.broker.fetch.followers import has_stale_log_start
from kavka.broker.fetch.min_bytes import FetchCount
from kavka.broker.fetch.model import FetchOptions, FetchResult, FetchServices
from kavka.broker.fetch.reader import due_entries, read_conditions, read_partitions
from kavka.broker.fetch.repeats import RepeatedFetches
from kavka.broker.fetch.response import must_defer, respond, respond_later
from kavka.broker.fetch.sessions import INITIAL_EPOCH, FetchContext
from kavka.broker.requests.request import Pending, Raw
from kavka.config.limits import DELAYED_FETCH_PARTITIONS_MAX
from kavka.protocol.messages.k01_fetch import FetchRequest
from kavka.replication.partitions.partition import NO_EPOCH, Partition
from kavka.replication.partitions.purgatory import DelayedOperation


class DelayedFetchServices(FetchServices, Protocol):
    """The parts of the broker that a delayed fetch uses."""

    repeated_fetches: RepeatedFetches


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
    wait again for the next of a series of empty polls.
    """

    __slots__ = (
        "_body",
        "_broker",
        "_checked_in_round",
        "_context",
        "_count",
        "_empty_poll",
        "_options",
        "_partitions",
        "_pending",
    )

    checked_just_before_parking = True
    taken: Final = False  # take() parks a request at once and leaves nothing to run()

    _pending: Pending

    def __init__(
        self,
        broker: DelayedFetchServices,
        body: FetchRequest,
        context: FetchContext,
        options: FetchOptions,
        result: FetchResult,
    ) -> None:
        """Create the delayed fetch. ``result`` is the first read, which found too few bytes."""
        super().__init__()
        self._broker = broker
        self._body = body
        self._context = context
        self._options = options
        self._empty_poll: EmptyPoll | None = None
        is_empty_poll = context.is_unchanged and not result.reads
        if is_empty_poll and has_lasting_options(broker, options):
            self._empty_poll = EmptyPoll(broker, options.request, context)
        self._partitions: Collection[Partition] = ()  # empty if they are tracked already
        if context.changes is not None:
            if context.changes.group.changed:
                context.changes.collect()
        else:
            partitions = [read.partition for read in result.reads if read.partition is not None]
            self._partitions = tuple(partitions + result.idle)
            if self._empty_poll or (context.is_stable and is_wide(len(self._partitions))):
                self._track_changes(result)
        self._checked_in_round = -1  # the purgatory's last round that covered all partitions
        self._count: FetchCount | None = None
        if options.min_bytes > 1:
            self._count = FetchCount(broker, context, options, result)
            self._partitions = dict.fromkeys(self._partitions)  # for lookups

    def _track_changes(self, result: FetchResult) -> None:
        """Let this and the client's later fetches skip the partitions that stay idle."""
        broker, context, options = self._broker, self._context, self._options
        entries = {
            each: entry
            for each in self._partitions
            if (entry := context.find(each.topic, each.topic_id, each.index))
        }
        if len(entries) != len(context.entries):
            return
        changes = context.changes = FetchChanges(
            broker.purgatory,
            entries,
            read_conditions(broker, options),
            broker.clock.monotonic(),
            is_follower=options.replica_id >= 0,
        )
        changes.due = {read.entry for read in result.reads}
        if context.session is not None:
            context.session.changes = changes

    def park(self) -> Pending:
        """Enter the purgatory, and return the ``Pending`` that will carry the response."""
        broker, options = self._broker, self._options
        pending = self._pending = Pending(exclusive=options.magic < 2)
        changes = self._context.changes
        keys = self._partitions if changes is None else (changes.group,)
        pending.since = broker.purgatory.park(self, keys, self._body.max_wait_ms / 1000)
        broker.waiting_fetches.track(options.request.connection, self)
        pending.on_disconnect(self._cancel)
        return pending

    def _cancel(self) -> None:
        self._broker.purgatory.leave(self)
        self._broker.waiting_fetches.forget(self._options.request.connection, self)

    def try_complete(self, key: Hashable) -> bool:
        self._empty_poll = None
        changes, current_round = self._context.changes, self._broker.purgatory.round
        if self._checked_in_round == current_round:
            return False
        count = self._count
        if changes is not None:
            changed = changes.collect()
            if not changes.is_open:
                self.expire()
                return True
            if count is None and not any(map(self._has_more, changed)):
                return False
        elif count is None:
            assert isinstance(key, Partition)
            if not self._has_more(key):
                return False
        else:
            changed = self._broker.purgatory.notified_among(self._partitions)
        self._checked_in_round = current_round
        if count is not None and not count.may_complete(changed):
            return False
        result = self._read()
        if must_wait(result, self._options):
            if count is not None:
                count.on_read(result)
            return False
        self._complete(result)
        return True

    def expire(self) -> None:
        poll, options = self._empty_poll, self._options
        if poll is None or not self._is_quiet():
            self._empty_poll = None
            self._complete(self._read())
            return
        connection = options.request.connection
        self._broker.waiting_fetches.forget(connection, self)
        response: Raw | bytes | None = poll.response
        # A rejected charge counts nothing, so respond() can repeat it and throttle the client.
        if poll.response is None or (options.charge and not options.charge((poll.response,))):
            response = respond(self._broker, self._context, options, FetchResult())
        self._context.is_answered = True
        if response.__class__ is bytes:  # otherwise a new quota has throttled it
            poll.response = response
            if connection.allows_fast_path:
                connection.fast_path = self
        self._pending.complete(response)

    def _is_quiet(self) -> bool:
        broker, changes = self._broker, self._context.changes
        conditions = read_conditions(broker, self._options)
        return changes is not None and changes.is_quiet(conditions, broker.clock.monotonic())

    def _read(self) -> FetchResult:
        broker, options = self._broker, self._options
        return read_partitions(broker, due_entries(broker, self._context, options), options)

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
        broker, context, options = self._broker, self._context, self._options
        broker.waiting_fetches.forget(options.request.connection, self)
        is_untracked = context.session is None and context.listing is None
        if options.replica_id < 0 and is_untracked and _is_mostly_idle(result):
            broker.repeated_fetches.remember(options, self._body, context)
        if must_defer(result, options):
            respond_later(broker, context, options, result, self._pending)
        else:
            self._pending.complete(respond(broker, context, options, result))

    def take(self, view: memoryview, at: int, end: int) -> int:
        """Wait again, if the frame at ``at`` repeats the empty poll and nothing is due.

        Return the position at which the unhandled bytes begin.
        """
        poll, context, purgatory = self._empty_poll, self._context, self._broker.purgatory
        if poll is None or context.changes is None or at + poll.frame_size > end:
            return at
        wants_session = self._body.session_epoch == INITIAL_EPOCH
        if wants_session and not self._broker.fetch_sessions.would_reject(len(context.entries)):
            return at
        has_room = purgatory.watched + len(context.entries) <= DELAYED_FETCH_PARTITIONS_MAX
        may_wait = has_room and not purgatory.is_watched(context.changes.group)
        if not (may_wait and self._is_quiet() and poll.accept(view, at)):
            return at
        context.is_answered = False
        if self._count is not None:
            self._count = FetchCount(self._broker, context, self._options, FetchResult())
        pending = self.park()
        request = pending.request = self._options.request
        request.connection.enqueue(pending)
        return at + poll.frame_size

    def run(self) -> None:
        """Do nothing: :meth:`take` has done all the work."""


def _is_mostly_idle(result: FetchResult) -> bool:
    """Return whether fewer than half of the partitions that were read have records."""
    busy = 0
    for read in result.reads:
        if read.size:
            busy += 1
    return 2 * busy < len(result.reads)
