"""Transaction verification (KIP-890): check that a partition is in a producer's transaction.

Without this check, a batch that arrives after its transaction has ended (from a fenced producer or
a delayed request) would start a hanging transaction. It would block the last stable offset (LSO),
and with it all ``read_committed`` consumers. The partition leader therefore queries the transaction
coordinator for the first batch of each transaction on a partition. Later batches need only the
epoch check.

With transaction version 2, the leader also adds the partition to the transaction. Kafka's
counterpart is ``AddPartitionsToTxnManager``.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import TYPE_CHECKING, Final

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TRANSACTION_STATE_TOPIC, TopicPartition

if TYPE_CHECKING:
    from kavka.broker.cluster.peers import Peers
    from kavka.broker.coordination.on_demand import OnDemandCoordinator
    from kavka.broker.transactions.coordinator import TransactionCoordinator
    from kavka.broker.transactions.model import ProducerIdentity
    from kavka.protocol.messages.k24_add_partitions_to_txn import (
        AddPartitionsToTxnRequest,
        AddPartitionsToTxnResponse,
    )
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.partitions.partition import Partition

type VerificationResults = dict[TopicPartition, ErrorCode]
type SendToBroker = (
    "Callable[[int, AddPartitionsToTxnRequest], Awaitable[AddPartitionsToTxnResponse | None]]"
)
"""A function that sends an AddPartitionsToTxn request to the broker with the given id.

