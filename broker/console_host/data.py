"""Console data that the broker stores or serves: management entries and export files.

Management entries are kept in the metadata store below ``/kavka/management``, where every broker
can read them and they survive the loss of any broker. Export files are written by a broker's
console into that broker's main log directory. The consoles of all brokers read an export file by
requesting it from the broker that holds the file.

In a cluster, each broker with a console keeps a copy of the entries in memory, so that they can be
read during a ZooKeeper outage. The management process cannot keep that copy itself, because it
starts on demand, possibly after the outage has begun. A standalone broker keeps one from the first
read on, so that it can raise an alarm while its disk is stalled.
"""

import json
import os
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.config.limits import (
    EXPORT_CHUNK_BYTES,
    MANAGEMENT_DATA_BYTES_MAX,
    MANAGEMENT_ENTRIES_MAX,
)
from kavka.config.volumes import HISTORY_FILE, main_directory
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30011_read_export import FILE_PREFIX
from kavka.replication.controller.operations import store_failure, store_timeout
from kavka.replication.store.base import (
    ANY_VERSION,
    BadVersion,
    MetadataStore,
    NodeExists,
    NoNode,
    Stat,
    StoreError,
)
from kavka.replication.znodes import MANAGEMENT, desanitize, sanitize

if TYPE_CHECKING:
    from kavka.broker.context import Broker


_KIND: Final = re.compile(r"[a-z][a-z-]{0,49}")
_BATCH_SIZE: Final = 100  # znodes read concurrently


class ManagementEntry(NamedTuple):
    """One stored entry, with the metadata of its znode."""

    name: str
    data: bytes
    stat: Stat

    @property
    def version(self) -> int:
        """The version for a conditional write."""
        return self.stat.version


async def read(store: MetadataStore, kind: str, names: list[str] | None) -> list[ManagementEntry]:
    """Return the entries of ``kind`` with the given ``names``, or all if ``names`` is None.

    Names that do not exist are skipped. Raises KafkaError.
    """
    parent = _path(kind)
    async with _failures():
        if names is None:
            try:
                nodes = await store.children(parent)
            except NoNode:
                return []
        else:
            nodes = [sanitize(name) for name in names]
        found = []
        for start in range(0, len(nodes), _BATCH_SIZE):
            some = nodes[start : start + _BATCH_SIZE]
            for node, pending in [(node, store.get(f"{parent}/{node}")) for node in some]:
                with suppress(NoNode):
                    data, stat = await pending
                    found.append(ManagementEntry(desanitize(node) or "", data, stat))
        return found


def keep_copy(broker: "Broker") -> None:
    """Start keeping an in-memory copy of the management entries, unless there is one."""
    if broker.management_mirror is None:
        from kavka.replication.store.mirror import StoreMirror

        broker.management_mirror = StoreMirror(broker.store, MANAGEMENT)


def can_evaluate_alarms(broker: "Broker") -> bool:
    """Return whether the console is running, and has its rules and channels without ZooKeeper."""
    mirror = broker.management_mirror
    return broker.is_console_running and mirror is not None and mirror.folders is not None


async def read_or_recall(
    broker: "Broker", kind: str, names: list[str] | None
) -> tuple[list[ManagementEntry], bool]:
    """Return management entries, and whether they came from the broker's in-memory copy.

    This works like :func:`read`, but uses the copy if the store is not responding.
    """
    keep_copy(broker)
    monitor, mirror = broker.store_monitor, broker.management_mirror

    async def fresh() -> tuple[list[ManagementEntry], bool]:
        return await read(broker.store, kind, names), False

    if mirror is None or (mirror.folders is None and (monitor is None or monitor.is_connected)):
        return await fresh()

    def cached() -> tuple[list[ManagementEntry], bool]:
        if mirror.folders is None:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, "ZooKeeper is unreachable.")
        entries = (
            ManagementEntry(desanitize(node) or "", data, stat)
            for node, (data, stat) in mirror.folders.get(kind, {}).items()
        )
        return [each for each in entries if names is None or each.name in names], True

    if monitor is None:
        directories = broker.logs.directories
        is_stalled = any(directories.disk_of(each.path).is_stalled for each in directories.online())
        return cached() if is_stalled else await fresh()
    return await monitor.read(fresh, cached)


