"""Delivery of transaction markers to partition leaders, with retries.

A commit or abort decision is final, so delivery never gives up. Failures (no leader, ISR too small,
broker unreachable) are retried until the partition has its marker, the partition is deleted, or
this broker is no longer the coordinator. Kafka's counterpart is
``TransactionMarkerChannelManager``.
"""

import logging
from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from kavka.broker.coordination.timers import CallLater
from kavka.broker.transactions.marker_writer import MarkerResults, MarkerWriter, TxnMarker
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.replication.metadata import PartitionState

log = get_logger("kavka.transactions")

RETRY_SECONDS: Final = 0.2

type FindDeleted = Callable[
    [Collection[TopicPartition], Callable[[Collection[TopicPartition]], None]], None
]
"""A function that passes those of some partitions that are certainly deleted to a callback."""

_MARKED: Final = (
    ErrorCode.NONE,
    # Message formats and brokers from before Kafka 0.11 cannot have transactions.
    ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT,
    ErrorCode.UNSUPPORTED_VERSION,
)
_TRANSIENT_ERRORS: Final = (
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.REQUEST_TIMED_OUT,
    ErrorCode.NOT_ENOUGH_REPLICAS,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.BROKER_NOT_AVAILABLE,
)


class KnownPartitions(Protocol):
    """The metadata cache lookup that marker delivery needs."""

    def partition(self, name: str, index: int) -> "PartitionState | None": ...


class MarkerChannel(Protocol):
    """Transport for transaction markers to partition leaders, including this broker."""

    def write(
        self,
        node_id: int,
        marker: TxnMarker,
        partitions: Collection[TopicPartition],
        done: Callable[[MarkerResults], None],
    ) -> None:
        """Have broker ``node_id`` write ``marker`` to partitions that it leads.

        ``done`` is called once, with an error code per partition. BROKER_NOT_AVAILABLE means that
        the request or its response was lost. Retrying is safe, because a duplicate marker is
        harmless.
        """


class LocalMarkerChannel:
    """Marker channel of a standalone broker, for which all other brokers are unreachable."""

    def __init__(self, node_id: int, writer: MarkerWriter) -> None:
        self._node_id = node_id
        self._writer = writer

    def write(
        self,
        node_id: int,
        marker: TxnMarker,
        partitions: Collection[TopicPartition],
        done: Callable[[MarkerResults], None],
    ) -> None:
        if node_id == self._node_id:
            self._writer.write(marker, partitions, done)
        else:
            done(dict.fromkeys(partitions, ErrorCode.BROKER_NOT_AVAILABLE))


class _Delivery:
    """The delivery state of one transaction's marker."""

    __slots__ = ("has_failed", "is_active", "marker", "name", "on_marked")

    def __init__(
        self,
        name: str,
        marker: TxnMarker,
        on_marked: Callable[[Collection[TopicPartition]], None],
        is_active: Callable[[], bool],
    ) -> None:
        self.name = name
        self.marker = marker
        self.on_marked = on_marked
        self.is_active = is_active
        self.has_failed = False  # only the first failure is logged


class MarkerSender:
    """Sender of the transaction coordinator's markers, with leader lookup and retries."""

    def __init__(
        self,
        channel: MarkerChannel,
        metadata: KnownPartitions,
        find_deleted: FindDeleted,
        call_later: CallLater,
    ) -> None:
        self._channel = channel
        self._metadata = metadata
        self._find_deleted = find_deleted
        self._call_later = call_later

    def send(
        self,
        name: str,
        marker: TxnMarker,
        partitions: Collection[TopicPartition],
        on_marked: Callable[[Collection[TopicPartition]], None],
        is_active: Callable[[], bool],
    ) -> None:
        """Deliver ``marker`` to ``partitions``, retrying after failures.

        ``on_marked`` is called with each group of partitions that no longer need the marker.
        Delivery stops when ``is_active`` returns False. ``name`` is the transactional id, for log
        messages.
        """
        self._attempt(_Delivery(name, marker, on_marked, is_active), partitions)

    def _attempt(self, delivery: _Delivery, partitions: Collection[TopicPartition]) -> None:
        unknown: list[TopicPartition] = []
        waiting: list[TopicPartition] = []
        by_leader: dict[int, list[TopicPartition]] = {}
        for partition in partitions:
            state = self._metadata.partition(*partition)
            if state is None:
                unknown.append(partition)
            elif state.leader < 0:
                waiting.append(partition)
            else:
                by_leader.setdefault(state.leader, []).append(partition)
        if waiting:
            self._retry_later(delivery, waiting)
        for leader, led in by_leader.items():
            self._channel.write(
                leader, delivery.marker, led, partial(self._on_results, delivery, leader)
            )
        if unknown:
            self._find_deleted(unknown, partial(self._on_deleted, delivery, unknown))

    def _on_deleted(
        self,
        delivery: _Delivery,
        unknown: Collection[TopicPartition],
        deleted: Collection[TopicPartition],
    ) -> None:
        if waiting := sorted({*unknown}.difference(deleted)):
            self._retry_later(delivery, waiting)
        if deleted and delivery.is_active():
            log.info(
                "Skipped transaction markers for deleted partitions id=%.128s partitions=%d",
                delivery.name,
                len(deleted),
            )
            delivery.on_marked(deleted)

    def _on_results(self, delivery: _Delivery, leader: int, results: MarkerResults) -> None:
        if not delivery.is_active():
            return
        marked: list[TopicPartition] = []
        again: list[TopicPartition] = []
        for partition, code in results.items():
            if code in _MARKED:
                marked.append(partition)
            elif code is ErrorCode.INVALID_PRODUCER_EPOCH:
                # The partition has seen a newer producer epoch, which this coordinator never
                # issued.
                log.warning(
                    "Transaction marker rejected because the producer epoch in the log is newer "
                    "id=%.128s partition=%s producer=%d epoch=%d",
                    delivery.name,
                    partition,
                    delivery.marker.producer_id,
                    delivery.marker.producer_epoch,
                )
                marked.append(partition)
            elif code is ErrorCode.TRANSACTION_COORDINATOR_FENCED:
                log.warning(
                    "Transaction marker fenced by a newer coordinator id=%.128s partition=%s "
                    "epoch=%d",
                    delivery.name,
                    partition,
                    delivery.marker.coordinator_epoch,
                )
            else:
                again.append(partition)
                if not delivery.has_failed:
                    delivery.has_failed = True
                    log.log(
                        logging.INFO if code in _TRANSIENT_ERRORS else logging.ERROR,
                        "Transaction marker write failed and will be retried id=%.128s "
                        "partition=%s broker=%d error=%s",
                        delivery.name,
                        partition,
                        leader,
                        code.name,
                    )
        if again:
            self._retry_later(delivery, again)
        if marked:
            delivery.on_marked(marked)

    def _retry_later(self, delivery: _Delivery, partitions: Collection[TopicPartition]) -> None:
        def again() -> None:
            if delivery.is_active():
                self._attempt(delivery, partitions)

        self._call_later(RETRY_SECONDS, again)
