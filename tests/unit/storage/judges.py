"""The offsets that the broker, ``kavka check`` and ``kavka salvage`` each name as lost."""

import os
from typing import NamedTuple

from kavka.storage import checkpoints
from kavka.storage.encryption.keys import NO_KEYS
from kavka.storage.inspect.check import check_directory
from kavka.storage.integrity.verdict import Evidence
from kavka.storage.log.damage import damage_in
from kavka.storage.salvage.damaged_log import DamagedLog
from tests.support.logs import TP


class Lost(NamedTuple):
    offsets: set[int]
    cut_at: int | None = None  # the next start truncates the log there

    def below(self, end):
        return {each for each in self.offsets if end is None or each < end}


def by_check(fs, log_dir):
    findings = []
    check_directory(fs, log_dir, findings.append)
    cuts = (each.offset for each in findings if "truncates the log" in each.what)
    return Lost({offset for each in findings for offset in each.lost}, next(cuts, None))


def by_salvage(fs, log_dir, **facts):
    def stored(name):
        try:
            return checkpoints.read_offsets(fs, os.path.join(log_dir, name)).get(TP, 0)
        except checkpoints.CorruptCheckpoint:
            return 0

    names = checkpoints.RECOVERY_POINTS, checkpoints.HIGH_WATERMARKS, checkpoints.CLEANER_OFFSETS
    start = stored(checkpoints.LOG_START_OFFSETS)
    evidence = Evidence(*map(stored, names), log_start_offset=start, **facts)
    log = DamagedLog(fs, os.path.join(log_dir, str(TP)), NO_KEYS, evidence)
    head = log.lost_head()
    return Lost({*head, *(offset for each in log.find_losses() for offset in each.offsets)})


def by_broker(log):
    """Return the losses of a log that was loaded and scrubbed."""
    ranges = [each[2:4] for _, each in damage_in(log.segments, log.log_end_offset)]
    ranges.append((log.deleted_before, log.segments.first.base_offset - 1))
    if log.lost_tail is not None:
        ranges.append((log.log_end_offset, log.lost_tail.end_offset - 1))
    return Lost({offset for first, last in ranges for offset in range(first, last + 1)})
