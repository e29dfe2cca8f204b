"""ZooKeeper-based offset storage for clients from before Kafka 0.8.2.

OffsetCommit v0 and OffsetFetch v0 use ``/consumers/<group>/offsets/<topic>/<partition>`` in the
metadata store, where old consumers and ZooKeeper-based tools expect the offsets. The znode holds
the offset as decimal text, without metadata.
"""

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.replication.store.base import MetadataStore, NodeExists, NoNode, StoreError, TooLarge
from kavka.replication.store.sizes import check_child_limit


def _path(group_id: str, partition: TopicPartition) -> str:
    if group_id in ("", ".", "..") or "/" in group_id or "\0" in group_id:
        raise KafkaError(ErrorCode.INVALID_GROUP_ID)
    return f"/consumers/{group_id}/offsets/{partition.topic}/{partition.partition}"


async def write(
    store: MetadataStore, group_id: str, partition: TopicPartition, offset: int
) -> None:
    """Store an offset. Raises KafkaError for an invalid group id, a limit or a store failure."""
    path = _path(group_id, partition)
    data = str(offset).encode()
    try:
        try:
            await store.set(path, data)
        except NoNode:
            await check_child_limit(store, f"/consumers/{group_id}")
            await _create(store, path, data)
    except TooLarge as error:
        raise KafkaError(ErrorCode.INVALID_COMMIT_OFFSET_SIZE, str(error)) from error
    except StoreError as error:
        raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, str(error)) from error


async def _create(store: MetadataStore, path: str, data: bytes) -> None:
    parts = path.split("/")[1:]
    for depth in range(1, len(parts)):
        try:
            await store.create("/" + "/".join(parts[:depth]))
        except NodeExists:
            continue
    try:
        await store.create(path, data)
    except NodeExists:
        await store.set(path, data)  # a concurrent commit created the znode first


async def read(store: MetadataStore, group_id: str, partition: TopicPartition) -> int | None:
    """Return the stored offset of a partition, or None if it is missing or not a number."""
    try:
        data, _ = await store.get(_path(group_id, partition))
        return int(data)
    except NoNode, ValueError:
        return None
    except StoreError as error:
        raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, str(error)) from error
