"""The deletion of the oldest records under ``capacity.policy=time_base``.

Brokers that share a volume trim it together, so that it loses the records that it would lose with
one broker. Whichever finds it full collects the lists of their oldest segments, and has each delete
its part of the oldest 10%. Two brokers that do so at once delete no more than one:

* A deletion names its segments, so repeating it changes nothing.
* A list waits for deletions in progress, and the volume is measured again after the lists are in.
"""

import asyncio
import contextlib
import os
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice, takewhile
from typing import Final, Protocol

from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30017_trim_volume import (
    OldSegment,
    TrimVolumeRequest,
    TrimVolumeResponse,
)
from kavka.protocol.topics import TopicPartition
from kavka.runtime.loggers import get_logger
from kavka.runtime.time_slicing import iterate_timed
from kavka.storage.directories.capacity import (
    CapacityGauge,
    CapacityRules,
    DeletableSegment,
    DeletionPlanner,
    Policy,
    can_help,
    is_deletable,
    to_free,
)
from kavka.storage.directories.capacity_report import note_trim, volume_id
from kavka.storage.directories.log_directories import DirectoryLogManager
from kavka.storage.fs import FileSystem
from kavka.storage.log.deletion import SEGMENTS_AT_ONCE, delete_oldest, prepare_deletion
from kavka.storage.log.files import SegmentDeletion
from kavka.storage.log.log import Log

log = get_logger("kavka.storage.directories.capacity")

_SELF: Final = -1  # in place of this broker's id
_SLICES: Final = 20  # per event loop iteration; with fewer, producers outrun the deletion
_REMOVAL_SECONDS: Final = 2.0  # one slow disk must not hold up the others


class Neighbours(Protocol):
    """The other brokers that may share a volume with this one."""

    def ids(self) -> list[int]:
        """Return those that are alive."""

    def lacks_sibling(self, present: Collection[int]) -> bool:
        """Return whether ``brokers.per.machine`` runs another broker than these and this one."""

    async def send(
        self, requests: Mapping[int, TrimVolumeRequest]
    ) -> dict[int, TrimVolumeResponse]:
        """Send each broker its request, and return the timely responses from this machine."""


class _SharedVolume:
    """The neighbours' part in one trim of a full volume."""

    def __init__(self, neighbours: Neighbours, volume: str, rules: CapacityRules) -> None:
        self._neighbours = neighbours
        self._rules = rules
        self._request = partial(
            TrimVolumeRequest, volume=volume, threshold_percent=rules.threshold_percent
        )

    async def lists(self, gauge: CapacityGauge, size: int) -> dict[int, TrimVolumeResponse] | None:
        """Return each neighbour's oldest ``size`` bytes, or None if the trim should wait."""
        alive = self._neighbours.ids()
        if self._awaits_sibling(gauge, alive):
            return None
        lists = await self._neighbours.send(dict.fromkeys(alive, self._request(list_bytes=size)))
        return None if self._awaits_sibling(gauge, lists) else lists

    async def delete(self, chosen: Mapping[int, list[OldSegment]]) -> None:
        """Have each neighbour delete its segments."""
        requests = {node: self._request(delete=chosen[node]) for node in chosen if node != _SELF}
        await self._neighbours.send(requests)

    def _awaits_sibling(self, gauge: CapacityGauge, present: Collection[int]) -> bool:
        # The oldest records may be those of a broker that is down, or that does not respond.
        return self._neighbours.lacks_sibling(present) and _can_wait(gauge, self._rules)


