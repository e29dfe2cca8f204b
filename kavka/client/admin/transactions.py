"""Transaction administration: list, describe, and find and abort hanging transactions (KIP-664).

A coordinator normally aborts a transaction that times out. A transaction hangs if it is still open
in a partition but is unknown to the coordinator. A hanging transaction blocks ``read_committed``
consumers until an operator aborts the transaction.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from kavka.client.connection import BrokerUnresponsive, ClusterClient
from kavka.client.errors import error_for_code, error_or_none, raise_on_error, unwrap
from kavka.client.routing import TRANSACTION, send_to_coordinators, send_to_leaders
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k22_init_producer_id import (
    InitProducerIdRequest,
    InitProducerIdResponse,
)
from kavka.protocol.messages.k27_write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from kavka.protocol.messages.k61_describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    TopicRequest,
)
from kavka.protocol.messages.k65_describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
)
from kavka.protocol.messages.k66_list_transactions import (
    ListTransactionsRequest,
    ListTransactionsResponse,
)
from kavka.protocol.topics import TopicPartition

_NONE: Final = -1
_DURATIONS_SINCE: Final = 1  # ListTransactions versions that added these filters
_PATTERNS_SINCE: Final = 2
_PARTITIONS_AT_ONCE: Final = 500
_FENCE_BACKOFF_SECONDS: Final = 0.1
_EPOCHS_SINCE: Final = 3  # the InitProducerId version that added the producer's id and epoch

ONGOING: Final = "Ongoing"
_ABORTED: Final = "CompleteAbort"
_ABORTING: Final = ("PrepareEpochFence", "PrepareAbort")


class TransactionListing(msgspec.Struct, frozen=True):
    """Entry in a coordinator's list of transactional ids."""

    transactional_id: str
    coordinator: int
    producer_id: int
    state: str


class Transaction(msgspec.Struct, frozen=True):
    """Coordinator's state of a transactional id."""

    transactional_id: str
    coordinator: int
    producer_id: int
    producer_epoch: int
    state: str
    timeout_ms: int
    started_ms: int | None  # Unix time; None if no transaction is open
    partitions: list[TopicPartition]


class ProducerState(msgspec.Struct, frozen=True):
    """State of an active producer in one partition."""

    id: int
    epoch: int
    coordinator_epoch: int  # -1 until its first transaction ends
    last_sequence: int
    last_timestamp: int
    open_since: int | None  # first offset of the open transaction, if any


class OpenTransaction(msgspec.Struct, frozen=True):
    """A producer's open transaction in one partition."""

    partition: TopicPartition
    producer: ProducerState


async def list_transactions(
    cluster: ClusterClient,
    *,
    producers: Iterable[int] = (),
    longer_than_ms: int = _NONE,
    pattern: str | None = None,
    skip_unresponsive: bool = False,
) -> list[TransactionListing]:
    """Return the transactional ids that are visible to the caller and match the filters.

    With ``skip_unresponsive``, brokers that are known to be down are skipped without an error, so
    the transactional ids that they coordinate are missing from the result.
    """
    request = ListTransactionsRequest(
        producer_id_filters=list(producers),
        duration_filter=longer_than_ms,
        transactional_id_pattern=pattern,
    )
    min_version = _PATTERNS_SINCE if pattern else _DURATIONS_SINCE if longer_than_ms >= 0 else 0

    async def of_broker(node: int) -> list[TransactionListing]:
        try:
            response = await cluster.send(
                request, ListTransactionsResponse, node, min_version=min_version
            )
        except BrokerUnresponsive:
            if skip_unresponsive:
                return []
            raise
        raise_on_error(response.error_code)
        return [
            TransactionListing(
                each.transactional_id, node, each.producer_id, each.transaction_state
            )
            for each in response.transaction_states
        ]

    async def attempt() -> list[TransactionListing]:
        pages = await asyncio.gather(*map(of_broker, await cluster.brokers()))
        return [each for page in pages for each in page]

    return sorted(await cluster.with_retries(attempt), key=lambda each: each.transactional_id)


