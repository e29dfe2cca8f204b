"""The report on a broker's disks from which reassignments are planned."""

import os
from contextlib import suppress
from functools import partial
from typing import Final

from kavka.protocol.messages.k30007_describe_health import (
    CapacityReport,
    DirectoryCapacity,
    DiskUsage,
    ReplicaSize,
)
from kavka.storage.directories import meta
from kavka.storage.directories.capacity import (
    CapacityRules,
    Policy,
    Usage,
    is_deletable,
    lives_at_threshold,
)
from kavka.storage.directories.log_directories import DirectoryLogManager
from kavka.storage.fs import FileSystem
from kavka.storage.log.log import Log
from kavka.storage.names import kind_of

TRIMMED: Final = ".kavka_trimmed"
"""The file in a log directory that holds the time at which ``time_base`` last deleted records."""
_RECENT_MS: Final = 30 * 86_400_000


async def report_capacity(
    logs: DirectoryLogManager, fs: FileSystem, rules: CapacityRules, now_ms: int
) -> CapacityReport:
    """Measure the budget and the log directories, except those whose disk fails or is stalled."""
    report = CapacityReport()
    was_any_trimmed = False
    for directory in list(logs.directories.online()):
        disk = logs.directories.disk_of(directory.path)
        if disk.is_stalled:
            continue
        try:
            was_trimmed = await disk.reads.run(partial(_was_trimmed, fs, directory.path, now_ms))
            # In the thread that removes files, so that none vanishes between the measurements.
            found = await disk.deletions.run(
                partial(_measure, fs, directory.path, rules, was_trimmed)
            )
        except OSError:
            continue
        was_any_trimmed |= was_trimmed
        found.replicas = [_describe_replica(each, rules) for each in directory.logs]
        if found.usage.total:
            report.directories.append(found)
    data = logs.truncated.size + sum(each.size for each in logs)
    report.budget = _disk_usage(Usage(data, rules.budget_bytes), rules, was_any_trimmed)
    return report


def _describe_replica(log: Log, rules: CapacityRules) -> ReplicaSize:
    return ReplicaSize(
        topic=log.topic_partition.topic,
        partition=log.topic_partition.partition,
        size=log.size,
        allocated=log.allocated,
        is_kept=rules.policy is not Policy.TIME_BASE or not is_deletable(log),
        preallocates=log.config.preallocate,
        segment_bytes=log.config.segment_bytes,
    )


def volume_id(fs: FileSystem, path: str) -> str:
    """Return a name that all directories of one volume have. *Blocks.* Raises OSError."""
    # The size is no part of it, because that of a ZFS dataset changes with its pool's usage.
    return f"{meta.boot_id(fs).hex()}:{fs.device(path)}"


def note_trim(fs: FileSystem, path: str, now_ms: int) -> None:
    """Record that ``time_base`` has deleted records from a log directory. *Blocks.*"""
    with suppress(OSError):  # without the file, a move has to be forced
        fs.atomic_write(os.path.join(path, TRIMMED), b"%d" % now_ms, sync=False)


def _was_trimmed(fs: FileSystem, path: str, now_ms: int) -> bool:
    try:
        return now_ms - int(fs.read_bytes(os.path.join(path, TRIMMED))) < _RECENT_MS
    except OSError, ValueError:
        return False


def _measure(
    fs: FileSystem, path: str, rules: CapacityRules, was_trimmed: bool
) -> DirectoryCapacity:
    total, free = fs.disk_space(path)
    return DirectoryCapacity(
        path=path,
        volume=volume_id(fs, path),
        usage=_disk_usage(Usage(total - free, total), rules, was_trimmed),
        removable=_removable(fs, path),
    )


def _disk_usage(usage: Usage, rules: CapacityRules, was_trimmed: bool) -> DiskUsage:
    return DiskUsage(
        used=usage.used,
        total=usage.total,
        limit=usage.total * rules.threshold_percent // 100,
        lives_at_threshold=was_trimmed and lives_at_threshold(usage, rules),
    )


def _removable(fs: FileSystem, path: str) -> int:
    """Return the size of the deleted replicas that wait for ``file.delete.delay.ms``."""
    deleted = [os.path.join(path, name) for name in fs.listdir(path) if kind_of(name) == "delete"]
    size = 0
    for directory in deleted:
        for name in fs.listdir(directory):
            if name.endswith((".log", ".log.deleted")):  # index files can be sparse
                stat = fs.stat(os.path.join(directory, name))
                size += stat.size if stat else 0
    return size
