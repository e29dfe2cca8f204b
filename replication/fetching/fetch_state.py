"""The fetch state of one followed partition."""

from enum import Enum
from typing import Final

from kavka.protocol.topics import TopicPartition
from kavka.replication.fetching.session import PartitionFetchParams
from kavka.replication.partitions.partition import Partition
from kavka.runtime.backoff import backoff

INITIAL_BACKOFF_S: Final = 0.05  # after the first failure; doubles with each further one


class FetchStage(Enum):
    """The step that a follower must take next, or is waiting for, to replicate a partition."""

    COMPARE = "compare"  # needs OffsetForLeaderEpoch, to find the truncation point
    COMPARING = "comparing"  # OffsetForLeaderEpoch is in flight
    LOCATE = "locate"  # the fetch offset is out of range; needs ListOffsets
    LOCATING = "locating"  # ListOffsets is in flight
    TRUNCATING = "truncating"  # the batches to truncate are being set aside
    SETTLE = "settle"  # an append or truncation is being flushed
    FETCH = "fetch"
    LEAVE = "leave"  # needs one last Fetch, which takes the replica out of the ISR
    FAILED = "failed"  # stopped until the next LeaderAndIsr, or an attempt to replace the log


class PartitionFetchState:
    """A follower's progress in fetching one partition during one leader epoch.

    Each new leader epoch gets a new instance.
    """

    __slots__ = (
        "failures",
        "first_fetch",
        "has_synced_committed",
        "last_params",
        "leader_end_offset",
        "leader_epoch",
        "max_batch_epoch",
        "must_store_epochs",
        "not_before",
        "partition",
        "stage",
        "topic_partition",
        "unsaved_starts",
    )

    def __init__(self, partition: Partition, leader_epoch: int) -> None:
        self.partition = partition
        self.topic_partition: TopicPartition = partition.topic_partition
        self.leader_epoch = leader_epoch
        self.max_batch_epoch = leader_epoch  # batches of later leader epochs are not appended
        self.stage = FetchStage.COMPARE
        self.failures = 0  # consecutive
        self.first_fetch = 0  # responses to fetches with a lower number are ignored
        self.must_store_epochs = False  # before the next fetch
        self.not_before = 0.0  # monotonic seconds
        self.leader_end_offset = -1  # the leader's high watermark in its last response
        self.unsaved_starts = 0  # new log start offsets that a crash would still undo
        self.has_synced_committed = False  # a flush has reached the leader's high watermark
        self.last_params: PartitionFetchParams | None = None

    @property
    def is_current(self) -> bool:
        """Whether this broker still follows the partition in this leader epoch."""
        partition = self.partition
        return (
            partition.leader_epoch == self.leader_epoch
            and not partition.is_leader
            and not partition.deleted
        )

    @property
    def log_start_changed(self) -> bool:
        """Whether the log start offset has changed since the last fetch request."""
        sent = self.last_params
        return (
            sent is not None
            and not self.unsaved_starts
            and sent.log_start_offset != self.partition.log.log_start_offset
        )

    @property
    def must_flush(self) -> bool:
        """Whether the log must be flushed before the next fetch."""
        partition = self.partition
        return partition.flush_due or (partition.is_new_copy and self._must_flush_copy)

    @property
    def _must_flush_copy(self) -> bool:
        """Whether a new copy has caught up, and may have committed records that are not on disk.

        A fetch from the high watermark lets the replica join the ISR, and a reassignment then
        deletes the original. Later records do not wait, or a slow disk might never catch up.
        """
        log = self.partition.log
        is_behind = log.log_end_offset < self.leader_end_offset
        is_flushed = log.recovery_point >= log.log_end_offset
        if is_behind or is_flushed:
            return False
        # A new leader's high watermark can be below what its predecessors have committed.
        has_older_records = (
            log.leader_epochs.epoch_for_offset(log.recovery_point) < self.leader_epoch
        )
        return has_older_records or not self.has_synced_committed

    def note_copy_progress(self) -> None:
        """Record that a new copy has synced the committed records, or has gone on beyond them."""
        log = self.partition.log
        is_behind = log.log_end_offset < self.leader_end_offset
        if is_behind or self.must_flush:
            return
        if log.recovery_point >= log.log_end_offset:
            self.has_synced_committed |= self.leader_end_offset >= 0
        else:
            self.partition.is_new_copy = False

    def next_params(self) -> PartitionFetchParams:
        """Return the parameters for a fetch from the log end offset, and remember them."""
        log = self.partition.log
        start = log.log_start_offset
        if self.unsaved_starts and self.last_params:  # the leader would acknowledge the deletion
            start = self.last_params.log_start_offset
        fields = (log.log_end_offset, start, self.leader_epoch)
        params = self.last_params = tuple.__new__(PartitionFetchParams, fields)  # twice as fast
        return params

    def leaving_params(self) -> PartitionFetchParams:
        """Return the parameters of a fetch that claims no records, as after a loss of the log."""
        params = self.next_params()
        return params._replace(fetch_offset=self.partition.log.log_start_offset)

    def pause(self, now: float, longest: float) -> None:
        """Count a failure, and postpone the partition's next request.

        The delay grows with each consecutive failure, up to ``longest`` seconds.
        """
        self.failures += 1
        self.not_before = now + backoff(self.failures, INITIAL_BACKOFF_S, longest)

    def succeeded(self) -> None:
        """Reset the backoff after a successful response."""
        self.failures = 0

    def __repr__(self) -> str:
        return f"FetchState({self.topic_partition}, epoch {self.leader_epoch}, {self.stage.value})"
