"""Conflicting logs: those for which ``kavka cluster recover`` or ``rejoin`` chose another replica.

Following that replica would truncate such a log, or continue it, because two copies of ZooKeeper
hand out the same leader epochs. The command therefore lists the logs, and the broker sets them
aside at its next start.

That start may lack a log's disk, which is not mounted or was replaced. Such a log stays listed. Its
creation time tells it from the copy that the broker has made meanwhile.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import MetadataStore, NoNode
from kavka.replication.znodes import BadNode
from kavka.storage.directories.log_directory import LogDirectory
from kavka.storage.directories.meta import LogDirectoryError
from kavka.storage.log.topic_id import creation_time_ms
from kavka.storage.manager import LogManager


class Conflicts(NamedTuple):
    """The list of one broker's conflicting logs. Releases up to 0.12.0 know only ``pending``."""

    pending: list[TopicPartition]  # any log of these conflicts, until the broker has started
    created_ms: Mapping[TopicPartition, int]  # the logs that have not been set aside

    def encode(self) -> bytes:
        partitions = [tp._asdict() for tp in self.pending]
        logs = [{**tp._asdict(), "created_ms": ms} for tp, ms in self.created_ms.items()]
        return znodes.dump_body({"version": 1, "partitions": partitions, "logs": logs})

    @classmethod
    def decode(cls, path: str, data: bytes) -> "Conflicts":
        """Decode the result of ``encode``. Raises BadNode."""
        try:
            created_ms = {
                TopicPartition(each["topic"], int(each["partition"])): int(each["created_ms"])
                for each in znodes.load_body(path, data).get("logs", ())
            }
        except (KeyError, TypeError, ValueError) as error:
            raise BadNode(f"{path} does not list logs: {error!r}") from None
        return cls(znodes.decode_partitions(path, data), created_ms)


def encode_conflicts(created_ms: Mapping[TopicPartition, int]) -> bytes:
    """Return a new list of the logs with these creation times. 0 stands for an unknown time."""
    return Conflicts([*created_ms], {tp: ms for tp, ms in created_ms.items() if ms}).encode()


async def set_aside_conflicting(store: MetadataStore, broker_id: int, logs: LogManager) -> None:
    """Set a starting broker's listed logs aside. Raises StoreError and LogDirectoryError."""
    path = znodes.diverged_path(broker_id)
    try:
        data, _ = await store.get(path)
    except NoNode:
        return
    listed = Conflicts.decode(path, data)
    returned = [tp for tp, ms in listed.created_ms.items() if _creation_time(logs, tp) == ms]
    conflicting = {*listed.pending, *returned}
    if not conflicting:
        return
    present = {tp for tp in conflicting if logs.get(tp) is not None}
    absent = {tp: ms for tp, ms in listed.created_ms.items() if tp not in present}
    await _set_aside(logs, sorted(conflicting))
    if absent:
        await store.set(path, Conflicts([], absent).encode())
    else:
        with suppress(NoNode):  # resent after a lost response
            await store.delete(path)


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
