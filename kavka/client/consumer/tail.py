"""Consumer that follows new records as they arrive, through outages and changes to its topics."""

import asyncio
import math
import time
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Final

from kavka.client.admin.offsets import list_offsets
from kavka.client.connection import ClusterClient
from kavka.client.consumer.batches import Batch, Fetched, read_batches
from kavka.client.consumer.fetcher import (
    FETCH_BYTES,
    PARTITION_FETCH_BYTES,
    FetchResults,
    discard,
    epoch_end_offsets,
    fetch,
    whole_batches,
)
from kavka.client.consumer.found import FoundRecord
from kavka.client.consumer.outcomes import fetch_with_outcomes
from kavka.client.consumer.prefilter import Prefilter
from kavka.client.consumer.subscription import Subscription
from kavka.client.errors import error_for_code
from kavka.client.pipelining import Window
from kavka.client.routing import NO_RETRIES
from kavka.client.transient import is_transient, suppress_transient
from kavka.config.group import duration_ms
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k02_list_offsets import EARLIEST, LATEST
from kavka.protocol.records.batch import crc_ok, read_header
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import tr

WAIT_MS: Final = 250
_BACKOFF_SECONDS: Final = 0.5
_FORGET_SECONDS: Final = 3_600.0  # outdated metadata can omit a partition for a while


@dataclass(slots=True)
class _State:
    """The state of an assigned partition, apart from its position."""

    seek: int | None = None  # the ListOffsets timestamp that gives the missing position
    seen_at: float = math.inf  # when the metadata last listed the partition
    topic_id: str | None = None
    leader_epoch: int = -1  # the highest in the metadata or in a fetched batch
    last_epoch: int = -1  # of the last batch that was read
    next_batch_bytes: int = 0
    may_be_truncated: bool = False
    is_out_of_range: bool = False
    error: KafkaError | None = None  # transient, of the last request
    retry_at: float = -math.inf

    def observe_epoch(self, epoch: int) -> None:
        """Note a leader epoch. A new leader may lack records that were read."""
        if epoch > self.leader_epoch:
            self.leader_epoch, self.may_be_truncated = epoch, self.last_epoch >= 0


