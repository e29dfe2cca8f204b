"""A coordinator's interface to the partitions of its internal topic.

A coordinator only appends, waits for replication, and reads a partition from the start when it
becomes the leader. :class:`ReplicaStateLog` implements this on the broker's replicas; tests use an
in-memory list.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Protocol

# Otherwise the first wait would import it, which fails if descriptors are short at that moment.
import kavka.replication.partitions.delayed_append  # noqa: F401
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.storage.log.damage import damage_in
from kavka.storage.log.verification import confirm, screen_slice

if TYPE_CHECKING:
    from kavka.replication.replicas.replica_manager import ReplicaManager
    from kavka.storage.log.fetch_slice import FetchSlice

_COORDINATOR_ERRORS: Final = {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_ENOUGH_REPLICAS: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.REQUEST_TIMED_OUT: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_LEADER_OR_FOLLOWER: ErrorCode.NOT_COORDINATOR,
    ErrorCode.KAFKA_STORAGE_ERROR: ErrorCode.NOT_COORDINATOR,
}
_TOO_LARGE: Final = (
    ErrorCode.MESSAGE_TOO_LARGE,
    ErrorCode.RECORD_LIST_TOO_LARGE,
    ErrorCode.INVALID_FETCH_SIZE,
)


def write_error(code: ErrorCode) -> ErrorCode:
    """Return the client error for a failed write of a group's or a transaction's state."""
    if code in _TOO_LARGE:
        return ErrorCode.UNKNOWN_SERVER_ERROR
    return _COORDINATOR_ERRORS.get(code, code)


def commit_error(code: ErrorCode) -> ErrorCode:
    """Return the client error for a failed offset commit or offset deletion."""
    return ErrorCode.INVALID_COMMIT_OFFSET_SIZE if code in _TOO_LARGE else write_error(code)


class StateLogSlice(Protocol):
    """Complete batches read from a partition, possibly followed by a partial batch."""

    def view(self) -> memoryview:
        """Return the bytes. May block on disk I/O, so it is called in a thread."""


class StateLog(Protocol):
    """The log operations that a coordinator needs."""

    def append(self, partition: int, batch: bytearray) -> int:
        """Append one batch and return the offset of its first record. Raises KafkaError."""

    def when_replicated(
        self,
        partition: int,
        end_offset: int,
        timeout_ms: int,
        callback: Callable[[ErrorCode], None],
    ) -> None:
        """Call ``callback`` with NONE once the log is replicated up to ``end_offset``.

        On a timeout or a leader change, call it with the error code instead.
        """

    def bounds(self, partition: int) -> tuple[int, int]:
        """Return the log start offset and the log end offset. Raises KafkaError."""

    def read(self, partition: int, offset: int, max_bytes: int) -> StateLogSlice | None:
        """Return batches starting with the one that contains ``offset``.

        At least one batch is returned, even if it exceeds ``max_bytes``. Return None if there is
        nothing at or after ``offset``. Raises KafkaError.
        """

    def finds_damage(self, partition: int, offset: int, max_bytes: int) -> bool:
        """Verify a read that could not be replayed, and return whether the log is damaged.

        If so, the coordinator is elected again once the damage is repaired or has to be skipped.
        """

    def unreadable(self, partition: int, error: OSError) -> None:
        """Report an I/O error that occurred while reading the batches returned by :meth:`read`.

        If the disk has failed, its log directory is then taken offline.
        """


class ReplicaStateLog:
    """:class:`StateLog` backed by this broker's leader replicas of ``topic``."""

    def __init__(self, replicas: "ReplicaManager", topic: str) -> None:
        self._replicas = replicas
        self._topic = topic

    def append(self, partition: int, batch: bytearray) -> int:
        config = self._replicas.partition(self._topic, partition).log.config
        if len(batch) > config.max_message_bytes:
            raise KafkaError(
                ErrorCode.MESSAGE_TOO_LARGE,
                f"a record batch of {len(batch)} bytes is larger than max.message.bytes "
                f"({config.max_message_bytes}) for topic {self._topic}",
            )
        return self._replicas.append_internal(self._topic, partition, batch).first_offset

    def when_replicated(
        self,
        partition: int,
        end_offset: int,
        timeout_ms: int,
        callback: Callable[[ErrorCode], None],
    ) -> None:
        self._replicas.when_replicated(self._topic, partition, end_offset, timeout_ms, callback)

    def bounds(self, partition: int) -> tuple[int, int]:
        log = self._replicas.partition(self._topic, partition).log
        return log.log_start_offset, log.log_end_offset

    def read(self, partition: int, offset: int, max_bytes: int) -> "FetchSlice | None":
        replica = self._replicas.partition(self._topic, partition)
        log = replica.log
        # If an update is lost for good, going on without it is better than stopping all groups.
        if replica.repair.is_hopeless or len(replica.replicas) == 1:
            for _, each in damage_in(log.segments, log.log_end_offset):
                if offset <= each.last_offset and log.read(offset, 1, each.base_offset).empty:
                    offset = each.last_offset + 1
        found = log.read(offset, max_bytes, log.log_end_offset, min_one=True)
        return None if found.empty else found

    def finds_damage(self, partition: int, offset: int, max_bytes: int) -> bool:
        if (replica := self._replicas.find(self._topic, partition)) is None:
            return False
        with suppress(KafkaError, OSError):
            if part := self.read(partition, max(offset, replica.log.log_start_offset), max_bytes):
                confirm(replica.log, screen_slice(replica.log, part).suspects)
        return replica.log.is_damaged

    def unreadable(self, partition: int, error: OSError) -> None:
        found = self._replicas.find(self._topic, partition)
        if found is not None:
            found.log.health.handle_error(error, "read")
