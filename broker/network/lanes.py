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

_APIS: Final = {
    PRODUCE: ("Produce",),
    FETCH: ("Fetch", "ShareFetch"),
    CLUSTER: (
        "LeaderAndIsr",
        "StopReplica",
        "UpdateMetadata",
        "ControlledShutdown",
        "OffsetForLeaderEpoch",
        "WriteTxnMarkers",
        "InitializeShareGroupState",
        "ReadShareGroupState",
        "WriteShareGroupState",
        "DeleteShareGroupState",
        "ReadShareGroupStateSummary",
    ),
    COORDINATION: (
        "OffsetCommit",
        "OffsetFetch",
        "FindCoordinator",
        "JoinGroup",
        "Heartbeat",
        "LeaveGroup",
        "SyncGroup",
        "InitProducerId",
        "AddPartitionsToTxn",
        "AddOffsetsToTxn",
        "EndTxn",
        "TxnOffsetCommit",
        "ConsumerGroupHeartbeat",
        "ShareGroupHeartbeat",
        "ShareAcknowledge",
    ),
}
_KEYS: Final = {api.name: key for key, api in keys.APIS.items()}
_BY_KEY: Final = {
    **{_KEYS[name]: lane for lane, names in _APIS.items() for name in names},
    **dict.fromkeys(keys.PRIVATE, CLUSTER),
    keys.APPEND_COPY: PRODUCE,
}


def lane_of(key: int) -> Lane:
    """Return the lane for requests with an API key. A handler may choose another one."""
    return _BY_KEY.get(key, OTHER)