async def write(
    store: MetadataStore, kind: str, name: str, data: bytes | None, version: int | None
) -> None:
    """Create or replace an entry of the console's data, or delete it if ``data`` is None.

    ``version`` is the version that the stored entry must have. Pass ``ANY_VERSION`` to skip this
    check, or None to require that the entry does not exist yet. Raises KafkaError, whose code is
    INVALID_UPDATE_VERSION if the check fails.
    """
    parent = _path(kind)
    path = f"{parent}/{sanitize(name)}"
    if not name or len(path) > 1000 or (data is not None and len(data) > MANAGEMENT_DATA_BYTES_MAX):
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            "The console entry's name is empty or too long, or its data is too large",
        )
    async with _failures():
        try:
            if data is None:
                with suppress(NoNode):
                    await store.delete(path, ANY_VERSION if version is None else version)
            elif version is None:
                await _create(store, parent, path, data)
            else:
                try:
                    await store.set(path, data, version)
                except NoNode:
                    if version != ANY_VERSION:
                        raise
                    await _create(store, parent, path, data)
        except BadVersion, NodeExists, NoNode:
            raise KafkaError(
                ErrorCode.INVALID_UPDATE_VERSION, "The console entry was changed by another request"
            ) from None


async def _create(store: MetadataStore, parent: str, path: str, data: bytes) -> None:
    while True:
        try:
            if len(await store.children(parent)) >= MANAGEMENT_ENTRIES_MAX:
                raise KafkaError(
                    ErrorCode.POLICY_VIOLATION,
                    "The console already stores the maximum number of entries of this kind",
                )
            await store.create(path, data)
            return
        except NoNode:
            for end in (2, 3, 4):
                with suppress(NodeExists):
                    await store.create("/".join(parent.split("/")[:end]))


def _path(kind: str) -> str:
    if not _KIND.fullmatch(kind):
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"{kind!r} is not a valid kind of management data"
        )
    return f"{MANAGEMENT}/{kind}"


@asynccontextmanager
async def _failures() -> AsyncIterator[None]:
    try:
        async with store_timeout():
            yield
    except StoreError as error:
        raise store_failure(error) from None


_NAME: Final = re.compile(rf"{FILE_PREFIX}[0-9a-f]+\.[a-z]+")


def read_export_chunk(directory: str, name: str, start: int) -> tuple[bytes, int]:
    """Return one chunk of an export file from offset ``start``, and the file's size.

    *Blocks*. Raises KafkaError.
    """
    if _NAME.fullmatch(name) is None or start < 0:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Invalid export file name or offset")
    try:
        with open(os.path.join(directory, name), "rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(start)
            return file.read(EXPORT_CHUNK_BYTES), size
    except FileNotFoundError:
        raise KafkaError(
            ErrorCode.RESOURCE_NOT_FOUND, "The export file no longer exists: run the export again"
        ) from None


_ALARM_KINDS: Final = ("channels", "alarm-rules", "heartbeat")
_TASKS: Final = "tasks"
_EXECUTING: Final = "executing"


async def has_background_jobs(store: "MetadataStore") -> bool:
    """Return whether the console has work to do even when no user is connected.

    That is the case with alarm channels, custom alarm rules, a heartbeat or unfinished tasks.
    Every broker then keeps its management process running, because any of these processes may have
    to take over the work. Raises KafkaError.
    """
    for kind in _ALARM_KINDS:
        if await read(store, kind, None):
            return True
    tasks = await read(store, _TASKS, None)
    return any(json.loads(each.data).get("state") == _EXECUTING for each in tasks)


def has_metric_history(log_dirs: Sequence[str]) -> bool:
    """Return whether this broker's console has recorded metrics before. *Blocks.*"""
    return os.access(os.path.join(main_directory(log_dirs), HISTORY_FILE), os.F_OK)


async def has_unbound_logins(store: "MetadataStore") -> bool:
    """Return whether a version before 0.5.0 has left sessions or API tokens. Raises KafkaError.

    The console must tie them to their users' passwords before those change.
    """
    logins = await read(store, "logins", None)
    return any(json.loads(each.data).get("credentials") is None for each in logins)
