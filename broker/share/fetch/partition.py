"""A share partition on its leader: loading and storing its state, and the acquisition lock timer.

This is the part of Kafka's ``SharePartition`` that does I/O. The record states are in
``in_flight.py``.
"""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from kavka.broker.coordination.work_queue import Job, WorkQueue
from kavka.broker.requests.deferred import run_in_background
from kavka.broker.share.fetch.dead_letter_writer import DeadLetterWriter
from kavka.broker.share.fetch.in_flight import Acknowledgement, Change, InFlightRecords
from kavka.broker.share.fetch.services import ShareFetchServices
from kavka.broker.share.state.model import (
    ARCHIVED,
    ARCHIVING,
    UNKNOWN,
    SharePartitionKey,
    ShareState,
    StateBatch,
)
from kavka.config.group import duration_ms
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication.partitions.partition import Partition
from kavka.runtime.backoff import backoff
from kavka.runtime.loggers import get_logger
from kavka.storage.log.log import Log
from kavka.storage.log.time_search import TimestampedOffset, first_at_timestamp

if TYPE_CHECKING:
    from asyncio import TimerHandle

log = get_logger("kavka.share")

Done = Callable[[KafkaError | None], None]

_EXPIRY_COST: Final = 100  # of releasing one partition's records and storing that
_TIMER_SECONDS_MIN: Final = 0.001  # timers may fire a fraction of this too early
_RETRY_SECONDS: Final = 0.05  # for dead letters
_RETRY_SECONDS_MAX: Final = 2.0

_CLIENT_ERRORS: Final = {
    ErrorCode.FENCED_LEADER_EPOCH: ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.FENCED_STATE_EPOCH: ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.GROUP_ID_NOT_FOUND: ErrorCode.GROUP_ID_NOT_FOUND,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.NOT_LEADER_OR_FOLLOWER: ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.KAFKA_STORAGE_ERROR: ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.INVALID_REQUEST: ErrorCode.UNKNOWN_SERVER_ERROR,  # the state is not initialized
    ErrorCode.UNKNOWN_SERVER_ERROR: ErrorCode.UNKNOWN_SERVER_ERROR,
}
"""The storage errors that invalidate a share partition's state in memory.

Each maps to the error that clients get. Any other error from the share coordinator is transient,
and clients get COORDINATOR_NOT_AVAILABLE.
"""


async def first_start_offset(
    broker: ShareFetchServices, partition: Partition, reset: str, latest: int
) -> int:
    """Return the offset that ``share.auto.offset.reset`` selects. Raises KafkaError."""
    log = partition.log
    if reset == "latest":
        return latest
    if reset == "earliest":
        return log.log_start_offset
    search = first_at_timestamp(log, max(broker.clock.wall_ms() - duration_ms(reset), 0))
    try:
        while True:
            job = next(search)
            await (asyncio.sleep(0) if job is None else broker.conversions.run(job))
    except StopIteration as finished:
        found: TimestampedOffset | None = finished.value
    return latest if found is None else min(found.offset, partition.high_watermark)


def _for_client(error: KafkaError) -> KafkaError:
    code = _CLIENT_ERRORS.get(error.code, ErrorCode.COORDINATOR_NOT_AVAILABLE)
    return KafkaError(code, error.message)


