"""Two logs of one partition, because its topic was recreated while a log directory was offline."""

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
    """Set aside the duplicates that belong to an earlier topic, and return the other logs.

    In doubt, nothing is renamed. Raises PermissionError.
    """
    copies: dict[TopicPartition, list[DiscoveredLog]] = {}
    for each in found:
        copies.setdefault(each.topic_partition, []).append(each)
    kept = list(found)
    for (topic, _), logs in copies.items():
        topic_id = topic_ids.get(topic, ZERO_TOPIC_ID)
        if len(logs) == 1 or topic_id == ZERO_TOPIC_ID:
            continue
        current = _current_log(fs, logs, topic_id)
        if current is None:
            continue
        logs.remove(current)
        for each in logs:
            _set_aside(fs, directories, each, rng)
            kept.remove(each)
    return kept


def _current_log(
    fs: FileSystem, logs: list[DiscoveredLog], topic_id: bytes
) -> DiscoveredLog | None:
    """Return the log with the topic's id, or else the one without an id. None means doubt."""
    by_path = {each.directory.partition_path(each.topic_partition): each for each in logs}
    try:
        ids = {path: _id_in(fs, path) for path in by_path}
        best_id = topic_id if topic_id in ids.values() else ZERO_TOPIC_ID
        candidates = [path for path in by_path if ids[path] == best_id]
        has_segments = any(
            name.endswith(LOG_SUFFIX) for path in candidates for name in fs.listdir(path)
        )
    except OSError:
        return None
    is_ambiguous = len(candidates) > 1 and has_segments
    return by_path[candidates[0]] if candidates and not is_ambiguous else None


def _id_in(fs: FileSystem, path: str) -> bytes:
    try:
        return read_topic_id(fs, path)
    except FileNotFoundError:  # it is written with the first record, and not synced
        return ZERO_TOPIC_ID


def _set_aside(
    fs: FileSystem, directories: LogDirectories, found: DiscoveredLog, rng: random.Random
) -> None:
    directory, topic_partition, _ = found
    stray = os.path.join(directory.path, stray_directory(topic_partition, rng))
    try:
        fs.rename(directory.partition_path(topic_partition), stray)
        fs.sync_dir(directory.path)
    except PermissionError:
        raise
    except OSError as error:
        directories.failed(directory, error)
        return
    log.warning(
        "Set a stray log aside because its topic was deleted and created again "
        "partition=%s path=%s",
        topic_partition,
        stray,
    )
