"""Value types of the transaction state machine, independent of API and record versions.

These are the states and their valid transitions, the stored image of a transactional id, the
effects that the state machine returns for the coordinator to execute, and the settings.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig

NO_PRODUCER_ID: Final = -1
NO_EPOCH: Final = -1
NOT_STARTED: Final = -1
NO_PARTITIONS: Final[frozenset[TopicPartition]] = frozenset()  # shared: each takes 216 bytes

TRANSACTION_V2: Final = 2
"""The ``transaction.version`` in which every commit or abort bumps the producer epoch (KIP-890)."""

EPOCHS_PER_BLOCK: Final = 256
"""The number of epochs that one synced record reserves for a producer with transaction version 2.

A coordinator relies on the blocks of its predecessors, so this number must never shrink.
"""


class TransactionState(IntEnum):
    """Transaction states, with the ids that are stored in ``__transaction_state``.

    Two states are never stored, but tools may use them as filters. DEAD means that the id has
    expired and its tombstone is being written. PREPARE_EPOCH_FENCE is Kafka's state for fencing a
    producer with an ongoing transaction; Kavka goes directly to PREPARE_ABORT.
    """

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5
    DEAD = 6
    PREPARE_EPOCH_FENCE = 7

    @property
    def label(self) -> str:
        """The state's name in DescribeTransactions and ListTransactions."""
        return _LABELS[self]

    @property
    def is_prepared(self) -> bool:
        """True if the outcome is decided, but the markers may not all be written yet."""
        return self in (TransactionState.PREPARE_COMMIT, TransactionState.PREPARE_ABORT)


_LABELS: Final = {
    TransactionState.EMPTY: "Empty",
    TransactionState.ONGOING: "Ongoing",
    TransactionState.PREPARE_COMMIT: "PrepareCommit",
    TransactionState.PREPARE_ABORT: "PrepareAbort",
    TransactionState.COMPLETE_COMMIT: "CompleteCommit",
    TransactionState.COMPLETE_ABORT: "CompleteAbort",
    TransactionState.DEAD: "Dead",
    TransactionState.PREPARE_EPOCH_FENCE: "PrepareEpochFence",
}

BY_LABEL: Final = {label: state for state, label in _LABELS.items()}

_IDLE_STATES: Final = frozenset(
    {
        TransactionState.EMPTY,
        TransactionState.COMPLETE_COMMIT,
        TransactionState.COMPLETE_ABORT,
    }
)

ALLOWED_FROM: Final = {
    TransactionState.EMPTY: _IDLE_STATES,
    TransactionState.ONGOING: _IDLE_STATES | {TransactionState.ONGOING},
    TransactionState.PREPARE_COMMIT: frozenset({TransactionState.ONGOING}),
    # With KIP-890, a producer may abort a transaction that has not begun.
    TransactionState.PREPARE_ABORT: _IDLE_STATES | {TransactionState.ONGOING},
    TransactionState.COMPLETE_COMMIT: frozenset({TransactionState.PREPARE_COMMIT}),
    TransactionState.COMPLETE_ABORT: frozenset({TransactionState.PREPARE_ABORT}),
    TransactionState.DEAD: _IDLE_STATES,
}
"""For each state, the states from which a transition to it is valid."""


class ProducerIdentity(NamedTuple):
    """A producer id and epoch."""

    producer_id: int = NO_PRODUCER_ID
    epoch: int = NO_EPOCH


NO_IDENTITY: Final = ProducerIdentity()


class TransactionImage(NamedTuple):
    """The stored state of a transactional id. Timestamps are Unix time in milliseconds."""

    producer_id: int
    producer_epoch: int
    timeout_ms: int
    state: TransactionState
    partitions: frozenset[TopicPartition]
    updated_ms: int
    start_ms: int = NOT_STARTED
    previous_id: int = NO_PRODUCER_ID
    """The producer id that was used until its epochs ran out (transaction version 2 only)."""
    next_id: int = NO_PRODUCER_ID
    """The producer id that replaces the current producer id when this transaction completes.

    The new producer id starts at epoch 0. Only transaction version 2 uses this field.
    """
    client_version: int = 0
    """The transaction version of the current or last transaction: 2 or 0."""
    is_synced: bool = False
    """Whether the current or last transaction has records or offsets of a topic that syncs."""

    @property
    def reserved_until(self) -> int | None:
        """The first epoch after this image's block, or None if its transactions bump no epoch."""
        if self.client_version < TRANSACTION_V2:
            return None
        return (self.producer_epoch // EPOCHS_PER_BLOCK + 1) * EPOCHS_PER_BLOCK

    @property
    def identity(self) -> ProducerIdentity:
        return ProducerIdentity(self.producer_id, self.producer_epoch)


class ProducerResult(NamedTuple):
    """The result of a producer's request to the transaction coordinator.

    ``identity`` is set only if the response carries a producer id and epoch.
    """

    error: ErrorCode
    identity: ProducerIdentity = NO_IDENTITY


type ResultCallback = Callable[[ProducerResult], None]


class RespondToProducer(NamedTuple):
    """An instruction to the coordinator to respond by calling ``callback`` with ``result``."""

    callback: ResultCallback
    result: ProducerResult


class StoreTransaction(NamedTuple):
    """An instruction to the coordinator to write the state ``image`` to ``__transaction_state``.

    The coordinator then passes the outcome of the write to ``Transaction.stored``.
    """

    image: TransactionImage


class WriteMarkers(NamedTuple):
    """An instruction to the coordinator to send commit or abort markers to ``partitions``.

    The coordinator passes the partitions that have received their marker to ``Transaction.marked``.
    """

    identity: ProducerIdentity
    committed: bool
    partitions: frozenset[TopicPartition]
    transaction_version: int = 0
    """The transaction version that is sent with the markers (KIP-1228).

    The version is 2 if the markers have a higher producer epoch than the transaction's records, and
    0 otherwise.
    """


class CompleteLater(NamedTuple):
    """An instruction to the coordinator to call ``Transaction.complete`` again after a delay.

    It is given when the record that marks the transaction as complete could not be written.
    """


type TransactionEffect = RespondToProducer | StoreTransaction | WriteMarkers | CompleteLater


class TransactionSettings(NamedTuple):
    """Kafka's ``transaction.*`` settings, read once because they are read-only."""

    max_timeout_ms: int = 900_000
    id_expiration_ms: int = 604_800_000
    timeout_check_interval_ms: int = 60_000
    expiry_check_interval_ms: int = 3_600_000
    request_timeout_ms: int = 30_000
    state_partitions: int = 50

    @classmethod
    def from_config(cls, config: "BrokerConfig") -> "TransactionSettings":
        return cls(
            max_timeout_ms=config.get_int("transaction.max.timeout.ms"),
            id_expiration_ms=config.get_int("transactional.id.expiration.ms"),
            timeout_check_interval_ms=config.get_int(
                "transaction.abort.timed.out.transaction.cleanup.interval.ms"
            ),
            expiry_check_interval_ms=config.get_int(
                "transaction.remove.expired.transaction.cleanup.interval.ms"
            ),
            request_timeout_ms=config.get_int("request.timeout.ms"),
            state_partitions=config.get_int("transaction.state.log.num.partitions"),
        )
