"""Several logs of one partition, in different log directories.

They appear if a topic is recreated while a log directory is offline. Earlier releases also left
them for topics whose name begins with a dot: each start overlooked such a log, and began another.
"""

import os
import random
from collections.abc import Mapping

from kavka.protocol.topics import TopicPartition
from kavka.runtime.loggers import get_logger
from kavka.storage.directories.loading import DiscoveredLog
from kavka.storage.directories.log_directories import LogDirectories
from kavka.storage.fs import FileSystem
from kavka.storage.log.topic_id import ZERO_TOPIC_ID, read_topic_id
from kavka.storage.names import LOG_SUFFIX, stray_directory

log = get_logger("kavka.storage.manager")


def set_aside_namesakes(
    fs: FileSystem,
    directories: LogDirectories,
    found: list[DiscoveredLog],
    topic_ids: Mapping[str, bytes],
    rng: random.Random,
) -> list[DiscoveredLog]:
    """Set aside the duplicates that are no longer in use, and return the other logs.

    In doubt, nothing is renamed. Raises PermissionError.
    """
    copies: dict[TopicPartition, list[DiscoveredLog]] = {}
    for each in found:
        copies.setdefault(each.topic_partition, []).append(each)
    kept = list(found)
    for (topic, _), logs in copies.items():
        if len(logs) == 1:
            continue
        topic_id = topic_ids.get(topic, ZERO_TOPIC_ID)
        try:
            candidates = _logs_of_topic(fs, logs, topic_id)
            if topic.startswith("."):
                current = _last_served(fs, candidates or logs)
                reason = "another log of its partition stays in use, which may lack its records"
            else:
                current = None if topic_id == ZERO_TOPIC_ID else _undisputed(fs, candidates)
                reason = "its topic was deleted and created again"
        except OSError:
            continue
        if current is None:
            continue
        logs.remove(current)
        for each in logs:
            _set_aside(fs, directories, each, reason, rng)
            kept.remove(each)
    return kept


def _logs_of_topic(
    fs: FileSystem, logs: list[DiscoveredLog], topic_id: bytes
) -> list[DiscoveredLog]:
    """Return the logs with the topic's id, or else those without an id."""
    if topic_id == ZERO_TOPIC_ID:
        return list(logs)
    ids = [_id_in(fs, each.path) for each in logs]
    best_id = topic_id if topic_id in ids else ZERO_TOPIC_ID
    return [each for each, found in zip(logs, ids, strict=True) if found == best_id]


def _undisputed(fs: FileSystem, logs: list[DiscoveredLog]) -> DiscoveredLog | None:
    """Return the only log, or the first of several empty ones. None means doubt."""
    is_ambiguous = len(logs) > 1 and any(_segments(fs, each) for each in logs)
    return logs[0] if logs and not is_ambiguous else None


def _last_served(fs: FileSystem, logs: list[DiscoveredLog]) -> DiscoveredLog | None:
    """Return the log that was served last, to which the clients' offsets refer.

    Only that one is in the checkpoints, unless the broker was killed soon after its start. A log
    that was never written ranks last.
    """

    def rank(found: DiscoveredLog) -> tuple[bool, bool, int]:
        stats = filter(None, map(fs.stat, _segments(fs, found)))
        times = [each.mtime_ms for each in stats]
        is_checkpointed = found.directory.is_checkpointed(found.topic_partition)
        return bool(times), is_checkpointed, max(times, default=0)

    return max(logs, key=rank, default=None)


def _segments(fs: FileSystem, found: DiscoveredLog) -> list[str]:
    names = fs.listdir(found.path)
    return [os.path.join(found.path, name) for name in names if name.endswith(LOG_SUFFIX)]


def _id_in(fs: FileSystem, path: str) -> bytes:
    try:
        return read_topic_id(fs, path)
    except FileNotFoundError:  # it is written with the first record, and not synced
        return ZERO_TOPIC_ID


def _set_aside(
    fs: FileSystem,
    directories: LogDirectories,
    found: DiscoveredLog,
    reason: str,
    rng: random.Random,
) -> None:
    directory, topic_partition, _ = found
    stray = os.path.join(directory.path, stray_directory(topic_partition, rng))
    try:
        fs.rename(found.path, stray)
        fs.sync_dir(directory.path)
    except PermissionError:
        raise
    except OSError as error:
        directories.failed(directory, error)
        return
    log.warning(
        "Set a stray log aside because %s partition=%s path=%s", reason, topic_partition, stray
    )
