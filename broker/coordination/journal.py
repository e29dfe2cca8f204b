"""The write path of both coordinators: append records and wait for their replication.

A coordinator first computes its records without changing any state. The journal appends them as one
batch, after which the coordinator may update its in-memory state (``apply``). The client gets a
response (``respond``) only when the batch is replicated, because only then is a new coordinator
guaranteed to see it.
"""

import logging
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeAlias

from kavka.broker.coordination.state_log import StateLog
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import (
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    build_batch,
    set_sync_flag,
)
from kavka.protocol.records.record import Header, Record
from kavka.runtime.clock import Clock

KeyValue: TypeAlias = tuple[bytes, bytes | None]
"""A record's key and value. A null value is a tombstone."""

KeyValueHeaders: TypeAlias = tuple[bytes, bytes | None, tuple[Header, ...]]


class TransactionalProducer(NamedTuple):
    """The producer whose transaction a batch belongs to."""

    producer_id: int
    epoch: int


class Journal:
    """Writer for a coordinator's internal topic (Kafka's ``PartitionWriter``)."""

    def __init__(
        self, log: StateLog, clock: Clock, codec: int, timeout_ms: int, logger: logging.Logger
    ) -> None:
        """Create a journal; ``timeout_ms`` is the replication timeout for each batch."""
        self._log = log
        self._clock = clock
        self._codec = codec
        self._timeout_ms = timeout_ms
        self._logger = logger
        self._failing: set[int] = set()  # partitions whose last write failed

    def write(
        self,
        partition: int,
        records: Sequence[KeyValue | KeyValueHeaders],
        respond: Callable[[ErrorCode], None],
        *,
        subject: str,
        apply: Callable[[int], None] | None = None,
        producer: TransactionalProducer | None = None,
        acks_all: bool = True,
        sync: bool = False,
    ) -> None:
        """Append ``records`` as one batch, and call ``respond`` once the batch is replicated.

        ``respond`` is called exactly once, with NONE or an error code. Without ``acks_all``, it is
        called right after the append. ``apply`` is called with the offset of the first record as
        soon as the batch is in the local log, so the write can still fail after ``apply`` has run.

        With a ``producer``, the records are part of that producer's transaction and take effect
        with the commit marker. ``subject`` is the group id or transactional id, for log messages.

        With ``sync``, the batch counts as replicated only once all in-sync replicas have flushed
        it, and with it all earlier records of the partition.
        """

        def done(code: ErrorCode) -> None:
            if code is ErrorCode.NONE:
                self._failing.discard(partition)
            else:
                self._warn(partition, subject, code.name)
            respond(code)

        try:
            batch = self._batch(records, producer)
            if sync:
                set_sync_flag(batch)
            first = self._log.append(partition, batch)
        except KafkaError as error:
            self._warn(partition, subject, error)
            respond(error.code)
            return
        if apply is not None:
            apply(first)
        if not acks_all:
            respond(ErrorCode.NONE)
            return
        try:
            self._log.when_replicated(partition, first + len(records), self._timeout_ms, done)
        except KafkaError as error:
            done(error.code)  # the partition was removed after the append

    def end_offset(self, partition: int) -> int:
        """Return the offset that the partition's next record will get. Raises KafkaError."""
        return self._log.bounds(partition)[1]

    def when_all_replicated(self, partition: int, respond: Callable[[ErrorCode], None]) -> None:
        """Call ``respond`` when the partition is replicated up to its current end, or on error."""

        def done(code: ErrorCode) -> None:
            # The ISR is too small now, but was large enough when the records were replicated.
            respond(ErrorCode.NONE if code is ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND else code)

        try:
            _, end = self._log.bounds(partition)
            self._log.when_replicated(partition, end, self._timeout_ms, done)
        except KafkaError as error:
            respond(error.code)

    def _batch(
        self, records: Sequence[KeyValue | KeyValueHeaders], producer: TransactionalProducer | None
    ) -> bytearray:
        now_ms = self._clock.wall_ms()
        return bytearray(
            build_batch(
                [Record(index, now_ms, *record) for index, record in enumerate(records)],
                base_offset=0,
                codec=self._codec,
                producer_id=NO_PRODUCER_ID if producer is None else producer.producer_id,
                producer_epoch=NO_PRODUCER_EPOCH if producer is None else producer.epoch,
                # Same value as in Kafka. Sequence numbers of coordinator writes are not checked.
                base_sequence=NO_SEQUENCE if producer is None else 0,
                transactional=producer is not None,
            )
        )

    def _warn(self, partition: int, subject: str, error: object) -> None:
        """Log a failed write, unless the previous write to this partition failed too.

        Logging every failure would flood the log, because all writes fail while the ISR is too
        small.
        """
        if partition not in self._failing:
            self._failing.add(partition)
            self._logger.warning(
                "Coordinator write failed partition=%d id=%.128s error=%s",
                partition,
                subject,
                error,
            )
