"""Merging of state batches (Kafka's ``PersisterStateBatchCombiner``).

Where batches overlap, the batch whose delivery has progressed further wins, regardless of the order
of the writes. A repeated or late write therefore cannot undo a newer write.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from operator import itemgetter
from typing import Final, Protocol

from kavka.broker.share.state.model import ARCHIVING, AVAILABLE, StateBatch

_FIRST: Final = itemgetter(0)
_LAST: Final = itemgetter(1)


class EncodedBatch(Protocol):
    """A state batch in a request, a response or a stored record."""

    first_offset: int
    last_offset: int
    delivery_state: int
    delivery_count: int


def from_encoded(batches: Iterable[EncodedBatch]) -> list[StateBatch]:
    return [
        StateBatch(each.first_offset, each.last_offset, each.delivery_state, each.delivery_count)
        for each in batches
    ]


def merge(stored: list[StateBatch], added: Iterable[StateBatch], start_offset: int) -> None:
    """Merge ``added`` into ``stored`` in place, and drop all offsets below ``start_offset``.

    ``stored`` stays sorted and disjoint, and adjacent batches with equal states are joined.
    """
    if stored and stored[0].first_offset < start_offset:
        del stored[: bisect_left(stored, start_offset, key=_LAST)]
        if stored and stored[0].first_offset < start_offset:
            stored[0] = stored[0]._replace(first_offset=start_offset)
    for batch in added:
        if batch.last_offset < start_offset:
            continue
        if batch.first_offset < start_offset:
            _insert(stored, batch._replace(first_offset=start_offset))
        else:
            _insert(stored, batch)


def count_completed(batches: Iterable[StateBatch]) -> int:
    """Return the number of acknowledged or archived offsets in disjoint batches."""
    unfinished = (AVAILABLE, ARCHIVING)
    return sum(last - first + 1 for first, last, state, _ in batches if state not in unfinished)


def _precedence(batch: StateBatch) -> tuple[bool, int, int]:
    # Kafka compares only the count and the state. Here a completed delivery also beats a higher
    # count, so that no write can make an acknowledged record available again.
    return batch.state != AVAILABLE, batch.delivery_count, batch.state


def _insert(stored: list[StateBatch], new: StateBatch) -> None:
    first, last, state, count = new
    # The batches that overlap or touch the new one.
    low = bisect_left(stored, first - 1, key=_LAST)
    high = bisect_right(stored, last + 1, low, key=_FIRST)
    pieces: list[StateBatch] = []
    precedence = _precedence(new)
    position = first  # the first offset of the new batch that has not been placed
    tail = None
    for old in stored[low:high]:
        if _precedence(old) > precedence:
            _append(pieces, position, min(old.first_offset - 1, last), state, count)
            _append(pieces, *old)
            position = max(position, old.last_offset + 1)
        else:
            _append(pieces, old.first_offset, first - 1, old.state, old.delivery_count)
            if old.last_offset > last:
                tail = old
    _append(pieces, position, last, state, count)
    if tail is not None:
        _append(pieces, last + 1, tail.last_offset, tail.state, tail.delivery_count)
    stored[low:high] = pieces


def _append(pieces: list[StateBatch], first: int, last: int, state: int, count: int) -> None:
    """Append an offset range to ``pieces``, unless the range is empty.

    If the last batch in ``pieces`` is adjacent and has the same state and delivery count, that
    batch is extended instead.
    """
    if first > last:
        return
    if pieces and pieces[-1][1:] == (first - 1, state, count):
        first = pieces.pop().first_offset
    pieces.append(StateBatch(first, last, state, count))
