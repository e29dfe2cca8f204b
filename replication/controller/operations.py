"""The parameters, results and store error handling of the controller's admin operations."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from enum import IntEnum
from typing import Final, NamedTuple

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.schema import ZERO_UUID
from kavka.protocol.topics import TopicPartition
from kavka.replication.store.base import StoreError, TooLarge

STORE_TIMEOUT_S: Final = 20.0  # for requests that have no timeout of their own

precondition: Final[ContextVar[Callable[[], Awaitable[None]] | None]] = ContextVar(
    "precondition", default=None
)
"""The check that the current request must pass before it uses the store.

It raises the reason why the request may not take effect. Once it has passed, reads show every
change that any broker had confirmed when the request arrived.
"""


@contextlib.asynccontextmanager
async def store_timeout(timeout_ms: int = 0) -> AsyncIterator[None]:
    """Limit how long the ``async with`` block waits for the metadata store.

    Raises KafkaError REQUEST_TIMED_OUT after ``timeout_ms``. If ``timeout_ms`` is not positive, the
    limit is ``STORE_TIMEOUT_S``. Store operations that have not been sent by then are cancelled.
    The block begins once the request's ``precondition`` holds, which counts towards the limit.
    """
    try:
        async with asyncio.timeout(timeout_ms / 1000 if timeout_ms > 0 else STORE_TIMEOUT_S):
            if (check := precondition.get()) is not None:
                await check()
            yield
    except TimeoutError:
        raise KafkaError(
            ErrorCode.REQUEST_TIMED_OUT,
            "The metadata store (ZooKeeper, in a cluster) could not be reached in time.",
        ) from None


def store_failure(error: StoreError) -> KafkaError:
    """Convert a metadata store failure to the error that the client gets.

    The error code is a retriable one unless the failure is permanent.
    """
    if isinstance(error, TooLarge):
        return KafkaError(ErrorCode.POLICY_VIOLATION, f"{error}.")
    return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"The metadata store failed: {error}")


DEFAULT_COUNT = -1  # use the broker's default partition count or replication factor

type MutationQuotaCheck = Callable[[int], None]
"""The controller mutation quota check (KIP-599).

It is called with the number of partitions about to be created, and raises KafkaError to reject
them.
"""


class NewTopic(NamedTuple):
    """A topic to create.

    It specifies either a partition count and a replication factor, or an explicit ``assignment`` of
    brokers to each partition.
    """

    name: str
    partitions: int = DEFAULT_COUNT
    replication_factor: int = DEFAULT_COUNT
    assignment: Mapping[int, Sequence[int]] | None = None
    configs: Mapping[str, str | None] = {}


class CreatedTopic(NamedTuple):
    """The result of creating a topic.

    If ``error`` is REQUEST_TIMED_OUT, the topic exists all the same, or soon will.
    """

    name: str
    error: KafkaError | None
    topic_id: bytes = ZERO_UUID
    partitions: int = -1
    replication_factor: int = -1
    configs: Mapping[str, str] = {}


class NewPartitions(NamedTuple):
    """A topic's new total partition count, and optionally the replicas of each added partition."""

    topic: str
    total: int
    assignments: Sequence[Sequence[int]] | None = None


class ElectionType(IntEnum):
    """The election type of an ElectLeaders request."""

    PREFERRED = 0
    UNCLEAN = 1


class Reassignment(NamedTuple):
    """A partition reassignment in progress."""

    partition: TopicPartition
    replicas: tuple[int, ...]
    adding: tuple[int, ...]
    removing: tuple[int, ...]


Outcome = KafkaError | None
"""The result for one item of a request: an error, or None for success."""

type Elect = Callable[
    [ElectionType, Sequence[TopicPartition]], Awaitable[Mapping[TopicPartition, Outcome]]
]
"""A function that runs a leader election, and sends its results to the brokers."""
