"""Queues in which the clients take turns, so that one's backlog does not delay the others."""

from collections import OrderedDict
from collections.abc import Callable, Hashable
from threading import Lock
from typing import Final

from kavka.runtime.thread_pool import Workers

_OWNERS_MAX: Final = 8  # of one item; further clients share the turns of these


class FairQueue[Item]:
    """A round-robin queue: each owner in turn gives up its oldest item.

    An item with several owners leaves the queue as soon as one of them reaches it.
    """

    __slots__ = ("_by_owner", "_owners")

    def __init__(self) -> None:
        self._by_owner: OrderedDict[Hashable, OrderedDict[Item, None]] = OrderedDict()
        self._owners: dict[Item, list[Hashable]] = {}

    def __len__(self) -> int:
        return len(self._owners)

    def add(self, item: Item, owner: Hashable) -> None:
        """Queue an item for ``owner``. If it is already queued, it also keeps its other places."""
        owners = self._owners.setdefault(item, [])
        if owner in owners or len(owners) == _OWNERS_MAX:
            return
        owners.append(owner)
        if owner not in self._by_owner:
            self._by_owner[owner] = OrderedDict()
        self._by_owner[owner][item] = None

    def pop(self) -> Item:
        """Remove and return the next item. The queue must not be empty."""
        owner = next(iter(self._by_owner))
        self._by_owner.move_to_end(owner)
        item = next(iter(self._by_owner[owner]))
        self.remove(item)
        return item

    def remove(self, item: Item) -> None:
        """Remove a queued item."""
        for owner in self._owners.pop(item):
            items = self._by_owner[owner]
            del items[item]
            if not items:
                del self._by_owner[owner]


class FairWorkers:
    """Threads that take their jobs from a :class:`FairQueue`. Call it only from the event loop."""

    __slots__ = ("_jobs", "_lock", "_queue", "_threads")

    def __init__(self, threads: Workers) -> None:
        self._threads = threads
        self._lock = Lock()
        self._queue: FairQueue[object] = FairQueue()
        self._jobs: dict[object, Callable[[], None]] = {}  # those that have not started

    def submit(self, key: object, owner: Hashable, job: Callable[[], None]) -> None:
        """Run ``job`` in a turn of ``owner``. No other waiting job may have the same ``key``.

        Raises RuntimeError if there is no thread, and none can start.
        """
        with self._lock:
            self._jobs[key] = job
            self._queue.add(key, owner)
        try:
            self._threads.submit(self._run_next)
        except RuntimeError:
            with self._lock:
                del self._jobs[key]
                self._queue.remove(key)
            raise

    def share(self, key: object, owner: Hashable) -> None:
        """Let a job run in a turn of ``owner`` too, unless it has started."""
        with self._lock:
            if key in self._jobs:
                self._queue.add(key, owner)

    def _run_next(self) -> None:
        with self._lock:
            job = self._jobs.pop(self._queue.pop())
        job()