class Trimmer:
    """The part of the capacity guard that frees space. Call it only from the event loop."""

    def __init__(
        self,
        logs: DirectoryLogManager,
        fs: FileSystem,
        neighbours: Neighbours | None,
        gauges: Mapping[str, CapacityGauge],
        measure: Callable[[], Awaitable[None]],
        on_deleted: Callable[[TopicPartition, Sequence[SegmentDeletion]], None],
    ) -> None:
        """Create the trimmer. ``gauges`` is by log directory, and ``measure`` updates them."""
        self._logs = logs
        self._fs = fs
        self._neighbours = neighbours
        self._gauges = gauges
        self._measure = measure
        self._on_deleted = on_deleted
        self._deleting = asyncio.Lock()

    async def trim(self, gauge: CapacityGauge, path: str | None, rules: CapacityRules) -> bool:
        """Delete the oldest 10% of the records on the volume of ``path``, or else in the budget.

        Return whether this broker deleted any.
        """
        volumes = await self._full_volumes(rules)
        if path is None:
            return await self._trim(gauge, rules, list(self._logs), shared=None)
        volume = volumes.get(path)
        if volume is None:
            return False
        shared = None
        if self._neighbours is not None:
            shared = _SharedVolume(self._neighbours, volume, rules)
        return await self._trim(gauge, rules, self._logs_on(volume, volumes), shared)

    async def _trim(
        self,
        gauge: CapacityGauge,
        rules: CapacityRules,
        own: list[Log],
        shared: _SharedVolume | None,
    ) -> bool:
        """List the oldest segments of ``own`` and the neighbours, choose among them, and delete."""
        most = to_free(max(gauge.used, sum(each.size for each in own)))
        lists = {} if shared is None else await shared.lists(gauge, most)
        if lists is None:
            return False
        lists[_SELF] = await self._list(own, most)
        deletable = sum(each.deletable_bytes for each in lists.values())
        await self._measure()
        if gauge.full and not can_help(gauge, deletable, rules):
            await self._flush_rolled(own)  # before producers are rejected for what that frees
            await self._measure()
        if not gauge.full:
            return False
        would_help = can_help(gauge, deletable, rules)
        chosen = _oldest_tenth(lists, most) if would_help else {}
        gauge.awaits_commit = would_help and not chosen
        if gauge.awaits_commit:
            await _roll_only_segments(own)
            if _can_wait(gauge, rules):
                return False
        if chosen:
            gauge.stuck = False
        has_deleted = await self._delete(own, chosen.get(_SELF, []), gauge.name)
        if shared is not None:
            await shared.delete(chosen)
        await self._measure()
        if gauge.full and not chosen:
            _mark_stuck(gauge, deletable)
        return has_deleted

    async def serve(self, request: TrimVolumeRequest, rules: CapacityRules) -> TrimVolumeResponse:
        """List or delete segments for a neighbour, if this broker's own rules call for it too."""
        is_due = rules.threshold_percent <= request.threshold_percent < 100
        if rules.policy is not Policy.TIME_BASE or not is_due:
            return TrimVolumeResponse()
        if not request.delete:
            return await self._list_for_neighbour(request, rules)
        # The files must go even if the neighbour stops waiting.
        await asyncio.shield(self._delete(list(self._logs), request.delete, "a shared volume"))
        return TrimVolumeResponse()

    async def _list_for_neighbour(
        self, request: TrimVolumeRequest, rules: CapacityRules
    ) -> TrimVolumeResponse:
        await self._measure()
        volumes = await self._full_volumes(rules)
        if request.volume not in volumes.values():
            return TrimVolumeResponse()  # a listing would skip file.delete.delay.ms in vain
        own = self._logs_on(request.volume, volumes)
        found = await self._list(own, request.list_bytes)
        gauge = next(self._gauges[path] for path in volumes if volumes[path] == request.volume)
        if not can_help(gauge, found.deletable_bytes, rules):
            await self._flush_rolled(own)  # the neighbour may be about to reject producers
        return found

    async def remove_deleted(self) -> None:
        """Remove the files that wait for ``file.delete.delay.ms``, and wait until they are gone."""
        self._logs.remover.remove_pending_now()
        directories = self._logs.directories
        disks = [directories.disk_of(each.path) for each in directories.online()]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_REMOVAL_SECONDS):
                for disk in disks:
                    if not disk.is_stalled:
                        await disk.deletions.run(lambda: None)

    async def _full_volumes(self, rules: CapacityRules) -> dict[str, str]:
        """Return the volume of each log directory that is full or nearly so.

        With file system quotas, one directory can have room while another on its volume has none.
        """
        volumes = {}
        for path, gauge in self._gauges.items():
            if not gauge.is_almost_full(rules):
                continue
            disk = self._logs.directories.disk_of(path)
            if not disk.is_stalled:
                with contextlib.suppress(OSError):  # the guard logs that it cannot measure it
                    volumes[path] = await disk.reads.run(partial(volume_id, self._fs, path))
        return volumes

    def _logs_on(self, volume: str, volumes: Mapping[str, str]) -> list[Log]:
        return [
            each
            for directory in self._logs.directories.online()
            if volumes.get(directory.path) == volume
            for each in directory.logs
        ]

    async def _flush_rolled(self, logs: list[Log]) -> None:
        """Flush the logs that have just rolled, which frees their preallocated space."""
        rolled = [each for each in logs if each.has_unflushed_roll]
        await asyncio.gather(*map(self._logs.flush, rolled))

    async def _list(self, logs: list[Log], size: int) -> TrimVolumeResponse:
        """Free the space that holds no records, and list the oldest ``size`` bytes of ``logs``."""
        await self._flush_rolled(_worth_flushing(logs))
        await self.remove_deleted()
        found = TrimVolumeResponse()
        if not logs:
            return found
        planner = DeletionPlanner()
        async with self._deleting:
            async for each in iterate_timed(logs, logs[0].clock.monotonic, _SLICES):
                found.data_bytes += each.size
                if is_deletable(each):
                    found.deletable_bytes += each.size
                    planner.offer(each, map(_age_and_size, _old_segments(each)))
            for chosen, count in planner.take(size).items():
                assert isinstance(chosen, Log)
                found.oldest += islice(_old_segments(chosen), count)
        return found

    async def _delete(self, logs: list[Log], segments: list[OldSegment], name: str) -> bool:
        """Delete those of ``segments`` that still exist, and return whether there were any."""
        listed = _by_partition(segments)
        chosen = {
            each: listed[each.topic_partition] for each in logs if each.topic_partition in listed
        }
        if not chosen:
            return False
        data = sum(each.size for each in logs)
        async with self._deleting:
            deletions = await self._delete_listed(chosen)
            if not deletions:
                return False
            await self._finish_removal(deletions, logs[0].clock.wall_ms())
        log.warning(
            "Oldest records deleted by capacity.policy=time_base: %s segments=%d bytes=%d "
            "data_bytes=%d",
            name,
            len(deletions),
            sum(each.size for each in deletions),
            data,
        )
        return True

    async def _delete_listed(self, chosen: Mapping[Log, list[OldSegment]]) -> list[SegmentDeletion]:
        """Delete the listed segments of each log. One that awaits a flush holds up no other."""
        deletions: list[SegmentDeletion] = []
        unsynced: list[Log] = []
        now = next(iter(chosen)).clock.monotonic
        async for each in iterate_timed(chosen, now, _SLICES):
            if _prepare(each, chosen[each]):
                unsynced.append(each)
            else:
                deletions += await self._delete_from(each, chosen[each])
        one_at_a_time = asyncio.Lock()  # many flushes can end in one iteration of the loop

        async def delete_after_flush(each: Log) -> None:
            await self._logs.flush(each)
            async with one_at_a_time:
                deletions.extend(await self._delete_from(each, chosen[each]))
                await asyncio.sleep(0)

        await asyncio.gather(*map(delete_after_flush, unsynced))
        return deletions

    async def _delete_from(self, each: Log, listed: list[OldSegment]) -> list[SegmentDeletion]:
        """Delete a log's listed segments, and start to remove their files."""
        steps = range(0, len(listed), SEGMENTS_AT_ONCE)
        gone: list[SegmentDeletion] = []
        try:
            async for _ in iterate_timed(steps, each.clock.monotonic, _SLICES):
                # Retention, or the topic's deletion, can run between the steps.
                step = _count_listed(each, listed, SEGMENTS_AT_ONCE) if is_deletable(each) else 0
                if not step:
                    break
                self._logs.abort_cleaning(each)
                renamed = delete_oldest(each, step, "capacity.policy=time_base")
                self._logs.remover.remove_segments(renamed, now=True)  # readers hold them open
                gone += renamed
        except KafkaError as error:
            log.warning("Failed to delete segments for capacity.policy=time_base: %s", error)
        topic, partition = each.topic_partition
        for deletion in gone:
            log.warning(
                "Records deleted by capacity.policy=time_base topic=%s partition=%d "
                "first_offset=%d last_offset=%d bytes=%d",
                topic,
                partition,
                deletion.base_offset,
                deletion.next_offset - 1,
                deletion.size,
            )
        if gone:
            self._on_deleted(each.topic_partition, gone)
        return gone

    async def _finish_removal(self, deletions: list[SegmentDeletion], now_ms: int) -> None:
        """Note the trim in each log directory, and wait until the files are gone.

        The wait has no limit: a measurement that still counted the files would cost more records.
        """
        partitions = {os.path.dirname(each.path) for each in deletions}
        for path in sorted(set(map(os.path.dirname, partitions))):
            thread = self._logs.directories.disk_of(path).deletions  # runs its jobs in order
            await thread.run(partial(note_trim, self._fs, path, now_ms))


