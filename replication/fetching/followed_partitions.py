"""The partitions of one replica fetcher: which are ready to fetch, and appending their records.

A partition's log is reconciled with the leader's (truncated to where they agree) before it is
fetched, and again if the logs turn out to diverge; see ``reconciliation.py``. A partition is not
fetched during the backoff after a failure, while a required flush is pending, or while its
replication is throttled. Other partitions continue meanwhile.
"""

import heapq
import logging
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from struct import Struct
from typing import Final, cast

from kavka.protocol.errors import ErrorCode, KafkaError, error_name
from kavka.protocol.messages.k01_fetch import FetchResponse, PartitionData
from kavka.protocol.records.batch import HEADER_SIZE, MAGIC_OFFSET, read_header
from kavka.protocol.topics import TopicPartition
from kavka.replication.fetching.context import FetcherContext
from kavka.replication.fetching.deletions import (
    continuation,
    inherit_bounds,
    missing_markers,
    source_bounds,
)
from kavka.replication.fetching.fetch_state import FetchStage, PartitionFetchState
from kavka.replication.fetching.hidden_epochs import find_hidden_start, has_epochs, source_epochs
from kavka.replication.fetching.session import (
    FetchSessionHandler,
    PartitionFetchParams,
    SessionRequest,
)
from kavka.replication.partitions.partition import Partition
from kavka.replication.partitions.throttling import ReplicationThrottle
from kavka.runtime.loggers import get_logger
from kavka.storage.log.log import Log
from kavka.storage.log.truncation import truncate_fully

log = get_logger("kavka.replication.fetching")

_FETCH: Final = FetchStage.FETCH  # enum members are slow to look up
_THROTTLED_PAUSE: Final = (0.05, 1.0)  # minimum and maximum seconds between throttle checks

_NO_RECORDS: Final = memoryview(b"")

_read_base_offset: Final = Struct(">q").unpack_from


