"""Allocation of producer ids that are unique for the life of the cluster."""

import asyncio
import functools
from collections.abc import Callable, Iterable
from typing import Final

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication import znodes
from kavka.replication.store.base import BadVersion, MetadataStore, NoNode, StoreError
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.storage.log.log import Log

logger = get_logger("kavka.producers")

BLOCK_SIZE: Final = 1000
STORE_TIMEOUT_S: Final = 20.0
_MAX_ID: Final = 2**63 - 1
MAX_TRUSTED_ID: Final = 2**62  # a client can write any id to a log, and must not exhaust them
_IDS_PER_MS: Final = 1000  # more than any cluster allocates
_MAX_CLOCK_ID: Final = 2**52  # the year 2112; JavaScript's numbers are exact only up to 2**53


def id_from_clock(clock: Clock) -> int:
    """Return an id above all that were issued earlier, or 0 if the time is implausible."""
    producer_id = clock.wall_ms() * _IDS_PER_MS
    return producer_id if producer_id <= _MAX_CLOCK_ID else 0


def highest_trusted_id(logs: Iterable[Log]) -> int:
    """Return the highest producer id in ``logs`` that is below ``MAX_TRUSTED_ID``, or -1."""
    return max(map(_highest_trusted_in, logs), default=-1)


def _highest_trusted_in(log: Log) -> int:
    highest = log.producers.highest_id()
    if highest < MAX_TRUSTED_ID:  # the usual case runs no Python code for each id
        return highest
    return max((each for each in log.producers.ids() if each < MAX_TRUSTED_ID), default=-1)


class ProducerIds:
    """The allocator of producer ids (Kafka's ``ProducerIdManager``).

    It reserves blocks of 1000 ids in ``/latest_producer_id_block``. Ids left in a block at shutdown
    are never used.

    ``highest_known`` returns the largest producer id in this broker's logs, or -1, and allocation
    starts above that id. This matters for logs copied from another cluster. If a new producer got
    an id that already occurs in those logs, the producer's first batches would be dropped as
    duplicates. ``on_reserved`` is called after each new block.

    A restore rolls back the store and the logs, while running producers keep their ids. It does not
    roll back the time, so with a ``clock``, no block starts below :func:`id_from_clock`.
    """

    def __init__(
        self,
        store: MetadataStore,
        node_id: int,
        highest_known: Callable[[], int] = lambda: -1,
        on_reserved: Callable[[], None] = lambda: None,
        clock: Clock | None = None,
    ) -> None:
        self._store = store
        self._node_id = node_id
        self._on_reserved = on_reserved
        self._clock = clock
        self._highest_known = functools.cache(highest_known)  # later ids all come from the store
        self._next = 0
        self._end = 0  # the exclusive end of the current block
        self._reserving = asyncio.Lock()

    async def next(self) -> int:
        """Return an unused producer id. Raises KafkaError if the store cannot be written."""
        if self._next == self._end:
            async with self._reserving:
                if self._next == self._end:  # no other task reserved a block during the wait
                    try:
                        async with asyncio.timeout(STORE_TIMEOUT_S):
                            await self._reserve()
                    except TimeoutError:
                        raise KafkaError(
                            ErrorCode.COORDINATOR_NOT_AVAILABLE,
                            "The metadata store could not be reached in time.",
                        ) from None
        producer_id = self._next
        self._next += 1
        return producer_id

    async def _reserve(self) -> None:
        known = self._highest_known()
        lowest = known + 1 if known < MAX_TRUSTED_ID else 0
        if self._clock is not None:
            lowest = max(lowest, id_from_clock(self._clock))
        while True:
            try:
                try:
                    data, stat = await self._store.get(znodes.PRODUCER_ID_BLOCK)
                except NoNode:
                    await self._store.create(znodes.PRODUCER_ID_BLOCK)
                    continue
                first = znodes.decode_producer_id_block(data) + 1 if data else 0
                first = max(first, lowest)
                last = first + BLOCK_SIZE - 1
                if last > _MAX_ID:
                    raise KafkaError(
                        ErrorCode.UNKNOWN_SERVER_ERROR, "The cluster has run out of producer ids."
                    )
                body = znodes.encode_producer_id_block(self._node_id, first, last)
                await self._store.set(znodes.PRODUCER_ID_BLOCK, body, stat.version)
            except BadVersion:
                continue  # another broker took that block
            except StoreError as error:
                logger.error("Failed to reserve producer ids error=%s", error)
                raise KafkaError(
                    ErrorCode.COORDINATOR_NOT_AVAILABLE, "No producer ids could be reserved."
                ) from error
            self._next, self._end = first, last + 1
            self._on_reserved()
            return
