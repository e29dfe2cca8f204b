"""Migration of a standalone broker's metadata to ZooKeeper, when it is expanded to a cluster.

A standalone broker keeps its metadata in a file with the same tree as ZooKeeper. The first start
with ``zookeeper.connect`` copies that tree. The cluster id is written last, so an interrupted
migration starts over. If ZooKeeper already has a cluster id, nothing is written, and the broker
later checks that the id matches its own.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kavka.broker.security.acl.nodes import LITERAL_CHANGES, PREFIXED_CHANGES
from kavka.broker.security.token_store import CHANGES as TOKEN_CHANGES
from kavka.replication import znodes
from kavka.replication.store.base import MetadataStore, NodeExists, NoNode, StoreUnavailable
from kavka.replication.store.local import LocalStore
from kavka.replication.store.retrying import across_sessions
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.runtime.clock import Clock

log = get_logger("kavka.cluster")

MIGRATED_SUFFIX: Final = ".moved"
"""The suffix that the metadata file gets after the migration."""

_LOCK: Final = "/kavka-moving-in"
_BATCH_SIZE: Final = 500
_TRANSIENT_PARENTS: Final = frozenset(
    (
        znodes.BROKER_IDS,
        znodes.CONFIG_CHANGES,
        znodes.ISR_CHANGES,
        znodes.LOG_DIR_EVENTS,
        LITERAL_CHANGES,
        PREFIXED_CHANGES,
        TOKEN_CHANGES,
    )
)
"""The znodes whose children are not copied, because they are registrations or notifications."""


async def migrate_metadata(path: Path, target: MetadataStore, clock: "Clock") -> None:
    """Copy the metadata file ``path`` into an empty ``target``, then rename the file.

    Raises StoreError, in which case the file is unchanged.
    """
    await across_sessions(lambda: _migrate(path, target, clock))


async def _migrate(path: Path, target: MetadataStore, clock: "Clock") -> None:
    source = await LocalStore.open(str(path), clock)
    try:
        cluster_id, _ = await source.get(znodes.CLUSTER_ID)
        if await target.exists(znodes.CLUSTER_ID) is None:
            async with _migration_lock(target):
                # another broker may have just finished
                if await target.exists(znodes.CLUSTER_ID) is None:
                    count = await _copy(source, target)
                    log.info(
                        "Migrated the metadata file %s to ZooKeeper successfully nodes=%d",
                        path,
                        count,
                    )
                    log.warning(
                        "Existing topics, including internal ones, kept their single replica. Once "
                        "the other brokers are running, add replicas with kavka cluster replicate"
                    )
        if (await target.get(znodes.CLUSTER_ID))[0] != cluster_id:
            return  # another cluster's ZooKeeper; the log directory check reports this
    except NoNode:
        return  # the file never had a cluster id
    finally:
        await source.close()
    path.replace(f"{path}{MIGRATED_SUFFIX}")


@asynccontextmanager
async def _migration_lock(target: MetadataStore) -> AsyncIterator[None]:
    """Hold the migration lock, an ephemeral znode, for the duration of the ``async with`` block.

    Raises StoreUnavailable if another ZooKeeper session holds the lock. A znode that this session
    already owns is accepted, because the create request may have been retried after a lost
    connection. If the block raises, the lock is released only when the session ends.
    """
    with suppress(NodeExists):
        await target.create(_LOCK, ephemeral=True)
    lock = await target.exists(_LOCK)
    if lock is None or lock.ephemeral_owner != target.session_id:
        raise StoreUnavailable(
            "another broker is migrating its metadata to this ZooKeeper, or was interrupted: "
            "start this broker again in a minute"
        )
    yield
    with suppress(NoNode):
        await target.delete(_LOCK)


async def _copy(source: MetadataStore, target: MetadataStore) -> int:
    count = 0
    batch: list[tuple[str, bytes]] = []
    last: list[tuple[str, bytes]] = []
    async for path, data in _nodes(source, "/"):
        count += 1
        (last if path == znodes.CLUSTER_ID else batch).append((path, data))
        if len(batch) == _BATCH_SIZE:
            await write_nodes(target, batch)
            batch = []
    await write_nodes(target, batch)
    _, stat = await source.get(znodes.BROKER_SEQUENCE)
    for _ in range(stat.version):  # the znode's version is the next generated broker id
        await target.set(znodes.BROKER_SEQUENCE, b"")
    await write_nodes(target, last)
    return count


async def _nodes(store: MetadataStore, parent: str) -> AsyncIterator[tuple[str, bytes]]:
    """Yield the path and data of each persistent znode below ``parent``, parents first."""
    paths = [f"{parent.rstrip('/')}/{name}" for name in sorted(await store.children(parent))]
    for path, (data, stat) in zip(paths, await asyncio.gather(*map(store.get, paths)), strict=True):
        if stat.ephemeral_owner:
            continue
        yield path, data
        if stat.num_children and path not in _TRANSIENT_PARENTS:
            async for each in _nodes(store, path):
                yield each


async def write_nodes(target: MetadataStore, nodes: list[tuple[str, bytes]]) -> None:
    """Write znodes. Each parent must exist already, or come before its children in ``nodes``."""
    results = await asyncio.gather(
        *(target.create(path, data) for path, data in nodes), return_exceptions=True
    )
    for (path, data), result in zip(nodes, results, strict=True):
        if isinstance(result, NodeExists):  # left by an interrupted migration, or a standard path
            await target.set(path, data)
        elif isinstance(result, BaseException):
            raise result
