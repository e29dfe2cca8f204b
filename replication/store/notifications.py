"""Change notifications between brokers (Kafka's ``ZkNodeChangeNotificationListener``).

A writer creates a sequential znode under the path for that kind of change. Every broker watches the
path and handles the sequence numbers above the last one it has seen. Any broker deletes the znodes
that it has known for fifteen minutes. A broker that finds a number missing reloads all the data.

ZooKeeper watches a znode's children only for a client that lists them all. While there are many, a
broker therefore watches the name of the next notification instead. It also checks every second,
because a child with another name would use up that number.
"""

import asyncio
import contextlib
import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from itertools import islice
from typing import Final

from kavka.replication.store.base import (
    Create,
    EventType,
    MetadataStore,
    NoNode,
    SessionEvent,
    StoreError,
    WatchEvent,
)
from kavka.replication.store.retrying import across_sessions
from kavka.replication.store.sizes import CONCURRENT_CHANGES
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_restarting
from kavka.runtime.time_slicing import map_in_batches

logger = get_logger("kavka.store")

KEPT_MS: Final = 15 * 60 * 1000
KEPT_MAX: Final = 10_000  # bounds the znodes even if no broker ever runs for KEPT_MS
RETRY_SECONDS: Final = 1.0
CHECK_SECONDS: Final = 1.0
_LISTED_MAX: Final = 100
_BATCH_SIZE: Final = 100
_SEQUENCE_NUMBER: Final = re.compile(r"[0-9]{10}$")


class NotificationReader:
    """A broker's position in the notifications under one znode.

    ``handle(path, data)`` must reread what a notification names. The calls for new notifications
    start in order and run concurrently, and equal notifications may share one. If any have been
    deleted unread, ``reload`` is awaited instead. If either raises StoreError, the position does
    not move. Any other exception from ``handle`` is logged, and the notification is skipped.
    """

    def __init__(
        self,
        store: MetadataStore,
        clock: Clock,
        path: str,
        prefix: str,
        handle: Callable[[str, bytes], Awaitable[None]],
        reload: Callable[[], Awaitable[None]],
    ) -> None:
        self._store = store
        self._clock = clock
        self._path = path
        self._prefix = prefix
        self._handle = handle
        self._reload = reload
        self._next = 0
        self._paths: dict[int, str] = {}  # of the known notifications, by number
        self._first_seen: dict[str, float] = {}  # monotonic time by name, oldest first
        self._lock = asyncio.Lock()
        self._check: asyncio.TimerHandle | None = None

    async def skip_existing(self, watch: Callable[[WatchEvent], None]) -> None:
        """Set ``watch``, and move past all existing notifications. Raises StoreError."""
        async with self._lock:
            self._next = await self._list(watch)

    async def read(self, watch: Callable[[WatchEvent], None]) -> None:
        """Set ``watch``, handle new notifications and delete old ones. Raises StoreError."""
        async with self._lock:
            are_many = len(self._first_seen) > _LISTED_MAX
            end = await (self._watch_next(watch) if are_many else self._list(watch))
            if not await self._handle_until(end):
                logger.warning("Missed change notifications and will reload path=%s", self._path)
                end = await self._list(watch)
                await self._reload()
                self._next = end
            await self._purge()

    async def _handle_until(self, end: int) -> bool:
        """Handle the notifications before number ``end``. Return False if any is missing."""
        while self._next < end:
            numbers = range(self._next, min(end, self._next + _BATCH_SIZE))
            paths = [self._path_of(number) for number in numbers]
            try:
                nodes = await map_in_batches(self._store.get, paths)
            except NoNode:
                return False
            self._note(dict(zip(numbers, paths, strict=True)))
            distinct = {data: path for path, (data, _) in zip(paths, nodes, strict=True)}
            await asyncio.gather(*(self._handle_one(path, data) for data, path in distinct.items()))
            self._next = numbers.stop
        return self._next == end

    def _path_of(self, number: int) -> str:
        return self._paths.get(number, f"{self._path}/{self._prefix}{number:010d}")

    async def _watch_next(self, watch: Callable[[WatchEvent], None]) -> int:
        """Watch for the next notification, and return the number that it will get."""
        end = await self._next_number()
        has_arrived = await self._store.exists(self._path_of(end), watch) is not None
        if self._check is not None:
            self._check.cancel()
        self._check = asyncio.get_running_loop().call_later(
            0 if has_arrived else CHECK_SECONDS, watch, WatchEvent(EventType.CHILD, self._path)
        )
        return end

    async def _list(self, watch: Callable[[WatchEvent], None]) -> int:
        """List and watch the notifications, and return the number that the next one will get."""
        names = {*await self._store.children(self._path, watch)}
        self._forget(self._first_seen.keys() - names)
        self._note(by_sequence_number(self._path, names.difference(self._first_seen)))
        return await self._next_number()

    async def _next_number(self) -> int:
        # The names would not show that the newest notifications were deleted. A sequence number
        # counts the children ever created, and cversion counts creations plus deletions.
        _, stat = await self._store.get(self._path)
        return (stat.cversion + stat.num_children) // 2

    def _note(self, paths: Mapping[int, str]) -> None:
        self._paths.update(paths)
        now = self._clock.monotonic()
        for path in paths.values():
            self._first_seen.setdefault(path.rpartition("/")[2], now)

    def _forget(self, names: Collection[str]) -> None:
        for name in names:
            del self._first_seen[name]
        for number in by_sequence_number(self._path, names):
            self._paths.pop(number, None)

    async def _handle_one(self, path: str, data: bytes) -> None:
        try:
            await self._handle(path, data)
        except StoreError:
            raise
        except Exception:
            logger.exception("Failed to apply a change notification path=%s", path)

    async def _purge(self) -> None:
        """Delete the excess, or else one batch of old notifications: new ones wait meanwhile."""
        oldest = self._clock.monotonic() - KEPT_MS / 1000
        expired = sum(seen < oldest for seen in islice(self._first_seen.values(), _BATCH_SIZE))
        excess = len(self._first_seen) - KEPT_MAX
        names = [*islice(self._first_seen, max(expired, excess))]
        await map_in_batches(self._delete, names, CONCURRENT_CHANGES)
        self._forget(names)

    async def _delete(self, name: str) -> None:
        with contextlib.suppress(NoNode):  # another broker was first
            await self._store.delete(f"{self._path}/{name}")


