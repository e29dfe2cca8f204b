"""A session with a ZooKeeper follower, whose link to its leader can stall.

A stalled follower keeps serving reads from its old data. A write waits for the link, and so does
everything that the session sends after it. The client hears of no change, nor of its own expiry.
"""

from kavka.replication.store.base import StoreError
from kavka.replication.store.tree import Tree
from tests.simulator.store import SimStore


class LaggingStore(SimStore):
    """A ``SimStore`` whose server lags from ``stall`` until ``catch_up``."""

    def __init__(self, zookeeper, broker_id, loop):
        self.waiting = []  # the requests behind the stall, each with its connection
        self.on_write = lambda paths: None  # called before a write is sent
        self._old_tree = None
        self._events = []
        self._writes = set()
        super().__init__(zookeeper, broker_id, loop)

    @property
    def is_stalled(self):
        return self._old_tree is not None

    def stall(self):
        if self.is_stalled:
            return
        self._old_tree = Tree(":memory:")
        self._old_tree._run("DELETE FROM node")
        for row in self._zookeeper.back_up().nodes:
            self._old_tree._run(f"INSERT INTO node VALUES ({','.join('?' * len(row))})", row)

    def catch_up(self):
        if not self.is_stalled:
            return
        self._old_tree.close()
        self._old_tree = None
        while self._events and self.valid:
            self.event(self._events.pop(0))
        while self.waiting:
            self._apply(*self.waiting.pop(0))

    def event(self, event):
        if self._old_tree is None:
            super().event(event)
        else:
            self._events.append(event)

    def _write(self, run, *operations):
        self.on_write({each.path for each in operations})
        self._writes.add(run)
        return super()._write(run, *operations)

    def _apply(self, request, connection):
        if self._old_tree is None:
            super()._apply(request, connection)
        elif self.waiting or request.run in self._writes:
            self.waiting.append((request, connection))
        else:
            self._read_old_data(request, connection)

    def _read_old_data(self, request, connection):
        try:
            result = request.run(self._old_tree)
        except StoreError as error:
            self._send_back(self._complete, request, None, error, connection)
            return
        if request.watch is not None:
            self._watches.add(request.path, request.watch, of_children=request.of_children)
        self._send_back(self._complete, request, result, None, connection)

    def _check_connection(self):
        if self._old_tree is None:
            super()._check_connection()
        else:
            self.loop.call_later(0.1, self._check_connection)


def before_write(store, path, action):
    """Call ``action`` before a store's next write of a znode."""

    def on_write(paths):
        if path in paths:
            store.on_write = lambda paths: None
            action()

    store.on_write = on_write
