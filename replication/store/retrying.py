"""A metadata store wrapper that retries operations after session expiry.

A broker's work as a cluster member, such as its registration, belongs to one session and ends with
that session. Work for clients does not: a topic can just as well be created in the next session.
Writes for clients therefore use this wrapper, and limit their wait with ``store_timeout``.

An operation that failed because its session expired may still have been applied. As after any lost
connection, the retry may then conflict with the first attempt.
"""

import asyncio
from asyncio import Future
from collections.abc import Awaitable, Callable, Sequence

from kavka.replication.store.base import (
    ANY_VERSION,
    Create,
    MetadataStore,
    MultiResult,
    Operation,
    SessionEvent,
    SessionExpired,
    Stat,
    StoreClosed,
    Watch,
)


class SessionRetryingStore:
    """A ``MetadataStore`` that retries an operation in the next session after SessionExpired.

    Operations with watches or ephemeral nodes belong to their session, and are not retried.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    @property
    def session_id(self) -> int:
        return self._store.session_id

    def create(
        self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequence: bool = False
    ) -> Future[str]:
        def send() -> Future[str]:
            return self._store.create(path, data, ephemeral=ephemeral, sequence=sequence)

        return send() if ephemeral else _retry_on_expiry(send)

    def get(self, path: str, watch: Watch | None = None) -> Future[tuple[bytes, Stat]]:
        if watch is not None:
            return self._store.get(path, watch)
        return _retry_on_expiry(lambda: self._store.get(path))

    def set(self, path: str, data: bytes, version: int = ANY_VERSION) -> Future[Stat]:
        return _retry_on_expiry(lambda: self._store.set(path, data, version))

    def delete(self, path: str, version: int = ANY_VERSION) -> Future[None]:
        return _retry_on_expiry(lambda: self._store.delete(path, version))

    def exists(self, path: str, watch: Watch | None = None) -> Future[Stat | None]:
        if watch is not None:
            return self._store.exists(path, watch)
        return _retry_on_expiry(lambda: self._store.exists(path))

    def children(self, path: str, watch: Watch | None = None) -> Future[list[str]]:
        if watch is not None:
            return self._store.children(path, watch)
        return _retry_on_expiry(lambda: self._store.children(path))

    def multi(self, operations: Sequence[Operation]) -> Future[list[MultiResult]]:
        if any(isinstance(each, Create) and each.ephemeral for each in operations):
            return self._store.multi(operations)
        return _retry_on_expiry(lambda: self._store.multi(operations))

    def on_session_event(self, callback: Callable[[SessionEvent], None]) -> None:
        self._store.on_session_event(callback)

    async def close(self) -> None:
        await self._store.close()


async def across_sessions[T](step: Callable[[], Awaitable[T]]) -> T:
    """Await ``step()``, and call it again whenever it fails because the store session expired.

    Return its result. ``step`` must be idempotent.
    """
    while True:
        try:
            return await step()
        except SessionExpired as error:
            if isinstance(error, StoreClosed):
                raise


def _retry_on_expiry[T](send: Callable[[], Future[T]]) -> Future[T]:
    outcome: Future[T] = asyncio.get_running_loop().create_future()
    attempt: Future[T]

    def begin() -> None:
        nonlocal attempt
        attempt = send()  # waits for the next session if there is none
        attempt.add_done_callback(ended)

    def ended(finished: Future[T]) -> None:
        error = None if finished.cancelled() else finished.exception()
        if outcome.done():
            return
        if isinstance(error, SessionExpired) and not isinstance(error, StoreClosed):
            begin()
        elif error is not None:
            outcome.set_exception(error)
        elif finished.cancelled():
            outcome.cancel()
        else:
            outcome.set_result(finished.result())

    def on_cancelled(outcome: Future[T]) -> None:
        if outcome.cancelled():
            attempt.cancel()  # an operation that is still queued is never sent

    begin()
    outcome.add_done_callback(on_cancelled)
    return outcome
