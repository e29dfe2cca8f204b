"""Brokers' real ``ZooKeeperStore``, with its batching and its limit in flight, on a slow link.

Nothing else takes much virtual time, so the time that passes counts consecutive round trips.
"""

import asyncio

from kavka.replication.store.base import Create, Delete, SetData
from kavka.replication.store.zookeeper import ZooKeeperStore
from kavka.replication.store.zookeeper_client import (
    Children,
    ChildrenResult,
    ConnectionState,
    Exists,
    Get,
    GetMany,
    Multi,
    ZooKeeperSettings,
)
from tests.simulator.store import SimStore

ROUND_TRIP = 0.05  # virtual seconds


class _SlowSession(SimStore):
    def _delay(self) -> float:
        return ROUND_TRIP / 2

    def event(self, event) -> None:
        # The server takes a watch when the node changes, not when the event arrives.
        for watch in self._watches.take(event):
            self._send_back(watch, event)


class _Client:
    """A ``ZooKeeperClient`` whose connection never breaks."""

    def __init__(self, session: SimStore) -> None:
        self._session = session

    def start(self, listener) -> None:
        self._listener = listener
        listener.on_state_change(ConnectionState.CONNECTED, self._session.session_id)

    def submit(self, request, done) -> None:
        futures = self._send(request)

        def finished(_) -> None:
            outcomes = [each.exception() or each.result() for each in futures]
            if isinstance(request, GetMany):
                done(outcomes)
            elif isinstance(request, Children) and isinstance(outcomes[0], list):
                done(ChildrenResult(outcomes[0], 0))
            else:
                done(outcomes[0])

        futures[-1].add_done_callback(finished)

    def _send(self, request) -> list[asyncio.Future]:
        session = self._session
        watch = self._on_watch if getattr(request, "watch", False) else None
        match request:
            case GetMany(paths):
                return [session.get(path) for path in paths]
            case Get(path):
                return [session.get(path, watch)]
            case Exists(path):
                return [session.exists(path, watch)]
            case Children(path):
                return [session.children(path, watch)]
            case Create(path, data, ephemeral, sequence):
                return [session.create(path, data, ephemeral=ephemeral, sequence=sequence)]
            case SetData():
                return [session.set(*request)]
            case Delete():
                return [session.delete(*request)]
            case Multi(operations):
                return [session.multi(operations)]

    def _on_watch(self, event) -> None:
        # Like a response, so that the two keep their order.
        self._session.loop.call_soon(self._listener.on_watch_event, event)

    def check_server(self, timeout: float) -> None:
        """Do nothing, because there is no other server."""

    async def close(self) -> None:
        await self._session.close()


def distant_store(zookeeper, broker_id, loop) -> ZooKeeperStore:
    """Open a store, in place of ``SimStore``."""
    client = _Client(_SlowSession(zookeeper, broker_id, loop))
    store = ZooKeeperStore(ZooKeeperSettings("simulated"), client)
    client.start(store)
    return store
