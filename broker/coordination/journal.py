"""The write path of all coordinators: append records and wait for their replication.

A coordinator first computes its records without changing any state. The journal appends them as one
batch, after which the coordinator may update its in-memory state (``apply``). The client gets a
response (``respond``) only when the batch is replicated, because only then is a new coordinator
guaranteed to see it.

A batch whose wait has timed out is *overdue*. Its client gets an error, but the batch stays in the
log, and is normally replicated later. Two rules follow:

* The state in memory must end up with the batch, as it would after a reload. What is not applied at
  the append therefore stays pending until :meth:`Journal.when_settled` reports.
* A request that finds nothing to do may be the retry of an overdue write. Its response waits for
  :meth:`Journal.confirm`, even if it only says that a group or member does not exist.
"""

import logging
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kavka.broker.coordination.state_log import StateLog, write_error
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

type KeyValue = tuple[bytes, bytes | None]
"""A record's key and value. A null value is a tombstone."""

type KeyValueHeaders = tuple[bytes, bytes | None, tuple[Header, ...]]

OVERDUE_ERRORS: Final = (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)
"""The errors of a wait for replication after which the batch is still in the leader's log."""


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
        on_overdue: Callable[[ErrorCode], None] | None = None,
        producer: TransactionalProducer | None = None,
        acks_all: bool = True,
        sync: bool = False,
    ) -> None:
        """Append ``records`` as one batch, and call ``respond`` once the batch is replicated.

        ``respond`` is called exactly once, with NONE or an error code. Without ``acks_all``, it is
        called right after the append. ``apply`` is called with the offset of the first record as
        soon as the batch is in the local log, so the write can still fail after ``apply`` has run.
        ``on_overdue`` takes the place of ``respond`` if the write fails but stays in the log.

        With a ``producer``, the records are part of that producer's transaction and take effect
        with the commit marker. ``subject`` is the group id or transactional id, for log messages.

        With ``sync``, the batch counts as replicated only once all in-sync replicas have flushed
        it, and with it all earlier records of the partition.
        """

        def done(code: ErrorCode) -> None:
            if code is ErrorCode.NONE:
                self._failing.discard(partition)
                respond(code)
                return
            self._warn(partition, subject, code.name)
            if on_overdue is not None and code in OVERDUE_ERRORS:
                on_overdue(code)
            else:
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
        self._wait(partition, None, respond, may_time_out=True)

    def confirm(self, partition: int, respond: Callable[[ErrorCode], None]) -> None:
        """Work like :meth:`when_all_replicated`, and pass on the error that a client gets."""
        self.when_all_replicated(partition, lambda code: respond(write_error(code)))

    def when_settled(self, partition: int, settled: Callable[[ErrorCode], None]) -> None:
        """Work like :meth:`when_all_replicated`, but wait for as long as it takes.

        An error means that this broker no longer leads the partition, or that its log is offline.
        No client holds these waits back, so the caller must bound their number.
        """
        self._wait(partition, None, settled, may_time_out=False)

    def _wait(
        self,
        partition: int,
        end: int | None,
        respond: Callable[[ErrorCode], None],
        *,
        may_time_out: bool,
    ) -> None:
        """Wait for replication up to ``end``, which is the log end offset if it is None."""

        def done(code: ErrorCode) -> None:
            if code is ErrorCode.REQUEST_TIMED_OUT and not may_time_out:
                self._wait(partition, end, respond, may_time_out=False)
            elif code is ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND:
                respond(ErrorCode.NONE)  # the ISR was large enough when they were replicated
            else:
                respond(code)

        try:
            if end is None:
                end = self.end_offset(partition)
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
