"""The fetch that waits on each connection, and so holds up the responses to later requests.

Responses are sent in order. A request that cannot wait for that fetch therefore ends it, as if its
``max_wait_ms`` had passed. There are two kinds:

* A follower that has something new to report sends another request on the same connection.
* librdkafka repeats a FindCoordinator that gets no prompt response. If both responses then arrive
  together, it drops the coordinator that it has just found, and starts over.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kavka.broker.network.connection import Connection
    from kavka.replication.partitions.purgatory import DelayedOperation, Purgatory


class WaitingFetches:
    """The latest Fetch or ShareFetch of each connection, while it is in the purgatory."""

    def __init__(self, purgatory: "Purgatory") -> None:
        self._purgatory = purgatory
        self._last: dict[Connection, DelayedOperation] = {}

    def complete_previous(self, connection: "Connection") -> None:
        """Answer the connection's waiting fetch, if any, because an urgent request has arrived."""
        delayed = self._last.pop(connection, None)
        if delayed is not None and delayed.parked:
            self._purgatory.leave(delayed)
            delayed.expire()

    def track(self, connection: "Connection", delayed: "DelayedOperation") -> None:
        """Remember a fetch that was just parked."""
        self._last[connection] = delayed

    def forget(self, connection: "Connection", delayed: "DelayedOperation") -> None:
        """Drop a fetch that has completed or was cancelled."""
        if self._last.get(connection) is delayed:
            del self._last[connection]