The function returns the response, or None if no response arrives.
"""

_VERSION: Final = 5  # AddPartitionsToTxn version used between brokers
_ATTEMPTS: Final = 20
_RETRY_SECONDS: Final = 0.02
_TRANSIENT_ERRORS: Final = frozenset(
    {
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,  # the coordinator has moved
        # The coordinator does not know this topic yet, or another topic in the same request.
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.OPERATION_NOT_ATTEMPTED,
    }
)


def verify_locally(partition: "Partition", identity: "ProducerIdentity") -> ErrorCode | None:
    """Verify a producer's transaction from the partition's own producer state, if possible.

    Return NONE if the transaction is already open on the partition, INVALID_PRODUCER_EPOCH if the
    epoch is stale, and None if the transaction coordinator must be asked.
    """
    producer_id, epoch = identity
    producers = partition.log.producers
    if producers.is_in_transaction(producer_id, epoch):
        return ErrorCode.NONE
    entry = producers.get(producer_id)
    if entry is not None and epoch < entry.epoch:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    return None


def producer_error(code: ErrorCode, *, knows_abortable: bool, transaction_v2: bool) -> ErrorCode:
    """Map a verification result to the error that the producer receives.

    * A transient failure becomes NOT_ENOUGH_REPLICAS, which all clients retry.
    * PRODUCER_FENCED becomes INVALID_PRODUCER_EPOCH.
    * TRANSACTION_ABORTABLE (the partition is not in the transaction) becomes INVALID_TXN_STATE for
      clients that do not know that code.
    """
    if code in _TRANSIENT_ERRORS:
        return ErrorCode.NOT_ENOUGH_REPLICAS
    if code is ErrorCode.CONCURRENT_TRANSACTIONS and not transaction_v2:
        return ErrorCode.NOT_ENOUGH_REPLICAS
    if code is ErrorCode.PRODUCER_FENCED:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    if code is ErrorCode.TRANSACTION_ABORTABLE and not knows_abortable:
        return ErrorCode.INVALID_TXN_STATE
    return code


class TransactionVerifier:
    """Client that verifies partitions with the local or a remote transaction coordinator.

    ``send_to_broker`` is None for a standalone broker. With ``has_fixed_protocol``, a remote
    coordinator may be a Kafka broker that cannot verify, so its transactions are accepted without
    verification. It is still asked to add partitions: while the brokers drop the fixed protocol one
    by one, a producer can take transaction version 2 from another broker, and relies on that.
    """

    def __init__(
        self,
        coordinator: "OnDemandCoordinator[TransactionCoordinator]",
        metadata: "MetadataCache",
        send_to_broker: "SendToBroker | None" = None,
        *,
        has_fixed_protocol: bool = False,
    ) -> None:
        self._has_fixed_protocol = has_fixed_protocol
        self._on_demand = coordinator
        self._metadata = metadata
        self._send_to_broker = send_to_broker
        self._verifies_remotely = send_to_broker is not None and not has_fixed_protocol

    @property
    def can_add(self) -> bool:
        """Whether every coordinator lets this broker add partitions on a producer's behalf.

        Transaction version 2 requires this.
        """
        return not self._has_fixed_protocol

    @property
    def _coordinator(self) -> "TransactionCoordinator":
        return self._on_demand.get()

    @classmethod
    def create(
        cls,
        coordinator: "OnDemandCoordinator[TransactionCoordinator]",
        metadata: "MetadataCache",
        peers: "Peers | None",
    ) -> "TransactionVerifier":
        """Create a broker's verifier. ``peers`` is None for a standalone broker."""
        send_to_broker: SendToBroker | None = None
        if peers is not None:
            from kavka.broker.cluster.inter_broker_client import InterBrokerClient
            from kavka.protocol.messages.k24_add_partitions_to_txn import AddPartitionsToTxnResponse

            client = InterBrokerClient(peers, metadata)
            peers.on_close(client.close)

            async def send(
                broker_id: int, request: "AddPartitionsToTxnRequest"
            ) -> AddPartitionsToTxnResponse | None:
                return await client.send(broker_id, request, AddPartitionsToTxnResponse, _VERSION)

            send_to_broker = send
        is_fixed = peers is not None and peers.fixed_versions is not None
        return cls(coordinator, metadata, send_to_broker, has_fixed_protocol=is_fixed)

    def verify_now(
        self, transactional_id: str, identity: "ProducerIdentity", partition: "Partition"
    ) -> ErrorCode | None:
        """Verify a partition at once if this broker is the transaction coordinator.

        Return None if the coordinator is another broker, which must be queried.
        """
        name = partition.topic_partition
        code = self._coordinator.verify(transactional_id, identity, (name,))[name]
        if code is ErrorCode.NOT_COORDINATOR:
            if self._send_to_broker is None:
                return self._standalone_error()
            return None if self._verifies_remotely else ErrorCode.NONE
        if self._is_coordinator_replaced(transactional_id, identity, partition):
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        return code

    async def verify(
        self,
        transactional_id: str,
        identity: "ProducerIdentity",
        partitions: Iterable["Partition"],
        *,
        add: bool,
        sync: bool = False,
    ) -> VerificationResults:
        """Verify that the partitions are in the transaction, or with ``add``, add them to it.

        Return an error code for each partition. The codes are valid only until the caller yields to
        the event loop, because the transaction may then end.

        The transaction may also end while the coordinator is being queried. A partition that
        receives a marker for this producer during the query is therefore verified again.

        With ``sync``, the coordinator also flushes the transaction's state, now and at its end.
        """
        by_name = {partition.topic_partition: partition for partition in partitions}
        found: VerificationResults = {}
        verified_at: dict[TopicPartition, int] = {}  # the producer's last marker at that time
        while True:
            unknown: dict[TopicPartition, int] = {}
            for name, partition in by_name.items():
                if found.get(name):
                    continue  # errors are final
                code = verify_locally(partition, identity)
                must_request_sync = sync and code is ErrorCode.NONE and name not in verified_at
                if code is not None and not must_request_sync:
                    found[name] = code
                    continue
                marker = partition.log.producers.last_marker_offset(identity.producer_id)
                if verified_at.get(name) == marker:
                    continue
                if not add and self._is_coordinator_replaced(transactional_id, identity, partition):
                    found[name] = ErrorCode.COORDINATOR_NOT_AVAILABLE
                else:
                    unknown[name] = marker
            if not unknown:
                return found
            found |= await self._query_with_retries(transactional_id, identity, unknown, add, sync)
            verified_at |= unknown

    def _standalone_error(self) -> ErrorCode:
        """Return the error of a standalone broker that is not a transaction's coordinator.

        Without the transaction state topic, the producer has outlived the broker's data, as after
        a restore or a fixture's reset. It gets the error that a new coordinator would give it,
        because it would otherwise retry until its delivery timeout.
        """
        if TRANSACTION_STATE_TOPIC in self._metadata.topics:  # the partition is offline
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        return ErrorCode.INVALID_PRODUCER_ID_MAPPING

    def _is_coordinator_replaced(
        self, transactional_id: str, identity: "ProducerIdentity", partition: "Partition"
    ) -> bool:
        """Return whether the producer's last marker is from a successor of the known coordinator.

        A replaced coordinator answers from memory, and would confirm a transaction that has ended.
        Transaction version 2 needs no such check, because its markers bump the producer epoch.
        """
        entry = partition.log.producers.get(identity.producer_id)
        if entry is None:
            return False
        epoch = self._coordinator.epoch_for(transactional_id)
        if epoch is None and self._verifies_remotely:
            index = self._coordinator.partition_of(transactional_id)
            state = self._metadata.partition(TRANSACTION_STATE_TOPIC, index)
            epoch = None if state is None else state.leader_epoch
        return epoch is not None and epoch < entry.coordinator_epoch

    async def _query_with_retries(
        self,
        transactional_id: str,
        identity: "ProducerIdentity",
        partitions: Collection[TopicPartition],
        add: bool,
        sync: bool,
    ) -> VerificationResults:
        """Ask the transaction coordinator to verify the partitions, or with ``add``, to add them.

        Adding fails while the producer's previous transaction is still completing. That failure is
        retried here, because the producer already has its EndTxn response and expects no error.
        A local coordinator may hold only the first attempt, so that the holds do not add up.
        """
        for attempt in range(_ATTEMPTS):
            codes = await self._query(
                transactional_id, identity, partitions, add, sync, may_hold=attempt == 0
            )
            if not (add or sync) or ErrorCode.CONCURRENT_TRANSACTIONS not in codes.values():
                break
            await asyncio.sleep(_RETRY_SECONDS)
        return codes

    async def _query(
        self,
        transactional_id: str,
        identity: "ProducerIdentity",
        partitions: Collection[TopicPartition],
        add: bool,
        sync: bool,
        *,
        may_hold: bool,
    ) -> VerificationResults:
        if self._coordinator.status(transactional_id) is ErrorCode.NOT_COORDINATOR:
            return await self._query_remote(transactional_id, identity, partitions, add, sync)
        if not add and not sync:
            return self._coordinator.verify(transactional_id, identity, partitions)
        future: asyncio.Future[ErrorCode] = asyncio.get_running_loop().create_future()

        def added(code: ErrorCode) -> None:
            if not future.done():
                future.set_result(code)

        def request() -> None:
            if add:
                self._coordinator.add_partitions(
                    transactional_id, identity, partitions, added, transaction_v2=True, sync=sync
                )
            else:
                self._coordinator.verify_and_sync(transactional_id, identity, partitions, added)

        if may_hold:
            self._coordinator.when_idle(transactional_id, request)
        else:
            request()
        return dict.fromkeys(partitions, await future)

    async def _query_remote(
        self,
        transactional_id: str,
        identity: "ProducerIdentity",
        partitions: Collection[TopicPartition],
        add: bool,
        sync: bool,
    ) -> VerificationResults:
        if self._send_to_broker is None:
            return dict.fromkeys(partitions, self._standalone_error())
        if self._has_fixed_protocol and not add:
            return dict.fromkeys(partitions, ErrorCode.NONE)
        index = self._coordinator.partition_of(transactional_id)
        state = self._metadata.partition(TRANSACTION_STATE_TOPIC, index)
        if state is None or state.leader < 0:
            return dict.fromkeys(partitions, ErrorCode.COORDINATOR_NOT_AVAILABLE)
        response = await self._send_to_broker(
            state.leader, _build_request(transactional_id, identity, partitions, add, sync)
        )
        found = dict.fromkeys(partitions, ErrorCode.COORDINATOR_NOT_AVAILABLE)
        if response is None:
            return found
        if response.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            # This broker, not the producer, lacks the permission, and a retry will not help.
            return dict.fromkeys(partitions, ErrorCode.INVALID_TXN_STATE)
        for transaction in response.results_by_transaction:
            for topic in transaction.topic_results:
                for result in topic.results_by_partition:
                    tp = TopicPartition(topic.name, result.partition_index)
                    found[tp] = ErrorCode(result.partition_error_code)
        return found


def _build_request(
    transactional_id: str,
    identity: "ProducerIdentity",
    partitions: Collection[TopicPartition],
    add: bool,
    sync: bool,
) -> "AddPartitionsToTxnRequest":
    # Imported lazily, because a standalone broker never sends this request.
    from kavka.broker.transactions.records import by_topic
    from kavka.protocol.messages.k24_add_partitions_to_txn import (
        AddPartitionsToTxnRequest,
        AddPartitionsToTxnTopic,
        AddPartitionsToTxnTransaction,
    )

    return AddPartitionsToTxnRequest(
        transactions=[
            AddPartitionsToTxnTransaction(
                transactional_id=transactional_id,
                producer_id=identity.producer_id,
                producer_epoch=identity.epoch,
                verify_only=not add,
                sync=sync,
                topics=[
                    AddPartitionsToTxnTopic(name=name, partitions=indexes)
                    for name, indexes in by_topic(partitions).items()
                ],
            )
        ]
    )
