"""``/transactions``: list transactional IDs, and abort open and hanging transactions."""

import time
from collections import defaultdict
from contextlib import suppress
from typing import Annotated, Final

import msgspec

from kavka.client.admin.topics import Topic, describe_topics, list_topics
from kavka.client.admin.transactions import (
    ONGOING,
    OpenTransaction,
    ProducerState,
    Transaction,
    abort_transaction,
    describe_producers,
    describe_transactions,
    find_hanging,
    list_transactions,
    terminate_transaction,
)
from kavka.client.errors import error_for_code, unwrap
from kavka.management.api.models import Failure, ListQuery, Page, failure_of, page_of
from kavka.management.http import auditing
from kavka.management.http.routes import Call, get, post
from kavka.management.problems import Problem
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TRANSACTION_STATE_TOPIC, TopicPartition
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

_MINUTE_MS: Final = 60_000
# A minimum age that every transaction meets. Zero would not do, because producers choose their
# timestamps, which can be in the future.
_ANY_AGE_MS: Final = -(2**63)


class TransactionQuery(ListQuery, kw_only=True):
    """Transaction list filter. ``states`` takes Kafka's names, like Ongoing or CompleteCommit."""

    states: list[str] | None = None


class TransactionRow(msgspec.Struct):
    """Summary of a transactional ID."""

    transactional_id: str
    state: str
    producer_id: int
    coordinator: int


@get("/transactions")
async def list_(call: Call, query: TransactionQuery) -> Page[TransactionRow]:
    """List the transactional IDs that the user is authorized to describe."""
    states = {each.lower() for each in query.states or ()}
    rows = [
        TransactionRow(each.transactional_id, each.state, each.producer_id, each.coordinator)
        for each in await list_transactions(call.cluster, skip_unresponsive=call.is_page)
        if not states or each.state.lower() in states
    ]
    return page_of(rows, query, lambda row: row.transactional_id)


class TransactionPartition(msgspec.Struct):
    """Partition of an open transaction.

    ``start_offset`` is the transaction's first offset. It is null if nothing has been written yet,
    or if the partition is unavailable or the user may not read it.
    """

    topic: str
    partition: int
    start_offset: int | None


class TransactionInfo(msgspec.Struct):
    """State of a transactional ID. ``started_ms`` is the start of its latest transaction."""

    transactional_id: str
    state: str
    producer_id: int
    producer_epoch: int
    coordinator: int
    timeout_ms: int
    started_ms: int | None
    partitions: list[TransactionPartition]


@get("/transactions/{transaction}")
async def describe(call: Call, transaction: str) -> TransactionInfo:
    """Describe a transactional ID and the partitions of its open transaction."""
    found = await _find(call, transaction)
    producers = await describe_producers(call.cluster, found.partitions)
    return TransactionInfo(
        transaction,
        found.state,
        found.producer_id,
        found.producer_epoch,
        found.coordinator,
        found.timeout_ms,
        found.started_ms,
        [
            TransactionPartition(tp.topic, tp.partition, _start_offset(found, producers[tp]))
            for tp in sorted(found.partitions)
        ],
    )


class Termination(msgspec.Struct, forbid_unknown_fields=True):
    """Open transaction to abort, identified by the ``started_ms`` of its transactional ID."""

    started_ms: int


@post("/transactions/{transaction}:terminate")
async def terminate(
    call: Call, transaction: str, body: Termination, *, dry_run: bool = False
) -> None:
    """Abort an open transaction and fence its producer. Requires WRITE on the transactional ID.

    The status is 409 if that transaction has ended, even if a later one is open.
    """
    if not dry_run:
        auditing.set_action("AbortTransaction", f"TransactionalId:{transaction}")
    found = await _find(call, transaction)
    is_open = found.state == ONGOING and found.started_ms == body.started_ms
    if is_open and (dry_run or await terminate_transaction(call.cluster, found)):
        return
    message = tr("This transaction has already ended. Check the present state")
    raise Problem(409, ErrorCode.INVALID_TXN_STATE.name, message)


async def _find(call: Call, transaction: str) -> Transaction:
    # Check that the transaction state topic exists, because FindCoordinator would create it.
    log = await _transaction_log(call)
    found: Transaction | KafkaError = error_for_code(ErrorCode.TRANSACTIONAL_ID_NOT_FOUND)
    if isinstance(log, Topic) or log.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
        found = (await describe_transactions(call.cluster, [transaction]))[transaction]
    if isinstance(found, KafkaError):
        if found.code is ErrorCode.TRANSACTIONAL_ID_NOT_FOUND:
            message = tr("Transactional ID %(name)s does not exist", name=repr(transaction))
            raise Problem(404, found.code.name, message)
        raise found
    return found


async def _transaction_log(call: Call) -> Topic | KafkaError:
    return (await describe_topics(call.cluster, [TRANSACTION_STATE_TOPIC]))[TRANSACTION_STATE_TOPIC]


def _start_offset(owner: Transaction, producers: list[ProducerState] | KafkaError) -> int | None:
    if isinstance(producers, KafkaError):
        return None
    return next((each.open_since for each in producers if each.id == owner.producer_id), None)


class HangingQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Scope of the search. Producers that wrote within the last ``minutes`` are ignored."""

    topic: str = ""
    minutes: Annotated[int, msgspec.Meta(ge=0, le=1_000_000)] = 15


class HangingTransaction(msgspec.Struct):
    """Transaction that is open in a partition, and that no coordinator will complete."""

    topic: str
    partition: int
    start_offset: int
    producer_id: int
    producer_epoch: int
    last_timestamp: int


class UncheckedPartition(msgspec.Struct):
    """Partition that could not be searched."""

    topic: str
    partition: int
    error: Failure


class HangingTransactions(msgspec.Struct):
    """Result of a search. ``checked`` counts the partitions that were searched."""

    transactions: list[HangingTransaction]
    checked: int
    unchecked: list[UncheckedPartition]


@get("/transactions:hanging")
async def hanging(call: Call, query: HangingQuery) -> HangingTransactions:
    """Find hanging transactions in one topic or in all topics. Requires READ on the topics."""
    if query.topic:
        topics = [unwrap(await describe_topics(call.cluster, [query.topic]), query.topic)]
    else:
        topics = await list_topics(call.cluster)
    producers = await _producers(call, topics)
    suspects = [
        tp
        for tp, found in producers.items()
        if isinstance(found, list) and any(each.open_since is not None for each in found)
    ]
    unchecked = [
        UncheckedPartition(tp.topic, tp.partition, failure_of(found))
        for tp, found in producers.items()
        if isinstance(found, KafkaError)
    ]
    found = await _find_hanging(call, suspects, query.minutes * _MINUTE_MS)
    return HangingTransactions(
        [_hanging(each) for each in found], len(producers) - len(unchecked), unchecked
    )


async def _producers(
    call: Call, topics: list[Topic]
) -> dict[TopicPartition, list[ProducerState] | KafkaError]:
    """Return each partition's producers, without waiting for leaders that are down."""
    by_leader: defaultdict[int | None, list[TopicPartition]] = defaultdict(list)
    for topic in topics:
        for each in topic.partitions:
            by_leader[each.leader].append(TopicPartition(topic.name, each.index))
    offline = error_for_code(ErrorCode.LEADER_NOT_AVAILABLE)
    found: dict[TopicPartition, list[ProducerState] | KafkaError] = {}
    for leader, partitions in by_leader.items():
        found |= dict.fromkeys(partitions, offline)
        if leader is not None:
            with suppress(BrokerUnavailable):
                found |= await describe_producers(call.cluster, partitions, leader)
    return found


async def _find_hanging(
    call: Call, partitions: list[TopicPartition], silent_ms: int
) -> list[OpenTransaction]:
    now_ms = int(time.time() * 1000)
    found = await find_hanging(call.cluster, partitions, silent_ms=silent_ms, now_ms=now_ms)
    if found:
        # While a coordinator is down, its transactions wrongly appear to be hanging.
        log = await _transaction_log(call)
        if isinstance(log, Topic) and any(each.leader is None for each in log.partitions):
            message = tr("A transaction coordinator is unavailable. Try again when it is back")
            raise Problem(503, ErrorCode.COORDINATOR_NOT_AVAILABLE.name, message)
    return found


def _hanging(found: OpenTransaction) -> HangingTransaction:
    tp, producer = found.partition, found.producer
    assert producer.open_since is not None
    return HangingTransaction(
        tp.topic,
        tp.partition,
        producer.open_since,
        producer.id,
        producer.epoch,
        producer.last_timestamp,
    )


class Abort(msgspec.Struct, forbid_unknown_fields=True):
    """Hanging transaction to abort, identified by its partition and its first offset."""

    topic: str
    partition: Annotated[int, msgspec.Meta(ge=0, lt=2**31)]
    start_offset: Annotated[int, msgspec.Meta(ge=0)]


@post("/transactions:abort")
async def abort(call: Call, body: Abort, *, dry_run: bool = False) -> HangingTransaction:
    """Abort a hanging transaction in one partition.

    A transaction that its coordinator still manages is refused: its producer could commit it in the
    other partitions.
    """
    tp = TopicPartition(body.topic, body.partition)
    if not dry_run:
        auditing.set_action("AbortTransaction", f"Topic:{tp}@{body.start_offset}")
    producers = unwrap(await describe_producers(call.cluster, [tp]), tp)
    producer = next((each for each in producers if each.open_since == body.start_offset), None)
    if producer is None:
        message = tr(
            "No open transaction starts at offset %(offset)s of %(partition)s",
            offset=body.start_offset,
            partition=str(tp),
        )
        raise Problem(404, ErrorCode.RESOURCE_NOT_FOUND.name, message, "start_offset")
    found = OpenTransaction(tp, producer)
    if found not in await _find_hanging(call, [tp], _ANY_AGE_MS):
        message = tr("This transaction is not hanging. Abort it through its transactional ID")
        raise Problem(409, ErrorCode.INVALID_TXN_STATE.name, message)
    if not dry_run:
        await abort_transaction(
            call.cluster, tp, producer.id, producer.epoch, producer.coordinator_epoch
        )
    return _hanging(found)
