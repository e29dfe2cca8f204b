"""The rule that keeps a producer's pipelined batches from overtaking a refused one.

When a batch is refused, the next ones are already on their way. The log alone cannot judge them:

* It accepts any sequence from a producer that it does not know. librdkafka then reports the refused
  batch as delivered, and Java resends it until it times out.
* It gives a known producer OUT_OF_ORDER_SEQUENCE_NUMBER. librdkafka then aborts its transaction,
  or raises its epoch and writes records twice.

So a connection remembers its last refused batch of each partition, and the producer's later batches
get a retriable error until it goes back. Each of them becomes the last refused batch in turn. The
log judges the first batch that is no later, because producers resend their oldest batch first. A
producer that has abandoned the refused batch therefore needs only one more retry.

The rule covers every cause of a refusal except a gap in the sequence. That includes an unknown
topic, a batch that fails after its append, and injected faults. A batch that continues the
producer's stored sequence always passes.

This state belongs to the connection, because the topic or the replica may not exist yet.

A new leader cannot know what its predecessor has refused, and Java and librdkafka can get there
with a later batch first. It therefore assumes one refusal for each producer. That state belongs to
the partition, because a producer may resend on a new connection each time. A healthy producer looks
the same if its state has expired or was never copied, and then needs one retry. That can make
KafkaJS and Sarama lose records, so they are exempt.

Both kinds of refusal expire, after which :func:`applies` is false and a batch costs no more.
"""

from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from kavka.config.limits import ASSUMED_REFUSALS_MAX, REFUSED_BATCHES_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import (
    HEADER_SIZE,
    MAGIC_OFFSET,
    BatchHeader,
    HeaderFields,
    is_later_sequence,
    named_header,
    read_header,
)

if TYPE_CHECKING:
    from kavka.protocol.schema import Buffer
    from kavka.storage.log.log import Log

REFUSAL_SECONDS: Final = 360.0
"""The time for which a refusal counts, which is what clients can take to leave a former leader.

By default, they keep its address for up to five minutes, and wait up to one for its response.
"""

_EXEMPT_SOFTWARE: Final = ("sarama", "")
"""The software names for which no refusal is assumed. KafkaJS sends none.

A list of the clients to protect would be incomplete, because librdkafka's wrappers rename it.
"""

_RESEND_MESSAGE: Final = (
    "An earlier batch of this producer may have been refused, so it must resend its oldest "
    "unacknowledged batch first. This is routine, and says nothing about the replicas."
)


# -- state ------------------------------------------------------------------------------------


class RefusedBatch(NamedTuple):
    """A connection's last refused batch for one partition."""

    producer_id: int
    producer_epoch: int
    base_sequence: int
    expires_at: float  # monotonic


RefusedBatches = dict[int, RefusedBatch]
"""A connection's refused batches by the key of their partition, oldest first."""


class AssumedRefusals:
    """The refusals that a partition's new leader assumes."""

    __slots__ = ("expires_at", "resending")

    def __init__(self, elected_at: float) -> None:
        self.expires_at = elected_at + REFUSAL_SECONDS
        self.resending: set[int] = set()
        """The ids of the producers that have been asked to resend."""


class ProducerConnection(Protocol):
    """The part of a client's connection that this rule uses."""

    client_software: str  # the name and the version
    refused_batches: RefusedBatches


class WrittenPartition(Protocol):
    """The part of a partition that this rule uses."""

    topic: str
    topic_id: bytes
    index: int
    log: "Log"
    assumed_refusals: AssumedRefusals | None


# -- remembering ------------------------------------------------------------------------------


def note_rejected(
    connection: ProducerConnection,
    topic: str | bytes,
    index: int,
    records: "Buffer",
    code: ErrorCode,
    now: float,
) -> None:
    """Remember a batch that was not appended. ``records`` may be malformed.

    ``topic`` is a name, or else an id whose name is unknown so far. Pass the name even of a deleted
    topic, because Java continues its sequence in a new topic of that name.
    """
    is_batch = len(records) >= HEADER_SIZE and records[MAGIC_OFFSET] == 2
    is_real_gap = code is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER  # so are the batches after it
    if is_batch and not is_real_gap:
        _note(connection, _key(topic, index), read_header(records), now)


