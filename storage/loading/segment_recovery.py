"""Log recovery of one segment: verify its batches, and rebuild all that is derived from them."""

from kavka.protocol.errors import KafkaError
from kavka.storage.integrity.batch_reader import BatchReader
from kavka.storage.integrity.survey import Damage, survey
from kavka.storage.log.epochs import LeaderEpochCache
from kavka.storage.log.replay import replay_batch, skip_in_replay
from kavka.storage.log.savepoint import Savepoint
from kavka.storage.log.segment import Segment
from kavka.storage.producers.manager import ProducerStateManager


class SegmentRecovery:
    """The recovery of a log's segments, one after the other.

    It also rebuilds the producer state and the leader epochs.
    """

    def __init__(self, producers: ProducerStateManager, epochs: LeaderEpochCache) -> None:
        self._producers = producers
        self._epochs = epochs
        self.recovered: set[int] = set()  # base offsets
        self.bytes = 0  # in batches past the recovery point

    def recover(
        self, segment: Segment, recovery_point: int, start: Savepoint | None = None
    ) -> bool:
        """Rebuild a segment's indexes, and mark its damage.

        Returns whether zeros follow its data, which the caller must cut from the file. The producer
        state must match ``start``, or else the start of the segment, and is advanced to its end.
        """
        reader = segment.reader()
        file_size = segment.size
        next_offset = _rewind(segment, start)
        self._replay(segment, reader, next_offset, recovery_point)
        self.recovered.add(segment.base_offset)
        return segment.size < file_size

    def _replay(
        self, segment: Segment, reader: BatchReader, expected: int, recovery_point: int
    ) -> None:
        """Extend a rewound segment over the rest of its file, from the offset ``expected``."""
        for batch in survey(reader, segment.size, expected):
            if isinstance(batch, Damage):
                self._skip(segment, _without_zeros(batch, segment, reader, expected))
                expected = batch.last_offset + 1
                continue
            position, size, base_offset, last_offset, timestamp, _ = batch
            if last_offset >= recovery_point:
                self.bytes += size
            expected = last_offset + 1
            previous_end = self._producers.end_offset
            try:
                completed = replay_batch(self._producers, segment, batch)
            except KafkaError as error:
                reason = f"a control batch cannot be read: {error}"
                self._skip(segment, Damage(position, size, base_offset, last_offset, reason))
                continue
            if completed is not None and completed.aborted:
                segment.txn_index.append(completed)
            if (epoch := batch.leader_epoch) != self._epochs.latest_epoch:
                self._epochs.pass_gap(range(previous_end, base_offset), epoch)
                self._epochs.replay(epoch, base_offset)
            segment.account(position, size, base_offset, last_offset, timestamp, last_offset)
            self._producers.end_offset = expected
            segment.last_batch = batch

    def _skip(self, segment: Segment, found: Damage) -> None:
        if found.size:
            skip_in_replay(self._producers, segment, found)
            segment.size = found.position + found.size


def _rewind(segment: Segment, start: Savepoint | None) -> int:
    """Forget what a segment knows beyond ``start``, or everything. Return its next offset."""
    if start is None:
        segment.reset_indexes()
        segment.txn_index.reset()
    else:
        segment.rewind(start.state)
    segment.damage = ()
    return segment.base_offset if start is None else start.offset


def _without_zeros(found: Damage, segment: Segment, reader: BatchReader, expected: int) -> Damage:
    """Return a damaged range without the preallocated zeros at the end of the file."""
    size = reader.data_end(found.position, expected) - found.position
    is_rolled = segment.next_base is not None
    if is_rolled and (batch := reader.batch_at(found.position)):
        size = max(size, batch.size)  # it may end in zeros, and a patch needs its size
    return found._replace(size=min(size, found.size))
