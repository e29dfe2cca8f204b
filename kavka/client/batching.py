"""The division of records into batches, by their estimated sizes.

A record is given as its index into ``sizes``.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Final

from kavka.client.producer import ProducerRecord

RECORD_OVERHEAD: Final = 9  # bytes that even an empty record takes in a batch


def record_size(record: ProducerRecord) -> int:
    """Estimate the bytes that a record takes in an uncompressed batch."""
    value, key, headers, _ = record
    size = RECORD_OVERHEAD + len(value or b"") + len(key or b"")
    for name, data in headers:
        size += len(name) + len(data or b"")
    return size


def cut_batches(indexes: Sequence[int], sizes: Sequence[int], limit: int) -> list[list[int]]:
    """Cut records into batches of up to ``limit`` bytes. A larger record is a batch of its own."""
    starts = _start_positions(indexes, sizes)
    batches = []
    first = 0
    while first < len(indexes):
        fitting = bisect_right(starts, starts[first] + limit) - 1
        stop = max(fitting, first + 1)
        batches.append(list(indexes[first:stop]))
        first = stop
    return batches


def cut_evenly(
    indexes: Sequence[int], sizes: Sequence[int], run_bytes: int, at_most: int
) -> list[Sequence[int]]:
    """Cut records into equal runs of about ``run_bytes``, or into ``at_most`` longer ones."""
    starts = _start_positions(indexes, sizes)
    total = starts[-1]
    count = max(1, min(round(total / run_bytes), at_most))
    cuts = [bisect_left(starts, total * number // count) for number in range(count + 1)]
    return [indexes[first:stop] for first, stop in pairwise(cuts) if first < stop]


def _start_positions(indexes: Sequence[int], sizes: Sequence[int]) -> list[int]:
    """Return the number of bytes before each record, followed by the total."""
    return list(accumulate(map(sizes.__getitem__, indexes), initial=0))
