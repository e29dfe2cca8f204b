"""The partition leader's side of WriteTxnMarkers: appending transaction markers to the log."""

from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from kavka.broker.transactions.model import TRANSACTION_V2
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.control import ControlType, EndTxnMarker, build_end_txn_marker
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TopicPartition
from kavka.runtime.clock import Clock

if TYPE_CHECKING:
    from kavka.replication.replicas.replica_manager import ReplicaManager

MarkerResults: TypeAlias = Mapping[TopicPartition, ErrorCode]

OffsetsEnded: TypeAlias = Callable[[int, int, bool, int], None]
"""Callback that tells the group coordinator about a marker in ``__consumer_offsets``.

Its arguments are the partition, the producer id, whether the transaction was committed, and the
marker's offset.
"""


class TxnMarker(NamedTuple):
    """A transaction's commit or abort marker, with the epoch of the coordinator that sends it."""

    producer_id: int
    producer_epoch: int
    committed: bool
    coordinator_epoch: int
    transaction_version: int = 0  # see WriteMarkers


class MarkerWriter:
    """Writer of transaction markers to the partitions that this broker leads.

    ``offsets_ended`` notifies the group coordinator of markers in ``__consumer_offsets``.
    """

    def __init__(
        self,
        replicas: "ReplicaManager",
        clock: Clock,
        offsets_ended: OffsetsEnded,
        timeout_ms: int,
    ) -> None:
        self._replicas = replicas
        self._clock = clock
        self._offsets_ended = offsets_ended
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
        expected = len(set(partitions))

        def record_result(partition: TopicPartition, code: ErrorCode) -> None:
            results[partition] = code
            if len(results) == expected:
                done(results)

        if not expected:
            done(results)
        for partition in dict.fromkeys(partitions):
            self._write_one(marker, partition, record_result)

    def _write_one(
        self,
        marker: TxnMarker,
        target: TopicPartition,
        record_result: Callable[[TopicPartition, ErrorCode], None],
    ) -> None:
        topic, index = target
        batch = build_end_txn_marker(
            EndTxnMarker(
                ControlType.COMMIT if marker.committed else ControlType.ABORT,
                marker.coordinator_epoch,
            ),
            producer_id=marker.producer_id,
            producer_epoch=marker.producer_epoch,
            timestamp=self._clock.wall_ms(),
        )

        try:
            if marker.transaction_version >= TRANSACTION_V2:
                partition = self._replicas.partition(topic, index)
                partition.require_leader()
                producers = partition.log.producers
                producers.check_bumped_marker(marker.producer_id, marker.producer_epoch)
            offset = self._replicas.append_internal(topic, index, bytearray(batch)).last_offset
        except KafkaError as error:
            record_result(target, error.code)
            return

        def replicated(code: ErrorCode) -> None:
            if code is ErrorCode.NONE and topic == GROUP_METADATA_TOPIC:
                self._offsets_ended(index, marker.producer_id, marker.committed, offset)
            record_result(target, code)

        self._replicas.when_replicated(topic, index, offset + 1, self._timeout_ms, replicated)
