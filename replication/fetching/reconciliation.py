"""Log truncation on followers: reconciling a log with the leader's before fetching.

The follower sends OffsetForLeaderEpoch to learn where its latest epoch ends in the leader's log
(KIP-101, KIP-279). Records beyond that offset came from a former leader, and were either never
acknowledged or lost in an unclean election, so they are truncated. If the leader does not have that
epoch, it returns the largest earlier one, and the comparison repeats until the logs agree.

If the fetch offset is out of range, the follower gets the leader's log start and end offsets with
ListOffsets, and truncates or resets its log to fall between them. It also needs the start offset if
the truncation has left its log overcompacted or empty, because it then copies the leader's.
"""

import logging
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple, Protocol

from kavka.config.limits import IN_FLIGHT_REQUESTS_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import EARLIEST, LATEST
from kavka.protocol.messages.k23_offset_for_leader_epoch import EpochEndOffset as EpochResult
from kavka.protocol.schema import Message
from kavka.protocol.topics import TopicPartition
from kavka.replication.fetching.fetch_state import FetchStage, PartitionFetchState
from kavka.replication.fetching.followed_partitions import FollowedPartitions
from kavka.replication.fetching.leader_queries import (
    EPOCHS_VERSION,
    FETCH_VERSION,
    OFFSETS_VERSION,
    OffsetResults,
    batch_request,
    deletions_request,
    epochs_request,
    offsets_request,
    read_base_offset,
    read_deletions,
    read_epochs,
    read_offsets,
)
from kavka.runtime.loggers import get_logger
from kavka.runtime.time_slicing import SlicedWork
from kavka.storage.loading.lost_head import restart_after_lost_head
from kavka.storage.log.epochs import EpochEndOffset
from kavka.storage.log.truncation import prepare_truncation, truncate_fully
from kavka.storage.maintenance.truncated import TruncatedRecords

UNDEFINED_EPOCH: Final = -1
UNDEFINED_OFFSET: Final = -1
_BATCH_REQUESTS_MAX: Final = IN_FLIGHT_REQUESTS_MAX // 2


class EpochHistory(Protocol):
    """A log's leader epoch cache."""

    def end_offset_for(self, epoch: int, log_end_offset: int) -> EpochEndOffset:
        """Return the largest known epoch up to ``epoch``, and its end offset."""


class Truncation(NamedTuple):
    """The offset to which a follower must truncate its log.

    If ``done`` is False, the logs may still diverge after the truncation, and the follower must
    send another OffsetForLeaderEpoch request.
    """

    offset: int
    done: bool


def truncation(
    result: EpochEndOffset, epochs: EpochHistory, log_end_offset: int, high_watermark: int
) -> Truncation:
    """Return the truncation point, given the leader's OffsetForLeaderEpoch result.

    ``result.epoch`` is undefined if the leader is too old to report it. The returned offset never
    exceeds the local log end offset.
    """
    if result.end_offset == UNDEFINED_OFFSET:
        # The leader has no epoch as old as the follower's, so fall back to the high watermark.
        return Truncation(min(high_watermark, log_end_offset), True)
    if result.epoch == UNDEFINED_EPOCH:
        return Truncation(min(result.end_offset, log_end_offset), True)
    ours = epochs.end_offset_for(result.epoch, log_end_offset)
    if ours.end_offset == UNDEFINED_OFFSET:
        # The leader's epoch is later than every local one. Kafka leaders never return this.
        return Truncation(min(result.end_offset, log_end_offset), True)
    if ours.epoch != result.epoch:
        # The local log lacks the leader's epoch. Truncate to the end of the previous one, and
        # compare again.
        return Truncation(min(ours.end_offset, log_end_offset), False)
    return Truncation(min(ours.end_offset, result.end_offset, log_end_offset), True)


class OutOfRange(Enum):
    """The cases of a fetch offset that the leader's log lacks. The first that fits decides."""

    AHEAD = auto()  # truncate: after an unclean election, the leader lacks this replica's newest
    IN_RANGE = auto()  # fetch again: the leader's log has changed since its response
    HAS_LOST_RECORDS = auto()  # replace the log, which sets aside the records that the leader lost
    BEHIND = auto()  # start again: the leader has deleted all that this replica has


def out_of_range(ours: range, leaders: range, deleted_before: int) -> OutOfRange:
    """Return the case that decides how a follower gets back into the leader's offsets.

    The leader has deleted the offsets below ``deleted_before`` on purpose, and lost those from
    there to its start.
    """
    leader_lost_head = deleted_before < leaders.start
    has_undeleted_records = max(deleted_before, ours.start) < ours.stop
    if ours.stop > leaders.stop:
        return OutOfRange.AHEAD
    if ours.stop >= leaders.start:
        return OutOfRange.IN_RANGE
    if leader_lost_head and has_undeleted_records:
        return OutOfRange.HAS_LOST_RECORDS
    return OutOfRange.BEHIND


log = get_logger("kavka.replication.fetching")

ResponseHandler = Callable[[memoryview], SlicedWork[None]]
"""A function that handles a response body, as a generator that yields after each bit of work.

The function must decode the body before its first yield, because the receive buffer is reused
afterwards.
"""

