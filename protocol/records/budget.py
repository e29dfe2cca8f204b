"""A bound on the work of decompressing, parsing and rebuilding records, in decompressed bytes.

Bytes alone do not bound the time, because tiny records, headers and blocks each cost a step in
Python. Such a step is charged as the number of bytes that take about as long to decompress.
"""

import sys
from typing import Final

BATCH_COST: Final = 2048
RECORD_COST: Final = 128
HEADER_COST: Final = 48
BLOCK_COST: Final = 512  # for a gzip member, a snappy or LZ4 block, or a zstd frame
ENTROPY_CODED_BYTE_COST: Final = 4  # of gzip or zstd, where each tiny block can have its own tables
REBUILT_BYTE_COST: Final = 96  # if records are decoded and encoded again, and all are tiny
SCANNED_BYTES_PER_COST: Final = 16  # for the checksum of a batch, and the copy of its records
RECORD_CHECK_COST: Final = 384  # for finding out whether one record breaks its topic's rules

SLICE_COST: Final = 768 * 1024  # 6,000 interpreted records, or about 2.5 ms
LAST_BATCH_COST_MAX: Final = 1536 * 1024  # enough for librdkafka's default of 10,000 records
_CONTENDED_BLOCK_COST: Final = 128 * 1024  # a wait for the GIL


class OverBudget(Exception):
    """The signal that work was given up, and must be repeated without a budget."""


class Budget:
    """The work that may still be done."""

    __slots__ = ("block_cost", "left")

    def __init__(self, left: int) -> None:
        self.left = left
        self.block_cost = BLOCK_COST

    def spend(self, cost: int) -> None:
        """Charge for work, or raise OverBudget. After that, nothing is left."""
        self.left -= cost
        if self.left < 0:
            raise OverBudget

    def require_unlimited(self) -> None:
        """Raise OverBudget for work whose cost is high or unknown, unless there is no limit."""
        self.spend(sys.maxsize)


class Slice(Budget):
    """The parsing that the event loop does for one request before it turns to others.

    A batch may begin until ``SLICE_COST`` is spent, and then has ``LAST_BATCH_COST_MAX`` to finish.
    Codecs release the GIL for each block, so blocks cost more if a thread ``competes`` for it.
    """

    __slots__ = ()

    def __init__(self, competes: bool = False) -> None:
        self.left = SLICE_COST + LAST_BATCH_COST_MAX
        self.block_cost = _CONTENDED_BLOCK_COST if competes else BLOCK_COST

    @property
    def is_over(self) -> bool:
        """Whether no further batch may begin."""
        return self.left < LAST_BATCH_COST_MAX


class _Unlimited(Budget):
    __slots__ = ()

    def spend(self, cost: int) -> None:
        """Charge nothing."""


UNLIMITED: Final[Budget] = _Unlimited(sys.maxsize)
