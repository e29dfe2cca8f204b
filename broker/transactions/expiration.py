"""Transaction timeouts and the expiration of unused transactional ids."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from kavka.broker.coordination.journal import Journal
from kavka.broker.coordination.timers import CallLater, TimerHandle
from kavka.broker.coordination.work_queue import RECORD_COST, Job, WorkQueue
from kavka.broker.transactions import records
from kavka.broker.transactions.loading import TransactionPartition
from kavka.broker.transactions.model import TransactionEffect, TransactionSettings
from kavka.broker.transactions.transaction import Transaction
from kavka.protocol.errors import ErrorCode
from kavka.runtime.clock import Clock
from kavka.runtime.clock_jumps import expiry_time_ms
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.transactions")

TOMBSTONES_PER_BATCH: Final = 250
KEY_BYTES_PER_BATCH: Final = 256 * 1024
"""The limit on the total size of the tombstone keys in one record batch.

The limit is far below the default ``max.message.bytes``, because a batch that exceeded that setting
would be rejected on every attempt.
"""

_ABORT_COST: Final = 30 * RECORD_COST  # a log line, and a batch for each state and marker

type _Check = Callable[[TransactionPartition], Job]


class TransactionExpiration:
    """Periodic checks that abort timed-out transactions and delete expired transactional ids.

    ``run`` executes the effects (writes and responses) that a transaction's state machine returns.
    ``when_idle`` delays a call briefly while a transactional id is busy.
    """

    def __init__(
        self,
        settings: TransactionSettings,
        partitions: Iterable[TransactionPartition],
        run: Callable[[TransactionPartition, Transaction, list[TransactionEffect]], None],
        when_idle: Callable[[str, Callable[[], None]], None],
        journal: Journal,
        clock: Clock,
        call_later: CallLater,
    ) -> None:
        self._settings = settings
        self._partitions = partitions
        self._run = run
        self._when_idle = when_idle
        self._journal = journal
        self._clock = clock
        self._call_later = call_later
        self._timers: dict[_Check, TimerHandle] = {}

    def start(self) -> None:
        checks = (
            (self._abort_timed_out, self._settings.timeout_check_interval_ms),
            (self._expire, self._settings.expiry_check_interval_ms),
        )
        for check, interval_ms in checks:
            self._schedule(check, interval_ms, WorkQueue(self._call_later))

    def stop(self) -> None:
        for timer in self._timers.values():
            timer.cancel()
        self._timers.clear()

    def _schedule(self, check: _Check, interval_ms: int, queue: WorkQueue) -> None:
        begin = partial(self._begin, check, interval_ms, queue)
        self._timers[check] = self._call_later(interval_ms / 1000, begin)

    def _begin(self, check: _Check, interval_ms: int, queue: WorkQueue) -> None:
        self._schedule(check, interval_ms, queue)
        if queue:
            return  # the previous round is still running
        for owned in self._partitions:
            queue.add(check(owned))
        queue.run_slice()

    # -- transaction timeouts -----------------------------------------------------------------

    def _abort_timed_out(self, owned: TransactionPartition) -> Job:
        """Abort the transactions that have exceeded their timeout, and fence their producers."""
        for name in [*owned.transactions.unfinished]:
            transaction = owned.transactions.unfinished.get(name)
            if transaction is not None and transaction.exceeds_timeout(self._clock.wall_ms()):
                # Wait in line, or the producer's requests could keep the id busy at every check.
                self._when_idle(name, partial(self._abort, owned, name))
                yield _ABORT_COST
            yield 1

    def _abort(self, owned: TransactionPartition, name: str) -> None:
        """Abort a timed-out transaction, unless it is still busy, has ended or was unloaded."""
        now_ms = self._clock.wall_ms()
        transaction = owned.transactions.unfinished.get(name)
        if transaction is None or not transaction.has_timed_out(now_ms):
            return
        image = transaction.current
        log.info(
            "Transaction timed out and was aborted id=%.128s producer=%d epoch=%d "
            "partitions=%d open_ms=%d",
            name,
            image.producer_id,
            image.producer_epoch,
            len(image.partitions),
            now_ms - image.start_ms,
        )
        self._run(owned, transaction, transaction.time_out(now_ms))

    # -- transactional id expiration ----------------------------------------------------------

    def _expire(self, owned: TransactionPartition) -> Job:
        """Write tombstones for the ids idle for longer than ``transactional.id.expiration.ms``."""
        now_ms = expiry_time_ms(self._clock)
        expiration_ms = self._settings.id_expiration_ms
        names = [*owned.transactions.by_id]
        while names:
            # An id can come into use during a pause, so one step finds, checks and deletes it.
            step = names[-TOMBSTONES_PER_BATCH:]
            del names[-TOMBSTONES_PER_BATCH:]
            found = filter(None, map(owned.transactions.by_id.get, step))
            expired = [each for each in found if each.is_expired(now_ms, expiration_ms)]
            for batch in _batches(expired):
                self._write_tombstones(owned, batch)
            yield len(step) + RECORD_COST * len(expired)

    def _write_tombstones(self, owned: TransactionPartition, expired: list[Transaction]) -> None:
        for transaction in expired:
            transaction.expire()
        tombstones = [
            (records.transaction_key(transaction.transactional_id), None) for transaction in expired
        ]
        written = partial(self._on_tombstones_written, owned, expired)
        self._journal.write(
            owned.index,
            tombstones,
            written,
            subject=expired[0].transactional_id,
            on_overdue=lambda _: self._journal.when_settled(owned.index, written),
        )

    def _on_tombstones_written(
        self, owned: TransactionPartition, expired: list[Transaction], code: ErrorCode
    ) -> None:
        for transaction in expired:
            effects = transaction.stored(code)
            assert not effects, "no request waits for a tombstone"
            if code is ErrorCode.NONE:
                owned.transactions.discard(transaction.transactional_id)
        if code is ErrorCode.NONE:
            log.info("Transactional ids expired partition=%d ids=%d", owned.index, len(expired))


def _batches(expired: Iterable[Transaction]) -> Iterator[list[Transaction]]:
    """Split the expired transactional ids into groups whose tombstones fit one record batch."""
    batch: list[Transaction] = []
    size = 0
    for transaction in expired:
        batch.append(transaction)
        size += len(transaction.transactional_id.encode())
        if size >= KEY_BYTES_PER_BATCH:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