def _worth_flushing(logs: list[Log]) -> list[Log]:
    """Return the logs whose flushes free enough space to wait for them before a deletion.

    On a slow disk, the volume would run full while a deletion waited for the flushes of all rolls.
    """
    untrimmed = sum(each.unsynced.untrimmed_bytes for each in logs)
    if untrimmed > sum(each.size for each in logs):
        return logs
    return [each for each in logs if each.config.preallocate]


def _prepare(each: Log, listed: list[OldSegment]) -> bool:
    """Prepare to delete a log's listed segments; return whether to flush the log first."""
    if not is_deletable(each):
        return False
    _roll_if_listed(each, listed)
    count = _count_listed(each, listed)
    try:
        return count > 0 and prepare_deletion(each, count)
    except KafkaError:  # the deletion reports it
        return False


def _can_wait(gauge: CapacityGauge, rules: CapacityRules) -> bool:
    """Return whether at least half of the space above the threshold is still free."""
    return 2 * gauge.percent < 100 + rules.threshold_percent


def _mark_stuck(gauge: CapacityGauge, deletable: int) -> None:
    if not gauge.stuck:
        gauge.stuck = True
        log.error(
            "Deleting records cannot free enough space, so the broker is rejecting "
            "producers: %s used_bytes=%d total_bytes=%d deletable_bytes=%d",
            gauge.name,
            gauge.used,
            gauge.total,
            deletable,
        )


