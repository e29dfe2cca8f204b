"""Conflicting logs: those for which ``kavka cluster recover`` or ``rejoin`` chose another replica.

Following that replica would truncate such a log, or continue it, because two copies of ZooKeeper
hand out the same leader epochs. The command therefore lists the logs, and the broker sets them
aside at its next start.

That start may lack a log's disk, which is not mounted or was replaced. A second znode therefore has
the logs' creation times, which tell them from the copies that the broker makes meanwhile. A log
stays in it until it is found, or until the command runs again. It is set aside only if its disk is
outdated: one that the broker has used since may have been chosen by an older release's command.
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


def conflict_nodes(broker_id: int, created_ms: CreationTimes) -> list[tuple[str, bytes]]:
    """Return the znodes that list a broker's conflicting logs. A time of 0 is unknown."""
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
    created_ms: CreationTimes = {}
    with suppress(NoNode):
        listed = znodes.decode_partitions(list_path, (await store.get(list_path))[0])
    with suppress(NoNode):
        created_ms = _decode_times(times_path, (await store.get(times_path))[0])
    found = {tp for tp, ms in created_ms.items() if _creation_time(logs, tp) == ms}
    if listed is None and not found:
        return
    outdated = [each for each in logs.directories if each.is_replaced]
    returned = {tp for tp in found if logs.directory_of(tp) in outdated}
    await _set_aside(logs, sorted(returned.union(listed or ())))
    if absent := {tp: ms for tp, ms in created_ms.items() if tp not in found}:
        await store.set(times_path, _encode_times(absent))
    else:
        with suppress(NoNode):  # an older release has written the list
            await store.delete(times_path)
    with suppress(NoNode):  # an earlier start has deleted it
        await store.delete(list_path)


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
