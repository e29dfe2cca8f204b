"""The known damage of one log, and the file that keeps it across restarts.

The file is only a hint, because an earlier release or an operator may have changed the segments
since. Log recovery verifies each of its entries again.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from kavka.protocol.topics import TopicPartition
from kavka.runtime.loggers import get_logger
from kavka.storage.fs import FileSystem
from kavka.storage.integrity.survey import Damage
from kavka.storage.log.segment import Segment
from kavka.storage.log.segment_reader import MISSING_END
from kavka.storage.log.segments import Segments

log = get_logger("kavka.storage.log.damage")

DAMAGE_FILE: Final = "damaged-offsets"


class LostTail(NamedTuple):
    """The newest records of a log, which log recovery found missing or had to truncate."""

    end_offset: int  # according to the checkpoints, or the present log end offset if that is higher
    is_certain: bool = False  # a file of the log confirms that they had been flushed
    may_be_new: bool = False  # the directory was empty, so the checkpoints may be a deleted topic's
    had_intact: bool = False  # intact batches were truncated, so it may have been damage


def placeholder(first: int, last: int, leader_epoch: int, timestamp: int) -> bytes:
    """Return a batch that uses up the offsets of lost records, and that clients skip.

    It is a commit marker without a producer, because some clients cannot pass an empty batch.
    """
    record = Record(last, timestamp, b"\0\0\0\1", bytes(6))
    return build_batch(
        [record], base_offset=first, leader_epoch=leader_epoch, transactional=True, control=True
    )


def damage_in(segments: Segments, end_offset: int) -> Iterator[tuple[Segment, Damage]]:
    """Yield each damaged range with its segment, in offset order."""
    for segment in segments:
        for each in segment.damage:
            last = min(each.last_offset, segment.offset_limit - 1, end_offset - 1)
            yield segment, each._replace(last_offset=last)


def report_damage(partition: TopicPartition, path: str, found: Damage, end_offset: int) -> None:
    """Log a damaged range."""
    log.error(
        "Found damaged records: %s partition=%s file=%s position=%d bytes=%d first_offset=%d "
        "last_offset=%d",
        found.reason,
        partition,
        path,
        found.position,
        found.size,
        found.base_offset,
        min(found.last_offset, end_offset - 1),
    )


def save_damage(fs: FileSystem, directory: str, segments: Segments, *, sync: bool = False) -> bool:
    """Write or remove the file, and return whether that worked. Unsaved damage is found again."""
    known = {}
    for found in (each for segment in segments for each in segment.damage):
        known[found.base_offset] = found.unreplayed_from
        if found.size and found.reason == MISSING_END:  # its bytes alone show only the damage
            known.setdefault(found.last_offset, -1)
    with suppress(OSError):
        write_damage(fs, directory, known, sync=sync)
        return True
    return False


def write_damage(fs: FileSystem, directory: str, known: dict[int, int], *, sync: bool) -> None:
    """Store what :func:`read_damage` returns. Raises OSError."""
    path = os.path.join(directory, DAMAGE_FILE)
    if text := "".join(f"{offset} {unreplayed}\n" for offset, unreplayed in known.items()):
        fs.atomic_write(path, text.encode(), sync=sync)
    else:
        fs.unlink(path, missing_ok=True)


def read_damage(fs: FileSystem, directory: str) -> dict[int, int]:
    """Return the ``unreplayed_from`` of each stored range by its base offset. Raises OSError.

    A range whose end is missing after its damaged bytes has a second entry, for its last offset.
    """
    found = {}
    with suppress(FileNotFoundError):
        for line in fs.read_bytes(os.path.join(directory, DAMAGE_FILE)).splitlines():
            with suppress(ValueError):
                offset, unreplayed_from = map(int, line.split())
                found[offset] = unreplayed_from
    return found
