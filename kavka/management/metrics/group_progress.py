"""One group's consume rate and time lag. They are computed for its page, and never sampled."""

import asyncio
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.client.admin.groups import PartitionLag
from kavka.client.admin.offsets import list_offsets
from kavka.client.admin.topics import describe_topics
from kavka.client.consumer.batches import Batch
from kavka.client.consumer.fetcher import fetch
from kavka.client.errors import unwrap
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k02_list_offsets import EARLIEST
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.client.connection import ClusterClient
    from kavka.management.metrics.sampler import Sample

# The limits of one measurement. Beyond them, its result is a lower bound.
_PARTITIONS_MAX: Final = 100
_BYTES_MAX: Final = 4 << 20
_SECONDS_MAX: Final = 2.0

_BYTES_PER_SECOND: Final = 64 << 10  # per group, because the console's reads share a client quota
_TIMESTAMPS_MAX: Final = 10_000


def consume_rate(sample: "Sample", group: str, topics: Iterable[str]) -> float | None:
    """Return how fast a group's offsets in ``topics`` advance, per second.

    Return None without earlier offsets, and after a reset has moved an offset back.
    """
    if sample.earlier is None:
        return None
    before = sample.earlier.groups.get(group, {})
    now = sample.reading.groups.get(group, {})
    wanted = set(topics)
    advances = [now[tp] - before[tp] for tp in now if tp in before and tp.topic in wanted]
    if not advances or min(advances) < 0:
        return None
    return sum(advances) / (sample.reading.at - sample.earlier.at)


class TimeLag(NamedTuple):
    """The age of a group's oldest waiting record, or a lower bound if ``partial`` is true."""

    seconds: float
    partial: bool


class _Measurement:
    """The ages that one measurement has found so far, and what it has fetched for them."""

    def __init__(self, offsets: int) -> None:
        self.offsets = offsets  # the sum of the group's offsets
        self.ages: list[float] = []
        self.bytes_read = 0
        self._began = time.monotonic()

    @property
    def may_be_repeated(self) -> bool:
        return time.monotonic() - self._began >= self.bytes_read / _BYTES_PER_SECOND


class TimeLags:
    """A reader of the timestamps at groups' offsets. The event loop owns the single instance.

    Timestamps are cached, or the page of a stopped group would keep its topics' "Bytes out" up.
    They are read with the console's own permissions, which reveals nothing new: a user who may
    describe a topic gets its timestamps from ListOffsets.
    """

    def __init__(self, cluster: "ClusterClient") -> None:
        self._cluster = cluster
        # By topic ID, partition and offset; oldest entry first.
        self._timestamps: dict[tuple[str | None, TopicPartition, int], int] = {}
        # By group and topics, since users may see different topics.
        self._recent: dict[tuple[str, frozenset[str]], tuple[_Measurement, TimeLag]] = {}

    async def measure(self, group: str, partitions: Sequence[PartitionLag]) -> TimeLag:
        """Return the highest age of the next record in any of a group's ``partitions``."""
        waiting = _waiting_offsets(partitions)
        if not waiting:
            return TimeLag(0, partial=False)
        self._recent = {
            key: (found, lag)
            for key, (found, lag) in self._recent.items()
            if not found.may_be_repeated
        }
        key = group, frozenset(each.topic for each in partitions if each.topic)
        offsets = sum(each.offset or 0 for each in partitions)
        if key in self._recent:
            earlier, lag = self._recent[key]
            if offsets >= earlier.offsets:  # otherwise the group was reset
                return lag
        found = _Measurement(offsets)
        with suppress(TimeoutError, BrokerUnavailable, KafkaError):
            async with asyncio.timeout(_SECONDS_MAX):
                await self._add_ages(found, dict(waiting[:_PARTITIONS_MAX]))
        lag = TimeLag(max(found.ages, default=0), partial=len(found.ages) < len(waiting))
        self._recent[key] = found, lag
        return lag

    async def _add_ages(self, found: _Measurement, waiting: dict[TopicPartition, range]) -> None:
        """Append an age for each partition where it is known, so that a timeout keeps them."""
        topics = await describe_topics(self._cluster, sorted({tp.topic for tp in waiting}))
        starts = await list_offsets(self._cluster, dict.fromkeys(waiting, EARLIEST))
        for tp, offsets in waiting.items():
            with suppress(KafkaError):
                start = max(offsets.start, unwrap(starts, tp).offset)
                key = unwrap(topics, tp.topic).id, tp, start
                timestamp = self._timestamps.get(key)
                if timestamp is None:
                    timestamp, size = await self._first_timestamp(tp, start, offsets.stop)
                    found.bytes_read += size
                if timestamp is None:  # the lag consists of markers or deleted records
                    found.ages.append(0)
                    continue
                self._remember(key, timestamp)
                if timestamp >= 0:  # otherwise the record has none
                    found.ages.append(max(time.time() - timestamp / 1000, 0))
            if found.bytes_read >= _BYTES_MAX:
                return

    def _remember(self, key: tuple[str | None, TopicPartition, int], timestamp: int) -> None:
        self._timestamps[key] = timestamp
        if len(self._timestamps) > _TIMESTAMPS_MAX:
            del self._timestamps[next(iter(self._timestamps))]

    async def _first_timestamp(
        self, tp: TopicPartition, start: int, stop: int
    ) -> tuple[int | None, int]:
        """Return the timestamp of the first record in an offset range, and the bytes fetched."""
        size = 0
        while start < stop:
            fetched = unwrap(await fetch(self._cluster, {tp: start}, partition_bytes=1), tp)
            size += len(fetched.data)
            timestamp = await asyncio.to_thread(_first_timestamp_in, fetched.batches)
            if timestamp is not None or fetched.next_offset <= start:
                return timestamp, size
            start = fetched.next_offset
        return None, size


def _first_timestamp_in(batches: Iterable[Batch]) -> int | None:
    for batch in batches:
        records, _ = batch.records()
        if records:
            return records[0].timestamp
    return None


def _waiting_offsets(partitions: Iterable[PartitionLag]) -> list[tuple[TopicPartition, range]]:
    """Return the offsets that wait in each partition with lag, the longest range first."""
    waiting = []
    for each in partitions:
        if each.topic is None or each.partition is None or (each.lag or 0) <= 0:
            continue
        if each.offset is not None and each.end is not None:
            tp = TopicPartition(each.topic, each.partition)
            waiting.append((tp, range(each.offset, each.end)))
    return sorted(waiting, key=lambda each: len(each[1]), reverse=True)
