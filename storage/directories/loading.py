"""Parallel loading of all logs at broker startup."""

import asyncio
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Lock
from typing import Final, NamedTuple

from kavka.config.topic import TopicConfig
from kavka.protocol.topics import TopicPartition
from kavka.runtime.loggers import get_logger
from kavka.runtime.thread_pool import take_turns
from kavka.storage.directories.log_directory import LogDirectory
from kavka.storage.directories.meta import LogDirectoryError
from kavka.storage.fs import is_transient
from kavka.storage.loading.loader import LoadedLog
from kavka.storage.log.bulk_flush import flush_all

log = get_logger("kavka.storage.manager")

PROGRESS_SECONDS: Final = 5.0


class DiscoveredLog(NamedTuple):
    """A partition directory that was found at startup."""

    directory: LogDirectory
    topic_partition: TopicPartition
    config: TopicConfig

    @property
    def path(self) -> str:
        """The partition's directory."""
        return self.directory.partition_path(self.topic_partition)


class LoadResult(NamedTuple):
    """The loaded log, or the error that prevented loading it."""

    found: DiscoveredLog
    loaded: LoadedLog | OSError


def reject_duplicates(found: Iterable[DiscoveredLog]) -> None:
    """Raise LogDirectoryError if a partition is in two log directories."""
    seen: dict[TopicPartition, LogDirectory] = {}
    for directory, topic_partition, _ in found:
        other = seen.setdefault(topic_partition, directory)
        if other is not directory:
            raise LogDirectoryError(
                f"partition {topic_partition} is in two log directories, {other.path} and "
                f"{directory.path}: remove one of the copies"
            )


async def load_all(
    found: Iterable[DiscoveredLog],
    load: Callable[[DiscoveredLog], LoadedLog],
    threads_per_directory: int,
) -> list[LoadResult]:
    """Load the logs in parallel threads, by calling the thread-safe function ``load`` for each.

    The logs that were recovered are then flushed together. A long load logs its progress.

    If ``load`` raises an OSError, the error is returned as the result for that log. The log
    directory then counts as failed, so the thread skips its remaining logs. A PermissionError is
    raised rather than returned, because it indicates wrong file ownership and not a disk failure.
    """
    shares: dict[tuple[LogDirectory, int], list[DiscoveredLog]] = {}
    for number, one in enumerate(found):
        shares.setdefault((one.directory, number % threads_per_directory), []).append(one)

    parts: list[list[LoadResult]] = [[] for _ in shares]
    turn = Lock()

    def load_share(share: list[DiscoveredLog], results: list[LoadResult]) -> None:
        for one in take_turns(share, turn):
            try:
                loaded = load(one)
            except PermissionError:
                raise
            except OSError as error:
                _store_failure(one.directory, error)
                results.append(LoadResult(one, error))
                break
            loaded.log.health.on_error = partial(_store_failure, one.directory)
            results.append(LoadResult(one, loaded))
        logs = [each.log for _, each in results if isinstance(each, LoadedLog)]
        # These have at most dropped a leader epoch without records, which can wait for space.
        unchanged = {each for each in logs if not each.unsynced.needs_flush_before_append}
        errors = flush_all(logs)
        for number, (one, result) in enumerate(results):
            if isinstance(result, LoadedLog) and (failure := errors.get(result.log)):
                if isinstance(failure, PermissionError):
                    raise failure
                may_wait = result.log in unchanged and is_transient(failure)
                if not may_wait:
                    results[number] = LoadResult(one, failure)

    timer: asyncio.TimerHandle

    def report() -> None:
        nonlocal timer
        total = sum(map(len, shares.values()))
        log.info("Loading logs loaded=%d partitions=%d", sum(map(len, parts)), total)
        timer = loop.call_later(PROGRESS_SECONDS, report)

    loop = asyncio.get_running_loop()
    timer = loop.call_later(PROGRESS_SECONDS, report)
    # The loop's default executor has only four more threads than the machine has cores.
    threads = ThreadPoolExecutor(max(len(shares), 1), "kavka-load")
    try:
        jobs = zip(shares.values(), parts, strict=True)
        await asyncio.gather(*(loop.run_in_executor(threads, load_share, *job) for job in jobs))
    finally:
        timer.cancel()
        threads.shutdown(wait=False)
    return [result for part in parts for result in part]


def _store_failure(directory: LogDirectory, error: OSError) -> None:
    """Store an I/O error at once, because the start may end before the other logs are loaded."""
    if not (is_transient(error) or isinstance(error, PermissionError)):
        directory.store_failure()
