"""Reads, alters and deletes the start offsets of share groups (KIP-932).

A share group commits no offsets. Instead, the brokers keep a start offset for each partition. All
records below the start offset are acknowledged or archived. From the start offset on, the brokers
track the state of each record.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final, NamedTuple

from kavka.client.connection import ClusterClient
from kavka.client.errors import error_for_code, error_or_none, raise_on_error, unwrap
from kavka.client.pipelining import read_in_pages
from kavka.client.routing import send_to_coordinators
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages import k90_describe_share_group_offsets as describe
from kavka.protocol.messages import k91_alter_share_group_offsets as alter
from kavka.protocol.messages import k92_delete_share_group_offsets as delete
from kavka.protocol.topics import TopicPartition

_GROUPS_PER_REQUEST: Final = 5  # a larger request would stall the coordinator


class ShareOffset(NamedTuple):
    """The progress of a share group in one partition.

    The numbers are None until the group first fetches from the partition, and after an error.
    """

    start: int | None = None
    leader_epoch: int | None = None
    lag: int | None = None  # records that are neither acknowledged nor archived (KIP-1226)
    error: KafkaError | None = None


ShareOffsets = dict[TopicPartition, ShareOffset]


async def share_offsets(
    cluster: ClusterClient, names: Iterable[str]
) -> dict[str, ShareOffsets | KafkaError]:
    """Return each share group's progress in all its partitions, or the group's error."""

    async def read(node: int, page: list[str]) -> Mapping[str, ShareOffsets | KafkaError]:
        request = describe.DescribeShareGroupOffsetsRequest(
            groups=[describe.RequestGroup(group_id=name, topics=None) for name in page]
        )
        # The broker waits long for an unavailable share coordinator, which would hold up the
        # console's pages and all other metrics.
        response = await cluster.send(
            request,
            describe.DescribeShareGroupOffsetsResponse,
            node,
            timeout=cluster.retry_timeout,
        )
        return {each.group_id: _offsets_of(each) for each in response.groups}

    async def send(node: int, requested: list[str]) -> Mapping[str, ShareOffsets | KafkaError]:
        return await read_in_pages(partial(read, node), requested, _GROUPS_PER_REQUEST)

    return await send_to_coordinators(cluster, names, send)


def _offsets_of(group: describe.ResponseGroup) -> ShareOffsets | KafkaError:
    if group.error_code:
        return error_for_code(group.error_code, group.error_message)
    return {
        TopicPartition(topic.topic_name, each.partition_index): _offset_of(each)
        for topic in group.topics
        for each in topic.partitions
    }


def _offset_of(partition: describe.ResponsePartition) -> ShareOffset:
    if partition.error_code:
        return ShareOffset(error=error_for_code(partition.error_code, partition.error_message))
    if partition.start_offset < 0:
        return ShareOffset()
    return ShareOffset(
        partition.start_offset,
        None if partition.leader_epoch < 0 else partition.leader_epoch,
        None if partition.lag < 0 else partition.lag,
    )


async def alter_share_offsets(
    cluster: ClusterClient, group: str, offsets: Mapping[TopicPartition, int]
) -> dict[TopicPartition, KafkaError | None]:
    """Set the start offsets of a share group that has no members. Return each partition's error.

    The group is created if it does not exist. The brokers forget the delivery state and delivery
    count of the records in these partitions. Raises KafkaError for errors that apply to the whole
    group.
    """
    topics: defaultdict[str, list[alter.RequestPartition]] = defaultdict(list)
    for tp, offset in offsets.items():
        partition = alter.RequestPartition(partition_index=tp.partition, start_offset=offset)
        topics[tp.topic].append(partition)
    request = alter.AlterShareGroupOffsetsRequest(
        group_id=group,
        topics=[alter.RequestTopic(topic_name=t, partitions=p) for t, p in topics.items()],
    )

    async def send(
        node: int, names: list[str]
    ) -> Mapping[str, dict[TopicPartition, KafkaError | None]]:
        response = await cluster.send(request, alter.AlterShareGroupOffsetsResponse, node)
        raise_on_error(response.error_code, response.error_message)
        results = {
            TopicPartition(topic.topic_name, each.partition_index): error_or_none(
                each.error_code, each.error_message
            )
            for topic in response.responses
            for each in topic.partitions
        }
        return {group: results}

    return unwrap(await send_to_coordinators(cluster, [group], send), group)


async def delete_share_offsets(
    cluster: ClusterClient, group: str, topics: Iterable[str]
) -> dict[str, KafkaError | None]:
    """Delete an empty share group's state for whole topics, and return each topic's error.

    Raises KafkaError for errors that apply to the whole group.
    """
    request = delete.DeleteShareGroupOffsetsRequest(
        group_id=group,
        topics=[delete.RequestTopic(topic_name=name) for name in dict.fromkeys(topics)],
    )

    async def send(node: int, names: list[str]) -> Mapping[str, dict[str, KafkaError | None]]:
        response = await cluster.send(request, delete.DeleteShareGroupOffsetsResponse, node)
        raise_on_error(response.error_code, response.error_message)
        results = {
            each.topic_name: error_or_none(each.error_code, each.error_message)
            for each in response.responses
        }
        return {group: results}

    return unwrap(await send_to_coordinators(cluster, [group], send), group)
