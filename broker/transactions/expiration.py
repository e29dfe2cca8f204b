"""Transaction timeouts and the expiration of unused transactional ids."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from kavka.broker.coordination.journal import Journal
from kavka.broker.coordination.timers import CallLater, TimerHandle
from kavka.broker.transactions import records
from kavka.broker.transactions.loading import TransactionPartition
from kavka.broker.transactions.model import TransactionEffect, TransactionSettings
from kavka.broker.transactions.transaction import Transaction
from kavka.protocol.errors import ErrorCode
from kavka.runtime.clock import Clock
from kavka.runtime.clock_jumps import expiry_time_ms
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.transactions")

TOMBSTONES_PER_BATCH: Final = 1_000
KEY_BYTES_PER_BATCH: Final = 256 * 1024
"""The limit on the total size of the tombstone keys in one record batch.

The limit is far below the default ``max.message.bytes``, because a batch that exceeded that setting
would be rejected on every attempt.
"""


class TransactionExpiration:
    """Periodic checks that abort timed-out transactions and delete expired transactional ids.

    ``run`` executes the effects (writes and responses) that a transaction's state machine returns.
    """

    def __init__(
        self,
        settings: TransactionSettings,
        partitions: Iterable[TransactionPartition],
        run: Callable[[TransactionPartition, Transaction, list[TransactionEffect]], None],
        journal: Journal,
        clock: Clock,
        call_later: CallLater,
    ) -> None:
        self._settings = settings
        self._partitions = partitions
        self._run = run
        self._journal = journal
        self._clock = clock
        self._call_later = call_later
        self._timers: list[TimerHandle | None] = [None, None]

    def start(self) -> None:
        self._schedule_timeout_check()
        self._schedule_expiry()

    def stop(self) -> None:
        for timer in self._timers:
            if timer is not None:
                timer.cancel()
        self._timers = [None, None]

    # -- transaction timeouts -----------------------------------------------------------------

    def _schedule_timeout_check(self) -> None:
        interval = self._settings.timeout_check_interval_ms / 1000
        self._timers[0] = self._call_later(interval, self._check_timeouts)

    def _check_timeouts(self) -> None:
        try:
            self.abort_timed_out()
        finally:
            self._schedule_timeout_check()

    def abort_timed_out(self) -> None:
        """Abort the transactions that have exceeded their timeout, and fence their producers."""
        now_ms = self._clock.wall_ms()
        for owned in self._partitions:
            for transaction in list(owned.transactions.values()):
                if transaction.has_timed_out(now_ms):
                    image = transaction.current
                    log.info(
                        "Transaction timed out and was aborted id=%.128s producer=%d epoch=%d "
                        "partitions=%d open_ms=%d",
                        transaction.transactional_id,
                        image.producer_id,
                        image.producer_epoch,
                        len(image.partitions),
                        now_ms - image.start_ms,
                    )
                    self._run(owned, transaction, transaction.time_out(now_ms))

    # -- transactional id expiration ----------------------------------------------------------

    def _schedule_expiry(self) -> None:
        interval = self._settings.expiry_check_interval_ms / 1000
        self._timers[1] = self._call_later(interval, self._check_expiry)

    def _check_expiry(self) -> None:
        try:
            self.expire()
        finally:
            self._schedule_expiry()

    def expire(self) -> None:
        """Write tombstones for the ids idle for longer than ``transactional.id.expiration.ms``."""
        now_ms = expiry_time_ms(self._clock)
        expiration_ms = self._settings.id_expiration_ms
        for owned in self._partitions:
            expired = [
                transaction
                for transaction in owned.transactions.values()
                if transaction.is_expired(now_ms, expiration_ms)
            ]
            for batch in _batches(expired):
                self._write_tombstones(owned, batch)

    def _write_tombstones(self, owned: TransactionPartition, expired: list[Transaction]) -> None:
        for transaction in expired:
            transaction.expire()
        tombstones = [
            (records.transaction_key(transaction.transactional_id), None) for transaction in expired
        ]
        written = partial(self._on_tombstones_written, owned, expired)
        self._journal.write(owned.index, tombstones, written, subject=expired[0].transactional_id)

    def _on_tombstones_written(
        self, owned: TransactionPartition, expired: list[Transaction], code: ErrorCode
    ) -> None:
        for transaction in expired:
            effects = transaction.stored(code)
            assert not effects, "no request waits for a tombstone"
            if code is ErrorCode.NONE:
                del owned.transactions[transaction.transactional_id]
        if code is ErrorCode.NONE:
            log.info("Transactional ids expired partition=%d ids=%d", owned.index, len(expired))


def _batches(expired: Iterable[Transaction]) -> Iterator[list[Transaction]]:
    """Split the expired transactional ids into groups whose tombstones fit one record batch."""
    batch: list[Transaction] = []
    size = 0
    for transaction in expired:
        batch.append(transaction)
        size += len(transaction.transactional_id.encode())
        if len(batch) == TOMBSTONES_PER_BATCH or size >= KEY_BYTES_PER_BATCH:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
