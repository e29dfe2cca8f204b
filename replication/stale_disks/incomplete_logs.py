"""A starting broker's search for logs that may lack records which no other replica is sure to have.

A quiet partition counts too after a power loss, because a lost tail leaves no trace.
"""

from collections.abc import Callable, Mapping

from kavka.config.topic import TopicConfig
from kavka.protocol.topics import INTERNAL_TOPICS, TopicPartition
from kavka.replication import znodes
from kavka.replication.stale_disks.unclean_start import replicas_of
from kavka.replication.store.base import MetadataStore, NoNode
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.replication.znodes import BadNode, TopicNode
from kavka.runtime.time_slicing import iterate_results
from kavka.storage.directories.log_directories import DataLoss, LogDirectories
from kavka.storage.directories.log_directory import LogDirectory
from kavka.storage.log.log import Log
from kavka.storage.manager import LogManager


async def find_incomplete_logs(
    store: MetadataStore,
    broker_id: int,
    logs: LogManager,
    topics: Mapping[str, TopicNode | None],
    config_of: Callable[[str], TopicConfig],
) -> dict[TopicPartition, int]:
    """Return the end offset of each such log.

    Call this after ``leave_isrs``, and before the evidence of a loss is erased. Raises StoreError.
    """
    store = SessionRetryingStore(store)
    replica_counts = {
        tp: count
        for (tp, _), count in replicas_of(topics, broker_id).items()
        if _may_lack_records(logs, tp, config_of)
    }
    if not replica_counts:
        return {}

    async def was_last_complete(tp: TopicPartition) -> bool:
        path = znodes.state_path(*tp)
        try:
            data, _ = await store.get(path)
            state = znodes.decode_state(path, data)
        except NoNode, BadNode:  # it has never had a leader, or cannot get one
            return False
        return replica_counts[tp] == 1 or broker_id in state.last_known

    deleting = set(await store.children(znodes.DELETE_TOPICS))
    suspects = [tp for tp in replica_counts if tp.topic not in deleting]
    ends = {}
    async for tp, was_last in iterate_results(was_last_complete, suspects):
        if was_last:
            found = logs.get(tp)
            ends[tp] = 0 if found is None else found.log_end_offset
    return ends


def _may_lack_records(
    logs: LogManager, tp: TopicPartition, config_of: Callable[[str], TopicConfig]
) -> bool:
    """Return whether this broker's replica may have lost acknowledged records."""
    if logs.directories.loss(tp) in (DataLoss.NONE, DataLoss.UNACKNOWLEDGED):
        return False
    found = logs.get(tp)
    home = logs.directory_of(tp)
    if found is None or home is None:
        return _may_have_lost_log(logs.directories, tp, config_of)
    return _may_have_lost_tail(found, home)


def _may_have_lost_tail(log: Log, home: LogDirectory) -> bool:
    """Return whether a loss may have taken acknowledged records from a log that still exists."""
    is_short = log.lost_tail is not None and log.lost_tail.end_offset > log.log_end_offset
    is_older_copy = home.is_replaced or home.may_be_snapshot
    if is_short or is_older_copy:
        return True
    if home.lost_unsynced_writes:
        return not _is_synced(log.topic_partition.topic, log.config)
    return True


def _may_have_lost_log(
    directories: LogDirectories, tp: TopicPartition, config_of: Callable[[str], TopicConfig]
) -> bool:
    """Return whether a log that was not found may have had acknowledged records."""
    if directories.offline_reasons():
        return False  # the log may be on that disk, and is examined when the disk returns
    if directories.loss(tp) is DataLoss.WIPED:
        return True
    if directories.lost_unsynced_writes:
        return not _is_synced(tp.topic, config_of(tp.topic))
    # A kill can precede a new log's creation. But a clean shutdown checkpoints even an empty log,
    # so a log without an entry was in a directory that ``log.dirs`` no longer lists.
    return all(each.was_clean and tp not in each.high_watermarks for each in directories)


def _is_synced(topic: str, config: TopicConfig) -> bool:
    """Return whether the records that must survive a power loss are synced when written."""
    return config.syncs_writes or topic in INTERNAL_TOPICS
