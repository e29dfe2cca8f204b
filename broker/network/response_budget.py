"""The broker-wide budget for responses that are held in memory until their clients read them.

Two kinds of memory count. A fetch *reserves* what it is about to decrypt, convert or copy. A
connection *reports* its queued responses, of any API, whenever its socket is full or they wait
behind a pending request. Ranges of log files that are sent zero-copy take no memory.

As the budget fills, fetch responses get smaller. When it is exhausted, consumers wait for their
turn, and connections that do not read their responses are closed. Followers never wait.
"""

from collections.abc import Callable
from typing import Final, Protocol

from kavka.config.limits import (
    CONVERTED_FETCH_BYTES_MAX,
    FRAME_BYTES_PER_SECOND_MIN,
    MIB,
    UNCOUNTED_RESPONSE_BYTES_MAX,
)

_ALLOWANCE_BYTES_MIN: Final = MIB  # the clients' default limit for one partition
_READ_SECONDS_MAX: Final = 30.0  # the clients' default request timeout


class Client(Protocol):
    """A connection, as the budget sees it."""

    @property
    def bytes_sent(self) -> int:
        """A counter that grows as the client reads responses that did not fit its socket."""


class ResponseBudget[ClientT: Client]:
    """The memory of unsent responses, and the fetches that wait for it. Owned by the event loop.

    A response may begin whenever any memory is left, so a batch of any size can be delivered.
    """

    def __init__(self, limit: int, call_soon: Callable[[Callable[[], None]], object]) -> None:
        self.limit = limit
        self.used = 0
        self.is_exhausted = False
        self._call_soon = call_soon
        self._queued: dict[ClientT, int] = {}
        self._sent_at_last_check: dict[ClientT, int] = {}
        self._waiting: dict[ClientT, dict[Callable[[], None], None]] = {}  # in order of arrival
        self._is_wake_scheduled = False

    @property
    def allowance(self) -> int:
        """The bytes of records that the next fetch response may decrypt or convert.

        This is a quarter of the free memory, so that a few slow clients cannot take all of it, and
        less if other connections are waiting for their share.
        """
        share = (self.limit - self.used) // (4 + len(self._waiting))
        return max(_ALLOWANCE_BYTES_MIN, min(share, CONVERTED_FETCH_BYTES_MAX))

    def admits(self, size: int) -> bool:
        """Return whether a response that takes ``size`` bytes of memory may be built now."""
        return not self.is_exhausted or size <= UNCOUNTED_RESPONSE_BYTES_MAX

    # -- accounting -----------------------------------------------------------------------

    def reserve(self, size: int) -> None:
        """Count the memory of a response that is being built, until :meth:`release`."""
        self._add(size)

    def release(self, size: int) -> None:
        """End a reservation. Call this after the response has been completed."""
        # The connection reports the response when it flushes, which it has just scheduled.
        if size:  # a response that is sent from its files has reserved nothing
            self._call_soon(lambda: self._add(-size))

    def report(self, client: ClientT, size: int) -> bool:
        """Record the memory of a connection's queued responses; return whether it counts."""
        before = self._queued.pop(client, 0)
        if size > UNCOUNTED_RESPONSE_BYTES_MAX:
            self._queued[client] = size
            self._add(size - before)
            return True
        if before:
            self._sent_at_last_check.pop(client, None)
            self._add(-before)
        return False

    def remove(self, client: ClientT) -> None:
        """Free a closed connection's memory, and call its waiting fetches so that they can end."""
        self.report(client, 0)
        for callback in self._waiting.pop(client, ()):
            self._call_soon(callback)

    def _add(self, size: int) -> None:
        self.used += size
        self.is_exhausted = self.used >= self.limit
        self._schedule_wake()

    # -- waiting --------------------------------------------------------------------------

    def wait(self, client: ClientT, callback: Callable[[], None]) -> None:
        """Call ``callback`` once, when memory is free or the connection has closed."""
        self._waiting.setdefault(client, {})[callback] = None
        self._schedule_wake()

    def cancel_wait(self, client: ClientT, callback: Callable[[], None]) -> None:
        """Undo :meth:`wait`, unless ``callback`` has already been called."""
        if (callbacks := self._waiting.get(client)) is not None:
            callbacks.pop(callback, None)
            if not callbacks:
                del self._waiting[client]

    def _schedule_wake(self) -> None:
        if self._waiting and not (self.is_exhausted or self._is_wake_scheduled):
            self._is_wake_scheduled = True
            self._call_soon(self._wake_one)

    def _wake_one(self) -> None:
        self._is_wake_scheduled = False
        if self.is_exhausted or not self._waiting:
            return
        client = next(iter(self._waiting))
        callback, *later = self._waiting.pop(client)
        if later:  # connections take turns
            self._waiting[client] = dict.fromkeys(later)
        self._schedule_wake()
        callback()

    def find_stalled(self, seconds: float) -> list[ClientT]:
        """Return the connections that keep others waiting because they read too slowly.

        ``seconds`` is the time since the previous call. A connection is too slow if it has had
        unsent responses for all that time, and at its rate would time out before it has read them.
        """
        before = self._sent_at_last_check
        self._sent_at_last_check = {client: client.bytes_sent for client in self._queued}
        if not self.is_exhausted:
            return []
        return [
            client
            for client, sent in before.items()
            if (client.bytes_sent - sent) / seconds
            < max(self._queued[client] / _READ_SECONDS_MAX, FRAME_BYTES_PER_SECOND_MIN)
        ]
