"""Leader hints (KIP-951): with them a client finds a new leader without a Metadata request."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k01_fetch import NodeEndpoint

if TYPE_CHECKING:
    from kavka.broker.fetch.partition_read import PartitionRead
    from kavka.replication.metadata import MetadataCache

_FIRST_VERSION: Final = 16
_HINTED_ERRORS: Final = (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH)


def add_leader_hints(
    metadata: "MetadataCache", reads: "Iterable[PartitionRead]", version: int, listener: str
) -> list[NodeEndpoint]:
    """Set ``current_leader`` of reads that failed by an outdated leader or epoch.

    Return the addresses of those leaders on ``listener``.
    """
    if version < _FIRST_VERSION:
        return []
    endpoints: dict[int, NodeEndpoint] = {}
    for read in reads:
        if not read.error or read.error not in _HINTED_ERRORS:
            continue
        read.current_leader = _current_leader(metadata, read)
        leader = read.current_leader and metadata.brokers.get(read.current_leader[0])
        if leader and (address := leader.endpoint(listener)):
            endpoints[leader.id] = NodeEndpoint(
                node_id=leader.id, host=address.host, port=address.port, rack=leader.rack
            )
    return list(endpoints.values())


def _current_leader(metadata: "MetadataCache", read: "PartitionRead") -> tuple[int, int] | None:
    """Return the leader's id and epoch. A replica learns them before the metadata cache does."""
    partition = read.partition
    if partition is not None and not partition.deleted:
        return partition.leader_id, partition.leader_epoch
    topic = metadata.topic_name(read.entry.topic_id)
    state = None if topic is None else metadata.partition(topic, read.entry.index)
    return None if state is None else (state.leader, state.leader_epoch)
