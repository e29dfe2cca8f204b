"""``kavka backup prune``: removing old snapshots, and the records that only they need.

A record is removed only if the oldest remaining snapshot shows that the source no longer had it.

New files are written first, then the manifest, and only then are files removed. A killed run
therefore leaves a valid backup, and at most some files that the next run removes.
"""

from collections.abc import Iterator
from contextlib import nullcontext
from hashlib import blake2b
from itertools import takewhile
from pathlib import Path
from typing import Final

import msgspec

from kavka.client.consumer.batches import Batch
from kavka.client.copy.backup import SEGMENT_BYTES
from kavka.client.copy.batches import Gaps, Parsed, chunks, rebuilt, trimmed
from kavka.client.copy.manifest import Manifest, Partition, Segment, Snapshot, Topic
from kavka.client.copy.model import READ_BYTES, Defect, now_ms
from kavka.client.copy.store import Store, locked
from kavka.client.copy.timeline import GenerationFate, OffsetsFate, generation_fates, offsets_fate
from kavka.protocol.errors import KafkaError
from kavka.protocol.records.record import Record
from kavka.protocol.topics import TopicPartition

KEYS_MAX: Final = 500_000  # about 70 MB; more keys take several rounds of compaction


class Pruned(msgspec.Struct):
    """The result of pruning, which is also the output of ``--json``."""

    kept: list[int]
    removed: list[int]
    removed_topics: list[str] = []  # one entry for each generation
    compacted: list[str] = []  # partitions
    freed_bytes: int = 0  # in a dry run, without what compaction would free
    errors: list[str] = []
    removed_before_ms: int | None = None  # every later time can still be restored


def prune(directory: Path, keep_last: int, keep_ms: int, *, dry_run: bool) -> Pruned:
    """Keep the last snapshots and a window of time. Raises CopyError and OSError."""
    Store(directory)  # leave no lock file in a directory that is not ours
    with nullcontext() if dry_run else locked(directory):
        store = Store(directory)
        content, size = store.manifest, sum(store.sizes().values())
        times = content.times
        if not times:
            return Pruned([], [])
        oldest = _oldest_needed(store, keep_last, keep_ms)
        result = Pruned([n for n in times if n >= oldest.id], [n for n in times if n < oldest.id])
        first = result.kept[0]  # an earlier pruning may have removed more than this one
        result.removed_before_ms = times[first] if first > 1 else oldest.time_ms
        for number in result.removed:
            del content.snapshots[number]
        result.removed_topics = _forget(content, oldest)
        partitions = [
            (TopicPartition(name, index), content.generations[topic.generation].partitions[index])
            for name, topic in oldest.topics.items()
            if topic.generation in content.generations
            for index in range(len(topic.partitions))
        ]
        for tp, partition in partitions:
            _trim(partition, oldest.topics[tp.topic].partitions[tp.partition].start)
        if not dry_run:
            store.seal()  # compaction may need the space
        for tp, partition in partitions:
            compaction = _Compaction(store, tp, partition, oldest.topics[tp.topic])
            if compaction.is_due():
                if not dry_run and (problem := compaction.run()):
                    result.errors.append(f"{tp} was not compacted: {problem}.")
                else:
                    result.compacted.append(str(tp))
        if not dry_run:
            store.seal()
        result.freed_bytes = size - sum(store.sizes().values())
        return result


def _oldest_needed(store: Store, keep_last: int, keep_ms: int) -> Snapshot:
    """Return the oldest snapshot to keep, or an empty one if nothing may be removed.

    Only a run that ended before the window shows what the source had deleted by its start.
    """
    times = store.manifest.times
    first = [*times][-keep_last:][0]
    if not keep_ms:
        return store.snapshot(first)
    # From the latest snapshot, so that the history of a job that has stopped does not run out.
    since = max(min(times[max(times)], now_ms()) - keep_ms, 0)
    earlier = takewhile(lambda number: number <= first and times[number] < since, times)
    # By time, since a run whose clock was behind may really lie within the window.
    for number in sorted(earlier, key=lambda number: (times[number], number), reverse=True):
        snapshot = store.snapshot(number)
        if snapshot.end_ms < since:
            return snapshot
    return Snapshot(time_ms=since)


