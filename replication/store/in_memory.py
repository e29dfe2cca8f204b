"""An in-memory metadata store that the brokers of one process share, in place of ZooKeeper.

It outlives the brokers, so a restarted broker finds its metadata. A lock protects the tree. Each
broker has a session, which ends when it is closed or explicitly expired.
"""

import asyncio
import contextlib
import threading
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from kavka.replication.store.base import (
    MultiFailed,
    SessionEvent,
    SessionExpired,
    StoreClosed,
    StoreError,
    Watch,
)
from kavka.replication.store.local import LocalStore
from kavka.replication.store.tree import Tree

if TYPE_CHECKING:
    from kavka.runtime.clock import Clock


class SharedTree:
    """The in-memory tree of metadata nodes that the brokers of one process share.

    It also tracks the brokers' sessions. A lock admits one thread at a time.
    """

    def __init__(self) -> None:
        self._tree: Tree | None = Tree(":memory:")
        self._lock = threading.Lock()
        self._sessions: dict[int, SharedStore] = {}
        self._last = 0

    async def open(self, clock: "Clock") -> "SharedStore":
        """Open a session."""
        store = SharedStore(self, clock, asyncio.get_running_loop())
        await store.begin()
        return store

    def expire(self, store: "SharedStore", *, permanently: bool = False) -> None:
        """Expire the session of ``store``, notify the broker that uses it, and start a new session.

        With ``permanently``, no new session starts, and all further operations on ``store`` fail.
        """

        def job(tree: Tree) -> None:
            self.end(tree, store)
            store.dead |= permanently
            if not store.dead:
                self.begin(store)
            store.call(partial(store.lost, store.session))

        self.submit(job)

    def close(self) -> None:
        """Discard all data."""
        with self._lock:
            if self._tree is not None:
                self._tree.close()
                self._tree = None

    def submit(self, job: Callable[[Tree], None]) -> None:
        """Run ``job`` on the tree in the calling thread, unless the tree is closed.

        No helper thread is used, because an in-memory operation takes less time than waking a
        thread.
        """
        with self._lock:
            if self._tree is not None:
                job(self._tree)
                self._tree.commit()

    # -- within a job ---------------------------------------------------------------------------

    def begin(self, store: "SharedStore") -> None:
        """Start a new session for ``store``."""
        self._last += 1
        store.session = self._last
        self._sessions[self._last] = store

    def end(self, tree: Tree, store: "SharedStore") -> None:
        """End the session of ``store``, deleting its ephemeral nodes."""
        if self._sessions.pop(store.session, None) is not None:
            tree.expire(store.session)
            self.fire_watches(tree)
        store.watches.clear()
        store.session = 0

    def fire_watches(self, tree: Tree) -> None:
        """Deliver the pending events to the watches of all sessions."""
        for event in tree.take_events():
            for store in self._sessions.values():
                for watch in store.watches.take(event):
                    store.call(partial(watch, event))


class SharedStore(LocalStore):
    """A ``MetadataStore`` that is one broker's session with the shared in-memory tree."""

    def __init__(self, tree: SharedTree, clock: "Clock", loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(":memory:", clock, loop)
        self._tree = tree
        # The tree's lock protects these three attributes.
        self.watches = self._watches
        self.session = 0  # ahead of session_id until the broker is notified
        self.dead = False

    async def begin(self) -> None:
        """Begin the first session."""
        begun: asyncio.Future[int] = self._loop.create_future()

        def job(tree: Tree) -> None:
            self._tree.begin(self)
            self.call(partial(begun.set_result, self.session))

        self._tree.submit(job)
        self._session_id = await begun

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._tree.submit(lambda tree: self._tree.end(tree, self))

    def lost(self, session_id: int) -> None:
        """Notify the broker that its store session has expired.

        ``session_id`` is the id of the broker's next session, or 0 if there will be no next
        session.
        """
        for callback in self._on_session_event:
            callback(SessionEvent.EXPIRED)
        self._session_id = session_id
        if session_id:
            for callback in self._on_session_event:
                callback(SessionEvent.CONNECTED)

    def call(self, what: Callable[[], object]) -> None:
        """Schedule the function ``what`` on this broker's event loop, from any thread.

        Functions run in the order in which they were scheduled. Operations on the shared tree
        deliver their results this way, because they may run in another broker's thread.
        """
        with contextlib.suppress(RuntimeError):  # the loop is closed, so no caller is waiting
            self._loop.call_soon_threadsafe(what)

    def _submit[T](
        self,
        run: Callable[[Tree], T],
        path: str = "",
        watch: Watch | None = None,
        *,
        of_children: bool = False,
    ) -> asyncio.Future[T]:
        future: asyncio.Future[T] = self._loop.create_future()
        if self._closed:
            future.set_exception(StoreClosed("the metadata store is closed"))
            return future
        session_id = self._session_id

        def job(tree: Tree) -> None:
            if self.dead or session_id != self.session:
                expired = SessionExpired("the session has expired")
                self.call(partial(_settle, future, expired))
                return
            tree.session_id = session_id
            outcome: T | Exception
            try:
                outcome = run(tree)
            except (StoreError, MultiFailed) as error:
                outcome = error
            self._tree.fire_watches(tree)
            if watch is not None and not isinstance(outcome, Exception):
                self.watches.add(path, watch, of_children=of_children)
            self.call(partial(_settle, future, outcome))

        self._tree.submit(job)
        return future


def _settle(future: "asyncio.Future[Any]", outcome: object) -> None:
    if future.done():
        return
    if isinstance(outcome, Exception):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)