async def describe_transactions(
    cluster: ClusterClient, names: Iterable[str]
) -> dict[str, Transaction | KafkaError]:
    """Return the state of each transactional id, or its error."""

    async def send(node: int, ids: list[str]) -> Mapping[str, Transaction | KafkaError]:
        request = DescribeTransactionsRequest(transactional_ids=ids)
        response = await cluster.send(request, DescribeTransactionsResponse, node)
        return {
            each.transactional_id: error_for_code(each.error_code)
            if each.error_code
            else Transaction(
                transactional_id=each.transactional_id,
                coordinator=node,
                producer_id=each.producer_id,
                producer_epoch=each.producer_epoch,
                state=each.transaction_state,
                timeout_ms=each.transaction_timeout_ms,
                started_ms=(
                    each.transaction_start_time_ms if each.transaction_start_time_ms >= 0 else None
                ),
                partitions=[
                    TopicPartition(t.topic, index) for t in each.topics for index in t.partitions
                ],
            )
            for each in response.transaction_states
        }

    return await send_to_coordinators(cluster, names, send, TRANSACTION)


async def fence_producer(cluster: ClusterClient, name: str) -> None:
    """Abort the open transaction of a transactional id, and fence its producer.

    Raises KafkaError.
    """
    timeout_ms = round(cluster.timeout * 1000)
    request = InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=timeout_ms)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + cluster.timeout

    async def send(node: int, ids: list[str]) -> Mapping[str, KafkaError | None]:
        while True:
            code = (await cluster.send(request, InitProducerIdResponse, node)).error_code
            if code != ErrorCode.CONCURRENT_TRANSACTIONS or loop.time() > deadline:
                return {name: error_or_none(code)}
            await asyncio.sleep(_FENCE_BACKOFF_SECONDS)  # the abort is still being written

    unwrap(await send_to_coordinators(cluster, [name], send, TRANSACTION), name)


async def terminate_transaction(cluster: ClusterClient, ongoing: Transaction) -> bool:
    """Abort exactly this transaction, and fence its producer. Raises KafkaError.

    Return False if it ended in another way first. Unlike :func:`fence_producer`, this names the
    producer's epoch in each request, so that the coordinator protects a later producer.
    """
    name = ongoing.transactional_id
    loop = asyncio.get_running_loop()
    deadline = loop.time() + cluster.timeout
    is_aborting = False
    backoff = 0.0  # the first look after the bump must precede a restarted producer
    while loop.time() < deadline:
        current = unwrap(await describe_transactions(cluster, [name]), name)
        if current.started_ms != ongoing.started_ms:
            return is_aborting
        if current.state == ONGOING:
            if not await _bump_epoch(cluster, current):
                return False
            await asyncio.sleep(backoff)
            backoff = _FENCE_BACKOFF_SECONDS
        elif current.state in _ABORTING:
            is_aborting = True
            await asyncio.sleep(_FENCE_BACKOFF_SECONDS)
        elif current.state == _ABORTED:
            await _bump_epoch(cluster, current)  # a producer can recover from one bump (KIP-360)
            return True
        else:
            return False
    raise error_for_code(ErrorCode.REQUEST_TIMED_OUT)


async def _bump_epoch(cluster: ClusterClient, owner: Transaction) -> bool:
    """Ask for the epoch after ``owner``'s, which aborts an ongoing transaction. Raises KafkaError.

    Return False if another producer has taken over the transactional id.
    """
    name = owner.transactional_id
    request = InitProducerIdRequest(
        transactional_id=name,
        transaction_timeout_ms=owner.timeout_ms,
        producer_id=owner.producer_id,
        producer_epoch=owner.producer_epoch,
    )

    async def send(node: int, ids: list[str]) -> Mapping[str, bool | KafkaError]:
        response = await cluster.send(
            request, InitProducerIdResponse, node, min_version=_EPOCHS_SINCE
        )
        match response.error_code:
            case ErrorCode.NONE | ErrorCode.CONCURRENT_TRANSACTIONS:
                return {name: True}
            case ErrorCode.PRODUCER_FENCED | ErrorCode.INVALID_PRODUCER_EPOCH:
                return {name: False}
        return {name: error_for_code(response.error_code)}

    return unwrap(await send_to_coordinators(cluster, [name], send, TRANSACTION), name)


