"""Fetches of followers that wait.

A follower has all its partitions in one fetch, which waits here while there is nothing. When it has
more to say meanwhile it sends the next request behind it; answers leave in order, so the fetch
that waits is answered at once, whatever it has.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kavka.broker.fetch.options import FetchOptions
    from kavka.broker.fetch.partition_read import PartitionRead
    from kavka.broker.fetch.sessions import FetchPartition
    from kavka.broker.network.connection import Connection
    from kavka.broker.requests.request import Pending, Request
    from kavka.replication.partition import Partition
    from kavka.replication.throttling import ReplicationThrottle
    from kavka.replication.waiting import Waiter, WaitingRoom
    from kavka.storage.log.log import Log


class FollowerFetches:
    """The last fetch of each follower's connection, if it had to wait."""

    def __init__(self, waiting: "WaitingRoom") -> None:
        self._waiting = waiting
        self._last: dict[Connection, Waiter] = {}

    def nudge(self, request: "Request") -> None:
        """A follower has sent ``request``: answer what it waits for on that connection."""
        waiter = self._last.pop(request.connection, None)
        if waiter is not None and waiter.parked:
            self._waiting.leave(waiter)
            waiter.expire()

    def note(self, request: "Request", waiter: "Waiter", pending: "Pending") -> None:
        """A follower's fetch waits from now on."""
        connection = request.connection
        self._last[connection] = waiter

        def gone() -> None:
            self._waiting.leave(waiter)
            if self._last.get(connection) is waiter:
                del self._last[connection]

        pending.on_disconnect(gone)


def lacks_deletion(entry: "FetchPartition", log: "Log", replica_id: int) -> bool:
    """Whether a follower with a session does not know yet that records were deleted: DeleteRecords
    waits until it does."""
    return replica_id >= 0 and 0 <= entry.sent_log_start_offset < log.log_start_offset


def is_held_back(
    throttle: "ReplicationThrottle | None", partition: "Partition", options: "FetchOptions"
) -> bool:
    """Whether a follower has to wait for its records because replication to it is throttled.

    Never one in sync: acknowledgements wait for that.
    """
    return (
        throttle is not None
        and throttle.is_on
        and options.replica_id not in partition.isr.members
        and throttle.covers(partition)
        and throttle.is_exceeded
    )


def count_sent(throttle: "ReplicationThrottle | None", reads: "Sequence[PartitionRead]") -> None:
    """Count what a follower is sent towards the rate of throttled replicas."""
    if throttle is None or not throttle.is_on:
        return
    for read in reads:
        if read.size and read.partition is not None and throttle.covers(read.partition):
            throttle.record(read.size)
