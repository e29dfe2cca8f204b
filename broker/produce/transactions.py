"""Verification that a Produce request's transactional batches belong to an open transaction."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from kavka.broker.produce.ordinary import Asked
from kavka.broker.produce.single import is_transactional
from kavka.broker.produce.write import Write
from kavka.broker.transactions.inclusion import refusal, verify_locally
from kavka.broker.transactions.messages import NOBODY, ProducerIdentity
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import HEADER_SIZE, TRANSACTIONAL_MASK, read_header

if TYPE_CHECKING:
    from kavka.broker.transactions.inclusion import Inclusion
    from kavka.replication.partition import Partition

FIRST_WITH_ABORTABLE: Final = 11
FIRST_WITH_ADDING: Final = 12
"""From this version on leaders add partitions for their producers (KIP-890)."""

_RESENT: Final = (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.CORRUPT_MESSAGE)
"""Validation errors after which a producer sends the same sequence again."""


def is_included(partition: "Partition", producer_id: int, epoch: int) -> bool:
    """Whether a producer has a transaction open on the partition; nobody need be asked then."""
    return partition.log.producers.is_in_transaction(producer_id, epoch)


def settle_now(inclusion: "Inclusion", asked: Asked, writes: Sequence[Write], version: int) -> bool:
    """Verify the writes if that takes no waiting; else return False, and :func:`settle` must."""
    identity, transactional = _collect(writes, asked.transactional_id, version)
    codes = []
    for write in transactional:
        assert asked.transactional_id is not None
        code = verify_locally(write.partition, identity)
        if code is None:
            if version >= FIRST_WITH_ADDING:
                return False
            name = write.partition.topic_partition
            verified = inclusion.verify_now(asked.transactional_id, identity, (name,))
            if verified is None:
                return False
            code = verified[name]
        codes.append(code)
    for write, code in zip(transactional, codes, strict=True):
        _apply(write, code, version)
    return True


async def settle(
    inclusion: "Inclusion", asked: Asked, writes: Sequence[Write], version: int
) -> None:
    """Verify the writes with the coordinator. Append them without yielding afterwards."""
    identity, transactional = _collect(writes, asked.transactional_id, version)
    if not transactional:
        return
    assert asked.transactional_id is not None
    partitions = [write.partition for write in transactional]
    codes = await inclusion.ask(
        asked.transactional_id, identity, partitions, add=version >= FIRST_WITH_ADDING
    )
    for write in transactional:
        _apply(write, codes[write.partition.topic_partition], version)


def _collect(
    writes: Sequence[Write], transactional_id: str | None, version: int
) -> tuple[ProducerIdentity, list[Write]]:
    """Return the producer and its writes that need verification, and note their first sequences.

    All are rejected if the request has no transactional id, or more than one producer.
    """
    identities = set()
    found = []
    for write in writes:
        if write.error is not None:
            if transactional_id is not None:
                _note_rejected(write)
            continue
        for header, _ in write.batches or ():
            if header.attributes & TRANSACTIONAL_MASK:
                identity = ProducerIdentity(header.producer_id, header.producer_epoch)
                identities.add(identity)
                found.append(write)
                # In protocol 2 each transaction has its own epoch, which starts at sequence 0.
                first = 0 if version >= FIRST_WITH_ADDING else header.base_sequence
                write.partition.log.producers.note_first_sequence(*identity, first)
                break  # these versions allow one batch per partition
    if transactional_id is not None and len(identities) == 1:
        return identities.pop(), found
    for write in found:
        if transactional_id is None:
            write.error = KafkaError(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        else:
            write.error = KafkaError(
                ErrorCode.INVALID_PRODUCER_ID_MAPPING,
                "The transactional records have more than one producer id or epoch.",
            )
    return NOBODY, []


def _note_rejected(write: Write) -> None:
    """Note the sequence of a rejected batch: its producer may split or resend it."""
    assert write.error is not None
    records = write.records
    if write.error.code in _RESENT and len(records) >= HEADER_SIZE and is_transactional(records):
        header = read_header(records)
        write.partition.log.producers.note_first_sequence(
            header.producer_id, header.producer_epoch, header.base_sequence
        )


def _apply(write: Write, code: ErrorCode, version: int) -> None:
    code = refusal(
        code,
        knows_abortable=version >= FIRST_WITH_ABORTABLE,
        bumping=version >= FIRST_WITH_ADDING,
    )
    if code is not ErrorCode.NONE:
        write.error = KafkaError(code, "The batch is not part of an open transaction.")