SendRequest = Callable[[Message, int, ResponseHandler], None]
"""A function that sends a request of a given version, and passes any response to the handler."""


class LogReconciler:
    """The part of a replica fetcher that truncates local logs to match the leader's logs.

    Owned by the event loop.
    """

    def __init__(
        self,
        leader_id: int,
        node_id: int,
        partitions: FollowedPartitions,
        send: SendRequest,
        truncated: TruncatedRecords,
    ) -> None:
        self._leader_id = leader_id
        self._node_id = node_id
        self._partitions = partitions
        self._send = send
        self._truncated = truncated
        self._batch_requests = 0  # in flight, one for each partition

    def restart(self) -> None:
        """Queue the partitions again whose requests were lost with the connection."""
        self._batch_requests = 0
        self._partitions.restart_reconciliation()

    def begin(self) -> None:
        """Ask the leader for the offsets that are needed to truncate the queued partitions' logs.

        A partition is covered by OffsetForLeaderEpoch, or by ListOffsets if its fetch offset was
        out of range.
        """
        comparing: list[PartitionFetchState] = []
        locating: list[PartitionFetchState] = []
        for state in self._partitions.take_unreconciled():
            if not state.is_current:
                continue
            if state.stage is FetchStage.LOCATE:
                state.stage = FetchStage.LOCATING
                locating.append(state)
            elif state.partition.log.leader_epochs.latest_epoch < 0:
                self._truncate(state, state.partition.high_watermark)
            else:
                assert state.stage is FetchStage.COMPARE
                state.stage = FetchStage.COMPARING
                comparing.append(state)
        node_id = self._node_id
        if comparing:
            request = epochs_request(node_id, comparing)
            self._send(request, EPOCHS_VERSION, partial(self._compared, comparing))
        if locating:
            self._locate(locating)

    # -- truncation by leader epoch -----------------------------------------------------------

    def _compared(self, requested: list[PartitionFetchState], body: memoryview) -> SlicedWork[None]:
        results = read_epochs(body)
        for state in requested:
            yield
            if not self._partitions.is_at(state, FetchStage.COMPARING):
                continue
            result = results.get(state.topic_partition)
            if result is not None:
                yield from self._take_epoch(state, result)
            else:
                state.stage = FetchStage.COMPARE
                self._partitions.pause(state, "missing from the OffsetForLeaderEpoch response")

    def _take_epoch(self, state: PartitionFetchState, result: EpochResult) -> SlicedWork[None]:
        if result.error_code != ErrorCode.NONE:
            state.stage = FetchStage.COMPARE
            self._partitions.on_error(state, result.error_code)
            return
        partition_log = state.partition.log
        decision = truncation(
            EpochEndOffset(result.leader_epoch, result.end_offset),
            partition_log.leader_epochs,
            partition_log.log_end_offset,
            partition_log.high_watermark,
        )
        for _ in prepare_truncation(partition_log, decision.offset):
            yield
            if not self._partitions.is_at(state, FetchStage.COMPARING):
                return
        if decision.offset < partition_log.high_watermark <= result.end_offset:
            self._request_batch(state, decision)
            return
        state.stage = FetchStage.COMPARE
        state.succeeded()
        self._truncate(state, decision.offset, done=decision.done)

    def _request_batch(self, state: PartitionFetchState, decision: Truncation) -> None:
        if self._batch_requests >= _BATCH_REQUESTS_MAX:
            # The response to its next comparison arrives after those that are in flight.
            state.stage = FetchStage.COMPARE
            self._partitions.reconcile(state)
            return
        self._batch_requests += 1
        request = batch_request(self._node_id, state, decision.offset)
        self._send(request, FETCH_VERSION, partial(self._take_batch, state, decision))

    def _take_batch(
        self, state: PartitionFetchState, decision: Truncation, body: memoryview
    ) -> SlicedWork[None]:
        """Truncate committed records, given the batch that the leader has in their place.

        A leader that has copied a compacted log without its epochs, as Kafka and releases up to
        0.9.0 do, lacks those of which no batch was left. If it has only a gap where these records
        were, nothing is lost.
        """
        self._batch_requests -= 1
        found = read_base_offset(body)
        yield
        if not self._partitions.is_at(state, FetchStage.COMPARING):
            return
        state.stage = FetchStage.COMPARE
        if found is None:  # an error, or a throttle
            self._partitions.pause(state, "no batch to compare in the Fetch response")
        else:
            state.succeeded()
            is_gap = found >= state.partition.log.high_watermark
            self._truncate(state, decision.offset, done=decision.done, is_superseded=is_gap)

    def _truncate(
        self,
        state: PartitionFetchState,
        offset: int,
        *,
        done: bool = True,
        is_superseded: bool = False,
    ) -> None:
        """Truncate the local log to ``offset``. Then fetch if ``done``, or else compare again."""
        partition_log, stage = state.partition.log, state.stage
        before, high_watermark = partition_log.log_end_offset, partition_log.high_watermark
        cut = offset < before

        def finish(error: KafkaError | None) -> None:
            state.stage = stage
            if error is not None:
                self._partitions.on_local_error(state, error)
                return
            # Drop any epoch that started at the log end and has no records.
            partition_log.leader_epochs.truncate_from_end(partition_log.log_end_offset)
            if cut:
                log.log(
                    logging.WARNING if offset < high_watermark else logging.INFO,
                    "Truncated the log to match the leader partition=%s leader=%d "
                    "leader_epoch=%d end_before=%d end=%d high_watermark=%d",
                    state.topic_partition,
                    self._leader_id,
                    state.leader_epoch,
                    before,
                    partition_log.log_end_offset,
                    high_watermark,
                )
            state.must_store_epochs |= cut
            if not done:
                self._partitions.reconcile(state)
            elif state.partition.lacks_compacted_records or state.partition.may_lack_reused_offsets:
                state.stage = FetchStage.LOCATE
                self._partitions.reconcile(state)
            else:
                self._partitions.settle(state, always=state.must_store_epochs)

        if not cut and partition_log.offline is None:
            finish(None)
            return
        state.stage = FetchStage.TRUNCATING
        is_wanted = partial(self._partitions.is_at, state, FetchStage.TRUNCATING)
        self._truncated.truncate(
            partition_log, offset, is_wanted, finish, is_superseded=is_superseded
        )

    # -- offset out of range ------------------------------------------------------------------

    def _locate(self, states: list[PartitionFetchState]) -> None:
        """Ask what the leader has deleted on purpose, and where its log ends and starts."""
        deletions: dict[TopicPartition, int] = {}
        ends: OffsetResults = {}

        def take_deletions(body: memoryview) -> SlicedWork[None]:
            deletions.update(read_deletions(body))
            yield

        def take_ends(body: memoryview) -> SlicedWork[None]:
            ends.update(read_offsets(body))
            yield

        node_id = self._node_id
        take_starts = partial(self._located, states, deletions, ends)
        self._send(deletions_request(node_id, states), FETCH_VERSION, take_deletions)
        self._send(offsets_request(node_id, states, LATEST), OFFSETS_VERSION, take_ends)
        self._send(offsets_request(node_id, states, EARLIEST), OFFSETS_VERSION, take_starts)

    def _located(
        self,
        requested: list[PartitionFetchState],
        deletions: dict[TopicPartition, int],
        ends: OffsetResults,
        body: memoryview,
    ) -> SlicedWork[None]:
        starts = read_offsets(body)
        for state in requested:
            yield
            if not self._partitions.is_at(state, FetchStage.LOCATING):
                continue
            tp = state.topic_partition
            state.stage = FetchStage.LOCATE
            start, end = starts.get(tp), ends.get(tp)
            if start is None or end is None:
                self._partitions.pause(state, "missing from the ListOffsets response")
            elif start.error_code != ErrorCode.NONE or end.error_code != ErrorCode.NONE:
                self._partitions.on_error(state, start.error_code or end.error_code)
            elif tp not in deletions:
                self._partitions.pause(state, "no log start offset in the Fetch response")
            else:
                self._move_into(state, start.offset, end.offset, deletions[tp])

    def _move_into(
        self, state: PartitionFetchState, start: int, end: int, deleted_before: int
    ) -> None:
        """Truncate or reset the local log so that it ends within the leader's offset range."""
        partition_log = state.partition.log
        ours = range(partition_log.log_start_offset, partition_log.log_end_offset)
        if not 0 <= deleted_before < start:  # the leader names no lost segment
            deleted_before = start
        has_deleted_more = partition_log.deleted_before > deleted_before
        if has_deleted_more and state.partition.may_lack_reused_offsets:
            self._reset(state, start, deleted_before)
            return
        match out_of_range(ours, range(start, end), deleted_before):
            case OutOfRange.AHEAD:
                self._truncate(state, end)
            case OutOfRange.IN_RANGE if state.partition.lacks_compacted_records:
                why = "it was compacted in favour of records that the leader lacks"
                self._partitions.replace_log(state, max(start, ours.start), why)
            case OutOfRange.IN_RANGE:
                self._partitions.settle(state, always=state.must_store_epochs)
            case OutOfRange.HAS_LOST_RECORDS:
                why = "the leader has lost its oldest segments"
                self._partitions.replace_log(state, start, why)
            case OutOfRange.BEHIND:
                self._reset(state, start, deleted_before)

    def _reset(self, state: PartitionFetchState, start: int, deleted_before: int) -> None:
        """Empty the local log, and continue at the leader's log start offset."""
        partition_log = state.partition.log
        log.warning(
            "Reset the log to the leader's log start offset partition=%s leader=%d end=%d "
            "leader_start=%d",
            state.topic_partition,
            self._leader_id,
            partition_log.log_end_offset,
            start,
        )
        try:
            if deleted_before < start:
                restart_after_lost_head(partition_log, start, deleted_before)
            else:
                truncate_fully(partition_log, start)
        except KafkaError as error:
            self._partitions.on_local_error(state, error)
            return
        self._partitions.settle(state, always=True)
