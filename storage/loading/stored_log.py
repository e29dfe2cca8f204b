"""A log as loading and scrubbing would find it, for the commands that inspect a stopped broker."""

from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from kavka.storage.checkpoints import LEADER_EPOCHS, CorruptCheckpoint, read_epochs
from kavka.storage.encryption.keys import Keyring
from kavka.storage.fs import FileSystem
from kavka.storage.integrity.batch_scan import BatchPosition
from kavka.storage.integrity.survey import Damage
from kavka.storage.integrity.verdict import Case, Evidence
from kavka.storage.loading.lost_head import unexplained_head
from kavka.storage.loading.witnesses import Witnesses
from kavka.storage.log.savepoint import Savepoints
from kavka.storage.log.segment import Segment
from kavka.storage.log.segments import Segments
from kavka.storage.names import LOG_SUFFIX, parse_segment_file
from kavka.storage.open_files import OpenFiles


class Judged(NamedTuple):
    """A range without an intact batch, and the case that decides what it means."""

    found: Damage
    case: Case


def open_segment(fs: FileSystem, directory: str, base_offset: int, keys: Keyring) -> Segment:
    """Return an existing segment, for reading only. Raises OSError."""
    segment = Segment(fs, directory, base_offset, OpenFiles(4), created_ms=0, keys=keys)
    stat = fs.stat(segment.path)
    assert stat is not None
    segment.size, segment.is_writable = stat.size, False
    return segment


class StoredLog:
    """The files of one partition. Nothing here changes them. Methods raise OSError."""

    def __init__(self, fs: FileSystem, directory: str, keys: Keyring, evidence: Evidence) -> None:
        self.fs, self.directory, self.keys = fs, directory, keys
        self.names = set(fs.listdir(directory))
        self.files = sorted(filter(None, map(parse_segment_file, self.names)))
        bases = (base for base, suffix in self.files if suffix == LOG_SUFFIX)
        self.segments = Segments(open_segment(fs, directory, base, keys) for base in bases)
        flushed = Savepoints(fs, directory).flushed_to(self.segments)
        evidence = evidence._replace(recovery_point=max(evidence.recovery_point, flushed))
        self.witnesses = Witnesses(fs, directory, self.names, evidence)
        self.evidence = self.witnesses.evidence
        for segment in self.segments:
            self.witnesses.vouch_for_end(segment)

    def lost_head(self) -> range:
        """Return the offsets that are missing before the first segment."""
        with suppress(CorruptCheckpoint):
            for first in read_epochs(self.fs, f"{self.directory}/{LEADER_EPOCHS}")[:1]:
                start = max(first.start_offset, self.evidence.log_start_offset)
                return unexplained_head(self.witnesses, self.segments, start)
        return range(0)

    def survey(self, segment: Segment) -> Iterator[BatchPosition | Judged]:
        """Yield a segment's intact batches and the ranges between them, and lastly its end."""
        expected, rest = segment.base_offset, None
        for each in segment.survey(0, expected):
            if not isinstance(each, Damage):
                yield each
            elif each.position + each.size < segment.size:
                yield Judged(each, self.witnesses.judge(self.segments, segment, each))
            else:
                rest = each
                break
            expected = each.last_offset + 1
        rest = rest or Damage(segment.size, 0, expected, -1, "they are missing")
        rest = rest._replace(last_offset=(segment.next_base or self.evidence.known_end) - 1)
        was_longer = self.witnesses.was_longer(segment)
        yield Judged(
            rest, self.witnesses.judge(self.segments, segment, rest, was_longer=was_longer)
        )
        segment.release()
