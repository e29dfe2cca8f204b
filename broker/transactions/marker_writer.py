"""The partition leader's side of WriteTxnMarkers: appending transaction markers to the log."""

from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, NamedTuple, Protocol

from kavka.broker.coordination.journal import OVERDUE_ERRORS
from kavka.broker.transactions.model import TRANSACTION_V2
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import set_sync_flag
from kavka.protocol.records.control import ControlType, EndTxnMarker, build_end_txn_marker
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition
from kavka.runtime.clock import Clock

if TYPE_CHECKING:
    from kavka.replication.replicas.replica_manager import ReplicaManager

type MarkerResults = Mapping[TopicPartition, ErrorCode]


class TransactionalOffsets(Protocol):
    """The group coordinator's part in the markers of ``__consumer_offsets``."""

    def is_synced(self, partition: int, producer_id: int) -> bool:
        """Return whether a producer's open transaction may have synced offsets."""

    def end_transaction(
        self, partition: int, producer_id: int, committed: bool, marker_offset: int
    ) -> None:
        """Commit or abort a producer's pending offsets."""

    def end_transaction_when_replicated(
        self, partition: int, producer_id: int, committed: bool, marker_offset: int
    ) -> None:
        """Commit or abort them later, because the wait for their marker has failed."""


class TxnMarker(NamedTuple):
    """A transaction's commit or abort marker, with the epoch of the coordinator that sends it."""

    producer_id: int
    producer_epoch: int
    committed: bool
    coordinator_epoch: int
    transaction_version: int = 0  # see WriteMarkers


class MarkerWriter:
    """Writer of transaction markers to the partitions that this broker leads."""

    def __init__(
        self,
        replicas: "ReplicaManager",
        clock: Clock,
        offsets: TransactionalOffsets,
        timeout_ms: int,
    ) -> None:
        self._replicas = replicas
        self._clock = clock
        self._offsets = offsets
        self._timeout_ms = timeout_ms

    def write(
        self,
        marker: TxnMarker,
        partitions: Collection[TopicPartition],
        done: Callable[[MarkerResults], None],
    ) -> None:
        """Append ``marker`` to each partition, and call ``done`` with an error code for each.

        ``done`` is called once every write is replicated or has failed, and immediately if there
        are no partitions. The codes come from ``ReplicaManager.append`` and
        ``ReplicaManager.when_replicated``.
        """
        results: dict[TopicPartition, ErrorCode] = {}
        targets = dict.fromkeys(partitions)

        def record_result(partition: TopicPartition, code: ErrorCode) -> None:
            results[partition] = code
            if len(results) == len(targets):
                done(results)

        if not targets:
            done(results)
        encoded = build_end_txn_marker(
            EndTxnMarker(
                ControlType.COMMIT if marker.committed else ControlType.ABORT,
                marker.coordinator_epoch,
            ),
            producer_id=marker.producer_id,
            producer_epoch=marker.producer_epoch,
            timestamp=self._clock.wall_ms(),
        )
        for target in targets:
            # Each partition needs a copy, for its own offset, leader epoch and sync flag.
            self._write_one(marker, bytearray(encoded), target, record_result)

    def _write_one(
        self,
        marker: TxnMarker,
        batch: bytearray,
        target: TopicPartition,
        record_result: Callable[[TopicPartition, ErrorCode], None],
    ) -> None:
        topic, index = target
        if topic == GROUP_METADATA_TOPIC and self._offsets.is_synced(index, marker.producer_id):
            set_sync_flag(batch)

        try:
            if marker.transaction_version >= TRANSACTION_V2:
                partition = self._replicas.partition(topic, index)
                partition.require_leader()
                producers = partition.log.producers
                producers.check_bumped_marker(marker.producer_id, marker.producer_epoch)
            offset = self._replicas.append_internal(topic, index, batch).last_offset
        except KafkaError as error:
            record_result(target, error.code)
            return

        def replicated(code: ErrorCode) -> None:
            if topic == GROUP_METADATA_TOPIC:
                self._end_offsets(index, marker, offset, code)
            record_result(target, code)

        self._replicas.when_replicated(topic, index, offset + 1, self._timeout_ms, replicated)

    def _end_offsets(self, index: int, marker: TxnMarker, offset: int, code: ErrorCode) -> None:
        """Pass a marker on to the group coordinator. ``code`` is the outcome of its replication."""
        producer_id, committed = marker.producer_id, marker.committed
        if code is ErrorCode.NONE:
            self._offsets.end_transaction(index, producer_id, committed, offset)
        elif code in OVERDUE_ERRORS:
            self._offsets.end_transaction_when_replicated(index, producer_id, committed, offset)