class SharePartition:
    """The leader's view of one partition as one share group consumes it.

    The object closes itself when no share session, acquisition lock, write or dead letter needs it,
    or when its state has become invalid. The next fetch then creates a new object and loads the
    state again. Waiting fetches use the object as their purgatory key.
    """

    def __init__(
        self,
        broker: ShareFetchServices,
        key: SharePartitionKey,
        partition: Partition,
        dead_letters: DeadLetterWriter,
        lock_expiry: WorkQueue,
        on_close: "Callable[[SharePartition], None]",
    ) -> None:
        self.key = key
        self.partition = partition
        self.records = InFlightRecords(0)
        self.ready = False  # records may be acquired
        self.error: KafkaError | None = None  # why it was closed
        self.dead_letter_problem: str | None = None  # why the last attempt to write them failed
        self._broker = broker
        self._dead_letters = dead_letters
        self._is_writing_letters = False
        self._lock_expiry = lock_expiry
        self._on_close = on_close
        self._led_since = partition.led_since
        self._leader_epoch = partition.leader_epoch  # sent with writes; see check()
        self._state_epoch: int | None = None  # None until loaded
        self._sessions = 0
        self._operations = 0  # reads and writes in progress
        self._timer: TimerHandle | None = None
        self._timer_deadline = 0.0

    # -- life cycle -------------------------------------------------------------------------

    def attach(self) -> None:
        """Register one more share session that uses this share partition.

        This starts loading the stored state or, if the state is loaded, checking that it is
        current.
        """
        self._sessions += 1
        if self.ready:
            self._prepare(self._verify())
        elif not self._operations:
            self._prepare(self._load())

    def detach(self) -> None:
        """Unregister a share session, and close this share partition if nothing else uses it."""
        self._sessions -= 1
        self._close_if_unused()

    def check(self) -> KafkaError | None:
        """Close this share partition if the partition is offline or this broker has resigned.

        A new leader epoch alone keeps the acquisition locks: a reassignment of followers starts
        several. If another broker could have led in one of those epochs without this broker's
        knowledge, fetches wait while the share coordinator is asked, and writes keep the old epoch
        so that they are fenced if one did.

        Returns the error that closed the share partition, now or earlier, or None if it is open.
        """
        if self.error is None:
            partition = self.partition
            try:
                partition.require_leader()
                partition.require_online()
                if partition.led_since != self._led_since:
                    raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
            except KafkaError as error:
                self._close(error)
            else:
                if partition.leader_epoch <= self._leader_epoch + 1:  # no epoch lies in between
                    self._leader_epoch = partition.leader_epoch
                elif self.ready:
                    self._prepare(self._verify())
        return self.error

    def _close_if_unused(self) -> None:
        is_used = self._sessions or self._operations or self._is_writing_letters
        if not is_used and self.records.next_deadline() is None:
            self._close(KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER))

    def _close(self, error: KafkaError) -> None:
        if self.error is None:
            self.error, self.ready = KafkaError(error.code, error.message), False
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
            self._on_close(self)
            self._broker.purgatory.notify(self)

    # -- loading ----------------------------------------------------------------------------

    def _prepare(self, work: Coroutine[Any, Any, None]) -> None:
        """Run ``work`` in the background, and block fetches until the work has finished."""

        async def run() -> None:
            try:
                await work
                self.ready = self.error is None
            except KafkaError as error:
                if error.code is ErrorCode.INVALID_REQUEST:
                    log.warning(
                        "Failed to load a share partition: %s group=%.128s partition=%s",
                        error.message,
                        self.key.group_id,
                        self.partition.topic_partition,
                    )
                self._close(_for_client(error))
            finally:
                self._operations -= 1
                if not self.ready:
                    self._close(KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR))
            self.check()
            self._broker.purgatory.notify(self)
            self._close_if_unused()

        self.ready = False
        self._operations += 1
        run_in_background(self._broker, run())

    async def _verify(self) -> None:
        """Reload the state if it may have been changed elsewhere, and adopt the leader epoch.

        Another leader stores its epoch before it delivers any record. The group's offsets can be
        altered or deleted only while the group is empty, but an old share session can still keep
        the previous state in memory at that time.
        """
        persister, current_epoch = self._broker.share_persister, self.partition.leader_epoch
        summary = (await persister.read_summaries([self.key]))[self.key]
        known_epoch = self._leader_epoch
        if isinstance(summary, KafkaError):
            if current_epoch > known_epoch:
                raise summary
            return
        self._leader_epoch = max(known_epoch, current_epoch)
        if self._is_replaced(summary) or summary.leader_epoch > known_epoch:
            self.records, self._state_epoch = InFlightRecords(0), None
            await self._load()
        elif current_epoch > known_epoch:
            await persister.read(self.key, self._leader_epoch)  # fences the epochs in between

    def _is_replaced(self, summary: ShareState) -> bool:
        """Return whether the stored state has been reset or deleted since it was loaded.

        A group that was created again may repeat the state epoch, but has no leader epoch yet.
        """
        is_new = UNKNOWN in (summary.start_offset, summary.leader_epoch)
        return is_new or summary.state_epoch != self._state_epoch

    async def _load(self) -> None:
        broker, key, persister = self._broker, self.key, self._broker.share_persister
        latest = self.partition.high_watermark  # records that arrive while this waits are new
        # Reading the state overwrites the epoch of the previous leader, which the summary has.
        summary = (await persister.read_summaries([key]))[key]
        if isinstance(summary, KafkaError):
            raise summary
        if UNKNOWN < summary.leader_epoch < self._leader_epoch:
            # Only that epoch shows where records were lost, so it stays until the state is right.
            await self._read_surviving(summary, summary.leader_epoch)
        state = await self._read_surviving(summary, self._leader_epoch)
        if state.start_offset == UNKNOWN:
            reset = broker.group_configs.get(key.group_id).share_auto_offset_reset
            start = await first_start_offset(broker, self.partition, reset, latest)
            # Stored at once, or the next leader would choose a later offset and skip records.
            state = await self._store(state._replace(start_offset=start, batches=()))
        self.records = InFlightRecords(state.start_offset, state.batches)
        self._state_epoch = state.state_epoch
        if any(each.state == ARCHIVING for each in state.batches):
            self._start_dead_letters()

    async def _read_surviving(self, summary: ShareState, leader_epoch: int) -> ShareState:
        """Read the state in ``leader_epoch``, and truncate it if it is ahead of the log."""
        state = await self._broker.share_persister.read(self.key, leader_epoch)
        if (error := self.check()) is not None:
            raise error
        is_same = summary.state_epoch == state.state_epoch
        end = surviving_end(self.partition.log, summary.leader_epoch if is_same else UNKNOWN)
        if state.start_offset > end or any(each.last_offset >= end for each in state.batches):
            return await self._truncate(state, end)
        return state

    async def _truncate(self, state: ShareState, end: int) -> ShareState:
        """Drop the delivery states at offset ``end`` and above; store and return what remains.

        The log was truncated at ``end``, so these offsets now belong to different records.
        """
        key, start = self.key, min(state.start_offset, end)
        log.warning(
            "Truncating the share group's state because it is ahead of the log "
            "group=%s partition=%s offset=%d",
            key.group_id,
            self.partition.topic_partition,
            end,
        )
        errors = await self._broker.share_persister.initialize({key: start}, state.state_epoch)
        if (error := errors[key]) is not None:
            raise error
        batches = [
            StateBatch(first, min(last, end - 1), delivery_state, count)
            for first, last, delivery_state, count in state.batches
            if first < end
        ]
        return await self._store(state._replace(start_offset=start, batches=batches))

    async def _store(self, state: ShareState) -> ShareState:
        complete = InFlightRecords(state.start_offset, state.batches).prepare_write([])[1]
        state = state._replace(leader_epoch=self._leader_epoch, delivery_complete_count=complete)
        written = self._broker.loop.create_future()
        self._broker.share_persister.write(
            self.key, state, lambda error: None if written.done() else written.set_result(error)
        )
        if (error := await written) is not None:
            raise error
        return state

    # -- changing record states -------------------------------------------------------------

    def acknowledge(
        self, member_id: str, acknowledgements: Sequence[Acknowledgement], done: Done
    ) -> None:
        """Apply acknowledgements and call ``done`` once they are stored. Raises KafkaError."""
        config = self._broker.group_configs.get(self.key.group_id)
        deadline = None
        if config.share_renew_acknowledge_enable:
            deadline = self._broker.clock.monotonic() + config.share_record_lock_duration_ms / 1000
        limit, failed = self._failure_rules()
        change = self.records.acknowledge(member_id, acknowledgements, limit, deadline, failed)
        if deadline is not None and deadline < self._timer_deadline:
            self.expire_locks_at(deadline)  # the lock duration has been lowered
        # The log start offset moves the start offset, but may go back with the next leader. So an
        # acknowledgement below the start offset holds only once the start offset is stored.
        start = self.records.start_offset
        if change or any(each.first_offset < start for each in acknowledgements):
            self._write(change, done)
        else:
            done(None)

    def release(self, member_id: str) -> None:
        """Release the records of a member whose session has ended."""
        if self.check() is None and (
            change := self.records.release_member(member_id, *self._failure_rules())
        ):
            self._write(change, None)

    def store_start_offset(self) -> None:
        """Store the start offset if it moved without an acknowledgement, to keep the lag right."""
        if self.records.has_unstored_start:
            self._write([], None)

    def expire_locks_at(self, deadline: float | None) -> None:
        """Schedule the check for expired acquisition locks to run no later than ``deadline``."""
        if deadline is None or self.error is not None:
            return
        if self._timer is not None:
            if self._timer_deadline <= deadline:
                return
            self._timer.cancel()
        delay = max(deadline - self._broker.clock.monotonic(), _TIMER_SECONDS_MIN)
        self._timer = self._broker.loop.call_later(delay, self._on_timer)
        self._timer_deadline = deadline

    def _on_timer(self) -> None:
        # A consumer that dies lets the locks of all its partitions expire at the same moment.
        self._timer = None
        self._lock_expiry.add(self._expire_locks())

    def _expire_locks(self) -> Job:
        if self.check() is None:
            now = self._broker.clock.monotonic()
            if change := self.records.release_expired(now, *self._failure_rules()):
                self._write(change, None)
            self.expire_locks_at(self.records.next_deadline())
            self._close_if_unused()
        yield _EXPIRY_COST

    def _failure_rules(self) -> tuple[int, int]:
        """Return the group's delivery limit, and the state that a failed record gets."""
        config = self._broker.group_configs.get(self.key.group_id)
        failed = ARCHIVING if config.errors_deadletterqueue_topic_name else ARCHIVED
        return config.share_delivery_count_limit, failed

    def _write(self, change: Change, done: Done | None) -> None:
        """Send the new states of the offset ranges in ``change`` to the share coordinator.

        ``done`` is called with the error or None, and a failed write is undone in memory. If
        ``done`` is None, no client awaits the result, so the new states apply even if the write
        fails.
        """
        assert self._state_epoch is not None
        update = ShareState(
            self._state_epoch, self._leader_epoch, *self.records.prepare_write(change)
        )
        self._operations += 1
        written = partial(self._written, self.records, change, done)
        self._broker.share_persister.write(self.key, update, written)

    def _written(
        self, records: InFlightRecords, change: Change, done: Done | None, error: KafkaError | None
    ) -> None:
        self._operations -= 1
        if records is self.records:  # otherwise the state has been loaded again since
            if error is not None and error.code in _CLIENT_ERRORS:
                self._close(_for_client(error))
            elif error is not None and done is not None:
                records.roll_back(change)
                self.expire_locks_at(records.next_deadline())
            else:
                records.commit(change)
                if any(span.state == ARCHIVING for span in change):
                    self._start_dead_letters()
                self._broker.purgatory.notify(self)
        self._close_if_unused()
        if done is not None:
            done(error and _for_client(error))

    # -- dead letters -----------------------------------------------------------------------

    def _start_dead_letters(self) -> None:
        if not self._is_writing_letters:
            self._is_writing_letters = True
            self._dead_letters.start(self._write_dead_letters)

    async def _write_dead_letters(self) -> None:
        """Write the letters of all failed records, and archive each once its letter is stored."""
        group_id, failures = self.key.group_id, 0
        while self.check() is None and (failed := self.records.failed(self._failure_rules()[0])):
            records = self.records
            if failures:  # one letter is enough to find out whether the topic takes them again
                failed = [failed[0]._replace(last_offset=failed[0].first_offset)]
            try:
                last_offset = await self._dead_letters.write(group_id, self.partition.log, failed)
            except KafkaError as error:
                if str(error) != self.dead_letter_problem:
                    log.warning(
                        "Dead letters are waiting: %s group=%.128s partition=%s",
                        error,
                        group_id,
                        self.partition.topic_partition,
                    )
                self.dead_letter_problem, failures = str(error), failures + 1
                await asyncio.sleep(backoff(failures, _RETRY_SECONDS, _RETRY_SECONDS_MAX))
                await self._close_if_replaced(records)
                continue
            self.dead_letter_problem, failures = None, 0
            await self._close_if_replaced(records)  # a new group would not fence the write below
            if self.check() is None and records is self.records:
                self._write(records.archive(failed, last_offset), None)
        self.dead_letter_problem, self._is_writing_letters = None, False
        self._close_if_unused()

    async def _close_if_replaced(self, records: InFlightRecords) -> None:
        """Close after a reset or deletion, which the share coordinator does not announce."""
        summary = (await self._broker.share_persister.read_summaries([self.key]))[self.key]
        is_current = records is self.records  # otherwise the state has been loaded again since
        if is_current and not isinstance(summary, KafkaError) and self._is_replaced(summary):
            self._close(KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER))


def surviving_end(log: Log, leader_epoch: int) -> int:
    """Return the offset up to which this log matches the log of an earlier leader.

    ``leader_epoch`` is the epoch of that leader. Normally, all records that were delivered to
    consumers lie below the returned offset, because only records below the high watermark are
    delivered. The exceptions are an unclean leader election and a loss of unflushed data.
    """
    end = log.end_offset_for_epoch(leader_epoch).end_offset
    return log.log_end_offset if end < 0 else max(end, log.log_start_offset)