def note_unacknowledged(
    connection: ProducerConnection, partition: WrittenPartition, header: HeaderFields, now: float
) -> None:
    """Remember a batch that failed after its append, because a truncation may remove it."""
    _note(connection, _key(partition.topic, partition.index), named_header(header), now)


def _note(connection: ProducerConnection, key: int, header: BatchHeader, now: float) -> None:
    if header.producer_id < 0:
        return
    refused_batches = connection.refused_batches
    refused_batches.pop(key, None)  # makes it the newest
    refused_batches[key] = RefusedBatch(
        header.producer_id, header.producer_epoch, header.base_sequence, now + REFUSAL_SECONDS
    )
    if len(refused_batches) > REFUSED_BATCHES_MAX:
        del refused_batches[next(iter(refused_batches))]


def _forget_expired(
    connection: ProducerConnection, partition: WrittenPartition, now: float
) -> None:
    """Forget the expired refusals, even of partitions that the connection no longer writes to."""
    refused_batches = connection.refused_batches
    while refused_batches:
        oldest = next(iter(refused_batches))
        if now < refused_batches[oldest].expires_at:
            break
        del refused_batches[oldest]
    assumed = partition.assumed_refusals
    if assumed is not None and now >= assumed.expires_at:
        partition.assumed_refusals = None


# -- checking ---------------------------------------------------------------------------------


def applies(connection: ProducerConnection, partition: WrittenPartition) -> bool:
    """Return whether any refusal may concern a write. If not, callers skip the checks below.

    The Produce handler has a copy of this condition in its loop over the partitions.
    """
    return partition.assumed_refusals is not None or bool(connection.refused_batches)


def check(
    connection: ProducerConnection, partition: WrittenPartition, header: BatchHeader, now: float
) -> None:
    """Raise a retriable error if a valid batch may overtake a refused one of its producer.

    The refused batch is forgotten either way, so the caller must note every error.
    """
    _forget_expired(connection, partition, now)
    assumed = _assumed_for(connection, partition, header.producer_id)
    may_overtake = assumed is not None
    for key, refused in _refused_batches(connection, partition).items():
        if refused.producer_id == header.producer_id:  # some proxies share a connection
            may_overtake |= _is_later(header, refused)
            del connection.refused_batches[key]
    if may_overtake and partition.log.producers.lacks_predecessor(header):
        if assumed is not None:
            assumed.resending.add(header.producer_id)
        raise KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS, _RESEND_MESSAGE)  # all clients retry it


def needs_check(
    connection: ProducerConnection, partition: WrittenPartition, header: HeaderFields, now: float
) -> bool:
    """Return whether :func:`check` may refuse a batch, or has something to forget."""
    _forget_expired(connection, partition, now)
    has_refusal = bool(_refused_batches(connection, partition))
    return has_refusal or partition.log.producers.lacks_predecessor(named_header(header))


def _assumed_for(
    connection: ProducerConnection, partition: WrittenPartition, producer_id: int
) -> AssumedRefusals | None:
    """Return the partition's assumed refusals if one of them is still due to this producer."""
    assumed = partition.assumed_refusals
    if assumed is None:
        return None
    software_name, _, _ = connection.client_software.partition(" ")
    is_exempt = software_name in _EXEMPT_SOFTWARE
    was_asked = producer_id in assumed.resending
    is_full = len(assumed.resending) >= ASSUMED_REFUSALS_MAX
    return None if is_exempt or was_asked or is_full else assumed


def _is_later(header: BatchHeader, refused: RefusedBatch) -> bool:
    # When Java gives a batch up, it renumbers the others under a new epoch, even those in flight.
    if header.producer_epoch != refused.producer_epoch:
        return header.producer_epoch > refused.producer_epoch
    return is_later_sequence(header.base_sequence, refused.base_sequence)


def _refused_batches(connection: ProducerConnection, partition: WrittenPartition) -> RefusedBatches:
    """Return the partition's refused batches by key: one for its topic's name, one for the id."""
    known = connection.refused_batches
    if not known:
        return {}
    keys = _key(partition.topic, partition.index), _key(partition.topic_id, partition.index)
    return {key: known[key] for key in keys if key in known}


def _key(topic: str | bytes, index: int) -> int:
    return hash((topic, index))  # of fixed size, although a client can send a name of any length
