"""The description of a source or a target, and the interface that clusters and backups share."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final, Protocol, TypeVar

import msgspec

from kavka.client.admin.acls import Acl
from kavka.client.admin.quotas import Quota
from kavka.client.consumer.batches import Fetched
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerUnavailable

T = TypeVar("T")

READ_BYTES: Final = 1 << 20
_WORKERS: Final = 4

Selector = Callable[[str], bool]


class CopyError(Exception):
    """A refusal or a difference, with a message for the user. A retry would not help."""


FAILURES: Final = (CopyError, KafkaError, BrokerUnavailable)
"""The errors that may concern only one topic or group, so that the others are still copied."""


class Extent(msgspec.Struct):
    """The offsets of a partition."""

    start: int = 0
    stable: int = 0  # the last stable offset, where a copy ends
    end: int = 0  # the high watermark


class TopicState(msgspec.Struct):
    """A topic on one side."""

    origin: int  # identifies the topic that the records come from; see ``batches.origin_of``
    replication_factor: int
    configs: dict[str, str]
    partitions: list[Extent]
    # Only a backup knows these two.
    oldest_timestamp: int | None = None
    largest_partition_bytes: int = 0


class Commit(msgspec.Struct, frozen=True):
    """A committed offset, or a share group's start offset."""

    offset: int
    metadata: str = ""


class GroupState(msgspec.Struct):
    """A group on one side."""

    is_share: bool
    offsets: dict[TopicPartition, Commit]
    is_active: bool = False


class Access(msgspec.Struct):
    """ACLs and quotas. None means that the side does not give them out."""

    acls: list[Acl] | None = None
    quotas: list[Quota] | None = None
    notes: list[str] = []  # what else the cluster has that cannot be copied


class Side(Protocol):
    """A cluster or a backup directory, as the source or the target of a copy."""

    is_backup: bool
    accepts_markers: bool
    cluster_id: str  # for a backup, that of the cluster that it was taken from

    async def topics(self, wanted: Selector) -> Mapping[str, TopicState | Exception]:
        """Return the wanted topics, except internal ones."""

    async def groups(self, wanted: Selector) -> Mapping[str, GroupState | Exception]:
        """Return the wanted groups."""

    async def access(self) -> Access:
        """Return the ACLs and quotas."""

    async def read(self, tp: TopicPartition, start: int, stop: int, size: int) -> Fetched:
        """Return about ``size`` bytes of committed batches, covering at least offset ``start``."""

    async def offset_at(self, tp: TopicPartition, timestamp: int) -> int | None:
        """Return the offset of the first record at or after a time, if there is one."""

    async def put_topic(
        self, name: str, topic: TopicState, existing: TopicState | None, *, dry_run: bool
    ) -> None:
        """Create a topic, or give the existing one the partitions and configs of ``topic``."""

    async def append(self, tp: TopicPartition, offset: int, data: bytearray) -> None:
        """Append batches to a partition that ends at ``offset``."""

    async def start_at(self, tp: TopicPartition, start: int, end: int) -> None:
        """Raise the start offset of a partition that ends at ``end``."""

    async def put_group(self, name: str, group: GroupState) -> None:
        """Set the given offsets of a group, and keep its others."""

    async def put_access(self, access: Access) -> None:
        """Store ACLs and quotas."""

    async def finish(self, complete: Iterable[str]) -> None:
        """End a pass, in which the topics ``complete`` were copied whole."""


async def for_each(items: Iterable[T], work: Callable[[T], Awaitable[None]]) -> None:
    """Call ``work`` for all items, a few at a time. An error cancels the other calls."""
    remaining = iter(items)

    async def worker() -> None:
        for item in remaining:
            await work(item)

    try:
        async with asyncio.TaskGroup() as workers:
            for _ in range(_WORKERS):
                workers.create_task(worker())
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
