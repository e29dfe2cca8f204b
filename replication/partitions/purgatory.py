"""The purgatory: delayed operations that wait for an event or a deadline.

This is Kafka's ``DelayedOperationPurgatory``. An operation watches one or more *keys*, such as a
partition whose high watermark may advance. Three things keep it cheap:

* A notification only marks its key. The key's operations are checked once per iteration of the
  event loop, however many appends that iteration made.
* Deadlines are grouped in buckets of :data:`TICK_SECONDS`, with one timer for the earliest bucket.
  Parking and removing an operation normally need no timer.
* A completed operation is removed from every index at once, so there is nothing to purge.
"""

import heapq
from collections.abc import Callable, Collection, Hashable, Iterable
from typing import Any, ClassVar, Final, Protocol

from kavka.runtime.clock import Clock

TICK_SECONDS: Final = 0.01
_SPARE_BUCKETS: Final = 1000


class TimerHandle(Protocol):
    """The event loop's handle for a scheduled call."""

    def cancel(self) -> None: ...


class Scheduler(Protocol):
    """The event loop methods that the purgatory uses."""

    def call_soon(self, callback: Callable[[], object]) -> Any: ...

    def call_later(self, delay: float, callback: Callable[[], object]) -> TimerHandle: ...


class DelayedOperation:
    """The base class of delayed operations (Kafka's ``DelayedOperation``).

    The purgatory calls :meth:`try_complete` when a key that the operation watches is notified, and
    :meth:`expire` at the operation's deadline. A completed operation is removed from the purgatory
    at once.
    """

    __slots__ = ("_bucket", "_keys")

    checked_just_before_parking: ClassVar[bool] = False
    """Whether the operation is always checked and parked without yielding to the event loop.

    Otherwise a notification may fall between the two, so the purgatory checks the operation again
    after parking it. Only the hot paths, which cannot afford that check, should set this.
    """

    def __init__(self) -> None:
        self._keys: tuple[Hashable, ...] = ()
        self._bucket: dict[DelayedOperation, None] | None = None

    @property
    def parked(self) -> bool:
        """Whether the operation is in the purgatory."""
        return self._bucket is not None

    def try_complete(self, key: Hashable) -> bool:
        """Complete the operation if it can now complete; return whether it did.

        The purgatory calls this when something has happened to ``key``, such as a partition that
        the operation watches.
        """
        raise NotImplementedError

    def expire(self) -> None:
        """Complete the operation because its deadline has passed."""
        raise NotImplementedError


class KeyGroup[K: Hashable]:
    """Keys that are watched across many operations, such as the partitions of a fetch session.

    The group is itself a key, which is notified with each of its members. A member is reported only
    once until :meth:`Purgatory.take_changes`, so a group that nobody uses costs nothing.
    """

    __slots__ = ("changed", "members")

    def __init__(self, members: Collection[K]) -> None:
        self.members = members
        self.changed = [*members]


