"""State machine of one transactional id (Kafka's ``TransactionMetadata``).

The state machine does no I/O and reads no clock; its methods return effects for the coordinator to
execute. Every change is written before it takes effect: a method returns the next image in a
:class:`StoreTransaction` effect, and :meth:`Transaction.stored` makes that image current and
responds. Meanwhile other requests get CONCURRENT_TRANSACTIONS, so at most one change is pending. A
failed write leaves the state unchanged. A write that has only timed out is still in the log, so its
client gets the error, and the change stays pending (:meth:`Transaction.overdue`).

Two-phase commit: AddPartitionsToTxn makes a transaction ONGOING. EndTxn, the transaction timeout,
or another producer's InitProducerId decides the outcome with a PREPARE_COMMIT or PREPARE_ABORT
record. Transaction markers are sent only after that record is replicated, so markers that are
resent after a crash always carry the same outcome. When all markers are written, a COMPLETE_COMMIT
or COMPLETE_ABORT record ends the transaction.

Producer fencing: InitProducerId and a transaction timeout bump the producer epoch, and requests
with an older epoch fail with PRODUCER_FENCED. With transaction version 2 (KIP-890), every EndTxn
bumps the epoch too. The markers carry the new epoch, so each partition rejects late batches of the
old transaction.

Lost epochs: a power loss can take the bumps of version 2, which are not synced for asynchronous
topics. If such an epoch were issued again, two producers would share it, and one's batches would
pass for duplicates of the other's. So these epochs are reserved in blocks, like producer ids. The
first record of a block is synced, and after a load, a new producer starts beyond the block.

Epoch exhaustion: EndTxn at the last usable epoch also allocates a new producer id. The client
learns that id from the response, but it becomes current only with the COMPLETE record, so ``busy``
is checked before the identity. If the coordinator aborts at the last usable epoch, the old id stays
at the reserved maximum epoch. It rolls over with the producer's next request, so a timeout never
has to wait for a new producer id.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from kavka.broker.transactions.model import (
    ALLOWED_FROM,
    NO_EPOCH,
    NO_IDENTITY,
    NO_PARTITIONS,
    NO_PRODUCER_ID,
    NOT_STARTED,
    TRANSACTION_V2,
    CompleteLater,
    ProducerIdentity,
    ProducerResult,
    RespondToProducer,
    ResultCallback,
    StoreTransaction,
    TransactionEffect,
    TransactionImage,
    TransactionState,
    WriteMarkers,
)
from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.storage.producers.entry import MAX_EPOCH

LAST_EPOCH_FOR_PRODUCERS: Final = MAX_EPOCH - 1
"""The highest epoch given to a producer. ``MAX_EPOCH`` is reserved for fencing that producer."""

_ONGOING: Final = TransactionState.ONGOING

_COMPLETED: Final = {
    TransactionState.PREPARE_COMMIT: TransactionState.COMPLETE_COMMIT,
    TransactionState.PREPARE_ABORT: TransactionState.COMPLETE_ABORT,
}


class _Pending(NamedTuple):
    """A state change whose record is being written to ``__transaction_state``."""

    image: TransactionImage | None  # None: the tombstone
    callback: ResultCallback | None
    success: ProducerResult
    last: ProducerIdentity


class Transaction:
    """The state of one transactional id and its current transaction."""

    __slots__ = (
        "_last",
        "_may_have_lost_epochs",
        "_pending",
        "_unmarked",
        "current",
        "transactional_id",
    )

    def __init__(self, transactional_id: str, current: TransactionImage) -> None:
        """Create the state machine with ``current`` as its initial state.

        If that state was loaded from ``__transaction_state``, the caller must also call
        :meth:`resume`.
        """
        self.transactional_id = transactional_id
        self.current = current
        self._may_have_lost_epochs = True  # from a load until the next initialization
        # The previous identity, kept until another producer takes over, because its producer may
        # have missed the epoch bump (KIP-360). As in Kafka 4.4, it is not stored.
        self._last = NO_IDENTITY
        self._pending: _Pending | None = None
        self._unmarked = NO_PARTITIONS

    @classmethod
    def new(
        cls, transactional_id: str, producer_id: int, timeout_ms: int, now_ms: int
    ) -> "Transaction":
        """Create the state for a new transactional id; :meth:`init_producer` assigns epoch 0."""
        image = TransactionImage(
            producer_id, NO_EPOCH, timeout_ms, TransactionState.EMPTY, NO_PARTITIONS, now_ms
        )
        return cls(transactional_id, image)

    # -- state --------------------------------------------------------------------------------

    @property
    def busy(self) -> bool:
        """True while a state change or transaction markers are being written."""
        return self._pending is not None or self.current.state.is_prepared

    @property
    def is_new(self) -> bool:
        """True if no record has been written, or is being written, for this id."""
        return self.current.producer_epoch == NO_EPOCH and self._pending is None

    @property
    def is_being_deleted(self) -> bool:
        """True while the id's tombstone is being written."""
        return self._pending is not None and self._pending.image is None

    @property
    def partitions(self) -> frozenset[TopicPartition]:
        """The transaction's partitions.

        Once the transaction is being committed or aborted, only the partitions that still lack a
        transaction marker are included.
        """
        return self._unmarked if self.current.state.is_prepared else self.current.partitions

    def needs_sync(self, image: TransactionImage) -> bool:
        """Return whether ``image``, the next state, must be on disk before it takes effect."""
        if image.reserved_until not in (None, self.current.reserved_until):
            return True  # it reserves a new block of epochs
        if image.state in _COMPLETED.values():
            return False  # after its loss, the markers are merely written again
        # An image without partitions begins an epoch, which may be used for any topic.
        return image.is_synced or not image.partitions

    def verify(
        self, identity: ProducerIdentity, partitions: Iterable[TopicPartition]
    ) -> ErrorCode | frozenset[TopicPartition]:
        """Return the subset of ``partitions`` in the producer's ongoing transaction (KIP-890).

        Return INVALID_PRODUCER_ID_MAPPING or PRODUCER_FENCED for a wrong identity, and
        CONCURRENT_TRANSACTIONS while a transaction is being ended.
        """
        error = self._check_identity(identity)
        if error is not ErrorCode.NONE:
            return error
        pending = self._pending.image if self._pending is not None else None
        if self.current.state.is_prepared or (pending is not None and pending.state.is_prepared):
            return ErrorCode.CONCURRENT_TRANSACTIONS
        if self.current.state is not TransactionState.ONGOING:
            return NO_PARTITIONS
        return self.current.partitions.intersection(partitions)

    def _check_identity(self, identity: ProducerIdentity) -> ErrorCode:
        if identity.producer_id != self.current.producer_id:
            return ErrorCode.INVALID_PRODUCER_ID_MAPPING
        if identity.epoch != self.current.producer_epoch or identity.epoch == MAX_EPOCH:
            return ErrorCode.PRODUCER_FENCED
        return ErrorCode.NONE

    def _is_predecessor(self, identity: ProducerIdentity) -> bool:
        """Return whether ``identity`` is the producer's id and epoch before the last epoch bump.

        A producer still sends its old epoch if the response with the new epoch was lost, or if the
        coordinator bumped the epoch when it aborted the producer's transaction.
        """
        current = self.current
        is_rolled = current.state is TransactionState.EMPTY and current.producer_epoch == 0
        has_bumped = is_rolled or current.state in _COMPLETED.values()
        if has_bumped and current.client_version >= TRANSACTION_V2:
            # This check uses only the stored record, so it survives a coordinator failover.
            if current.producer_epoch == 0:
                return identity == (current.previous_id, LAST_EPOCH_FOR_PRODUCERS)
            return identity == (current.producer_id, current.producer_epoch - 1)
        # Kafka checks the epoch only after it has aborted an open transaction, which lets a
        # fenced producer end the transaction of its successor.
        return identity == self._last != NO_IDENTITY and current.state is not _ONGOING

    def _has_usable_successor(self, identity: ProducerIdentity) -> bool:
        """Return whether a producer that missed the last epoch bump can adopt the current epoch.

        ``identity`` is the id and epoch that the producer sent.
        """
        return self._is_predecessor(identity) and self.current.producer_epoch != MAX_EPOCH

    # -- producer initialization and fencing --------------------------------------------------

    def needs_producer_id(self, claim: ProducerIdentity | None) -> bool:
        """Return whether :meth:`init_producer` needs a new producer id (epochs are exhausted)."""
        return (
            not self.busy
            and self.current.state is not TransactionState.ONGOING
            and self._unused_epoch(claim) > LAST_EPOCH_FOR_PRODUCERS
            and (claim is None or (self._accepts(claim) and not self._has_usable_successor(claim)))
        )

    def _unused_epoch(self, claim: ProducerIdentity | None) -> int:
        """Return the lowest epoch that no producer can have had.

        An accepted ``claim`` shows that no epoch was lost, because its producer would have had it.
        """
        reserved_until = self.current.reserved_until
        if self._may_have_lost_epochs and claim is None and reserved_until is not None:
            return reserved_until
        return self.current.producer_epoch + 1

    def init_producer(
        self,
        timeout_ms: int,
        claim: ProducerIdentity | None,
        fresh_id: int | None,
        callback: ResultCallback,
        now_ms: int,
    ) -> list[TransactionEffect]:
        """Handle InitProducerId: bump the epoch, which fences all earlier producers.

        ``claim`` is the id and epoch sent by a producer that wants to continue after an error
        (KIP-360). That producer gets PRODUCER_FENCED if a newer producer has taken over the
        transactional id.

        If a transaction is ongoing, the transaction is aborted first. The producer then gets
        CONCURRENT_TRANSACTIONS and retries.
        """
        if self.busy:
            return [RespondToProducer(callback, ProducerResult(ErrorCode.CONCURRENT_TRANSACTIONS))]
        if claim is not None and not self._accepts(claim):
            return [RespondToProducer(callback, ProducerResult(ErrorCode.PRODUCER_FENCED))]
        current = self.current
        if current.state is TransactionState.ONGOING:
            return self._fence(callback, now_ms)
        last = NO_IDENTITY if claim is None or current.producer_epoch == NO_EPOCH else claim
        epoch = self._unused_epoch(claim)
        if claim is not None and self._has_usable_successor(claim):
            identity = current.identity
        elif epoch > LAST_EPOCH_FOR_PRODUCERS:
            assert fresh_id is not None, "see needs_producer_id()"
            identity = ProducerIdentity(fresh_id, 0)
        else:
            identity = ProducerIdentity(current.producer_id, epoch)
        image = TransactionImage(
            identity.producer_id,
            identity.epoch,
            timeout_ms,
            TransactionState.EMPTY,
            NO_PARTITIONS,
            now_ms,
        )
        if last.producer_id not in (NO_PRODUCER_ID, identity.producer_id):
            # Lets the next coordinator recognize a retry of this rollover.
            image = image._replace(
                previous_id=last.producer_id, client_version=current.client_version
            )
        return self._begin(image, callback, ProducerResult(ErrorCode.NONE, identity), last)

    def _accepts(self, claim: ProducerIdentity) -> bool:
        current = self.current
        return (
            current.producer_epoch == NO_EPOCH
            or claim == current.identity
            or self._is_predecessor(claim)
        )

    def _fence(self, callback: ResultCallback | None, now_ms: int) -> list[TransactionEffect]:
        """Abort the ongoing transaction with a bumped epoch, which fences its producer."""
        current = self.current
        image = current._replace(
            producer_epoch=_next_epoch(current),
            state=TransactionState.PREPARE_ABORT,
            updated_ms=now_ms,
        )
        last = NO_IDENTITY if current.producer_epoch == MAX_EPOCH else current.identity
        return self._begin(image, callback, ProducerResult(ErrorCode.CONCURRENT_TRANSACTIONS), last)

    # -- transaction requests and timeouts ----------------------------------------------------

    def add_partitions(
        self,
        identity: ProducerIdentity,
        partitions: Iterable[TopicPartition],
        callback: ResultCallback,
        now_ms: int,
        *,
        transaction_v2: bool = False,
        sync: bool = False,
        is_from_client: bool = False,
    ) -> list[TransactionEffect]:
        """Handle AddPartitionsToTxn and AddOffsetsToTxn.

        ``transaction_v2`` is set if a partition leader sends the request on behalf of a producer
        that uses transaction version 2 (KIP-890). With ``sync``, the transaction's state is flushed
        from this change on. With ``is_from_client``, a request that changes nothing is stored too
        (:meth:`_confirm_retry`).
        """
        error = ErrorCode.CONCURRENT_TRANSACTIONS if self.busy else self._check_identity(identity)
        if error is not ErrorCode.NONE:
            return [RespondToProducer(callback, ProducerResult(error))]
        current = self.current
        added = frozenset(partitions)
        if current.state is TransactionState.ONGOING:
            is_synced = sync or current.is_synced
            if added <= current.partitions and is_synced == current.is_synced:
                if is_from_client:
                    return self._confirm_retry(callback)
                return [RespondToProducer(callback, ProducerResult(ErrorCode.NONE))]
            image = current._replace(
                partitions=current.partitions | added, updated_ms=now_ms, is_synced=is_synced
            )
        else:
            image = current._replace(
                state=TransactionState.ONGOING,
                partitions=added,
                start_ms=now_ms,
                updated_ms=now_ms,
                client_version=TRANSACTION_V2 if transaction_v2 else 0,
                is_synced=sync,
            )
        return self._begin(image, callback, ProducerResult(ErrorCode.NONE), self._last)

    def end(
        self, identity: ProducerIdentity, committed: bool, callback: ResultCallback, now_ms: int
    ) -> list[TransactionEffect]:
        """Handle EndTxn. Respond once the decision is stored, before the markers are written."""
        error = self._check_identity(identity)
        if error is ErrorCode.NONE and self.busy:
            error = ErrorCode.CONCURRENT_TRANSACTIONS
        current = self.current
        if error is ErrorCode.NONE and current.state is not TransactionState.ONGOING:
            ended = (
                TransactionState.COMPLETE_COMMIT if committed else TransactionState.COMPLETE_ABORT
            )
            if current.state is ended:
                return self._confirm_retry(callback)
            error = ErrorCode.INVALID_TXN_STATE
        if error is not ErrorCode.NONE:
            return [RespondToProducer(callback, ProducerResult(error))]
        state = TransactionState.PREPARE_COMMIT if committed else TransactionState.PREPARE_ABORT
        image = current._replace(state=state, updated_ms=now_ms, client_version=0)
        return self._begin(image, callback, ProducerResult(ErrorCode.NONE), self._last)

    def needs_producer_id_to_end(self, identity: ProducerIdentity) -> bool:
        """Return whether :meth:`end_and_bump` needs a new producer id (epochs are exhausted)."""
        return (
            not self.busy
            and identity == (self.current.producer_id, LAST_EPOCH_FOR_PRODUCERS)
            and self.current.producer_epoch >= LAST_EPOCH_FOR_PRODUCERS
        )

    def end_and_bump(
        self,
        identity: ProducerIdentity,
        committed: bool,
        fresh_id: int | None,
        callback: ResultCallback,
        now_ms: int,
    ) -> list[TransactionEffect]:
        """Handle EndTxn in transaction version 2 (KIP-890); respond with the next id and epoch.

        An abort is accepted even if no transaction is ongoing, because a version 2 producer does
        not know whether its sends have started a transaction. The producer's previous id and epoch
        are also recognised. A request carries those if it is a retry, or if the coordinator has
        already aborted the transaction.
        """
        if self.busy:
            return [RespondToProducer(callback, ProducerResult(ErrorCode.CONCURRENT_TRANSACTIONS))]
        current = self.current
        state = TransactionState.PREPARE_COMMIT if committed else TransactionState.PREPARE_ABORT
        if current.state in _COMPLETED.values() and self._is_predecessor(identity):
            if current.state is not _COMPLETED[state]:
                # A commit has lost the race with the timeout. As in version 1, the producer is
                # fenced, from which Kafka Streams recovers.
                error = ErrorCode.PRODUCER_FENCED if committed else ErrorCode.INVALID_TXN_STATE
                return [RespondToProducer(callback, ProducerResult(error))]
            if self._has_usable_successor(identity):
                return [
                    RespondToProducer(callback, ProducerResult(ErrorCode.NONE, current.identity))
                ]
        elif error := self._check_identity(identity):
            return [RespondToProducer(callback, ProducerResult(error))]
        is_open = current.state is _ONGOING
        if committed and not is_open:
            return [RespondToProducer(callback, ProducerResult(ErrorCode.INVALID_TXN_STATE))]
        next_id = NO_PRODUCER_ID
        if current.producer_epoch >= LAST_EPOCH_FOR_PRODUCERS:
            assert fresh_id is not None, "see needs_producer_id_to_end()"
            next_id = fresh_id
        image = current._replace(
            producer_epoch=_next_epoch(current),
            state=state,
            partitions=current.partitions if is_open else NO_PARTITIONS,
            start_ms=current.start_ms if is_open else now_ms,
            updated_ms=now_ms,
            next_id=next_id,
            client_version=TRANSACTION_V2,
        )
        return self._begin(
            image, callback, ProducerResult(ErrorCode.NONE, _successor(image)), NO_IDENTITY
        )

    def exceeds_timeout(self, now_ms: int) -> bool:
        """Return whether the transaction has been ongoing for longer than its timeout."""
        current = self.current
        return current.state is _ONGOING and current.start_ms + current.timeout_ms < now_ms

    def has_timed_out(self, now_ms: int) -> bool:
        """Return whether the transaction exceeds its timeout, and can be aborted now."""
        return self.exceeds_timeout(now_ms) and not self.busy

    def time_out(self, now_ms: int) -> list[TransactionEffect]:
        """Abort a timed-out transaction and fence its producer."""
        assert self.has_timed_out(now_ms)
        return self._fence(None, now_ms)

    def is_expired(self, now_ms: int, expiration_ms: int) -> bool:
        """Return whether the transactional id has been idle for at least ``expiration_ms``."""
        current = self.current
        return (
            not self.busy
            and current.state is not TransactionState.ONGOING
            and current.updated_ms <= now_ms - expiration_ms
        )

    def expire(self) -> None:
        """Mark the transactional id as being deleted.

        The caller must then write the id's tombstone record, and pass the outcome of that write to
        :meth:`stored`.
        """
        assert not self.busy
        assert self.current.state in ALLOWED_FROM[TransactionState.DEAD]
        self._pending = _Pending(None, None, ProducerResult(ErrorCode.NONE), NO_IDENTITY)

    # -- state transitions --------------------------------------------------------------------

    def _begin(
        self,
        image: TransactionImage,
        callback: ResultCallback | None,
        success: ProducerResult,
        last: ProducerIdentity,
    ) -> list[TransactionEffect]:
        assert self._pending is None
        assert self.current.state in ALLOWED_FROM[image.state], (
            f"{self.transactional_id}: {self.current.state.name} to {image.state.name}"
        )
        self._pending = _Pending(image, callback, success, last)
        return [StoreTransaction(image)]

    def _confirm_retry(self, callback: ResultCallback) -> list[TransactionEffect]:
        """Store the state again, and then acknowledge a request that has had its effect already.

        In transaction version 1, all transactions of a producer have the same epoch. To a
        coordinator that has not learned of its successor, a request for a later transaction can
        therefore look like a retry. Only the real coordinator gets the write replicated.
        """
        assert self._pending is None
        self._pending = _Pending(self.current, callback, ProducerResult(ErrorCode.NONE), self._last)
        return [StoreTransaction(self.current)]

    def overdue(self, error: ErrorCode) -> list[TransactionEffect]:
        """Respond with ``error``, and keep the change pending until :meth:`stored` is called."""
        assert self._pending is not None
        callback = self._pending.callback
        self._pending = self._pending._replace(callback=None)
        return [] if callback is None else [RespondToProducer(callback, ProducerResult(error))]

    def stored(self, error: ErrorCode) -> list[TransactionEffect]:
        """Finish the pending state change, now that writing its record has succeeded or failed.

        ``error`` is NONE on success, or else the code to send to the client. Return the actions
        that the coordinator must perform next.
        """
        pending, self._pending = self._pending, None
        assert pending is not None
        image, callback = pending.image, pending.callback
        if error is not ErrorCode.NONE:
            effects: list[TransactionEffect] = (
                [] if callback is None else [RespondToProducer(callback, ProducerResult(error))]
            )
            if self.current.state.is_prepared:
                effects.append(CompleteLater())
            return effects
        if image is None:
            return []
        # Before transaction version 2, the record does not show that the epoch was bumped.
        is_bumped = image.producer_epoch > self.current.producer_epoch
        self.current = image
        self._last = pending.last
        if image.state is TransactionState.EMPTY:
            self._may_have_lost_epochs = False
        effects = [] if callback is None else [RespondToProducer(callback, pending.success)]
        if image.state.is_prepared:
            effects += self._write_markers(TRANSACTION_V2 if is_bumped else 0)
        return effects

    def resume(self) -> list[TransactionEffect]:
        """Return the actions that finish a commit or abort that an earlier coordinator had begun.

        Call this method after loading the transaction from ``__transaction_state``.
        """
        current = self.current
        return self._write_markers(current.client_version) if current.state.is_prepared else []

    def _write_markers(self, transaction_version: int) -> list[TransactionEffect]:
        current = self.current
        self._unmarked = current.partitions
        if not self._unmarked:
            return self.complete(current.updated_ms)
        committed = current.state is TransactionState.PREPARE_COMMIT
        return [WriteMarkers(current.identity, committed, current.partitions, transaction_version)]

    def marked(self, partitions: Iterable[TopicPartition], now_ms: int) -> list[TransactionEffect]:
        """Record that ``partitions`` need no further transaction marker.

        Each of them has received its marker or has been deleted. If no other partition is left,
        return the action that stores the transaction as complete.
        """
        assert self.current.state.is_prepared
        assert self._unmarked
        self._unmarked = self._unmarked.difference(partitions) or NO_PARTITIONS
        return [] if self._unmarked else self.complete(now_ms)

    def complete(self, now_ms: int) -> list[TransactionEffect]:
        """Return the action that stores the transaction as complete.

        Call this method only once all partitions have their transaction marker.
        """
        assert not self._unmarked
        current = self.current
        image = current._replace(
            state=_COMPLETED[current.state], partitions=NO_PARTITIONS, updated_ms=now_ms
        )
        if current.next_id != NO_PRODUCER_ID:
            identity = _successor(current)
            image = image._replace(
                producer_id=identity.producer_id,
                producer_epoch=identity.epoch,
                previous_id=current.producer_id,
                next_id=NO_PRODUCER_ID,
            )
        return self._begin(image, None, ProducerResult(ErrorCode.NONE), self._last)


def _next_epoch(image: TransactionImage) -> int:
    """Return the bumped epoch that fences the producer in the transaction state ``image``."""
    return min(image.producer_epoch + 1, MAX_EPOCH)


def _successor(image: TransactionImage) -> ProducerIdentity:
    """Return the id and epoch that the producer uses after the transaction in ``image``."""
    return image.identity if image.next_id == NO_PRODUCER_ID else ProducerIdentity(image.next_id, 0)


def is_running(image: TransactionImage) -> bool:
    """Return whether the transaction has started and is not complete yet."""
    return image.start_ms != NOT_STARTED and (
        image.state is TransactionState.ONGOING or image.state.is_prepared
    )