class FollowedPartitions:
    """The fetch states of one replica fetcher's partitions. Owned by the event loop.

    ``backoff`` is the maximum backoff after failures, in seconds. Calling ``wake`` makes the
    fetcher check soon whether it has requests to send. ``wake_at`` does the same at a given
    monotonic time.
    """

    def __init__(
        self,
        leader_id: int,
        backoff: float,
        context: FetcherContext,
        wake: Callable[[], None],
        wake_at: Callable[[float], None],
    ) -> None:
        self._leader_id = leader_id
        self._backoff = backoff
        self._context = context
        self._wake = wake
        self._wake_at = wake_at
        self._states: dict[TopicPartition, PartitionFetchState] = {}
        # Dicts serve as ordered sets, so that simulations are deterministic.
        self._changed: dict[TopicPartition, None] = {}  # since the last fetch request
        self._paused: list[tuple[float, int, PartitionFetchState]] = []  # a heap
        self._numbers = count()
        self._requests = 0  # Fetch requests built so far
        # The fetcher reads these to find work. Only this class modifies them.
        self.unreconciled: dict[PartitionFetchState, None] = {}
        self.throttled: dict[PartitionFetchState, None] = {}
        self.urgent = False  # a partition became ready after the last request

    def __len__(self) -> int:
        return len(self._states)

    # -- adding and removing ------------------------------------------------------------------

    def add(self, state: PartitionFetchState) -> None:
        """Start following a partition, replacing any previous state for it."""
        self.remove(state.topic_partition)
        self._states[state.topic_partition] = state
        self.reconcile(state)

    def remove(self, topic_partition: TopicPartition) -> None:
        """Stop following a partition. Late responses for it are ignored."""
        state = self._states.pop(topic_partition, None)
        if state is not None:
            self.unreconciled.pop(state, None)
            self.throttled.pop(state, None)
            self._changed[topic_partition] = None

    def clear(self) -> None:
        """Stop following all partitions."""
        self._states.clear()

    def lags(self) -> dict[TopicPartition, int]:
        """Return each partition's lag behind the leader's high watermark, in offsets."""
        return {
            tp: max(each.leader_end_offset - each.partition.log.log_end_offset, 0)
            for tp, each in self._states.items()
        }

    def is_caught_up(self, topic_partition: TopicPartition) -> bool:
        """Return whether a partition had all committed records at the leader's last response."""
        state = self._states.get(topic_partition)
        if state is None or state.stage not in (_FETCH, FetchStage.SETTLE):
            return False
        return 0 <= state.leader_end_offset <= state.partition.log.log_end_offset

    # -- stages -------------------------------------------------------------------------------

    def is_at(self, state: PartitionFetchState, stage: FetchStage) -> bool:
        """Return whether the partition is still followed in its leader epoch and at ``stage``."""
        return (
            state.stage is stage
            and self._states.get(state.topic_partition) is state
            and state.is_current
        )

    def reconcile(self, state: PartitionFetchState) -> None:
        """Queue a partition for reconciliation, which truncates its log to match the leader's log.

        The partition's ``stage`` must be COMPARE (needs an OffsetForLeaderEpoch request) or LOCATE
        (needs ListOffsets requests).
        """
        self.unreconciled[state] = None
        self._wake()

    def take_unreconciled(self) -> Iterable[PartitionFetchState]:
        """Remove and return the partitions whose log is due to be compared with the leader's."""
        taken, self.unreconciled = self.unreconciled, {}
        return taken

    def restart_reconciliation(self) -> None:
        """Requeue the partitions that had OffsetForLeaderEpoch or ListOffsets requests in flight.

        The fetcher calls this when the connection is lost, so that the requests are sent again.
        """
        for state in self._states.values():
            if state.stage is FetchStage.FAILED and state.partition.repair.is_outdated:
                state.stage = FetchStage.LEAVE  # its last Fetch may have been lost too
            if state.stage is FetchStage.COMPARING:
                state.stage = FetchStage.COMPARE
            elif state.stage is FetchStage.LOCATING:
                state.stage = FetchStage.LOCATE
            else:
                continue
            self.unreconciled[state] = None

    def settle(self, state: PartitionFetchState, *, always: bool = False) -> None:
        """Resume fetching a partition, after flushing its log if necessary.

        The log is flushed if a flush is due or if ``always`` is set. The flush must come before the
        fetch, because the leader treats all records below the fetch offset as durable.
        """
        state.partition.reconciled_epoch = state.leader_epoch
        if state.partition.is_new_copy:
            state.note_copy_progress()
        if not always and not state.must_flush:
            state.stage = FetchStage.FETCH
            self._ready(state)
            return
        state.stage = FetchStage.SETTLE
        state.must_store_epochs |= always
        self._changed[state.topic_partition] = None  # or the leader would resend the records
        self._context.replicas.sync(state.partition, partial(self._settled, state))

    def any_flushing(self) -> bool:
        """Return whether a partition is left out of fetches until its flush ends."""
        return any(state.stage is FetchStage.SETTLE for state in self._states.values())

    def _settled(self, state: PartitionFetchState) -> None:
        if not self.is_at(state, FetchStage.SETTLE):
            return
        if state.partition.log.offline is not None:
            state.stage = FetchStage.FAILED
            return
        state.partition.note_flush()
        state.must_store_epochs &= state.partition.log.leader_epochs.dirty  # the flush may fail
        self.settle(state, always=state.must_store_epochs)

    def _ready(self, state: PartitionFetchState) -> None:
        state.first_fetch = self._requests
        self._changed[state.topic_partition] = None
        self.urgent = True
        self._wake()

    # -- failures -----------------------------------------------------------------------------

    def on_error(self, state: PartitionFetchState, code: int) -> None:
        """Handle a partition-level error from the leader."""
        if code == ErrorCode.FENCED_LEADER_EPOCH:
            log.info(
                "Stopped fetching until the next LeaderAndIsr: the leader epoch was fenced "
                "partition=%s leader=%d leader_epoch=%d",
                state.topic_partition,
                self._leader_id,
                state.leader_epoch,
            )
            state.stage = FetchStage.FAILED
            self._changed[state.topic_partition] = None
        elif code == ErrorCode.OFFSET_OUT_OF_RANGE and state.stage is FetchStage.FETCH:
            state.stage = FetchStage.LOCATE
            self._changed[state.topic_partition] = None
            self.reconcile(state)
        else:
            self.pause(state, error_name(code))

    def on_local_error(self, state: PartitionFetchState, error: KafkaError) -> None:
        """Handle a failed append to, or truncation of, the local log."""
        if state.partition.log.offline is not None:
            state.stage = FetchStage.FAILED
            self._changed[state.topic_partition] = None
            return
        if error.code is not ErrorCode.KAFKA_STORAGE_ERROR and state.stage is FetchStage.FETCH:
            state.stage = FetchStage.COMPARE  # the logs have diverged: reconcile them
        self.pause(state, error)

    def pause(self, state: PartitionFetchState, why: object) -> None:
        """Leave a partition alone for a backoff period after a failure; ``why`` is logged.

        Afterwards the partition continues with the request that its ``stage`` calls for.
        """
        now = self._context.clock.monotonic()
        state.pause(now, self._backoff)
        if state.leader_end_offset <= state.partition.log.log_end_offset:
            state.leader_end_offset = -1  # only the next response can show that it is caught up
        log.log(
            logging.INFO if state.failures == 1 else logging.DEBUG,
            "Paused fetching from the leader reason=%s partition=%s leader=%d leader_epoch=%d",
            why,
            state.topic_partition,
            self._leader_id,
            state.leader_epoch,
        )
        self._changed[state.topic_partition] = None
        heapq.heappush(self._paused, (state.not_before, next(self._numbers), state))
        self._wake_at(state.not_before)

    def end_pauses(self, now: float) -> None:
        """Resume the partitions whose backoff has elapsed.

        Two fetches may be in flight at once, so a second response can arrive during a partition's
        backoff. That response may make the partition wait for a flush, the leader or the
        controller. Such a partition is skipped here, and resumes when its wait ends.
        """
        paused = self._paused
        while paused and paused[0][0] <= now:
            _, _, state = heapq.heappop(paused)
            if self._states.get(state.topic_partition) is not state:
                continue
            if state.stage is FetchStage.FETCH:
                self._ready(state)
            elif state.stage in (FetchStage.COMPARE, FetchStage.LOCATE):
                self.unreconciled[state] = None
        if paused:
            self._wake_at(paused[0][0])

    # -- throttling ---------------------------------------------------------------------------

    def _is_throttled(self, state: PartitionFetchState, now: float) -> bool:
        throttle = self._context.throttle
        if throttle is None or not throttle.is_on or not throttle.covers(state.partition):
            return False
        # Throttling an in-sync replica would delay acknowledgements. Only a first response from
        # this leader can show that the replica is behind.
        if state.partition.log.log_end_offset >= state.leader_end_offset:
            return False
        if not throttle.is_exceeded:
            return False
        self.throttled[state] = None
        self._wait_for(throttle, now)
        return True

    def _count_for_throttle(self, partition: Partition, size: int) -> None:
        throttle = self._context.throttle
        if throttle is not None and throttle.is_on and throttle.covers(partition):
            throttle.record(size)

    def end_throttling(self, now: float) -> None:
        """Resume the throttled partitions if the rate is back within the limit."""
        throttle = self._context.throttle
        assert throttle is not None
        if throttle.is_exceeded:
            self._wait_for(throttle, now)
            return
        released, self.throttled = self.throttled, {}
        for state in released:
            self._ready(state)

    def _wait_for(self, throttle: ReplicationThrottle, now: float) -> None:
        shortest, longest = _THROTTLED_PAUSE
        self._wake_at(now + min(max(throttle.wait, shortest), longest))

    # -- fetching -----------------------------------------------------------------------------

    def request(
        self, session: FetchSessionHandler, now: float
    ) -> tuple[int, SessionRequest] | None:
        """Return the next fetch request and its sequence number, or None if there is none to send.

        Pass the number to :meth:`take` with the response.
        """
        candidates = self._states if session.is_full else self._changed
        fetchable: dict[TopicPartition, PartitionFetchParams] = {}
        leaving: list[PartitionFetchState] = []
        for tp in candidates:
            state = self._states.get(tp)
            if state is None or not state.is_current:
                continue
            if state.stage is _FETCH:
                if state.not_before <= now and not self._is_throttled(state, now):
                    fetchable[tp] = state.next_params()
            elif state.stage is FetchStage.LEAVE:
                fetchable[tp] = state.leaving_params()
                leaving.append(state)
        request = session.request(fetchable, self._changed)
        self._changed.clear()
        self.urgent = False
        for state in leaving:
            state.stage = FetchStage.FAILED
            self._changed[state.topic_partition] = None
        if request is None:
            return None
        number, self._requests = self._requests, self._requests + 1
        return number, request

    def take(self, number: int, response: FetchResponse) -> None:
        """Handle the response to the fetch request with this ``number``."""
        # A plain tuple equals a TopicPartition, and is much cheaper to create.
        states = cast("dict[tuple[str, int], PartitionFetchState]", self._states)
        for topic in response.responses:
            for data in topic.partitions:
                state = states.get((topic.topic, data.partition_index))
                if (
                    state is not None
                    and state.stage is _FETCH
                    and number >= state.first_fetch
                    and state.is_current
                ):
                    self._take(state, data)

    def _take(self, state: PartitionFetchState, data: PartitionData) -> None:
        if data.error_code:
            self.on_error(state, data.error_code)
            return
        partition = state.partition
        partition_log = partition.log
        size = 0
        is_first_response = state.leader_end_offset < 0
        was_behind = is_first_response or partition_log.log_end_offset < data.high_watermark
        try:
            records = _new_records(partition_log, data)
            is_outdated = not self._admit(partition, records, data)
            if records and not is_outdated:
                if data.aborted_transactions:
                    records = self._store_epochs_first(state, records, data)
                size = partition_log.append_as_follower(records, state.max_batch_epoch).size
                partition.note_sync_flags(records)
                if len(records) - size >= HEADER_SIZE and records[size + MAGIC_OFFSET] == 2:
                    self._confirm_epoch(state, read_header(records, size).leader_epoch)
            moved = partition.follow_high_watermark(data.high_watermark)
            if data.log_start_offset > partition_log.deleted_before:
                moved = partition_log.increment_log_start_offset(data.log_start_offset)
                state.unsaved_starts += 1
                self._context.replicas.save_start(partition, partial(self._start_saved, state))
        except KafkaError as error:
            self.on_local_error(state, error)
            return
        state.leader_end_offset = data.high_watermark
        if is_outdated:
            why = "the leader has removed tombstones or markers that this replica lacks"
            self.replace_log(state, partition_log.log_start_offset, why)
        elif was_behind and partition_log.log_end_offset >= data.high_watermark:
            self._context.absences.end(state.topic_partition)
            partition.repair.note_caught_up()
        if size:
            partition.repair.cancel_replacement()  # a new leader has what the last one lacked
            state.failures = 0
            # Move the partition to the end: without a session, request order decides which
            # partitions get the response's bytes.
            tp = state.topic_partition
            self._states[tp] = self._states.pop(tp)
            self._count_for_throttle(partition, size)
            self._context.replicas.follower_progressed(partition, size)
            if partition.is_new_copy:
                state.note_copy_progress()
            if state.must_flush:
                self.settle(state)
            else:
                self._changed[state.topic_partition] = None
        elif moved:
            self._context.replicas.follower_progressed(partition, 0)
        if state.log_start_changed:  # a DeleteRecords request may be waiting for it at the leader
            self._changed[state.topic_partition] = None
            self.urgent = True

    def _admit(self, partition: Partition, records: memoryview, data: PartitionData) -> bool:
        """Return whether ``records`` may continue the log, and prepare it. Raises KafkaError."""
        ours = partition.log
        if records and ours.log_end_offset < data.high_watermark:  # never if it may be elected
            absences, source = self._context.absences, source_bounds(ours, data)
            if not ours.size:
                absences.begin_copy(partition.topic_partition)
                partition.repair.begin_first_copy()
            case = continuation(ours, records, source, was_absent=absences.is_long(ours))
            if case.hides_deletion:
                return False
            inherit_bounds(ours, records, source)
        if ours.producers.first_unstable_offset is None:
            return True
        partition.repair.note_missing_markers(missing_markers(ours, records, data))
        return not partition.repair.lacks_markers

    def _store_epochs_first(
        self, state: PartitionFetchState, records: memoryview, data: PartitionData
    ) -> memoryview:
        """Return the records whose leader epochs log recovery could restore. Raises KafkaError.

        The others are fetched again after a flush. That stores all of the leader's later epochs, so
        one flush serves a whole copy.
        """
        ours = state.partition.log
        position = find_hidden_start(ours, records) if has_epochs(data) else None
        if position is None:
            return records
        if not ours.leader_epochs.expect(source_epochs(data), ours.log_end_offset):
            return records
        self.settle(state, always=True)
        self._count_for_throttle(state.partition, len(records) - position)
        return records[:position]

    def _start_saved(self, state: PartitionFetchState) -> None:
        state.unsaved_starts -= 1
        if self.is_at(state, _FETCH) and state.log_start_changed:
            self._changed[state.topic_partition] = None
            self.urgent = True
            self._wake()

    def replace_log(self, state: PartitionFetchState, start: int, why: str) -> None:
        """Leave the ISR, stop fetching, and have the log replaced with a peer's from ``start``."""
        partition = state.partition
        if not partition.repair.is_outdated:
            log.warning(
                "Started to copy a log again, because %s partition=%s leader=%d",
                why,
                state.topic_partition,
                self._leader_id,
            )
        partition.repair.begin_replacement(start)
        self._context.replicas.replace_log(partition)
        state.stage = FetchStage.LEAVE
        self._ready(state)

    def _confirm_epoch(self, state: PartitionFetchState, batch_epoch: int) -> None:
        """Repeat the fetch if a batch has a newer leader epoch than this follower expects.

        The batch has not been appended, and the repeated fetch shows whether the batch is valid.
        There are two possible causes:

        * The leader was replaced, and its log file was rewritten while the response was being sent
          (KAFKA-18723). The repeated fetch then fails.
        * The leader's log was imported from another cluster with higher epochs. The repeated fetch
          then succeeds, and the batch is appended.
        """
        if batch_epoch > state.max_batch_epoch:
            state.max_batch_epoch = batch_epoch
            self._ready(state)


