"""The replacement of a log's losses with batches that clients skip.

The bytes are set aside first, and the segments are replaced oldest first. Log recovery then derives
indexes and producer state again. After an interruption, the broker's next start does that.
"""

import os
import random
from collections.abc import Iterable, Iterator
from contextlib import suppress
from heapq import merge
from itertools import pairwise

from kavka.config.topic import TOPIC_OPTIONS, TopicConfig
from kavka.protocol.records.control import EndTxnMarker, build_end_txn_marker
from kavka.protocol.topics import TopicPartition
from kavka.runtime.clock import Clock
from kavka.storage.checkpoints import LEADER_EPOCHS, CorruptCheckpoint
from kavka.storage.encryption.batches import FRONT_SIZE, key_id_of
from kavka.storage.integrity.batch_scan import BatchPosition, parse_batch
from kavka.storage.integrity.survey import Damage
from kavka.storage.loading.loader import load_log
from kavka.storage.log.damage import placeholder
from kavka.storage.log.epochs import LeaderEpochCache
from kavka.storage.log.savepoint import SAVEPOINT_FILES
from kavka.storage.log.segment import MAX_RELATIVE_OFFSET, Segment
from kavka.storage.log.truncated_files import FileRange, Tail, write_tail
from kavka.storage.names import GAP_SUFFIX, segment_file
from kavka.storage.offline import replace_log, write_copy
from kavka.storage.open_files import OpenFiles
from kavka.storage.producers.snapshots import SnapshotFiles, encode_snapshot
from kavka.storage.salvage.damaged_log import DamagedLog, Loss, intact_batches
from kavka.storage.salvage.transactions import MarkerPlan


class Salvage:
    """The salvage of one log. Only :meth:`execute` writes. Raises KafkaError and OSError."""

    def __init__(self, partition: TopicPartition, log: DamagedLog, losses: list[Loss]) -> None:
        self.partition = partition
        self.plan = MarkerPlan(log, losses)
        self.losses = sorted(losses + self.plan.displaced, key=lambda each: each.offsets.start)
        self._log = log
        self._epochs = LeaderEpochCache(os.path.join(log.directory, LEADER_EPOCHS))
        with suppress(CorruptCheckpoint):
            self._epochs = LeaderEpochCache.load(log.fs, self._epochs.path)

    def execute(self, clock: Clock, rng: random.Random) -> str | None:
        """Replace the losses, and return the directory that holds their bytes, if they have any."""
        log, fs = self._log, self._log.fs
        path = self._set_aside(clock.wall_ms())
        changed = [*dict.fromkeys(each.segment for each in self.losses)]
        # Older snapshots can hold open transactions whose records have expired.
        snapshots = SnapshotFiles(fs, log.directory)
        for offset in snapshots.offsets():
            if offset <= changed[0].base_offset:
                snapshots.delete(offset)
        for name in SAVEPOINT_FILES:  # they hold producer state too
            fs.unlink(os.path.join(log.directory, name), missing_ok=True)
        for old in changed:
            first = next(intact_batches(old), None)
            key = log.keys.get(key_id_of(old.pread(FRONT_SIZE, first.position))) if first else None
            new = write_copy(fs, old, self._batches(old), log.keys, key)
            if self.plan.has_transactions:  # later transaction indexes refer to this segment
                for later in log.segments[log.segments.index(old) :]:
                    fs.unlink(later.offset_index.path, missing_ok=True)
            self._excuse_overflow(old)
            replace_log(fs, old, new)
        self._recover(clock, rng)
        return path

    def _excuse_overflow(self, segment: Segment) -> None:
        """Make a valid gap of the lost offsets that are too large for the segment."""
        end = _capacity_end(segment)
        if any(each.segment is segment and end in each.offsets for each in self.losses):
            name = segment_file(segment.offset_limit, GAP_SUFFIX)
            self._log.fs.atomic_write(os.path.join(segment.directory, name), b"%d" % end)

    def _set_aside(self, now_ms: int) -> str | None:
        ranges = [
            FileRange(each.segment.path, *each.damage[:3], False, each not in self.plan.displaced)
            for each in self.losses
            if each.damage.size
        ]
        if not ranges:
            return None
        last = max(self.losses[-1].damage.last_offset, 0)
        tail = Tail(now_ms, False, ranges[0].base_offset, last, 0)
        path = os.path.join(self._log.directory, tail.name)
        # Stray bytes after a segment have the same name as damage at the start of the next.
        ranges = [*{each.name: each for each in ranges}.values()]
        write_tail(self._log.fs, path, ranges, lambda: False, kept_free=0)
        return path

    def _batches(self, old: Segment) -> Iterator[tuple[BatchPosition, bytes]]:
        """Yield the intact batches, and those that replace the losses."""
        lost = {each.damage.position: each.damage for each in self.losses if each.segment is old}
        kept = (each for each in intact_batches(old) if each.position not in lost)
        epoch = timestamp = -1  # the previous batch's, which leaves retention as it was
        parts: list[Iterable[BatchPosition | Damage]] = [kept, lost.values()]
        for each in merge(*parts, key=lambda each: each.position):
            if isinstance(each, BatchPosition):
                epoch, timestamp = each.leader_epoch, each.max_timestamp
                yield each, old.read_batch(each)
                continue
            end = min(each.last_offset + 1, _capacity_end(old))
            for data in self._cover(each.base_offset, end, epoch, timestamp):
                batch = parse_batch(data, 0, 0)
                assert batch is not None
                yield batch, data

    def _cover(self, start: int, end: int, epoch: int, timestamp: int) -> Iterator[bytes]:
        markers = self.plan.markers
        cuts = {start, end, *markers, *(offset + 1 for offset in markers)}
        cuts.update(each.start_offset for each in self._epochs.entries())
        for first, after in pairwise(sorted(each for each in cuts if start <= each <= end)):
            epoch = max(epoch, self._epochs.epoch_for_offset(first))
            if marker := markers.get(first):
                yield build_end_txn_marker(
                    EndTxnMarker(marker.type, 0),
                    producer_id=marker.producer_id,
                    producer_epoch=marker.producer_epoch,
                    timestamp=timestamp,
                    base_offset=first,
                    leader_epoch=epoch,
                )
            else:
                yield placeholder(first, after - 1, epoch, timestamp)

    def _recover(self, clock: Clock, rng: random.Random) -> None:
        stored = self._log
        log, _ = load_log(
            self.partition,
            stored.directory,
            TopicConfig({name: option.default for name, option in TOPIC_OPTIONS.items()}),
            fs=stored.fs,
            clock=clock,
            rng=rng,
            open_files=OpenFiles(4),
            producer_expiration_ms=2**62,
            evidence=stored.evidence._replace(log_start_offset=0),  # salvage deletes no segment
            knows_config=False,
            keys=stored.keys,
        )
        # A producer whose last batch is lost can continue its sequence only if it is unknown.
        before = {at: each.last_sequence for at, each in (stored.producers or {}).items()}
        kept = (
            each
            for each in log.producers.entries()
            if each.txn_first_offset >= 0 or before.get(each.producer_id) == each.last_sequence
        )
        log.producers.snapshots.write(log.log_end_offset, encode_snapshot(kept))


def _capacity_end(segment: Segment) -> int:
    """Return the first offset that a segment's indexes cannot express."""
    return segment.base_offset + MAX_RELATIVE_OFFSET + 1
