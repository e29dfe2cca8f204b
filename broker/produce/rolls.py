"""Rolling the segments of a request's partitions in time slices, before its appends.

After a pause, a nightly job can make hundreds of partitions roll in one request. Its appends cannot
yield, because they must directly follow the checks of leadership and transactions. All other
clients would therefore wait for those rolls.

Rolling early is only an optimization: each append still rolls if it has to.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from kavka.broker.produce.write import Write
from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import MAX_TIMESTAMP
from kavka.runtime.time_slicing import iterate_timed

_ROLLS_AT_ONCE_MAX: Final = 10  # in one request, without yielding


def burst_of(writes: Sequence[Write]) -> list[Write]:
    """Return the valid writes whose timestamps may start a segment, if there are too many."""
    if len(writes) <= _ROLLS_AT_ONCE_MAX:
        return []
    due = []
    for write in writes:
        header = write.header
        if header is None:
            if not write.validated:
                continue
            header, _ = write.validated[0]
        files = write.partition.log.files
        # Every append to a segment without a first timestamp is checked, but hardly any rolls.
        if header[MAX_TIMESTAMP] > files.roll_after and not files.active.begins_without_timestamp:
            due.append(write)
    return due if len(due) > _ROLLS_AT_ONCE_MAX else []


async def roll_in_slices(writes: Sequence[Write], now: Callable[[], float]) -> None:
    """Start the segments that the appends of a burst would start."""
    async for write in iterate_timed(burst_of(writes), now):
        partition, batches = write.partition, write.batches
        if batches and write.error is None and partition.is_leader:
            header, _ = batches[0]
            with suppress(KafkaError):  # the append reports it
                partition.log.prepare_append(header)