def _new_records(ours: Log, data: PartitionData) -> memoryview:
    """Return a response's records, unless an overlapping fetch has already appended them.

    The rest of such a response still applies, because the leader sends each change only once.
    """
    records = data.records
    if records is None or len(records) <= MAGIC_OFFSET:
        return _NO_RECORDS
    view = records if records.__class__ is memoryview else memoryview(records)
    if _read_base_offset(view)[0] >= ours.log_end_offset:
        return view
    return view if _accept_overlap(ours, view, data.log_start_offset) else _NO_RECORDS


def _accept_overlap(ours: Log, records: memoryview, leader_start: int) -> bool:
    """Return whether to try appending a fetched batch that starts before the local log's end.

    Return False if the local log already has the whole batch.

    Otherwise the local log ends in the middle of the batch, which can happen because DeleteRecords
    accepts any offset. If all local records have been deleted (here or on the leader), the local
    log is reset to start at the batch, so that the append succeeds. If local records remain, the
    log is left unchanged, and the caller's append fails.
    """
    # A message in format 0 or 1 begins with its last offset, so the log has it.
    if records[MAGIC_OFFSET] < 2 or len(records) < HEADER_SIZE:
        return False
    first = read_header(records)
    end = ours.log_end_offset
    if first.next_offset <= end:
        return False
    if end <= max(ours.log_start_offset, leader_start):
        truncate_fully(ours, first.base_offset)
    return True
