"""Conflicting logs: those for which ``kavka cluster recover`` or ``rejoin`` chose another replica.

Following that replica would truncate such a log, or continue it, because two copies of ZooKeeper
hand out the same leader epochs. The command therefore lists the logs, and the broker sets them
aside at its next start.

That start may lack a log's disk, which is not mounted or was replaced. A second znode therefore has
the logs' creation times, which tell them from the copies that the broker makes meanwhile. A log
stays in it until it is found, or until a command runs again. Starts never delete that znode,
because ``disk_history.py`` takes the time of a rejoin from it.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import MetadataStore, NoNode
from kavka.replication.znodes import BadNode
from kavka.storage.directories.log_directory import LogDirectory
from kavka.storage.directories.meta import LogDirectoryError
from kavka.storage.log.topic_id import creation_time_ms
from kavka.storage.manager import LogManager

CreationTimes = Mapping[TopicPartition, int]


async def forget_conflicts(store: MetadataStore, broker_id: int) -> None:
    """Delete what an earlier command has listed. Raises StoreError."""
    for path in znodes.diverged_path(broker_id), znodes.diverged_times_path(broker_id):
        with suppress(NoNode):
            await store.delete(path)


def conflict_nodes(broker_id: int, created_ms: CreationTimes) -> list[tuple[str, bytes]]:
    """Return the znodes to create after ``forget_conflicts``. A time of 0 is unknown."""
    known = {tp: ms for tp, ms in created_ms.items() if ms}
    return [
        (znodes.DIVERGED, b""),
        (znodes.diverged_times_path(broker_id), _encode_times(known)),
        (znodes.diverged_path(broker_id), znodes.encode_partitions(created_ms)),
    ]


def _encode_times(created_ms: CreationTimes) -> bytes:
    topics: dict[str, dict[int, int]] = {}
    for tp, ms in created_ms.items():
        topics.setdefault(tp.topic, {})[tp.partition] = ms
    return znodes.dump_body({"version": 1, "topics": topics})


def _decode_times(path: str, data: bytes) -> CreationTimes:
    try:
        return {
            TopicPartition(topic, int(index)): int(ms)
            for topic, partitions in znodes.load_body(path, data)["topics"].items()
            for index, ms in partitions.items()
        }
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise BadNode(f"{path} does not list creation times: {error!r}") from None


async def set_aside_conflicting(store: MetadataStore, broker_id: int, logs: LogManager) -> None:
    """Set a starting broker's listed logs aside. Raises StoreError and LogDirectoryError."""
    list_path, times_path = znodes.diverged_path(broker_id), znodes.diverged_times_path(broker_id)
    listed: list[TopicPartition] | None = None
    with suppress(NoNode):
        listed = znodes.decode_partitions(list_path, (await store.get(list_path))[0])
    created_ms = await _read_times(store, times_path)
    found = {tp for tp, ms in created_ms.items() if _creation_time(logs, tp) == ms}
    if listed is None and not found:
        return
    await _set_aside(logs, sorted(found.union(listed or ())))
    if found:
        absent = {tp: ms for tp, ms in created_ms.items() if tp not in found}
        await store.set(times_path, _encode_times(absent))
    with suppress(NoNode):  # an earlier start has deleted it, or the response was lost
        await store.delete(list_path)


async def _read_times(store: MetadataStore, path: str) -> CreationTimes:
    """Return the creation times, unless an older release has since made a recovery."""
    try:
        data, stat = await store.get(path)
    except NoNode:
        return {}
    recovered = await store.exists(znodes.RECOVERED)
    is_superseded = recovered is not None and recovered.mzxid > stat.czxid
    return {} if is_superseded else _decode_times(path, data)


def _creation_time(logs: LogManager, tp: TopicPartition) -> int | None:
    found = logs.get(tp)
    try:
        return None if found is None else creation_time_ms(found.fs, found.directory)
    except OSError as error:
        raise LogDirectoryError(f"cannot tell whether the log of {tp} conflicts: {error}") from None


async def _set_aside(logs: LogManager, partitions: list[TopicPartition]) -> None:
    """Rename the partitions' logs durably. Raises LogDirectoryError if one of them may remain."""
    directories = logs.directories
    holders: list[LogDirectory] = []  # the directories that hold such a log, or may
    for tp in partitions:
        found, directory = logs.get(tp), logs.directory_of(tp)
        if found is None or directory is None:
            holders += directories  # it may be on a failed one, or its rename not be synced
            continue
        holders.append(directory)
        try:
            logs.set_aside(found, "kavka cluster recover or rejoin chose a different log")
        except KafkaError as error:
            raise LogDirectoryError(f"cannot set the log of {tp} aside: {error}") from None
    synced = asyncio.Event()
    directories.sync_directories(synced.set)
    await synced.wait()
    if any(each.offline for each in holders):
        raise LogDirectoryError(
            "cannot set aside the logs that kavka cluster recover or rejoin has replaced: "
            f"{directories.offline_reasons()}; repair it, or remove it from log.dirs"
        )
