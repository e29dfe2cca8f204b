"""The part of a group's lag that its consumers cannot read, because the records are deleted.

As in Kafka, a lag is the distance from the committed offset to the end of the log.
"""

from kavka.client.admin.groups import SHARE, GroupLag
from kavka.client.admin.offsets import Offset, list_offsets
from kavka.client.connection import ClusterClient
from kavka.protocol.messages.k02_list_offsets import EARLIEST
from kavka.protocol.topics import TopicPartition


async def deleted_lag(cluster: ClusterClient, lag: GroupLag) -> dict[TopicPartition, int]:
    """Return the distance to the log start for each committed offset that is before it."""
    if lag.group.type == SHARE:  # its lag counts only records that can be delivered
        return {}
    committed = {
        TopicPartition(each.topic, each.partition): each.offset
        for each in lag.partitions
        if each.lag and each.topic and each.partition is not None and each.offset is not None
    }
    starts = await list_offsets(cluster, dict.fromkeys(committed, EARLIEST))
    return {
        tp: start.offset - committed[tp]
        for tp, start in starts.items()
        if isinstance(start, Offset) and start.offset > committed[tp]
    }
