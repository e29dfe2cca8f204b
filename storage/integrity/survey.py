"""The survey of a ``.log`` file: every byte belongs to an intact batch or to a damaged range.

After damage, the survey continues at the next intact batch. That is the first valid one
(``batch_reader.py``) that lies beyond the damaged batch (``damaged_batch.py``) and whose offset the
damage has spared (``zeroed_offsets.py``).
"""

from collections.abc import Iterator
from typing import NamedTuple

from kavka.storage.integrity.batch_reader import BatchReader
from kavka.storage.integrity.batch_scan import BatchPosition
from kavka.storage.integrity.damaged_batch import DamagedBatch, end_without_header
from kavka.storage.integrity.zeroed_offsets import may_have_zeroed_offset


class Damage(NamedTuple):
    """A byte range of a segment that should hold certain offsets, but has no intact batch."""

    position: int
    size: int  # 0 if the bytes are missing
    base_offset: int
    last_offset: int  # below ``base_offset`` if no offset is affected
    reason: str
    unreplayed_from: int = -1
    """If the producer state was built without this range: the first offset of the transactions
    that were open there, whose outcome is unknown, or else ``base_offset``."""

    def includes(self, offset: int) -> bool:
        """Return whether the range has ``offset``, or has no offset and lies just before it."""
        return self.base_offset <= offset <= max(self.last_offset, self.base_offset)


def survey(reader: BatchReader, position: int, expected: int) -> Iterator[BatchPosition | Damage]:
    """Yield the intact batches and damaged ranges from ``position``, a batch boundary.

    ``expected`` is the lowest offset that can follow. Raises OSError if the disk has failed.
    """
    epoch = -1
    while position < reader.end:
        batch = reader.batch_at(position)
        if batch is None:
            reason = _why_unreadable(reader, position)
        else:
            reason = reader.flaw(batch, expected, epoch) or reader.flaw_as_last(batch, expected)
        if batch is not None and not reason:
            yield batch
            position += batch.size
            expected = batch.last_offset + 1
            epoch = batch.leader_epoch
            continue
        following = _next_intact(reader, position, expected)
        end = reader.end if following is None else following.position
        end_offset = reader.offset_limit if following is None else following.base_offset
        yield Damage(position, end - position, expected, end_offset - 1, reason)
        position = end
        expected = end_offset


def _why_unreadable(reader: BatchReader, position: int) -> str:
    cut = reader.header_at(position)
    return f"a batch of {cut.size} bytes is incomplete" if cut else "invalid batch header"


def _next_intact(reader: BatchReader, position: int, expected: int) -> BatchPosition | None:
    """Return the first intact batch after the damaged one at ``position``."""
    stated = reader.header_at(position)
    is_plausible = stated is not None and expected <= stated.base_offset < reader.offset_limit
    damaged = stated if is_plausible else None
    if damaged is None:
        end = end_without_header(reader, position)
    else:
        end = DamagedBatch(reader, damaged, expected).end()
    doubted = None  # the latest batch whose offset may be too low
    for batch in reader.valid_batches_after(end - 1, expected):
        if damaged is not None and batch.continues(damaged):
            return batch
        is_as_low = doubted is not None and _repeats_offset(batch, doubted)
        if not is_as_low and not may_have_zeroed_offset(reader, batch, stated, expected):
            return batch
        doubted = batch
    return None


def _repeats_offset(batch: BatchPosition, previous: BatchPosition) -> bool:
    return batch.adjoins(previous) and batch.base_offset <= previous.last_offset
