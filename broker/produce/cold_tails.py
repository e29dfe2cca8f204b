"""Loading the last page of an idle partition in a thread, before a batch is appended to it.

The kernel must read a page that it has evicted before it can append to it. On the event loop, all
clients would wait for that, once for each partition.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kavka.broker.produce.write import Write
from kavka.storage.log.fetch_slice import FetchSlice
from kavka.storage.log.log import Log

if TYPE_CHECKING:
    from kavka.storage.manager import LogManager

PERIOD_MS: Final = 5_000  # a page that was cached is trusted to stay so until the period ends


def cold_tail(log: Log, period: int) -> FetchSlice | None:
    """Return the log's last byte if it is not in the page cache, or else note the ``period``."""
    active = log.files.active
    with suppress(OSError):  # the append reports it
        if active.size and log.health.offline is None:
            file, position = active.file(), active.size - 1
            if not log.fs.is_cached(file, position):
                return FetchSlice(log.fs, file, position, 1, log.log_end_offset, False)
    log.tail_cached_in = period
    return None


async def load(logs: "LogManager", writes: Sequence[Write], now_ms: int) -> None:
    """Wait until the partitions of the accepted ``writes`` can be appended to without a read."""
    period = now_ms // PERIOD_MS
    for log in [write.partition.log for write in writes if write.error is None]:
        if log.tail_cached_in != period and (tail := cold_tail(log, period)):
            with suppress(OSError):
                await logs.directories.disk_of(tail.file.path).reads.run(tail.warm_up)
            log.tail_cached_in = period
