"""A copy into a backup, which also starts generations, repairs files and leaves snapshots."""

import asyncio
import random
import time
from collections.abc import Callable, Collection, Mapping
from typing import Final

from kavka.client.consumer.batches import Fetched
from kavka.client.copy import configs, stored_backup
from kavka.client.copy.backup import BackupSide
from kavka.client.copy.batches import cleaned_offset
from kavka.client.copy.cluster import ClusterSide
from kavka.client.copy.concurrency import for_each
from kavka.client.copy.copier import Copier
from kavka.client.copy.manifest import Group, Span, Topic
from kavka.client.copy.model import (
    READ_BYTES,
    CopyError,
    Defect,
    Diverged,
    Extent,
    GroupState,
    Selector,
    Side,
    TopicState,
    now_ms,
)
from kavka.client.copy.options import Options
from kavka.client.copy.partition import Pair
from kavka.client.copy.store import file_name
from kavka.client.copy.stored import DESCRIPTION, SUBJECT
from kavka.client.copy.stored_access import is_denial
from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition

SNAPSHOT_SECONDS: Final = 3600  # between two snapshots of --follow
SCRUB_BYTES: Final = 256 << 20  # of random old files, which are read before each snapshot
_PROBE_BYTES: Final = 32 << 10
_COPIED_AGAIN: Final = (
    "The topics were restored from this backup and have new ids, so this run copies all their "
    "records again. No action is needed."
)


