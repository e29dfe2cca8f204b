"""Loading of a log's leader epochs, and their rebuild from the batches."""

from contextlib import suppress
from typing import Final

from kavka.protocol.errors import KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.runtime.loggers import get_logger
from kavka.storage.checkpoints import LEADER_EPOCHS, CorruptCheckpoint
from kavka.storage.loading.partition_files import PartitionFiles
from kavka.storage.log.epochs import UNDEFINED_EPOCH, LeaderEpochCache
from kavka.storage.log.segments import Segments

log = get_logger("kavka.storage.log.recovery")

_EPOCHS_PROBED: Final = 8  # each costs an index lookup at every start


def load_epochs(files: PartitionFiles, partition: TopicPartition) -> tuple[LeaderEpochCache, bool]:
    """Return the leader epochs, and whether their file is corrupt. Raises OSError."""
    path = files.path(LEADER_EPOCHS)
    if LEADER_EPOCHS not in files.names:
        return LeaderEpochCache(path), False
    try:
        return LeaderEpochCache.load(files.fs, path), False
    except CorruptCheckpoint as error:
        log.warning(
            "Found a corrupt leader epoch checkpoint, rebuilding it from the log: %s partition=%s",
            error,
            partition,
        )
        return LeaderEpochCache(path), True


def complete_epochs(
    epochs: LeaderEpochCache, segments: Segments, offsets: range, *, is_corrupt: bool
) -> None:
    """Fit the epochs to a log's ``offsets``, rebuilding them if they lack the last batch's."""
    epochs.truncate_from_end(offsets.stop)
    last = _epoch_before(segments, offsets.stop)
    if is_corrupt or (offsets and last > epochs.latest_epoch):
        epochs.clear()
        for segment in segments:
            with suppress(KafkaError):  # a corrupt segment fails only those who read it
                for batch in segment.batches(skip_damage=True):
                    epochs.replay(batch.leader_epoch, batch.base_offset)
    # Releases up to 0.4.0 continued a copied log in the new topic's low epoch, which removed
    # the copied epochs from the cache. Their batches end where one of the first entries starts.
    starts = [each.start_offset for each in epochs.entries()[:_EPOCHS_PROBED]]
    earlier = [_epoch_before(segments, offset) for offset in starts]
    epochs.highest_loaded = max(last, epochs.latest_epoch, *earlier)
    epochs.truncate_from_start(offsets.start)


def _epoch_before(segments: Segments, offset: int) -> int:
    """Return the leader epoch of the last batch that starts below ``offset``, or -1 if unknown."""
    epoch = UNDEFINED_EPOCH
    if offset > segments.first.base_offset and (segment := segments.floor(offset - 1)).size:
        with suppress(KafkaError):
            for batch in segment.batches_from(offset - 1):
                if batch.base_offset >= offset:
                    break
                epoch = batch.leader_epoch
    return epoch
