"""The rules that tell whether damage has zeroed the first bytes of the next batch's offset.

The CRC does not cover the offset, so such a batch looks intact. Its offset is the true one modulo a
power of 256, and being too low, it would hide the loss before it. The first rule that applies
counts:

1. **No zeros:** the offset is trusted unless it follows zeros, or a sector ends at it.
2. **Next batch:** the batch after it implies a higher offset that fits, or confirms this one.
3. **Gap:** a valid batch follows after a gap. Compaction leaves gaps too, and a value can end in
   zeros, so only a whole zeroed sector counts against the offset.
4. **Known end:** the recovery point or the high watermark confirms the offset.
5. **Unconfirmed:** the offset is distrusted if there are zeros and room for a higher one.
"""

from typing import Final

from kavka.protocol.records.batch import LOG_OVERHEAD
from kavka.storage.integrity.batch_reader import BatchReader
from kavka.storage.integrity.batch_scan import BatchPosition

_SECTOR: Final = 512
_ALL_MODULI: Final = tuple(256**kept for kept in range(8))  # by the bytes that an offset keeps


def may_have_zeroed_offset(
    reader: BatchReader, batch: BatchPosition, damaged: BatchPosition | None, expected: int
) -> bool:
    """Return whether the damage before a valid batch may have lowered its offset.

    ``damaged`` is what the header at the start of the damage states, and ``expected`` the lowest
    offset that can follow the intact batches before it.
    """
    # If the damaged header leads up to this batch, a few zeros before it may be a value's.
    is_vouched = damaged is not None and _leads_up_to(reader, damaged, batch)
    follows_zeros = _follows_zeros(reader, batch, _SECTOR if is_vouched else LOG_OVERHEAD)
    # Zeros can end at any byte, and other damage is only suspected up to a sector's end.
    moduli = _ALL_MODULI if follows_zeros else _sector_moduli(batch)
    if not moduli:
        return False
    next_offset = batch.last_offset + 1
    if after := reader.batch_at(batch.end):
        if _implies_higher_offset(after, batch, moduli):
            return True
        if after.base_offset == next_offset:
            return False
        is_valid_after_gap = not reader.flaw(after, next_offset)
        if is_valid_after_gap:
            return _follows_zeroed_sector(reader, batch, after.base_offset)
    if next_offset == reader.known_end:
        return False
    if _follows_zeroed_sector(reader, batch, reader.offset_limit):
        return True
    return follows_zeros and not is_vouched and _may_begin_in_zeros(reader, batch, expected)


def _leads_up_to(reader: BatchReader, damaged: BatchPosition, batch: BatchPosition) -> bool:
    """Return whether a damaged header's length and offsets fit the batch after it."""
    if not batch.adjoins(damaged):
        return False
    if batch.base_offset > damaged.last_offset:
        return True
    # The record count also gives the last offset, unless zeros or compaction have lowered it.
    count = 1 if damaged.header is None else damaged.header.records_count
    is_count_usable = count > 0 and not reader.may_be_compacted
    return is_count_usable and batch.base_offset == damaged.base_offset + count


def _implies_higher_offset(
    after: BatchPosition, batch: BatchPosition, moduli: tuple[int, ...]
) -> bool:
    """Return whether a batch would end right before ``after`` without its zeroed bytes."""
    gap = after.base_offset - (batch.last_offset + 1)
    implied = batch.base_offset + gap
    return gap > 0 and any(implied % each == batch.base_offset for each in moduli)


def _may_begin_in_zeros(reader: BatchReader, batch: BatchPosition, expected: int) -> bool:
    """Return whether the zeros before a batch may reach into its unconfirmed offset."""
    if batch.base_offset == 0:  # no bytes would precede the log's first batch
        return True
    if reader.may_be_compacted and not _follows_zeros(reader, batch, _SECTOR):
        return False  # compaction explains the room, and a value a few zeros
    following = next(reader.valid_batches_after(batch.end, expected), None)
    end_offset = following.base_offset if following else reader.reached_offset
    return _has_room(batch, _ALL_MODULI, end_offset)


def _follows_zeroed_sector(reader: BatchReader, batch: BatchPosition, end_offset: int) -> bool:
    """Return whether a zeroed sector ends in an offset that has room up to ``end_offset``."""
    if not _has_room(batch, _sector_moduli(batch), end_offset):
        return False
    sector_end = batch.position + _bytes_to_sector_end(batch)
    return reader.buffer.are_zeros(sector_end - _SECTOR, _SECTOR)


def _follows_zeros(reader: BatchReader, batch: BatchPosition, size: int) -> bool:
    return reader.buffer.are_zeros(batch.position - size, size)


def _bytes_to_sector_end(batch: BatchPosition) -> int:
    return -batch.position % _SECTOR


def _sector_moduli(batch: BatchPosition) -> tuple[int, ...]:
    """Return the modulus of a batch's offset if a sector ends at or just after its start."""
    lost_bytes = _bytes_to_sector_end(batch)
    if lost_bytes >= LOG_OVERHEAD:
        return ()
    kept_bytes = max(8 - lost_bytes, 0)
    return (256**kept_bytes,)


def _has_room(batch: BatchPosition, moduli: tuple[int, ...], end_offset: int) -> bool:
    """Return whether the true offsets may be higher by one of ``moduli``, yet below the end."""
    return any(batch.base_offset < each < end_offset - batch.last_offset for each in moduli)
