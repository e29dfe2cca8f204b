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


class OverBudget(Exception):
    """The signal that work was given up, and must be repeated without a budget."""


class Budget:
    """The work that may still be done."""

    __slots__ = ("left",)

    def __init__(self, left: int) -> None:
        self.left = left

    def spend(self, cost: int) -> None:
        """Charge for work, or raise OverBudget. After that, nothing is left."""
        self.left -= cost
        if self.left < 0:
            raise OverBudget

    def require_unlimited(self) -> None:
        """Raise OverBudget for work whose cost is high or unknown, unless there is no limit."""
        self.spend(sys.maxsize)


class _Unlimited(Budget):
    __slots__ = ()

    def spend(self, cost: int) -> None:
        """Charge nothing."""


UNLIMITED: Final[Budget] = _Unlimited(sys.maxsize)