async def describe_producers(
    cluster: ClusterClient, partitions: Iterable[TopicPartition], node: int | None = None
) -> dict[TopicPartition, list[ProducerState] | KafkaError]:
    """Return each partition's active producers, from its leader or from broker ``node``."""

    async def send(
        node: int, tps: list[TopicPartition]
    ) -> Mapping[TopicPartition, list[ProducerState] | KafkaError]:
        found: dict[TopicPartition, list[ProducerState] | KafkaError] = {}
        for at in range(0, len(tps), _PARTITIONS_AT_ONCE):
            topics = defaultdict(list)
            for tp in tps[at : at + _PARTITIONS_AT_ONCE]:
                topics[tp.topic].append(tp.partition)
            request = DescribeProducersRequest(
                topics=[TopicRequest(name=t, partition_indexes=i) for t, i in topics.items()]
            )
            response = await cluster.send(request, DescribeProducersResponse, node)
            for topic in response.topics:
                for each in topic.partitions:
                    found[TopicPartition(topic.name, each.partition_index)] = (
                        error_for_code(each.error_code, each.error_message)
                        if each.error_code
                        else [
                            ProducerState(
                                id=one.producer_id,
                                epoch=one.producer_epoch,
                                coordinator_epoch=one.coordinator_epoch,
                                last_sequence=one.last_sequence,
                                last_timestamp=one.last_timestamp,
                                open_since=(
                                    None
                                    if one.current_txn_start_offset < 0
                                    else one.current_txn_start_offset
                                ),
                            )
                            for one in each.active_producers
                        ]
                    )
        return found

    if node is not None:
        return dict(await send(node, list(partitions)))
    return await send_to_leaders(cluster, partitions, send)


async def find_hanging(
    cluster: ClusterClient,
    partitions: Sequence[TopicPartition],
    *,
    silent_ms: int,
    now_ms: int,
    node: int | None = None,
) -> list[OpenTransaction]:
    """Return the open transactions that no coordinator will complete.

    Producers that have written within the last ``silent_ms`` are skipped.
    """
    described = await describe_producers(cluster, partitions, node)
    suspects = [
        OpenTransaction(tp, producer)
        for tp in described
        for producer in unwrap(described, tp)
        if producer.open_since is not None and now_ms - producer.last_timestamp > silent_ms
    ]
    if not suspects:
        return []
    listed = await list_transactions(cluster, producers={each.producer.id for each in suspects})
    names = {each.producer_id: each.transactional_id for each in listed}
    owners = await describe_transactions(cluster, names.values())
    hanging = []
    for each in suspects:
        owner = owners.get(names.get(each.producer.id, ""))
        if isinstance(owner, KafkaError):
            if owner.code is not ErrorCode.TRANSACTIONAL_ID_NOT_FOUND:
                raise owner
            owner = None
        if owner is None or each.partition not in owner.partitions:
            hanging.append(each)
    return hanging


async def abort_transaction(
    cluster: ClusterClient,
    partition: TopicPartition,
    producer_id: int,
    producer_epoch: int,
    coordinator_epoch: int,
) -> None:
    """Write an abort marker for a producer to a partition. Raises KafkaError."""
    marker = WritableTxnMarker(
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        transaction_result=False,
        topics=[
            WritableTxnMarkerTopic(name=partition.topic, partition_indexes=[partition.partition])
        ],
        coordinator_epoch=max(coordinator_epoch, 0),  # -1 if no marker was written yet
    )

    async def send(
        node: int, tps: list[TopicPartition]
    ) -> Mapping[TopicPartition, KafkaError | None]:
        request = WriteTxnMarkersRequest(markers=[marker])
        response = await cluster.send(request, WriteTxnMarkersResponse, node)
        code = response.markers[0].topics[0].partitions[0].error_code
        return {partition: error_for_code(code) if code else None}

    unwrap(await send_to_leaders(cluster, [partition], send), partition)
