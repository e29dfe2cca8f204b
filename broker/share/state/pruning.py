"""Pruning, which limits the size of ``__share_group_state`` without compaction or retention.

To prune a partition of that topic, the coordinator writes a new snapshot of each share partition
stored there, and then moves the log start offset to the first new snapshot. Pruning runs
periodically, and also as soon as enough records have been written. The time to load a partition
therefore does not depend on the acknowledgement rate.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.coordination.journal import Journal, KeyValue
from kavka.broker.coordination.state_log import ReplicaStateLog, StateLog
from kavka.broker.coordination.timers import CallLater
from kavka.broker.coordination.work_queue import RECORD_COST, Job, WorkQueue
from kavka.broker.share.state.model import SharePartitionKey
from kavka.broker.share.state.stored import StatePartition, StoredState
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import SHARE_GROUP_STATE_TOPIC
from kavka.runtime.clock import Clock

if TYPE_CHECKING:
    from kavka.replication.replicas.replica_manager import ReplicaManager
    from kavka.storage.manager import LogManager

RECORDS_PER_PRUNING: Final = 20_000
"""The number of written records after which a ``__share_group_state`` partition is pruned.

The threshold grows by four records for each share partition that is stored there.
"""

_STEP_BYTES: Final = 32 * 1024  # of snapshots, encoded without yielding to the event loop


class PrunableLog(StateLog, Protocol):
    """A state log whose oldest records can be deleted."""

    def delete_before(self, partition: int, offset: int) -> None:
        """Delete the records below ``offset`` once all current records are on disk."""


class ReplicaPrunableLog(ReplicaStateLog):
    """:class:`PrunableLog` backed by this broker's leader replicas."""

    def __init__(self, replicas: "ReplicaManager", logs: "LogManager") -> None:
        super().__init__(replicas, SHARE_GROUP_STATE_TOPIC)
        self._logs = logs

    def delete_before(self, partition: int, offset: int) -> None:
        replica = self._replicas.partition(self._topic, partition)
        leader_epoch, end_offset = replica.leader_epoch, replica.log.log_end_offset

        def flushed(_: None) -> None:
            # Without the flush, a power failure could lose the new snapshots as well as the old.
            is_current = replica.is_leader and replica.leader_epoch == leader_epoch
            if is_current and replica.log.recovery_point >= end_offset:
                with suppress(KafkaError):  # the next pruning deletes these records too
                    replica.delete_records_before(offset)

        self._logs.flusher.request(replica.log, flushed, None)


class Pruner:
    """The component that deletes old records from this broker's ``__share_group_state`` partitions.

    ``owns`` returns whether this broker still leads a partition. ``topic_exists`` returns whether a
    topic with the given id exists.
    """

    def __init__(
        self,
        log: PrunableLog,
        journal: Journal,
        clock: Clock,
        call_later: CallLater,
        owns: Callable[[StatePartition], bool],
        topic_exists: Callable[[bytes], bool],
    ) -> None:
        self._log = log
        self._journal = journal
        self._clock = clock
        self._work = WorkQueue(call_later)  # shared, or the steps of all partitions would add up
        self._owns = owns
        self._topic_exists = topic_exists

    def record_written(self, owned: StatePartition) -> None:
        """Count one written record, and start pruning the partition once enough were written."""
        owned.unpruned += 1
        if owned.unpruned >= RECORDS_PER_PRUNING + 4 * len(owned.states):
            self._begin(owned, set())

    def check(self, owned: StatePartition) -> None:
        """Prune a partition if it has new records, and remove the share state of deleted topics.

        A topic counts as deleted only when it is missing from the metadata in two checks in a row.
        One check is not enough, because this broker's metadata may be older than the metadata of
        the previous coordinator.
        """
        self._work.add(self._check(owned))

    def _check(self, owned: StatePartition) -> Job:
        topic_ids = {key.topic_id for key in owned.states}
        missing = {topic_id for topic_id in topic_ids if not self._topic_exists(topic_id)}
        deleted, owned.missing_topics = missing & owned.missing_topics, missing
        if owned.unpruned or deleted:
            self._begin(owned, deleted)
        yield len(owned.states)

    def _begin(self, owned: StatePartition, deleted_topics: set[bytes]) -> None:
        if not owned.is_pruning:
            owned.is_pruning = True
            owned.unpruned = 0
            self._work.add(self._step(owned, deleted_topics, None, []))

    def _step(
        self,
        owned: StatePartition,
        deleted_topics: set[bytes],
        start_offset: int | None,
        remaining: list[SharePartitionKey],
    ) -> Job:
        """Continue pruning: write new snapshots for some of the ``remaining`` share partitions.

        When all snapshots are written, this deletes the old records below ``start_offset``.
        """
        if not self._owns(owned):
            return
        try:
            if start_offset is None:
                start_offset, remaining = self._log.bounds(owned.index)[1], list(owned.states)
            records, successors = self._snapshots(owned, deleted_topics, remaining)
            if not records:
                self._log.delete_before(owned.index, start_offset)
                owned.is_pruning = False
                return
        except KafkaError:
            self._abandon(owned)
            return

        def apply(_: int) -> None:
            for key, successor in successors.items():
                if successor is None:
                    del owned.states[key]
                else:
                    owned.states[key] = successor

        def replicated(code: ErrorCode) -> None:
            if code is not ErrorCode.NONE:
                self._abandon(owned)
                return
            self._work.add(self._step(owned, deleted_topics, start_offset, remaining))

        # Followers too must have the new snapshots on disk before they delete the old ones.
        self._journal.write(owned.index, records, replicated, subject="", apply=apply, sync=True)
        batches = sum(len(each.batches) for each in successors.values() if each is not None)
        yield len(records) * RECORD_COST + batches

    def _snapshots(
        self, owned: StatePartition, deleted_topics: set[bytes], remaining: list[SharePartitionKey]
    ) -> tuple[list[KeyValue], dict[SharePartitionKey, StoredState | None]]:
        """Remove some keys from ``remaining``, and build a snapshot record for each of them.

        A key of a deleted topic gets a tombstone instead. Returns the records, and the state that
        each key will have once the records are written (None after a tombstone).
        """
        now_ms = self._clock.wall_ms()
        records: list[KeyValue] = []
        successors: dict[SharePartitionKey, StoredState | None] = {}
        size = 0
        while remaining and size < _STEP_BYTES:
            key = remaining.pop()
            stored = owned.states.get(key)
            if stored is None:
                continue
            if key.topic_id in deleted_topics:
                successor, record = None, stored.tombstone()
            else:
                successor = stored.successor(stored.created_ms)
                record = successor.snapshot_record(now_ms)
            successors[key] = successor
            records.append(record)
            size += len(record[0]) + len(record[1] or b"")
        return records, successors

    def _abandon(self, owned: StatePartition) -> None:
        owned.is_pruning = False
        owned.unpruned += 1  # so that the next periodic check tries again