async def _roll_only_segments(logs: list[Log]) -> None:
    """Roll the logs that have one segment, which under load is never entirely committed."""
    for each in logs:
        if is_deletable(each) and len(each.segments) == 1:
            with contextlib.suppress(KafkaError):  # the next round tries again
                each.roll()
            await asyncio.sleep(0)


def _oldest_tenth(
    lists: Mapping[int, TrimVolumeResponse], list_bytes: int
) -> dict[int, list[OldSegment]]:
    """Return the segments that each broker deletes, from lists of its oldest ``list_bytes``."""
    candidates = {
        (tp, node): segments
        for node, each in lists.items()
        for tp, segments in _by_partition(each.oldest).items()
    }
    planner = DeletionPlanner()
    for replica in sorted(candidates):  # so that all brokers break ties alike
        planner.offer(replica, map(_age_and_size, candidates[replica]))
    tenth = to_free(sum(each.data_bytes for each in lists.values()))
    # The data may have grown since the lists were requested. Past the end of one broker's list,
    # the planner would choose another's newer segments.
    counts = planner.take(min(tenth, list_bytes))
    chosen: defaultdict[int, list[OldSegment]] = defaultdict(list)
    for (tp, node), segments in candidates.items():
        if count := counts.get((tp, node)):
            chosen[node] += segments[:count]
    return chosen


def _by_partition(segments: list[OldSegment]) -> dict[TopicPartition, list[OldSegment]]:
    found: dict[TopicPartition, list[OldSegment]] = {}
    for each in segments:
        found.setdefault(TopicPartition(each.topic, each.partition), []).append(each)
    return found


def _age_and_size(segment: OldSegment) -> DeletableSegment:
    return DeletableSegment(segment.timestamp, segment.size)


def _count_listed(each: Log, listed: list[OldSegment], at_most: int | None = None) -> int:
    """Return how many of a log's oldest segments are in ``listed``, and have not grown."""
    sizes = {segment.base_offset: segment.size for segment in listed}
    unchanged = takewhile(
        lambda old: old.size <= sizes.get(old.base_offset, 0), _old_segments(each)
    )
    return len(list(islice(unchanged, at_most)))


def _roll_if_listed(each: Log, listed: list[OldSegment]) -> None:
    """Roll an active segment that was chosen. If it has grown, the next round judges it again."""
    if any(segment.base_offset == each.segments.last.base_offset for segment in listed):
        with contextlib.suppress(KafkaError):  # the deletion reports it
            each.roll()


def _old_segments(each: Log) -> Iterator[OldSegment]:
    """Yield the segments that are entirely below the high watermark, oldest first.

    This can include the active segment.
    """
    topic, partition = each.topic_partition
    segments = each.segments
    last = len(segments) - 1
    for index in range(len(segments)):
        segment = segments[index]
        end = each.log_end_offset if index == last else segments[index + 1].base_offset
        if not segment.size or each.high_watermark < end:
            return
        try:
            timestamp = segment.largest_timestamp
        except (OSError, KafkaError) as error:
            log.warning("Skipped an unreadable segment for capacity.policy=time_base: %s", error)
            return
        yield OldSegment(
            topic=topic,
            partition=partition,
            base_offset=segment.base_offset,
            timestamp=timestamp,
            size=segment.size,
        )
