"""The kinds of work between which the scheduler divides a saturated broker's time.

A connection is in the lane of its latest request. Lanes have shares and not strict priorities, so
none can starve another, whatever requests a client sends.
"""

from typing import Final

from kavka.protocol import keys


class Lane:
    """A kind of work, and its share of the time relative to the other lanes that have work."""

    __slots__ = ("min_members", "share")

    def __init__(self, share: float, min_members: int = 1) -> None:
        self.share = share
        self.min_members = min_members  # one connection gets at most 1/min_members of the share


CLUSTER: Final = Lane(4)
"""The heartbeats of brokers, the controller's requests, replication and monitoring."""

COORDINATION: Final = Lane(2)
"""Groups, committed offsets and transactions."""

RESPONSES: Final = Lane(2)
"""Large responses, and the fetches of consumers that are far behind."""

FETCH: Final = Lane(0.5, min_members=8)
"""Consumers near the end of the log.

Such a fetch costs about the same however many records it returns. With a larger share, consumers
would only fetch more often, and not read more.
"""

PRODUCE: Final = Lane(1)

OTHER: Final = Lane(0.5)
"""Metadata, authentication and administration."""

LONG_REQUESTS: Final = Lane(0.5)
"""Requests that did not finish in their first time slice."""

CONNECT: Final = Lane(0.5)
"""Accepting connections, and TLS handshakes."""

_BY_KEY: Final = {
    0: PRODUCE,
    **dict.fromkeys((1, 78), FETCH),
    **dict.fromkeys((4, 5, 6, 7, 23, 27, *range(83, 88), *keys.PRIVATE), CLUSTER),
    **dict.fromkeys((*range(8, 15), 22, 24, 25, 26, 28, 68, 76, 79), COORDINATION),
    keys.APPEND_COPY: PRODUCE,
}


def lane_of(key: int) -> Lane:
    """Return the lane for requests with an API key. A handler may choose another one."""
    return _BY_KEY.get(key, OTHER)