class Purgatory:
    """The delayed operations of one broker. Owned by the event loop; not thread-safe."""

    def __init__(self, clock: Clock, scheduler: Scheduler) -> None:
        self._clock = clock
        self._scheduler = scheduler
        # Dicts serve as ordered sets, so that operations complete in arrival order.
        self._by_key: dict[Hashable, dict[DelayedOperation, None]] = {}
        self._groups: dict[Hashable, dict[KeyGroup[Any], None]] = {}  # by unchanged member
        self._buckets: dict[int, dict[DelayedOperation, None]] = {}
        self._ticks: list[int] = []
        self._timer: TimerHandle | None = None
        self._timer_tick = 0
        self._notified: dict[Hashable, None] = {}
        self._in_round: Collection[Any] = ()  # the keys that the current round checks
        self._unchecked: list[DelayedOperation] = []  # parked since the last round
        self._run_scheduled = False
        self._size = 0
        self.round = 0
        """The number of the current round. A round is one pass over the keys that were notified.

        A key that is notified during a round is checked in the next round. So if an operation
        examines all of its keys whenever one is checked, it needs to do that only once per round.
        """
        self.watched = 0
        """The total number of keys watched by all operations, a measure of memory use."""

    def __len__(self) -> int:
        """Return the number of parked operations."""
        return self._size

    def operations(self) -> list[DelayedOperation]:
        """Return the parked operations."""
        return [each for bucket in self._buckets.values() for each in bucket]

    def park(self, operation: DelayedOperation, keys: Iterable[Hashable], timeout: float) -> float:
        """Keep ``operation`` in the purgatory until it completes, at most ``timeout`` seconds.

        The operation's ``try_complete`` is called whenever ``notify`` is called with one of
        ``keys``, and once for each key in the next round. Return the current monotonic time.
        """
        assert operation._bucket is None, "the operation is already parked"
        operation._keys = tuple(keys)
        by_key = self._by_key
        for key in operation._keys:
            operations = by_key.get(key)
            if operations is None:
                by_key[key] = {operation: None}
            else:
                operations[operation] = None
        # Rounded up: an operation may wait up to a tick too long, but never expires early.
        now = self._clock.monotonic()
        tick = int((now + timeout) / TICK_SECONDS) + 1
        bucket = self._buckets.get(tick)
        if bucket is None:
            if len(self._ticks) > _SPARE_BUCKETS + 2 * self._size:
                self._drop_empty_buckets()
            bucket = self._buckets[tick] = {}
            heapq.heappush(self._ticks, tick)
            if self._timer is None or tick < self._timer_tick:
                self._arm()
        bucket[operation] = None
        operation._bucket = bucket
        self._size += 1
        self.watched += len(operation._keys)
        if not operation.checked_just_before_parking:
            self._unchecked.append(operation)
            if not self._run_scheduled:
                self._run_scheduled = True
                self._scheduler.call_soon(self._run)
        return now

    def leave(self, operation: DelayedOperation) -> None:
        """Remove an operation from the purgatory, if it is there, without completing it."""
        bucket = operation._bucket
        if bucket is None:
            return
        bucket.pop(operation, None)
        operation._bucket = None
        by_key = self._by_key
        for key in operation._keys:
            operations = by_key.get(key)
            if operations is not None:
                operations.pop(operation, None)
                if not operations:
                    del by_key[key]
        self.watched -= len(operation._keys)
        operation._keys = ()
        self._size -= 1

    def notify(self, key: Hashable) -> None:
        """Schedule a check of the operations that watch ``key``."""
        if key in self._groups:
            for group in self._groups.pop(key):
                if not group.changed:
                    self.notify(group)
                group.changed.append(key)
        if key in self._by_key:
            self._notified[key] = None
            if not self._run_scheduled:
                self._run_scheduled = True
                self._scheduler.call_soon(self._run)

    def is_watched(self, key: Hashable) -> bool:
        """Return whether any operation watches ``key``."""
        return key in self._by_key

    def notified_among[K: Hashable](self, keys: Collection[K]) -> list[K]:
        """Return those of ``keys`` that the current round checks. Pass a dict or a set."""
        if len(keys) < len(self._in_round):
            return [key for key in keys if key in self._in_round]
        return [key for key in self._in_round if key in keys]

    def take_changes[K: Hashable](self, group: KeyGroup[K]) -> list[K]:
        """Return the members that were notified since the last call, or all in the first call.

        An operation must call this before it waits for the group, and whenever it goes on waiting.
        """
        changed, group.changed, groups = group.changed, [], self._groups
        for key in changed:
            if key in groups:
                groups[key][group] = None
            else:
                groups[key] = {group: None}
        return changed

    def dissolve[K: Hashable](self, group: KeyGroup[K]) -> None:
        """Stop watching the members of ``group``, and notify it for the last time."""
        for key in group.members:
            if (groups := self._groups.get(key)) is not None:
                groups.pop(group, None)
                if not groups:
                    del self._groups[key]
        group.members, group.changed = (), []
        self.notify(group)

    def expire_all(self) -> None:
        """Expire every parked operation, for shutdown."""
        for bucket in list(self._buckets.values()):
            self._expire_bucket(bucket)

    def _run(self) -> None:
        self._run_scheduled = False
        notified = self._in_round = self._notified
        self._notified = {}
        self.round += 1
        if self._unchecked:
            unchecked, self._unchecked = self._unchecked, []
            for operation in unchecked:
                for key in operation._keys:
                    self._check((operation,), key)
        by_key = self._by_key
        for key in notified:
            if key in by_key:  # otherwise its operations were completed through their other keys
                self._check(tuple(by_key[key]), key)
        self._in_round = ()

    def _check(self, operations: tuple[DelayedOperation, ...], key: Hashable) -> None:
        for operation in operations:
            try:
                if operation._bucket is not None and operation.try_complete(key):
                    self.leave(operation)
            except Exception as error:  # it stays parked until its deadline
                self._report(error)

    def _expire_bucket(self, bucket: dict[DelayedOperation, None]) -> None:
        for operation in tuple(bucket):
            if operation._bucket is not None:
                self.leave(operation)
                try:
                    operation.expire()
                except Exception as error:
                    self._report(error)

    def _report(self, error: Exception) -> None:
        """Re-raise an operation's error in a separate event loop callback.

        This way the error is reported, and the remaining operations still run.
        """

        def fail() -> None:
            raise error

        self._scheduler.call_soon(fail)

    def _drop_empty_buckets(self) -> None:
        """Drop the buckets (groups of operations with the same deadline) that have become empty.

        Otherwise each empty bucket would stay in memory until its deadline.
        """
        self._buckets = {tick: bucket for tick, bucket in self._buckets.items() if bucket}
        self._ticks = list(self._buckets)
        heapq.heapify(self._ticks)

    def _arm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._ticks:
            self._timer_tick = self._ticks[0]
            delay = self._timer_tick * TICK_SECONDS - self._clock.monotonic()
            self._timer = self._scheduler.call_later(max(delay, 0.0), self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        now = self._clock.monotonic()
        while self._ticks and self._ticks[0] * TICK_SECONDS <= now:
            bucket = self._buckets.pop(heapq.heappop(self._ticks))
            self._expire_bucket(bucket)
        # Empty buckets need no timer.
        while self._ticks and not self._buckets[self._ticks[0]]:
            del self._buckets[heapq.heappop(self._ticks)]
        if self._timer is None:
            self._arm()
