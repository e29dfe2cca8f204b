"""Log recovery of one segment: verify its batches, and rebuild all that is derived from them."""

from kavka.protocol.errors import KafkaError
from kavka.storage.integrity.survey import Damage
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
        """Rebuild a segment's indexes, mark its damage, and trim its preallocated zeros.

        Returns whether there were such zeros. The producer state must match ``start``, or else the
        start of the segment, and is advanced to the end of the segment.
        """
        reader, end, expected = segment.reader(), segment.size, segment.base_offset
        if start is None:
            segment.reset_indexes()
            segment.txn_index.reset()
        else:
            segment.rewind(start.state)
            expected = start.offset
        segment.damage = ()
        for batch in reader.survey(segment.size, expected):
            if isinstance(batch, Damage):
                size = reader.data_end(batch.position, expected) - batch.position
                if segment.next_base is not None and (whole := reader.batch_at(batch.position)):
                    size = max(size, whole.size)  # it may end in zeros, and a patch needs its size
                self._skip(segment, batch._replace(size=min(size, batch.size)))
                expected = batch.last_offset + 1
                continue
            position, size, base_offset, last_offset, timestamp, _ = batch
            if last_offset >= recovery_point:
                self.bytes += size
            expected = last_offset + 1
            try:
                completed = replay_batch(self._producers, segment, batch)
            except KafkaError as error:
                reason = f"a control batch cannot be read: {error}"
                self._skip(segment, Damage(position, size, base_offset, last_offset, reason))
                continue
            if completed is not None and completed.aborted:
                segment.txn_index.append(completed)
            self._epochs.replay(batch.leader_epoch, base_offset)
            segment.account(position, size, base_offset, last_offset, timestamp, last_offset)
            self._producers.end_offset = expected
            segment.last_batch = batch
        self.recovered.add(segment.base_offset)
        if segment.size < end:
            segment.cut_file()
        return segment.size < end

    def _skip(self, segment: Segment, found: Damage) -> None:
        if found.size:
            skip_in_replay(self._producers, segment, found)
            segment.size = found.position + found.size
