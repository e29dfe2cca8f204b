"""The transaction coordinator for the ``__transaction_state`` partitions led by this broker.

Every operation follows the same pattern. The state machine computes the transactional id's next
state (its *image*) without I/O, and the coordinator appends the image to the partition as a record.
Once the record is replicated, the image takes effect and the response is sent. A new leader loads
those records, waits until they are replicated, and resumes the transactions that are prepared but
not complete.

All methods run on the event loop and never block.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kavka.broker.coordination.journal import Journal
from kavka.broker.coordination.ownership import PartitionOwnership, partition_for
from kavka.broker.coordination.state_log import ReplicaStateLog, StateLog, write_error
from kavka.broker.coordination.timers import CallLater, Offload, call_later_on, offload_from
from kavka.broker.coordination.work_queue import WorkQueue
from kavka.broker.synced_topics import AnySynced, none_synced
from kavka.broker.transactions import records
from kavka.broker.transactions.deleted_partitions import find_deleted
from kavka.broker.transactions.expiration import TransactionExpiration
from kavka.broker.transactions.held_requests import HeldRequests
from kavka.broker.transactions.loading import TransactionPartition, TransactionReplay
from kavka.broker.transactions.marker_sender import (
    RETRY_SECONDS,
    FindDeleted,
    KnownPartitions,
    LocalMarkerChannel,
    MarkerChannel,
    MarkerSender,
)
from kavka.broker.transactions.marker_writer import MarkerWriter, TransactionalOffsets, TxnMarker
from kavka.broker.transactions.model import (
    BY_LABEL,
    ProducerIdentity,
    ProducerResult,
    RespondToProducer,
    StoreTransaction,
    TransactionEffect,
    TransactionImage,
    TransactionSettings,
    WriteMarkers,
)
from kavka.broker.transactions.table import TransactionTable
from kavka.broker.transactions.transaction import Transaction, is_running
from kavka.config import limits
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TRANSACTION_STATE_TOPIC, TopicPartition
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers
    from kavka.config.broker import BrokerConfig
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.replicas.replica_manager import ReplicaManager
    from kavka.replication.store.base import MetadataStore

log = get_logger("kavka.transactions")

_UNCOMPRESSED: Final = 0  # Kafka's loader expects uncompressed batches


class TransactionListing(NamedTuple):
    """The result of a ListTransactions request, which the caller can filter in time slices."""

    error: ErrorCode
    unknown_states: list[str]
    candidates: list[Transaction]
    matches: Callable[[Transaction], bool] = lambda _: False

    @property
    def transactions(self) -> list[Transaction]:
        """The candidates that match, filtered at once."""
        return [each for each in self.candidates if self.matches(each)]


class TransactionCoordinator:
    """Entry point for transaction requests on this broker (Kafka's ``TransactionCoordinator``).

    ``channel`` sends transaction markers to partition leaders. ``new_producer_id`` allocates an
    unused producer id. ``partition_count`` returns the number of partitions of
    ``__transaction_state``. ``offload`` runs work in a thread. ``keep`` runs a coroutine in the
    background, on behalf of a request that is waiting for its result.
    """

    def __init__(
        self,
        settings: TransactionSettings,
        state_log: StateLog,
        channel: MarkerChannel,
        metadata: KnownPartitions,
        find_deleted: FindDeleted,
        new_producer_id: Callable[[], Awaitable[int]],
        clock: Clock,
        call_later: CallLater,
        offload: Offload,
        partition_count: Callable[[], int],
        keep: Callable[[Coroutine[Any, Any, None]], None],
        marker_writer: MarkerWriter | None = None,
        any_synced: AnySynced = none_synced,
    ) -> None:
        self.settings = settings
        self._any_synced = any_synced
        self.marker_writer = marker_writer  # for partitions led here; None if there are no replicas
        self._new_producer_id = new_producer_id
        self._clock = clock
        self._call_later = call_later
        self._partition_count = partition_count
        self._keep = keep
        self._held = HeldRequests(call_later)
        self._unloading = WorkQueue(call_later)
        self._active = False
        # Kafka uses the transaction timeout for these writes, but that can be as low as 1 ms.
        self._journal = Journal(state_log, clock, _UNCOMPRESSED, settings.request_timeout_ms, log)
        self._sender = MarkerSender(channel, metadata, find_deleted, call_later)
        self._owned = PartitionOwnership(
            log=state_log,
            clock=clock,
            call_later=call_later,
            offload=offload,
            new_partition=TransactionPartition,
            new_replay=TransactionReplay,
            on_loaded=self._on_loaded,
            label="Transactional ids",
            logger=log,
        )
        self._expiration = TransactionExpiration(
            settings, self._owned, self.run, self.when_idle, self._journal, clock, call_later
        )

    @classmethod
    def create(
        cls,
        config: "BrokerConfig",
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        node_id: int,
        replicas: "ReplicaManager",
        metadata: "MetadataCache",
        store: "MetadataStore",
        peers: "Peers | None",
        new_producer_id: Callable[[], Awaitable[int]],
        offsets: TransactionalOffsets,
        any_synced: AnySynced,
        keep: Callable[[Coroutine[Any, Any, None]], None],
    ) -> "TransactionCoordinator":
        """Create a broker's transaction coordinator without starting it."""
        settings = TransactionSettings.from_config(config)

        def partition_count() -> int:
            return metadata.hashed_partitions(TRANSACTION_STATE_TOPIC) or settings.state_partitions

        writer = MarkerWriter(replicas, clock, offsets, settings.request_timeout_ms)
        return cls(
            settings,
            ReplicaStateLog(replicas, TRANSACTION_STATE_TOPIC),
            _marker_channel(node_id, writer, peers, metadata),
            metadata,
            partial(find_deleted, store),
            new_producer_id,
            clock,
            call_later_on(loop),
            offload_from(loop),
            partition_count,
            keep,
            writer,
            any_synced,
        )

    def start(self) -> None:
        """Start serving requests and expiring transactions."""
        self._active = True
        self._expiration.start()

    def stop(self) -> None:
        """Stop serving requests. The next coordinator sends any outstanding markers."""
        self._active = False
        self._expiration.stop()
        for owned in self._owned:
            self.on_resigned(owned.index)

    def failed_partitions(self) -> list[int]:
        """Return the partitions of the coordinator's topic that could not be loaded."""
        return self._owned.failed_partitions()

    async def loaded(self) -> None:
        """Wait until no partition is loading."""
        idle = asyncio.Event()
        self._owned.when_idle(idle.set)
        await idle.wait()

    # -- leadership ---------------------------------------------------------------------------

    def on_elected(self, partition: int, leader_epoch: int) -> None:
        """Load the transactional ids of a partition that this broker now leads."""
        if self._owned.has_skipped_epoch(partition, leader_epoch):
            self.on_resigned(partition)  # the other coordinator has fenced our markers
        self._owned.elected(partition, leader_epoch)

    def on_resigned(self, partition: int) -> None:
        """Unload a ``__transaction_state`` partition that this broker no longer leads.

        This method does not need to answer the requests that are waiting for a write to be
        replicated. The leader change makes their wait fail, which sends them an error response.
        Held requests get theirs when the hold ends.
        """
        owned = self._owned.resigned(partition)
        if owned is None:
            return
        unloaded = owned.transactions
        owned.transactions = TransactionTable()  # a periodic check may be between two slices
        if self._active and unloaded.by_id:
            self._unloading.add(unloaded.release())

    def _on_loaded(self, owned: TransactionPartition, replay: TransactionReplay) -> int:
        if replay.unknown_records:
            log.warning(
                "Skipped unknown or unreadable records partition=%d records=%d",
                owned.index,
                replay.unknown_records,
            )
        self._await_replicas(owned, replay)
        return len(replay.transactions.by_id)

    def _await_replicas(self, owned: TransactionPartition, replay: TransactionReplay) -> None:
        """Start serving a loaded partition once all of its records are replicated.

        The wait is needed because the last records may hold a commit or abort decision that no
        other broker has yet. If this broker sent markers for that decision and then failed, the
        next coordinator could decide the opposite. The transaction would be both committed and
        aborted.
        """

        def replicated(code: ErrorCode) -> None:
            if code is not ErrorCode.NONE:
                self._call_later(RETRY_SECONDS, partial(self._await_replicas, owned, replay))
            elif self.owns(owned):
                self._activate(owned, replay)

        if self.owns(owned):
            self._journal.when_all_replicated(owned.index, replicated)

    def _activate(self, owned: TransactionPartition, replay: TransactionReplay) -> None:
        owned.is_replicated = True
        owned.transactions = replay.transactions
        unfinished = owned.transactions.unfinished.values()
        prepared = [each for each in unfinished if each.current.state.is_prepared]
        if prepared:
            log.info(
                "Resumed prepared transactions partition=%d transactions=%d",
                owned.index,
                len(prepared),
            )
        for transaction in prepared:
            self.run(owned, transaction, transaction.resume())

    # -- lookup -------------------------------------------------------------------------------

    def partition_of(self, transactional_id: str) -> int:
        """Return the ``__transaction_state`` partition that stores this transactional id."""
        return partition_for(transactional_id, self._partition_count())

    def status(self, transactional_id: str) -> ErrorCode:
        """Return NONE if this broker can serve the transactional id now, or else an error code."""
        if not 0 < len(transactional_id) <= limits.TRANSACTIONAL_ID_CHARACTERS_MAX:
            return ErrorCode.INVALID_REQUEST
        if not self._active:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        owned = self._owned.get(self.partition_of(transactional_id))
        if owned is None:
            return ErrorCode.NOT_COORDINATOR
        if owned.is_pending:
            return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        return ErrorCode.COORDINATOR_NOT_AVAILABLE if owned.failed else ErrorCode.NONE

    def epoch_for(self, transactional_id: str) -> int | None:
        """Return this broker's coordinator epoch for the id, or None if it does not own the id."""
        owned = self._owned.get(self.partition_of(transactional_id))
        return None if owned is None else owned.leader_epoch

    def owns(self, owned: TransactionPartition) -> bool:
        """Return whether this broker has led the partition continuously since loading ``owned``."""
        return self._owned.get(owned.index) is owned

    def _owner_of(self, transactional_id: str) -> TransactionPartition:
        owned = self._owned.get(self.partition_of(transactional_id))
        assert owned is not None, "see status()"
        return owned

    def _find(
        self, transactional_id: str
    ) -> tuple[ErrorCode, TransactionPartition | None, Transaction | None]:
        error = self.status(transactional_id)
        if error is not ErrorCode.NONE:
            return error, None, None
        owned = self._owner_of(transactional_id)
        return error, owned, owned.transactions.by_id.get(transactional_id)

    # -- requests -----------------------------------------------------------------------------

    def when_idle(self, transactional_id: str, resume: Callable[[], None]) -> None:
        """Call ``resume`` once the id is not busy, or after a short time even if it still is.

        Do not hold another broker's request: responses are sent in order, and its connection
        carries the requests of other producers too. An id that is being deleted is not waited for,
        because its deletion releases no request.
        """
        _, _, transaction = self._find(transactional_id)
        if transaction is None or not transaction.busy or transaction.is_being_deleted:
            resume()
        else:
            self._held.hold(transaction, resume)

    async def init_producer_id(
        self, transactional_id: str, timeout_ms: int, claim: ProducerIdentity | None
    ) -> ProducerResult:
        """Handle InitProducerId, and return the producer's new id and epoch, or an error.

        ``claim`` is the id and epoch that the producer has used so far, if it sent any (KIP-360).
        """
        error, owned, transaction = self._find(transactional_id)
        if error is ErrorCode.INVALID_REQUEST:
            return ProducerResult(error)
        if not 0 < timeout_ms <= self.settings.max_timeout_ms:
            return ProducerResult(ErrorCode.INVALID_TRANSACTION_TIMEOUT)
        fresh_id: int | None = None
        while owned is not None and fresh_id is None:
            if transaction is not None and not transaction.needs_producer_id(claim):
                break
            try:
                fresh_id = await self._new_producer_id()
            except KafkaError as failure:
                return ProducerResult(failure.code)
            # Leadership or the transaction may have changed during the await.
            error, owned, transaction = self._find(transactional_id)
        if owned is None:
            return ProducerResult(error)
        if transaction is None:
            assert fresh_id is not None
            now_ms = self._clock.wall_ms()
            transaction = Transaction.new(transactional_id, fresh_id, timeout_ms, now_ms)
            owned.transactions.put(transaction)
        future: asyncio.Future[ProducerResult] = asyncio.get_running_loop().create_future()

        def set_result(result: ProducerResult) -> None:
            if not future.done():  # the future is cancelled when the broker stops
                future.set_result(result)

        def resume() -> None:
            error, owned, current = self._find(transactional_id)
            was_replaced = current is not transaction
            lacks_producer_id = fresh_id is None and transaction.needs_producer_id(claim)
            if owned is None or was_replaced or lacks_producer_id:
                set_result(ProducerResult(error or ErrorCode.CONCURRENT_TRANSACTIONS))
                return
            now_ms = self._clock.wall_ms()
            effects = transaction.init_producer(timeout_ms, claim, fresh_id, set_result, now_ms)
            self.run(owned, transaction, effects)

        # Wait in line, or the old producer's held requests could keep the id busy and unfenced.
        self.when_idle(transactional_id, resume)
        return await future

    def add_partitions(
        self,
        transactional_id: str,
        identity: ProducerIdentity,
        partitions: Collection[TopicPartition],
        done: Callable[[ErrorCode], None],
        *,
        transaction_v2: bool = False,
        sync: bool = False,
        is_from_client: bool = False,
    ) -> None:
        """Handle AddPartitionsToTxn, and call ``done`` with the resulting error code.

        If the transaction changes, ``done`` is called once the change is replicated. Set
        ``transaction_v2`` if the producer uses transaction version 2 (KIP-890), and ``sync`` if it
        commits offsets of a topic that syncs.
        """
        error, owned, transaction = self._find(transactional_id)
        if owned is None or transaction is None:
            done(error or ErrorCode.INVALID_PRODUCER_ID_MAPPING)
            return
        effects = transaction.add_partitions(
            identity,
            partitions,
            _error_only(done),
            self._clock.wall_ms(),
            transaction_v2=transaction_v2,
            sync=sync or self._any_synced(partitions),
            is_from_client=is_from_client,
        )
        self.run(owned, transaction, effects)

    def add_for_client(
        self,
        transactional_id: str,
        identity: ProducerIdentity,
        partitions: Collection[TopicPartition],
        done: Callable[[ErrorCode], None],
        has_disconnected: Callable[[], bool],
    ) -> None:
        """Work like :meth:`add_partitions`, but hold the request briefly if the id is busy."""

        def resume() -> None:
            if has_disconnected():  # a transaction that began now might stay open until its timeout
                done(ErrorCode.CONCURRENT_TRANSACTIONS)
            else:
                self.add_partitions(
                    transactional_id, identity, partitions, done, is_from_client=True
                )

        self.when_idle(transactional_id, resume)

    def verify_and_sync(
        self,
        transactional_id: str,
        identity: ProducerIdentity,
        partitions: Collection[TopicPartition],
        done: Callable[[ErrorCode], None],
    ) -> None:
        """Verify the partitions, and call ``done`` once the transaction's state is flushed."""
        codes = self.verify(transactional_id, identity, partitions)
        error = next(filter(None, codes.values()), ErrorCode.NONE)
        if error or not partitions:
            done(error)
        else:
            self.add_partitions(transactional_id, identity, partitions, done, sync=True)

    def end(
        self,
        transactional_id: str,
        identity: ProducerIdentity,
        committed: bool,
        done: Callable[[ProducerResult], None],
        *,
        transaction_v2: bool = False,
    ) -> None:
        """Handle EndTxn, and call ``done`` with the result.

        If the request decides the transaction's outcome, ``done`` is called once the decision is
        replicated. With ``transaction_v2``, the producer's epoch is also bumped (KIP-890).
        """
        error, owned, transaction = self._find(transactional_id)
        if owned is None or transaction is None:
            done(ProducerResult(error or ErrorCode.INVALID_PRODUCER_ID_MAPPING))
            return
        now_ms = self._clock.wall_ms()
        if not transaction_v2:
            effects = transaction.end(identity, committed, done, now_ms)
        elif not transaction.needs_producer_id_to_end(identity):
            effects = transaction.end_and_bump(identity, committed, None, done, now_ms)
        else:
            self._keep(self._end_with_fresh_id(transactional_id, identity, committed, done))
            return
        self.run(owned, transaction, effects)

    async def _end_with_fresh_id(
        self,
        transactional_id: str,
        identity: ProducerIdentity,
        committed: bool,
        done: Callable[[ProducerResult], None],
    ) -> None:
        try:
            fresh_id = await self._new_producer_id()
        except KafkaError as failure:
            done(ProducerResult(failure.code))
            return
        # Leadership or the transaction may have changed during the await.
        error, owned, transaction = self._find(transactional_id)
        if owned is None or transaction is None:
            done(ProducerResult(error or ErrorCode.INVALID_PRODUCER_ID_MAPPING))
            return
        now_ms = self._clock.wall_ms()
        self.run(
            owned,
            transaction,
            transaction.end_and_bump(identity, committed, fresh_id, done, now_ms),
        )

    def verify(
        self,
        transactional_id: str,
        identity: ProducerIdentity,
        partitions: Collection[TopicPartition],
    ) -> dict[TopicPartition, ErrorCode]:
        """Check that each partition is in the producer's ongoing transaction (KIP-890).

        Return an error code for each partition: NONE if the partition is in the transaction,
        TRANSACTION_ABORTABLE if it is not, and another code if the check is not possible.
        """
        error, _, transaction = self._find(transactional_id)
        if transaction is None:
            error = error or ErrorCode.INVALID_PRODUCER_ID_MAPPING
            return dict.fromkeys(partitions, error)
        outcome = transaction.verify(identity, partitions)
        if isinstance(outcome, ErrorCode):
            return dict.fromkeys(partitions, outcome)
        return {
            partition: ErrorCode.NONE if partition in outcome else ErrorCode.TRANSACTION_ABORTABLE
            for partition in partitions
        }

    def describe(self, transactional_id: str) -> tuple[ErrorCode, Transaction | None]:
        """Return an error code and the transaction, for DescribeTransactions.

        The caller must not modify the transaction.
        """
        error, _, transaction = self._find(transactional_id)
        if transaction is None or transaction.is_being_deleted:
            return error or ErrorCode.TRANSACTIONAL_ID_NOT_FOUND, None
        return ErrorCode.NONE, transaction

    def list_transactions(
        self, states: Collection[str], producer_ids: Collection[int], longer_than_ms: int
    ) -> TransactionListing:
        """Handle ListTransactions. An empty filter or a negative duration matches everything."""
        if not self._active:
            return TransactionListing(ErrorCode.COORDINATOR_NOT_AVAILABLE, [], [])
        if any(owned.is_pending for owned in self._owned):
            return TransactionListing(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, [], [])
        state_filter = {BY_LABEL[state] for state in states if state in BY_LABEL}
        ids = frozenset(producer_ids)
        now_ms = self._clock.wall_ms()

        def matches(transaction: Transaction) -> bool:
            image = transaction.current
            return (
                not transaction.is_being_deleted
                and (not states or image.state in state_filter)
                and (not ids or image.producer_id in ids)
                and (
                    longer_than_ms < 0
                    or (is_running(image) and now_ms - image.start_ms > longer_than_ms)
                )
            )

        candidates: list[Transaction] = []
        for owned in self._owned:
            candidates += owned.transactions.by_id.values()
        unknown_states = [state for state in states if state not in BY_LABEL]
        return TransactionListing(ErrorCode.NONE, unknown_states, candidates, matches)

    # -- executing effects --------------------------------------------------------------------

    def run(
        self,
        owned: TransactionPartition,
        transaction: Transaction,
        effects: list[TransactionEffect],
    ) -> None:
        """Perform the actions that a transaction's state machine has returned as ``effects``.

        An action sends a response, stores the transaction's state, sends transaction markers or
        schedules a retry.
        """
        for effect in effects:
            if isinstance(effect, RespondToProducer):
                effect.callback(effect.result)
            elif isinstance(effect, StoreTransaction):
                self._store(owned, transaction, effect.image)
            elif isinstance(effect, WriteMarkers):
                self._send_markers(owned, transaction, effect)
            else:
                self._complete_later(owned, transaction)

    def _store(
        self, owned: TransactionPartition, transaction: Transaction, image: TransactionImage
    ) -> None:
        transactional_id = transaction.transactional_id
        record = (
            records.transaction_key(transactional_id),
            records.transaction_value(image),
            records.transaction_headers(image),
        )
        stored = partial(self._stored, owned, transaction)

        def on_overdue(code: ErrorCode) -> None:
            self.run(owned, transaction, transaction.overdue(write_error(code)))
            self._journal.when_settled(owned.index, stored)

        self._journal.write(
            owned.index,
            [record],
            stored,
            subject=transactional_id,
            on_overdue=on_overdue,
            sync=transaction.needs_sync(image),
        )

    def _stored(
        self, owned: TransactionPartition, transaction: Transaction, code: ErrorCode
    ) -> None:
        effects = transaction.stored(write_error(code))
        if not self.owns(owned):
            # Only respond. The new coordinator continues from the state in the log.
            effects = [effect for effect in effects if isinstance(effect, RespondToProducer)]
        elif transaction.is_new:
            owned.transactions.discard(transaction.transactional_id)
        else:
            owned.transactions.put(transaction)
        self.run(owned, transaction, effects)
        self._held.release(transaction)

    def _send_markers(
        self, owned: TransactionPartition, transaction: Transaction, effect: WriteMarkers
    ) -> None:
        def marked(partitions: Collection[TopicPartition]) -> None:
            self.run(owned, transaction, transaction.marked(partitions, self._clock.wall_ms()))

        self._sender.send(
            transaction.transactional_id,
            TxnMarker(
                *effect.identity, effect.committed, owned.leader_epoch, effect.transaction_version
            ),
            sorted(effect.partitions),  # deterministic order
            marked,
            lambda: self.owns(owned),
        )

    def _complete_later(self, owned: TransactionPartition, transaction: Transaction) -> None:
        def complete() -> None:
            if self.owns(owned):
                self.run(owned, transaction, transaction.complete(self._clock.wall_ms()))

        self._call_later(RETRY_SECONDS, complete)


def _marker_channel(
    node_id: int, writer: MarkerWriter, peers: "Peers | None", metadata: "MetadataCache"
) -> MarkerChannel:
    if peers is None:
        return LocalMarkerChannel(node_id, writer)
    from kavka.broker.transactions.marker_transport import NetworkMarkerChannel

    channel = NetworkMarkerChannel(node_id, writer, peers, metadata)
    peers.on_close(channel.close)
    return channel


def _error_only(done: Callable[[ErrorCode], None]) -> Callable[[ProducerResult], None]:
    return lambda result: done(result.error)
