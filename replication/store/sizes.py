"""The size of requests to ZooKeeper.

A server closes the connection, without a response, when a request exceeds its ``jute.maxbuffer``.
Clients cannot query that limit. Writes that can be split therefore go in parts far below any
usable limit, and the others are checked against ``zookeeper.max.request.bytes``.

Responses have no such limit: the server sends, and kazoo reads, any size. Child lists are bounded
for the sake of memory and time.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from kavka.config.limits import STORE_CHILDREN_MAX
from kavka.replication.store.base import Create, MetadataStore, NoNode, Operation, SetData, TooLarge
from kavka.runtime.loggers import get_logger

logger = get_logger("kavka.store")

JUTE_MAXBUFFER: Final = 0xFFFFF  # ZooKeeper's default

PART_BYTES_MAX: Final = 64 * 1024
PART_OPERATIONS_MAX: Final = 200
"""The maximum number of operations per transaction when a large write is split.

Together with ``PART_BYTES_MAX``, this keeps each transaction within the lowest allowed
``zookeeper.max.request.bytes``, even if every path has a 256-byte chroot.
"""

CONCURRENT_CHANGES: Final = 50
"""The number of an admin request's items that are read and written at the same time.

They share round trips. More would delay a failover, whose requests wait in the same queue.
"""

_OVERHEAD_BYTES: Final = 128  # upper bound per operation: headers, lengths, ACLs
_NAME_CHARACTERS: Final = 256  # a longer name counts as several children
_REPORTED_MAX: Final = 1_000
_PATH_CHARACTERS_SHOWN: Final = 300


def operation_bytes(path: str, data: bytes = b"") -> int:
    """Return an upper bound on the bytes that an operation on one node adds to a request."""
    return _OVERHEAD_BYTES + len(path.encode(errors="replace")) + len(data)


def write_bytes(operation: Operation) -> int:
    """Return an upper bound on the bytes that a write operation adds to a request."""
    data = operation.data if isinstance(operation, Create | SetData) else b""
    return operation_bytes(operation.path, data)


def measure(operations: Sequence[Operation]) -> tuple[str, int]:
    """Return the path of the largest write, and the size of a request with all the writes."""
    largest = max(operations, key=write_bytes).path if operations else "/"
    return largest, sum(map(write_bytes, operations))


def split(operations: Sequence[Operation]) -> list[Sequence[Operation]]:
    """Split operations into lists that each fit in one transaction, keeping their order.

    The lists are filled starting from the last operation, so that the last few operations are
    applied atomically. An operation larger than ``PART_BYTES_MAX`` gets a list of its own.
    """
    parts: list[Sequence[Operation]] = []
    end, size = len(operations), 0
    for index in reversed(range(end)):
        added = write_bytes(operations[index])
        if size and (size + added > PART_BYTES_MAX or end - index > PART_OPERATIONS_MAX):
            parts.append(operations[index + 1 : end])
            end, size = index + 1, 0
        size += added
    if end:
        parts.append(operations[:end])
    return parts[::-1]


def pack(groups: Mapping[str, Sequence[Operation]]) -> list[list[str]]:
    """Divide groups of operations among transactions, and return the group names of each.

    A group is never split. If it exceeds the limits of a part, it gets a transaction of its own.
    """
    parts: list[list[str]] = []
    size = count = 0
    for name, operations in groups.items():
        added = sum(map(write_bytes, operations))
        fits = size + added <= PART_BYTES_MAX and count + len(operations) <= PART_OPERATIONS_MAX
        if not parts or not fits:
            parts.append([])
            size = count = 0
        parts[-1].append(name)
        size += added
        count += len(operations)
    return parts


async def check_child_limit(store: MetadataStore, path: str) -> None:
    """Raise TooLarge if creating ``path`` would give its parent too many children.

    Concurrent creations do not count each other. Raises StoreError if the parent cannot be read.
    """
    parent, _, name = path.rpartition("/")
    try:
        _, stat = await store.get(parent or "/")  # unlike exists, this joins a batch of reads
    except NoNode:
        return
    limit = max(STORE_CHILDREN_MAX // (len(name) // _NAME_CHARACTERS + 1), 1)
    if stat.num_children >= limit and await store.exists(path) is None:
        raise TooLarge(
            f"{parent[:_PATH_CHARACTERS_SHOWN]} in the metadata store has {stat.num_children} "
            f"entries, and the limit for a name of this length is {limit}: remove some first"
        )


class SizeLimit:
    """The check that rejects requests that are too large for ZooKeeper.

    A rejection is logged only once for each znode path.
    """

    def __init__(self, configured: int) -> None:
        self._configured = configured
        self._dropped: int | None = None  # the smallest request size that the server has dropped
        self._reported: set[str] = set()

    def check(self, path: str, size: int) -> TooLarge | None:
        """Return a TooLarge error if a request of ``size`` bytes must not be sent, or else None."""
        if size > self._configured:
            return self._error(
                path,
                size,
                f"the limit is {self._configured}: write less, or raise jute.maxbuffer on every "
                "ZooKeeper server and zookeeper.max.request.bytes on every broker",
            )
        if self._dropped is not None and size >= self._dropped:
            return self.dropped(path, size)
        return None

    def dropped(self, path: str, size: int) -> TooLarge:
        """Remember that ZooKeeper keeps disconnecting when it gets a request of ``size`` bytes.

        Return the error for that request. Until ``reset`` is called, later requests of at least
        that size are rejected without being sent.

        Small requests (up to twice ``PART_BYTES_MAX``) are an exception, and never cause later
        requests to be rejected. Their disconnections may be due to a bad network, and rejecting
        them would stop the controller's ordinary writes.
        """
        if size > 2 * PART_BYTES_MAX:
            self._dropped = min(size, self._dropped or size)
        return self._error(
            path,
            size,
            "ZooKeeper closes the connection at that size: raise jute.maxbuffer on every "
            "ZooKeeper server, or set zookeeper.max.request.bytes to its value",
        )

    def reset(self) -> None:
        """Forget the request size at which ZooKeeper kept disconnecting.

        Such requests are then tried again, because after a reconnect the server may have a
        different limit.
        """
        self._dropped = None

    def _error(self, path: str, size: int, reason: str) -> TooLarge:
        path = path[:_PATH_CHARACTERS_SHOWN]
        error = TooLarge(f"The request to ZooKeeper for {path} takes {size} bytes, and {reason}")
        if path not in self._reported and len(self._reported) < _REPORTED_MAX:
            self._reported.add(path)
            logger.error("%s", error)
        return error