class BackupRun(Copier):
    """One run of ``kavka copy`` to a directory."""

    _rewinds_groups = True

    def __init__(self, source: Side, target: BackupSide, options: Options) -> None:
        super().__init__(source, target, options)
        self._backup, self._store = target, target.store
        self._next_snapshot = 0.0  # monotonic time
        self._takes_snapshot = True  # after the current pass
        self._known_damage = self._store.suspects()
        self._spans: dict[TopicPartition, Span] = {}  # in the current pass
        self._unmatched: list[CopyError] = []

    async def run(self, on_retry: Callable[[str], None], *, is_last: bool = True) -> None:
        mode, content = self._options.mode, self._store.manifest
        self._takes_snapshot = is_last or time.monotonic() >= self._next_snapshot
        if self._takes_snapshot and mode != "verify":
            await self._scrub()
        await super().run(on_retry, is_last=is_last)
        self._unmatched = []
        if self._takes_snapshot and mode == "copy":
            if content.next_snapshot in content.times:
                self.report.snapshot = content.next_snapshot
            self._store.seal()
            self._store.save_suspects()
            self._known_damage = set(self._store.damage)
            self._next_snapshot = time.monotonic() + SNAPSHOT_SECONDS

    async def _pass(self) -> None:
        self._backup.begin()
        await super()._pass()
        for error in self._unmatched:
            self._fail("Selection", error)
        if self._wants_stored() and self._options.mode == "verify":
            self.report.not_compared.append(DESCRIPTION)
        elif self._wants_stored():
            with self._isolated(SUBJECT):
                await self._take_stored()
        if self._options.mode == "copy":
            self._report_damage()
            self._backup.finish(map(self._renamed, self._failed), self.report.errors)

    # -- topics -----------------------------------------------------------------------------

    def _require_matches(
        self, kind: str, patterns: Mapping[str, Selector], names: Collection[str]
    ) -> None:
        try:
            super()._require_matches(kind, patterns, names)
        except CopyError as error:
            if self._store.manifest.latest is None or (kind == "topic" and not names):
                raise
            self._unmatched.append(error)  # one deleted topic must not stop the backup of the rest

    async def _select_topics(self) -> Mapping[str, TopicState | Exception]:
        topics, held = dict(await super()._select_topics()), self._backup.snapshot.topics
        if self._options.new_name:
            return topics
        unseen = [name for name in held if name not in topics and held[name].state == "live"]
        for name, reason in (await self._source.absent(unseen)).items():
            if reason == "deleted":
                held[name].state = "deleted"
                self.report.warnings.append(
                    f"{name} was deleted. The backup keeps it until pruned."
                )
            elif self._options.topics(name):
                topics[name] = CopyError(
                    "an earlier run copied it, but now the source denies access. Grant that again, "
                    "or if the topic is gone, leave it out with --exclude-topic"
                )
            else:
                held[name].state = "excluded"
        return topics

    async def _prepare(self, name: str, topic: TopicState, found: TopicState | None) -> list[Pair]:
        if found is None or self._options.mode == "verify":
            return await super()._prepare(name, topic, found)
        is_recreated = found.origin != topic.origin
        if not is_recreated:
            try:
                return await super()._prepare(name, topic, found)
            except Diverged:
                if self._source.is_backup or self._options.until_ms is not None:
                    raise  # the user may have chosen an earlier state
        old = self._backup.generation(self._renamed(name)).finished
        is_restored = is_recreated and await self._is_restored(name, topic, found)
        pairs = await super()._prepare(name, topic, None)
        if is_restored and old:
            if self._options.mode == "copy":
                self._backup.generation(self._renamed(name)).restored_from = old.generation
            if _COPIED_AGAIN not in self.report.warnings:
                self.report.warnings.append(_COPIED_AGAIN)
            return pairs
        self.report.warnings.append(
            f"{name} was {'recreated' if is_recreated else 'truncated or recreated'}, so its "
            "backup starts a new generation."
            + (f" --snapshot {old.snapshot} restores the old one." if old else "")
        )
        return pairs

    async def _is_restored(self, name: str, topic: TopicState, found: TopicState) -> bool:
        """Return whether a topic with a new id still has what a whole restore has put there."""
        if not self._backup.was_restored or len(topic.partitions) < len(found.partitions):
            return False
        pairs = (await self._pairs_of(name, topic, found))[: len(found.partitions)]
        if any(each.source.extent.stable < each.target.extent.end for each in pairs):
            return False
        try:
            await for_each(pairs, Pair.require_same_records)
        except CopyError, KafkaError, OSError:  # also damage, which must not stop the new copy
            return False
        return True

    async def _check(self, pair: Pair) -> None:
        try:
            await super()._check(pair)
        except CopyError, KafkaError:  # damage must not be taken for a change of the source
            tp = pair.target.tp
            last = self._backup.partition(tp).segments[-2:] if pair.target.extent.end else []
            if not [defect for each in last for defect in self._store.check(tp, each)]:
                raise
            await super()._check(pair)

    # -- records ----------------------------------------------------------------------------

    async def _transfer(self, pair: Pair) -> None:
        tp, ours = pair.target.tp, pair.source.extent
        partition, before = self._backup.partition(tp), self._span_before(tp) or Span(0, 0)
        await self._repair(pair)
        if partition.end < ours.start:
            if self._was_begun(tp):
                partition.add_defect(Defect("missed", partition.end, ours.start))
            partition.end = ours.start
            await self._backup.start_at(tp, ours.start, ours.start)
            pair.target.extent = Extent(partition.start, ours.start, ours.start)
        for defect in pair.topic.defects.get(tp.partition, ()):
            if defect.stop > partition.end:
                partition.add_defect(defect)
        await super()._transfer(pair)
        span = self._spans[tp] = Span(ours.start, ours.stable, before.cleaned, before.tombstones)
        if self._takes_snapshot and configs.is_compacted(pair.topic):
            span.cleaned = await self._find_cleaned(pair, max(span.cleaned, ours.start))
            # Only where pruning could remove one, since this decodes the records.
            span.tombstones = await self._find_tombstone(
                pair, max(span.tombstones, ours.start), min(partition.compacted, ours.stable)
            )

    def _was_begun(self, tp: TopicPartition) -> bool:
        """Return whether a run has reached a partition, and not merely listed it."""
        return bool(self._span_before(tp) or self._backup.partition(tp).end)

    def _report_lost(self, tp: TopicPartition, start: int, stop: int) -> None:
        if self._was_begun(tp._replace(topic=self._renamed(tp.topic))):
            super()._report_lost(tp, start, stop)

    def _span_before(self, tp: TopicPartition) -> Span | None:
        topic = self._backup.generation(tp.topic).finished
        is_known = topic is not None and tp.partition < len(topic.partitions)
        return topic.partitions[tp.partition] if topic and is_known else None

    async def _cover(self, pair: Pair, start: int, stop: int, timestamp: int = -1) -> None:
        partition = self._backup.partition(pair.target.tp)
        partition.end = max(partition.end, stop)

    async def _read(self, pair: Pair, start: int, stop: int, size: int) -> Fetched:
        """Read from the source, and record what compaction may have removed too early."""
        fetched = await super()._read(pair, start, stop, size)
        tp, ours, end = pair.target.tp, pair.source.extent, pair.target.extent.end
        if self._source.is_backup or not configs.is_compacted(pair.topic) or end <= ours.start:
            return fetched
        generation, is_repair = self._backup.generation(tp.topic), start < end
        since = generation.finished.time_ms if generation.finished else generation.time_ms
        is_late = configs.outlasts_tombstones(pair.topic, now_ms() - since)
        if (is_late or is_repair) and cleaned_offset(fetched, start) is not None:
            defect = Defect("tombstones", min(start, end), stop)
            self._backup.partition(tp).add_defect(defect)
            if is_repair:
                self._backup.partition(tp).add_defect(Defect("compacted", start, ours.stable))
            elif self._takes_snapshot:  # not in each pass of --follow
                self.report.add_lost(defect.describe(tp))
        return fetched

    async def _find_cleaned(self, pair: Pair, known: int) -> int:
        """Return an offset that the source's compaction has reached, by samples from the end."""
        offset = stop = pair.source.extent.stable
        while offset > known:
            offset = max(known, stop - max(4 * (stop - offset), 256))
            reading = self._source.read(pair.source.tp, offset, stop, _PROBE_BYTES)
            if (found := cleaned_offset(await reading, offset, needs_proof=True)) is not None:
                return max(found, known)
        return known

    async def _find_tombstone(self, pair: Pair, offset: int, stop: int) -> int:
        """Return the offset of the source's first tombstone in a range, or else the range's end."""

        async def search_one_read(start: int) -> tuple[int, bool]:
            fetched = await self._source.read(pair.source.tp, start, stop, READ_BYTES)
            with self._source.budget.holding(len(fetched.data)):
                await self._throttle(len(fetched.data))
            for record in (each for batch in fetched.batches for each in batch.records()[0]):
                if record.value is None:
                    return record.offset, True
            return fetched.next_offset, False

        is_found = False
        while offset < stop and not is_found:
            offset, is_found = await search_one_read(offset)
        return offset

    # -- damage -----------------------------------------------------------------------------

    async def _scrub(self) -> None:
        """Check the sizes of all files, and the content of a sample and of suspects."""
        store, budget = self._store, SCRUB_BYTES
        suspects = store.suspects()
        files = [(tp, each) for tp, partition in store.partitions() for each in partition.segments]
        random.shuffle(files)
        for tp, segment in files:
            store.check(tp, segment, reads=budget > 0 or file_name(tp, segment) in suspects)
            budget -= segment.size
            await asyncio.sleep(0)

    async def _repair(self, pair: Pair) -> None:
        """Copy the damaged records again, as far as the source has them."""
        tp, ours = pair.target.tp, pair.source.extent
        if not self._store.damage or pair.topic.defects.get(tp.partition):
            return
        for segment in self._backup.partition(tp).segments:
            ranges = [(each.start, each.stop) for each in self._store.lost(tp, segment)]
            if ranges and segment.start >= ours.start and not configs.is_compacted(pair.topic):
                ranges = [(segment.start, segment.end)]  # the damaged file can then go
            for first, stop in ranges:
                if (start := max(first, ours.start)) < stop:
                    self.report.topics[tp.topic].lag += stop - start
                    with self._backup.replacing(tp, start, stop):
                        await self._copy_range(pair, start, stop)
                    self.report.warnings.append(
                        f"{self._store.damage[file_name(tp, segment)]}. Offsets {start} to "
                        f"{stop - 1} were copied again."
                    )

    def _report_damage(self) -> None:
        """Fail for damage that could not be repaired, but only in the run that finds it."""
        store = self._store
        for tp, partition in store.partitions() if store.damage else ():
            for segment in partition.segments:
                if (name := file_name(tp, segment)) in store.damage:
                    for defect in store.lost(tp, segment):
                        lines = (
                            self.report.warnings
                            if name in self._known_damage
                            else self.report.errors
                        )
                        lines.append(f"{store.damage[name]}. Not repaired: {defect.describe(tp)}")

    # -- the snapshot -----------------------------------------------------------------------

    def _wants_stored(self) -> bool:
        options = self._options
        return not options.topic_patterns or bool(options.with_access) or options.cipher is not None

    async def _take_stored(self) -> None:
        """Give the snapshot what users have stored. It keeps the earlier items if that fails."""
        options, source, snapshot = self._options, self._source, self._backup.snapshot
        if isinstance(source, BackupSide):
            snapshot.stored = source.snapshot.stored
        elif isinstance(source, ClusterSide) and self._takes_snapshot:  # not in each pass
            try:
                snapshot.stored = await stored_backup.take(
                    source.stored, snapshot.stored, options.cipher, self.report
                )
            except KafkaError as error:
                if not is_denial(error):
                    raise
                if options.with_access is not False:
                    raise CopyError(
                        "the source's user needs DescribeConfigs on the cluster. To leave them "
                        "out, pass --no-acls"
                    ) from None
                self._note(f"{SUBJECT}, which the source's user may not read.")

    async def _copy_groups(
        self, groups: Mapping[str, GroupState | Exception], pairs: Mapping[TopicPartition, Pair]
    ) -> None:
        if self._options.mode == "copy":
            self._record_topics(pairs)
            self._record_deleted_offsets(groups, {tp.topic for tp in pairs})
        await super()._copy_groups(groups, pairs)

    def _record_topics(self, pairs: Mapping[TopicPartition, Pair]) -> None:
        snapshot, number = self._backup.snapshot, self._store.manifest.next_snapshot
        for pair in pairs.values():  # a topic's partitions are in order
            tp, topic = pair.target.tp, pair.topic
            if tp.partition == 0:
                old, generation = snapshot.topics.get(tp.topic), self._backup.generations[tp.topic]
                if old and old.generation != generation:
                    for group in snapshot.groups.values():
                        group.forget(tp.topic)
                self._backup.generation(tp.topic).snapshot = number
                snapshot.topics[tp.topic] = Topic(
                    generation,
                    number,
                    snapshot.time_ms,
                    topic.topic_id,
                    topic.replication_factor,
                    topic.configs,
                    [],
                )
            snapshot.topics[tp.topic].partitions.append(self._spans.pop(tp))

    def _record_deleted_offsets(
        self, groups: Mapping[str, GroupState | Exception], topics: set[str]
    ) -> None:
        for name, stored in self._backup.snapshot.groups.items():
            group = groups.get(name, GroupState(False, {}))
            if not self._options.groups(name) or not isinstance(group, GroupState):
                continue
            if any(tp.topic in topics for tp in group.unreadable):
                continue  # the group fails, and keeps its stored offsets
            for topic in topics:
                if self._renamed(topic) in stored.offsets:
                    self._drop_outdated_offsets(stored, group, topic)

    def _drop_outdated_offsets(self, stored: Group, group: GroupState, topic: str) -> None:
        """Make room for a group's current offsets in a topic, or note that it has none."""
        name = self._renamed(topic)
        # Their share coordinator may be unavailable, which is no deletion.
        unreported = {
            index: commit
            for index, commit in stored.offsets[name].items()
            if TopicPartition(topic, index) in group.without_offset
        }
        if unreported and stored.is_share and name not in stored.deleted:
            stored.offsets[name] = unreported
        elif any(tp.topic == topic for tp in group.offsets):
            stored.forget(name)
        else:
            stored.deleted.setdefault(name, self._store.manifest.next_snapshot)
