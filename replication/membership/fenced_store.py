"""The fence that keeps a broker's earlier processes from writing to ZooKeeper.

An evicted process keeps its session until that expires, even if it is dead. A write that it has
sent can wait in the network or in a ZooKeeper server, and take effect after the next process has
read the znode. A version check does not help, because the znode need not have changed: a leader can
restart within its epoch. Each write therefore checks its sender's start number (``starts.py``).
"""

import asyncio
from asyncio import Future
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any

from kavka.replication import starts, znodes
from kavka.replication.membership.registration import Replaced
from kavka.replication.store.base import (
    ANY_VERSION,
    BadVersion,
    Create,
    Delete,
    MetadataStore,
    MultiFailed,
    MultiResult,
    NoNode,
    Operation,
    SessionEvent,
    SetData,
    Stat,
    StoreError,
    Watch,
)


class FencedStore:
    """A ``MetadataStore`` whose writes fail with Replaced once a later process has started.

    Until ``set_start``, the process has no number, and its writes are not checked.
    """

    def __init__(self, store: MetadataStore, broker_id: int) -> None:
        self.unfenced = store
        self.on_replaced: Callable[[Replaced], None] = lambda _: None
        """The function that is called for each write that the fence has rejected."""
        self._broker_id = broker_id
        self._checks: list[Operation] = []

    def set_start(self, start: int) -> None:
        """Make all further writes depend on ``start`` being the broker's latest start number."""
        self._checks = [starts.require_latest(self._broker_id, start)]

    @property
    def session_id(self) -> int:
        return self.unfenced.session_id

    def get(self, path: str, watch: Watch | None = None) -> Future[tuple[bytes, Stat]]:
        return self.unfenced.get(path, watch)

    def exists(self, path: str, watch: Watch | None = None) -> Future[Stat | None]:
        return self.unfenced.exists(path, watch)

    def children(self, path: str, watch: Watch | None = None) -> Future[list[str]]:
        return self.unfenced.children(path, watch)

    def create(
        self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequence: bool = False
    ) -> Future[str]:
        return self._write_one(Create(path, data, ephemeral, sequence))

    def set(self, path: str, data: bytes, version: int = ANY_VERSION) -> Future[Stat]:
        return self._write_one(SetData(path, data, version))

    def delete(self, path: str, version: int = ANY_VERSION) -> Future[None]:
        return self._write_one(Delete(path, version))

    def multi(self, operations: Sequence[Operation]) -> Future[list[MultiResult]]:
        return self._write(operations, to_result=list, to_error=MultiFailed)

    def on_session_event(self, callback: Callable[[SessionEvent], None]) -> None:
        self.unfenced.on_session_event(callback)

    async def close(self) -> None:
        await self.unfenced.close()

    def _write_one(self, operation: Operation) -> Future[Any]:
        return self._write([operation], to_result=itemgetter(0), to_error=lambda _, error: error)

    def _write[T](
        self,
        operations: Sequence[Operation],
        to_result: Callable[[list[MultiResult]], T],
        to_error: Callable[[int, StoreError], Exception],
    ) -> Future[T]:
        """Send the operations behind the check, and hide the check from the outcome."""
        checks = self._checks
        sent = self.unfenced.multi([*checks, *operations])
        outcome: Future[T] = asyncio.get_running_loop().create_future()

        def finish(_: object) -> None:
            if sent.cancelled():
                outcome.cancel()
                return
            error = sent.exception()
            if isinstance(error, MultiFailed):
                index = error.index - len(checks)
                error = self._reject(error.error) if index < 0 else to_error(index, error.error)
            if outcome.done():
                return
            if error is None:
                outcome.set_result(to_result(sent.result()[len(checks) :]))
            else:
                outcome.set_exception(error)

        sent.add_done_callback(finish)
        outcome.add_done_callback(lambda _: sent.cancel())  # a queued write is then never sent
        return outcome

    def _reject(self, cause: StoreError) -> StoreError:
        """Return the error for a write whose check has failed, and report a replacement."""
        if isinstance(cause, BadVersion):
            error = Replaced(
                f"Another process has started with broker.id={self._broker_id} and replaced this "
                "one. Keep this one stopped or, if that was a mistake, stop the other and start "
                "this one again"
            )
        elif isinstance(cause, NoNode):
            error = Replaced(
                f"The znode {znodes.start_path(self._broker_id)} was deleted, so another process "
                "may have replaced this one. If none has, start this broker again"
            )
        else:
            return cause
        self.on_replaced(error)
        return error
