"""The survey's quick filter for reads and scrubbing. It runs in any thread, and names suspects."""

from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

from kavka.protocol.records.batch import CRC_START, HEADER_SIZE, LOG_OVERHEAD, MAGIC_OFFSET
from kavka.protocol.records.crc import crc32c
from kavka.storage.encryption.batches import CRC_OF_FORMAT, ENCRYPTED

HEAD: Final = Struct(">qiIbI2xi")  # offset, length, leader epoch, magic, CRC, last offset delta
SCREENED_BATCH_MAX: Final = 100 << 20  # a larger length is probably damaged, and only a suspect
_BATCH_COST: Final = 2048  # a batch takes about as much CPU as this many bytes


class Screened(NamedTuple):
    """The outcome of :func:`screen`."""

    size: int  # of the leading batches that passed
    next_offset: int  # follows those batches
    suspects: list[int]  # offsets to confirm
    cost: int  # in bytes, with a surcharge for each batch


def screen(data: bytes, offset: int, available: int) -> Screened:
    """Check the batches in ``data``, of which the first should be the next from ``offset``.

    ``available`` is the number of bytes from the start of ``data`` to a known batch boundary.
    """
    view, end = memoryview(data), len(data)
    at = count = 0
    epochs, previous, has_gap = (-1, -1), offset, False
    suspects: list[int] = []
    while end - at >= HEAD.size:
        base, length, epoch, magic, crc, delta = HEAD.unpack_from(data, at)
        after = at + length + LOG_OVERHEAD
        if at and end < after <= available:
            has_gap &= base < offset
            break  # the next read starts with it
        if magic == 2 or magic == ENCRYPTED:
            seed = 0 if magic == 2 else CRC_OF_FORMAT
            is_intact = (
                after >= at + HEADER_SIZE and crc32c(view[at + CRC_START : after], seed) == crc
            )
        else:  # formats v0 and v1 have their CRC in place of the leader epoch
            is_intact = (
                after > at + MAGIC_OFFSET and crc32(view[at + MAGIC_OFFSET : after]) == epoch
            )
            epoch, delta = -1, 0
        if not is_intact or after > end or base < offset:
            suspects += (previous, offset)
            if at or not is_intact or after > end or base + delta < offset:
                break  # otherwise the read may just begin inside its first batch
        if epoch != epochs[1]:
            if epoch == epochs[0]:
                suspects.append(previous)
            epochs = epochs[1], epoch
        previous, has_gap = offset, base != offset
        at, offset, count = after, base + delta + 1, count + 1
    else:
        if not at or at < end == available:
            suspects.append(offset)
    if has_gap:  # no later batch has confirmed the last one's offset
        suspects.append(previous)
    return Screened(at, offset, suspects, end + count * _BATCH_COST)