def _forget(content: Manifest, oldest: Snapshot) -> list[str]:
    """Forget the topics and offsets that were gone by the oldest snapshot. Return the topics."""
    latest = content.latest
    assert latest is not None
    fates = generation_fates(content.generations, oldest)
    gone = [number for number, fate in fates.items() if fate is GenerationFate.GONE]
    names = [content.generations.pop(number).name for number in gone]
    latest.topics = {n: t for n, t in latest.topics.items() if t.generation in content.generations}
    for group in latest.groups.values():
        for name in list(group.offsets):
            if offsets_fate(group, name, latest.topics, oldest) is not OffsetsFate.KEPT:
                group.forget(name)
    latest.groups = {name: group for name, group in latest.groups.items() if group.offsets}
    return sorted(names)


def _trim(partition: Partition, start: int) -> None:
    """Remove the segments below an offset."""
    partition.segments = [each for each in partition.segments if each.end > start]
    first = min([start, *(each.start for each in partition.segments)])
    partition.start = max(partition.start, first)
    partition.defects = [each for each in partition.defects if each.stop > partition.start]


class _Compaction:
    """The compaction of a partition, as far as the source had compacted at the oldest snapshot."""

    def __init__(
        self, store: Store, tp: TopicPartition, partition: Partition, topic: Topic
    ) -> None:
        self._store, self._tp, self._partition = store, tp, partition
        self._origin = store.manifest.generations[topic.generation].origin
        span = topic.partitions[tp.partition]
        self._stop = max((s.end for s in partition.segments if s.end <= span.cleaned), default=0)
        # A tombstone must outlast the values that it deletes, also if the source lacks both.
        self._tombstones = min(span.tombstones, partition.compacted)

    def _segments(self, stop: int) -> list[Segment]:
        return [each for each in self._partition.segments if each.start < stop]

    def is_due(self) -> bool:
        """Return whether a third of the bytes are new, which limits rewrites and uploads."""
        segments = self._segments(self._stop)
        dirty = sum(each.size for each in segments if each.end > self._partition.compacted)
        return 3 * dirty > sum(each.size for each in segments)

    def run(self) -> str | None:
        """Compact the partition, or return what prevents it."""
        if any(self._store.check(self._tp, each) for each in self._segments(self._stop)):
            return "it is damaged. Run kavka backup check"
        try:
            while self._partition.compacted < self._stop:
                self._round()
        except KafkaError as error:
            return str(error)
        return None

    def _reads(self, offset: int, stop: int) -> Iterator[list[Batch]]:
        while offset < stop:
            fetched = self._store.read(self._tp, self._partition.segments, offset, stop, READ_BYTES)
            yield list(fetched.batches)
            offset = fetched.next_offset

    def _map_keys(self) -> tuple[dict[bytes, int], int]:
        """Return the latest offsets of the next keys, and the offset up to which they were read."""
        latest: dict[bytes, int] = {}
        for batches in self._reads(self._partition.compacted, self._stop):
            for batch in batches:
                latest.update(
                    (_digest(r.key), r.offset) for r in batch.records()[0] if r.key is not None
                )
                if len(latest) >= KEYS_MAX:
                    return latest, batch.stop
        return latest, self._stop

    def _round(self) -> None:
        """Remove overwritten records, and the tombstones that the source had removed."""
        partition, (latest, mapped) = self._partition, self._map_keys()

        def is_needed(record: Record) -> bool:
            if record.key is None:
                return True
            if record.value is None and record.offset < self._tombstones:
                return False
            return latest.get(_digest(record.key), 0) <= record.offset

        def filtered(batches: list[Batch]) -> Iterator[Parsed]:
            for batch in batches:
                kept = list(filter(is_needed, batch.records()[0]))
                if kept and (found := trimmed(batch)):
                    is_whole = len(kept) == found[0].records_count
                    yield (
                        found if is_whole else rebuilt(found[0], kept, batch.start, kept[-1].offset)
                    )

        old = self._segments(mapped)
        new: list[Segment] = []
        end = partition.start
        for batches in self._reads(end, old[-1].end if old else end):
            for chunk in chunks(filtered(batches), end, end, self._origin, Gaps()):
                self._store.write(self._tp, new, chunk.data, SEGMENT_BYTES)
                end = chunk.stop
        partition.segments[: len(old)] = new
        partition.compacted = mapped
        partition.add_defect(Defect("compacted", partition.start, mapped))
        self._store.save_after(0)


def _digest(key: bytes) -> bytes:
    return blake2b(key, digest_size=15).digest()