class TailReader:
    """Polls assigned partitions and tracks the position in each."""

    def __init__(
        self,
        cluster: ClusterClient,
        subscription: Subscription,
        *,
        start: int | None = None,
        in_group: bool = False,
        committed: bool = False,
        reset: str = "latest",
        outcomes: bool = False,
        check_crcs: bool = False,
        broker_bytes: int = FETCH_BYTES,
        partition_bytes: int = PARTITION_FETCH_BYTES,
    ) -> None:
        """Create a reader.

        Unless it is ``in_group``, the reader assigns the subscription's partitions to itself. It
        reads those of the first lookup from ``start`` (see :meth:`assign`), and later ones from
        their beginning.

        ``reset`` is ``auto.offset.reset``. ``committed`` selects ``read_committed`` isolation. If
        ``outcomes`` is true, the reader also finds out whether each record's transaction is
        committed, aborted or open.

        Fetches start small, and grow up to ``broker_bytes`` if the link is fast enough. The first
        records thus arrive soon, and a group's heartbeats do not wait long behind a response.
        """
        self._cluster = cluster
        self._subscription = subscription
        self._start = start
        self._in_group = in_group
        self._committed = committed
        self._reset = reset
        self._check_crcs = check_crcs
        self._fetch = fetch_with_outcomes if outcomes else fetch
        self._now = asyncio.get_running_loop().time
        self._window = Window(PARTITION_FETCH_BYTES, min(broker_bytes, FETCH_BYTES))
        self._partition_bytes = partition_bytes
        self._has_read = False
        self.backlog_reads = 0
        """The number of polls that advanced, if only past aborted records, and left a backlog."""
        self._idle = False
        self._states: dict[TopicPartition, _State] = {}
        self._existing: set[TopicPartition] = set()
        self._refresh_at = -math.inf
        self._error: Exception | None = None
        self._ahead: tuple[dict[TopicPartition, int], asyncio.Task[FetchResults]] | None = None
        self.positions: dict[TopicPartition, int] = {}
        self.topics = [subscription.topics] if isinstance(subscription.topics, str) else []
        """The subscribed topic, or those that matched the pattern at the last lookup."""

    @property
    def assigned(self) -> set[TopicPartition]:
        return set(self._states)

    @property
    def has_partitions(self) -> bool:
        """Whether any of the subscribed partitions existed at the last lookup."""
        return bool(self._existing)

    @property
    def outage(self) -> Exception | None:
        """The transient error that kept the last poll from fetching at all."""
        return self._error

    @property
    def problem(self) -> Exception | None:
        """A transient error that currently affects at least one partition."""
        errors = (each.error for tp, each in self._states.items() if tp in self._existing)
        return self._error or next(filter(None, errors), None)

    def readable_positions(self) -> dict[TopicPartition, int]:
        """Return the positions in the partitions that exist."""
        return {tp: at for tp, at in self.positions.items() if tp in self._existing}

    async def assign(self, tps: Mapping[TopicPartition, int | None]) -> None:
        """Start reading the given partitions, in addition to those already assigned.

        ``tps`` maps each partition to its starting point: an offset, EARLIEST or LATEST. None
        selects the reader's ``reset`` position. Raises KafkaError.
        """
        for tp, at in tps.items():
            self._restart(tp, at)
        self._refresh_at = -math.inf
        with suppress_transient(self.report):
            await self._update_positions()

    def unassign(self, tps: Iterable[TopicPartition]) -> None:
        """Stop reading these partitions."""
        for tp in tps:
            self.positions.pop(tp, None)
            self._states.pop(tp, None)

    async def poll(self, wait_ms: int = WAIT_MS) -> dict[TopicPartition, Fetched]:
        """Return new batches by partition. The result is empty if none arrive within ``wait_ms``.

        A partition with a transient error, such as a missing leader, is skipped for a short time,
        so that it does not delay the other partitions. Any other error raises KafkaError.

        If the reader stays behind, it starts the next fetch, which runs while the caller decodes.
        """
        self._error = None
        with suppress_transient(self.report):
            await self._update_positions()
            if requested := self._requested():
                return await self._read(requested, wait_ms)
            if self.topics and not self._existing:
                chosen = self._subscription.partitions
                name = self.topics[0]
                raise error_for_code(
                    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
                    tr("Partition %(partition)s does not exist", partition=f"{name}-{min(chosen)}")
                    if chosen
                    else tr("Topic '%(name)s' does not exist", name=name),
                )
        await self.back_off()
        return {}

    def report(self, error: Exception) -> None:
        """Note a transient error that affects all partitions."""
        self._error, self._refresh_at = error, -math.inf

    async def back_off(self) -> None:
        """Wait before the next attempt."""
        await asyncio.sleep(_BACKOFF_SECONDS)

    # -- positions --------------------------------------------------------------------------

    async def refresh(self) -> None:
        """Look up the subscription if that is due. Raises KafkaError and BrokerUnavailable."""
        if self._now() < self._refresh_at:
            return
        subscription = self._subscription
        topics = await subscription.look_up(self._cluster)
        self._refresh_at = self._now() + subscription.refresh_seconds
        if not isinstance(subscription.topics, str):
            self.topics = [topic.name for topic in topics]
        self._existing = set()
        for topic in topics:
            for each in topic.partitions:
                if subscription.partitions is None or each.index in subscription.partitions:
                    self._observe(
                        TopicPartition(topic.name, each.index), topic.id, each.leader_epoch
                    )
        if not self._in_group:
            oldest = self._now() - _FORGET_SECONDS
            self.unassign([tp for tp, each in self._states.items() if each.seen_at < oldest])
        if self._start is None or self._start < 0:
            self._start = EARLIEST

    def _observe(self, tp: TopicPartition, topic_id: str | None, leader_epoch: int | None) -> None:
        self._existing.add(tp)
        if tp not in self._states and self._in_group:
            return
        state = self._states.get(tp) or self._restart(tp, self._start)
        if topic_id and state.topic_id not in (None, topic_id):  # deleted and created again
            state = self._restart(tp, EARLIEST)
        state.topic_id, state.seen_at = topic_id, self._now()
        if leader_epoch is not None:
            state.observe_epoch(leader_epoch)

    def _restart(self, tp: TopicPartition, at: int | None) -> _State:
        state = _State()
        if at is not None and at >= 0:
            self.positions[tp] = at
        else:
            state.seek = self._reset_timestamp(tp) if at is None else at
            self.positions.pop(tp, None)
        self._states[tp] = state
        return state

    def _reset_timestamp(self, tp: TopicPartition) -> int:
        if self._reset == "none":
            raise KafkaError(
                ErrorCode.OFFSET_OUT_OF_RANGE,
                tr(
                    "Partition %(partition)s has no valid offset, and auto.offset.reset=none",
                    partition=tp,
                ),
            )
        if self._reset in ("earliest", "latest"):
            return EARLIEST if self._reset == "earliest" else LATEST
        return max(0, time.time_ns() // 1_000_000 - duration_ms(self._reset))

    async def _update_positions(self) -> None:
        """Check and find the positions of the partitions that are due for a fetch."""
        now = self._now()
        for state in self._states.values():
            if -math.inf < state.retry_at <= now:
                # The topic or its leader may have been replaced since the error.
                state.retry_at = self._refresh_at = -math.inf
        await self.refresh()
        due = self._due()
        await self._rewind(
            {tp: each.last_epoch for tp, each in due.items() if each.may_be_truncated}
        )
        for tp, state in due.items():
            if state.is_out_of_range and not state.may_be_truncated:
                state.seek, state.is_out_of_range = self._reset_timestamp(tp), False
                state.last_epoch = -1
                del self.positions[tp]
        seeks = {tp: each.seek for tp, each in due.items() if each.seek is not None}
        found = await list_offsets(
            self._cluster, seeks, committed=self._committed, retry_policy=NO_RETRIES
        )
        for tp, result in found.items():
            if isinstance(result, KafkaError):
                self._fail(tp, result)
            elif result.offset >= 0:  # otherwise no record is new enough yet
                self.positions[tp], due[tp].seek = result.offset, None

    async def _rewind(self, epochs: Mapping[TopicPartition, int]) -> None:
        """Move back to where a new leader's log differs from what was read (KIP-320)."""
        for tp, end in (await epoch_end_offsets(self._cluster, epochs)).items():
            state = self._states[tp]
            if isinstance(end, KafkaError) and is_transient(end):
                self._fail(tp, end)
                continue
            state.may_be_truncated = False
            if isinstance(end, int) and 0 <= end < self.positions[tp]:
                self.positions[tp], state.is_out_of_range = end, False

    def _fail(self, tp: TopicPartition, error: KafkaError) -> None:
        # Java's consumer also retries after an unexpected error of the broker.
        if not is_transient(error) and error.code is not ErrorCode.UNKNOWN_SERVER_ERROR:
            raise _unreadable(tp, error)
        state = self._states[tp]
        state.error, state.retry_at = _unreadable(tp, error), self._now() + _BACKOFF_SECONDS
        self._cluster.leaders.pop(tp, None)

    def _due(self) -> dict[TopicPartition, _State]:
        return {
            tp: state
            for tp, state in self._states.items()
            if state.retry_at == -math.inf and tp in self._existing
        }

    # -- records ----------------------------------------------------------------------------

    async def _read(
        self, requested: dict[TopicPartition, int], wait_ms: int
    ) -> dict[TopicPartition, Fetched]:
        if self._ahead is not None and self._ahead[0] == requested:
            fetching, self._ahead = self._ahead[1], None
            found = await fetching
        else:
            self.close()
            # Wait only when idle, or an idle broker would delay the records of the others.
            found = await self._fetch_from(requested, wait_ms if self._idle else 0)
        # Errors are raised before any position moves, so that no unread record is committed.
        fetched = {}
        for tp, result in found.items():
            if isinstance(result, Fetched):
                if result.batches:
                    self._states[tp].observe_epoch(_epoch(result.batches[-1]))
                if self._states[tp].may_be_truncated:
                    continue
                fetched[tp] = _intact(tp, result) if self._check_crcs else result
            elif result.code is ErrorCode.OFFSET_OUT_OF_RANGE:
                self._states[tp].is_out_of_range, self._refresh_at = True, -math.inf
            else:
                self._fail(tp, result)
        for tp, result in fetched.items():
            self.positions[tp], self._states[tp].error = result.next_offset, None
            if result.batches:
                self._states[tp].last_epoch = _epoch(result.batches[-1])
                # A batch that is yet to be written may have any size.
                end = result.stable_end if self._committed else result.end
                has_backlog = result.next_offset < end
                self._states[tp].next_batch_bytes = result.next_batch_bytes if has_backlog else 0
        records = {tp: each for tp, each in fetched.items() if each.batches}
        self._idle = not records
        has_advanced = any(each.next_offset > requested[tp] for tp, each in fetched.items())
        if has_advanced and any(each.next_offset < each.stable_end for each in fetched.values()):
            self.backlog_reads += 1
        # Many callers want only the first records, and their commit would wait behind the fetch.
        if self._has_read and any(each.next_offset < each.end for each in records.values()):
            requested = self._requested()
            self._ahead = requested, asyncio.create_task(self._fetch_from(requested, 0))
        self._has_read |= bool(records)
        return records

    def close(self) -> None:
        """Cancel the fetch that runs ahead, if there is one."""
        if self._ahead is not None:
            discard(self._ahead[1])
            self._ahead = None

    def _requested(self) -> dict[TopicPartition, int]:
        due = self._due()
        return {tp: at for tp, at in self.positions.items() if tp in due}

    async def _fetch_from(self, positions: dict[TopicPartition, int], wait_ms: int) -> FetchResults:
        # Rotate the order: responses have a size limit, so the last partition could starve.
        first = next(iter(positions), None)
        if first is not None and first in self.positions:
            self.positions[first] = self.positions.pop(first)
        started = self._now()
        limit = self._window.size
        found = await self._fetch(
            self._cluster,
            positions,
            wait_ms=wait_ms,
            committed=self._committed,
            partition_bytes={tp: self._fetch_size(tp) for tp in positions},
            broker_bytes=limit,
            retry_policy=NO_RETRIES,
        )
        if _size(found) >= limit // 2:  # whole batches seldom fill it exactly
            self._window.adapt(self._now() - started)
        if self._window.size < 2 * limit:  # the next response will hardly have more room
            self._prefer_omitted(positions, found)
        return found

    def _fetch_size(self, tp: TopicPartition) -> int:
        state = self._states.get(tp)  # a fetch that runs ahead may start after an unassignment
        batch_bytes = 0 if state is None else state.next_batch_bytes
        return whole_batches(self._partition_bytes, batch_bytes)

    def _prefer_omitted(self, requested: Mapping[TopicPartition, int], found: FetchResults) -> None:
        """Move the partitions whose records did not fit into a response to the front."""
        omitted = {
            tp
            for tp, each in found.items()
            if isinstance(each, Fetched) and each.next_offset == requested[tp] < each.end
        }
        if omitted:
            first = {tp: at for tp, at in self.positions.items() if tp in omitted}
            self.positions = first | self.positions


async def take_records(
    tp: TopicPartition, fetched: Fetched, prefilter: Prefilter | None = None
) -> list[FoundRecord]:
    """Take the next few batches from the result of a poll, and return their records.

    Raises KafkaError for a corrupt batch.
    """
    try:
        return (await read_batches(tp, fetched.batches, prefilter)).records
    except KafkaError as error:
        raise _unreadable(tp, error) from None


def _size(found: FetchResults) -> int:
    return sum(len(each.data) for each in found.values() if isinstance(each, Fetched))


def _epoch(batch: Batch) -> int:
    return read_header(batch.data, batch.pos).leader_epoch if batch.magic >= 2 else -1


def _intact(tp: TopicPartition, fetched: Fetched) -> Fetched:
    """Return the batches before the first one with a wrong CRC. Raises KafkaError at that one."""
    for index, batch in enumerate(fetched.batches):
        if batch.magic >= 2 and not crc_ok(batch.data, batch.pos, batch.size):
            if not index:
                message = tr(
                    "The batch at offset %(offset)s has a wrong CRC (see check.crcs)",
                    offset=batch.base,
                )
                raise _unreadable(tp, KafkaError(ErrorCode.CORRUPT_MESSAGE, message))
            batches = deque(islice(fetched.batches, index))
            return fetched._replace(batches=batches, next_offset=batch.start)
    return fetched


def _unreadable(tp: TopicPartition, error: KafkaError) -> KafkaError:
    message = tr("Cannot read partition %(partition)s: %(error)s", partition=tp, error=error)
    return KafkaError(error.code, message)
