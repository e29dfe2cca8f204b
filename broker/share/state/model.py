"""A share partition's key and durable state, and the interface for reading and writing them."""

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from kavka.broker.coordination.ownership import partition_for
from kavka.protocol.errors import KafkaError
from kavka.runtime.name_cache import name_cache

AVAILABLE: Final = 0
ACKNOWLEDGED: Final = 2
ARCHIVING: Final = 3  # waits for its dead letter (KIP-1191)
ARCHIVED: Final = 4

UNKNOWN: Final = -1
"""The placeholder for a start offset, leader epoch or completed count that is not set.

In an update, the placeholder means that the stored value does not change.
"""

# The group id may contain colons.
_COORDINATOR_KEY: Final = re.compile(r"(.+):([\w-]{22})(?:==)?:([+-]?\d{1,10})", re.A | re.S)


class SharePartitionKey(NamedTuple):
    """One partition as one share group consumes it."""

    group_id: str
    topic_id: bytes
    partition: int


class StateBatch(NamedTuple):
    """A range of offsets with the same delivery state and count (``PersisterStateBatch``)."""

    first_offset: int
    last_offset: int
    state: int
    delivery_count: int


class ShareState(NamedTuple):
    """The stored state of a share partition, or an update to merge into it."""

    state_epoch: int
    leader_epoch: int
    start_offset: int
    delivery_complete_count: int
    """The number of acknowledged or archived records at or above the start offset."""
    batches: Sequence[StateBatch]


NOT_INITIALIZED: Final = ShareState(0, 0, UNKNOWN, UNKNOWN, ())
"""The summary of a share partition that has no state."""


class Persister(Protocol):
    """Access to share partition state on whichever broker coordinates it (Kafka's ``Persister``).

    Implementations find the coordinator, create the state topic if necessary and retry transient
    errors for a bounded time. A change succeeds only when it is replicated.
    """

    def coordinators_version(self) -> int:
        """Return a number that changes with every election or restart of a share coordinator.

        Stored state can be lost only at those times.
        """

    async def initialize(
        self, start_offsets: Mapping[SharePartitionKey, int], state_epoch: int
    ) -> Mapping[SharePartitionKey, KafkaError | None]:
        """Create or reset share partitions, and return the error or None for each.

        If a start offset is ``UNKNOWN``, the partition leader chooses the offset later.
        """

    async def read(self, key: SharePartitionKey, leader_epoch: int) -> ShareState:
        """Load a share partition and fence its earlier leaders. Raises KafkaError."""

    def write(
        self, key: SharePartitionKey, update: ShareState, done: Callable[[KafkaError | None], None]
    ) -> None:
        """Store an update, and then call ``done`` with the error or None.

        ``done`` may be called before this method returns. The method takes a callback instead of
        being a coroutine because it runs for every acknowledgement, where an asyncio task would be
        too costly. Updates of one key are applied and completed in the order of the calls.
        """

    async def read_summaries(
        self, keys: Sequence[SharePartitionKey]
    ) -> Mapping[SharePartitionKey, ShareState | KafkaError]:
        """Return each share partition's state without its state batches. No leader is fenced."""

    async def delete(
        self, keys: Sequence[SharePartitionKey]
    ) -> Mapping[SharePartitionKey, KafkaError | None]:
        """Delete the state of share partitions."""


def coordinator_key(key: SharePartitionKey) -> str:
    """Return the ``group:topicId:partition`` form, which FindCoordinator takes and hashes."""
    return f"{key.group_id}:{urlsafe_b64encode(key.topic_id)[:22].decode()}:{key.partition}"


def parse_coordinator_key(text: str) -> SharePartitionKey | None:
    """Parse a ``group:topicId:partition`` key, or return None if ``text`` is malformed."""
    match = _COORDINATOR_KEY.fullmatch(text)
    if match is None or not match[1].strip() or not -(2**31) <= int(match[3]) < 2**31:
        return None
    return SharePartitionKey(match[1], urlsafe_b64decode(match[2] + "=="), int(match[3]))


@name_cache(4_096)
def state_partition(key: SharePartitionKey, partitions: int) -> int:
    """Return the partition of the state topic that stores a share partition."""
    return partition_for(coordinator_key(key), partitions)
