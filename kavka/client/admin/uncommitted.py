"""The partitions that a group's total lag omits, because the group has no offset for them.

Where such a group starts to read depends on ``auto.offset.reset``, which only its consumers know.
The total is then a lower bound. An empty partition has no lag either way.
"""

from kavka.client.admin.groups import GroupLag
from kavka.client.admin.offsets import Offset, end_offsets, list_offsets
from kavka.client.admin.topics import Topic, describe_topics
from kavka.client.connection import ClusterClient
from kavka.protocol.messages.k02_list_offsets import EARLIEST
from kavka.protocol.topics import TopicPartition


async def uncommitted_partitions(cluster: ClusterClient, lag: GroupLag) -> list[TopicPartition]:
    """Return the partitions of a group's topics that may hold records but have no offset."""
    committed = {(each.topic, each.partition) for each in lag.partitions if each.offset is not None}
    topics = await describe_topics(cluster, (each.topic for each in lag.partitions if each.topic))
    tps = [
        TopicPartition(name, each.index)
        for name, topic in topics.items()
        if isinstance(topic, Topic)
        for each in topic.partitions
        if (name, each.index) not in committed
    ]
    starts = await list_offsets(cluster, dict.fromkeys(tps, EARLIEST))
    ends = await end_offsets(cluster, tps)

    def is_empty(tp: TopicPartition) -> bool:
        start, end = starts[tp], ends[tp]
        return isinstance(start, Offset) and isinstance(end, Offset) and start.offset == end.offset

    return [tp for tp in tps if not is_empty(tp)]