class ChangeNotificationListener:
    """The listener for the change notifications that brokers write under one znode.

    It runs a :class:`NotificationReader` after each change, and retries on StoreError. ``reload``
    must reread all the data whose changes are announced under this znode. It is also awaited after
    the store session has expired.
    """

    def __init__(
        self,
        store: MetadataStore,
        clock: Clock,
        path: str,
        prefix: str,
        handle: Callable[[str, bytes], Awaitable[None]],
        reload: Callable[[], Awaitable[None]],
    ) -> None:
        self.path = path
        self._prefix = prefix
        self._reload = reload
        self._reader = NotificationReader(store, clock, path, prefix, handle, reload)
        self._work: asyncio.Task[None] | None = None
        self._reading = asyncio.Lock()
        self._again = False
        self._missed = False  # the session expired, so notifications may have been missed
        self._closed = False
        store.on_session_event(self._on_session_event)

    def notification(self, data: bytes) -> Create:
        """Return the store operation that creates a notification.

        The caller should put this operation in the same transaction (``multi``) as the write that
        the notification announces.
        """
        return Create(f"{self.path}/{self._prefix}", data, sequence=True)

    async def start(self) -> None:
        """Start watching for new notifications.

        Notifications that already exist are skipped. The caller must therefore load the current
        data after this call, not before. Raises StoreError.
        """
        await across_sessions(lambda: self._reader.skip_existing(self._on_change))

    async def stop(self) -> None:
        """Stop handling notifications."""
        self._closed = True
        if self._work is not None:
            self._work.cancel()
            await asyncio.gather(self._work, return_exceptions=True)

    async def settled(self) -> None:
        """Wait until all notifications seen so far have been handled."""
        while self._work is not None and not self._work.done():
            await asyncio.wait((self._work,))

    async def catch_up(self) -> None:
        """Handle the notifications that the store has now. Raises StoreError.

        Unlike ``settled``, this ends even while new ones keep arriving.
        """
        await across_sessions(self._read)

    def _on_change(self, event: WatchEvent) -> None:
        self._begin()

    def _on_session_event(self, event: SessionEvent) -> None:
        if event is SessionEvent.EXPIRED:
            self._missed = True
        elif event is SessionEvent.CONNECTED and self._missed:
            self._begin()

    def _begin(self) -> None:
        if self._closed:
            return
        if self._work is not None and not self._work.done():
            self._again = True
            return
        self._work = start_restarting(self._run)

    async def _run(self) -> None:
        while True:
            self._again = False
            try:
                await self._read()
            except StoreError as error:
                # Keep retrying: a missed notification could leave a revoked permission in force.
                logger.warning(
                    "Failed to read change notifications and will retry path=%s error=%s",
                    self.path,
                    error,
                )
                await asyncio.sleep(RETRY_SECONDS)
                continue
            if not self._again:
                return

    async def _read(self) -> None:
        async with self._reading:
            if self._missed:
                await self._start_again()
            else:
                await self._reader.read(self._on_change)

    async def _start_again(self) -> None:
        await self.start()
        self._missed = False  # before the reload, during which the session may expire again
        try:
            await self._reload()
        except BaseException:  # including the timeout of a request that is catching up
            self._missed = True
            raise


def by_sequence_number(parent: str, names: Iterable[str]) -> dict[int, str]:
    """Return the paths of the sequential znodes among the children of ``parent``, in order.

    Any other child, such as one that was created by hand, must not block the notifications.
    """
    paths = {}
    for name in names:
        if number := _SEQUENCE_NUMBER.search(name):
            paths[int(number[0])] = f"{parent}/{name}"
        else:
            logger.warning("Ignored a znode without a sequence number path=%s/%s", parent, name)
    return dict(sorted(paths.items()))
