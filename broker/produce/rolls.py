"""Rolling the segments of a request's partitions in time slices, before its appends.

After a pause, a nightly job can make hundreds of partitions roll in one request. Its appends cannot
yield, because they must directly follow the checks of leadership and transactions. All other
clients would therefore wait for those rolls.

Rolling early is only an optimization: each append still rolls if it has to.
"""

from collections.abc import Callable, Sequence
from typing import Final

from kavka.broker.produce.write import Write
from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import MAX_TIMESTAMP
from kavka.runtime.time_slicing import iterate_timed

_ROLLS_AT_ONCE_MAX: Final = 10  # in one request, without yielding


def roll_a_few(writes: Sequence[Write]) -> bool:
    """Start the segments that the appends would start for their age, unless they are too many.

    Return whether that is finished. If not, the caller must go on with :func:`roll_in_slices`.
    """
    if len(writes) <= _ROLLS_AT_ONCE_MAX:
        return True
    rolls = 0
    for write in _candidates(writes):
        if rolls == _ROLLS_AT_ONCE_MAX:
            return False
        rolls += _roll_if_due(write)
    return True


async def roll_in_slices(writes: Sequence[Write], now: Callable[[], float]) -> None:
    """Start all segments that the appends would start for their age."""
    if len(writes) > _ROLLS_AT_ONCE_MAX:
        async for write in iterate_timed(_candidates(writes), now):
            _roll_if_due(write)


def _candidates(writes: Sequence[Write]) -> list[Write]:
    """Return the valid writes whose timestamps make their logs check the segment's age."""
    found = []
    for write in writes:
        header = write.header
        if header is None:
            if not write.validated:
                continue
            header, _ = write.validated[0]
        files = write.partition.log.files
        # Without a first timestamp, a segment is checked at every append, but hardly ever rolls.
        if header[MAX_TIMESTAMP] > files.roll_after and files.active.may_have_first_timestamp:
            found.append(write)
    return found


def _roll_if_due(write: Write) -> bool:
    """Roll a write's log if its append would, and return whether it has rolled."""
    partition, batches = write.partition, write.batches
    if not batches or write.error is not None or not partition.is_leader:
        return False
    header, _ = batches[0]
    try:
        return partition.log.roll_for(header)
    except KafkaError:  # the append reports it
        return False
