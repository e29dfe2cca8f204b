"""File operations on a log's segments: rolling, truncating the tail and removing the head.

:class:`~kavka.storage.log.log.Log` updates the offsets, producer state and leader epochs to match.
"""

import os
import random
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from kavka.config.topic import TopicConfig
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.clock import Clock
from kavka.runtime.loggers import get_logger
from kavka.storage.encryption.keys import Key, Keyring, id_of
from kavka.storage.fs import FileSystem, is_transient
from kavka.storage.log.health import LogHealth
from kavka.storage.log.notes import FIRST_SEGMENT, UNCLEANED_FROM, Note
from kavka.storage.log.segment import Segment
from kavka.storage.log.segment_limits import SegmentLimits, applies_to, counted_timestamp
from kavka.storage.log.segments import Segments
from kavka.storage.log.unsynced import UnsyncedState
from kavka.storage.names import (
    DELETED_SUFFIX,
    GAP_SUFFIX,
    INDEX_SUFFIXES,
    TXN_CHECKSUM_SUFFIX,
    parse_segment_file,
    segment_file,
)
from kavka.storage.open_files import OpenFiles

log = get_logger("kavka.storage.log.log")

_ORPHAN_SUFFIXES: Final = (*INDEX_SUFFIXES, TXN_CHECKSUM_SUFFIX)
_ALWAYS: Final = -2  # below every timestamp, so the next append runs the roll check
_SYNCED_OFTEN_MESSAGES: Final = 10_000
_SYNCED_OFTEN_MS: Final = 10_000
# A segment that could not roll at its limit is checked again after this much.
_RECHECK_BYTES: Final = 256 << 10
_RECHECK_MS: Final = 1000

EARLY_ROLL_BYTES: Final = 256 * 1024
"""The size at which a segment rolls, regardless of segment.bytes, if ``rolls_early`` is set.

The size is small so that startup after a crash is quick: a broker can recover and replay 50 active
segments of this size in about a second.
"""
_EARLY_ROLL_SHARE: Final = 16
"""The limit on early rolls: the active segment must hold at least 1/16 of the log's bytes.

An early roll is a roll before segment.bytes is reached. Without the limit, a large log that
compaction cannot shrink would accumulate many small segments.
"""


class SegmentDeletion:
    """Pending deletion of a segment that has left the log and whose files have been renamed."""

    __slots__ = ("_paths", "base_offset", "delay_ms", "next_offset", "reason", "size")

    def __init__(self, segment: Segment, next_offset: int, reason: str, delay_ms: int) -> None:
        self.base_offset = segment.base_offset
        self.next_offset = next_offset
        self.size = segment.size  # bytes of records
        self.reason = reason
        self.delay_ms = delay_ms  # file.delete.delay.ms, which lets readers finish
        self._paths = segment.paths()

    @property
    def path(self) -> str:
        """The path of one of the files."""
        return self._paths[0]

    def add(self, paths: list[str]) -> None:
        """Add ``paths`` to the files to delete."""
        self._paths += paths

    def run(self, fs: FileSystem) -> None:
        """Delete the files. Idempotent. *May block long.* Raises OSError."""
        for path in self._paths:
            fs.unlink(path, missing_ok=True)


class LogFiles:
    """The segment files of one log. Kafka's ``LocalLog``.

    There is always at least one segment, and the last is the active segment. Methods raise OSError.
    """

    __slots__ = (
        "_clock",
        "_config",
        "_directory",
        "_fs",
        "_health",
        "_keys",
        "_limits",
        "_open_files",
        "_random",
        "_segments",
        "_truncated_to",
        "_unsynced",
        "active",
        "first_segment_note",
        "roll_after",
        "roll_bytes",
        "rolls_early",
        "uncleaned_from",
        "uncleaned_note",
    )

    def __init__(
        self,
        directory: str,
        config: TopicConfig,
        segments: Segments,
        *,
        fs: FileSystem,
        clock: Clock,
        rng: random.Random,
        open_files: OpenFiles,
        unsynced: UnsyncedState,
        health: LogHealth,
        keys: Keyring,
    ) -> None:
        self._directory = directory
        self._config = config
        self._segments = segments
        self._fs = fs
        self._clock = clock
        self._random = rng
        self._open_files = open_files
        self._unsynced = unsynced
        self._truncated_to = -1
        self._health = health
        self._keys = keys
        self._limits: SegmentLimits | None = None
        self.active: Segment = segments.last
        self.first_segment_note = Note(fs, directory, FIRST_SEGMENT)
        self.uncleaned_note = Note(fs, directory, UNCLEANED_FROM)
        self.uncleaned_from = segments.last.base_offset  # loading may know a lower offset
        self.roll_after = _ALWAYS
        """Timestamp (ms) above which an append must call :meth:`should_roll`."""
        self.roll_bytes = config.segment_bytes
        """Size of the active segment above which an append must do the same."""
        self.rolls_early = False
        """Whether to roll well before segment.bytes, so that the log cleaner can compact sooner."""
        self._activate(segments.last)

    def configure(self, config: TopicConfig) -> None:
        """Apply a changed topic configuration."""
        self._config = config
        self._apply_config(self.active)
        self.update_notes()
        self._update_count()

    def follow(self, limits: SegmentLimits | None) -> None:
        """Roll at the limits of a log directory from now on, or with None, stop doing so."""
        if self._limits is not None:
            self._limits.discard(self)
        self._limits = limits
        self._update_count()
        self.force_roll_check()

    def _update_count(self) -> None:
        """Have the limits count this log while they apply to it and it has records."""
        if self._limits is None:
            return
        if self._segments.size and applies_to(self._config):
            self._limits.add(self)
        else:
            self._limits.discard(self)

    def update_notes(self) -> None:
        """Keep the notes current, which a compacted log has while it has several segments."""
        if self._health.offline is not None:  # a deleted log's directory may belong to a new log
            return
        is_needed = self._config.compact and len(self._segments) > 1
        with suppress(OSError):  # a note that remains is still true
            self.first_segment_note.update(self._segments.first.base_offset if is_needed else None)
            self.uncleaned_note.update(self.uncleaned_from if is_needed else None)

    def allow_gaps_before(self, offset: int) -> None:
        """Prepare for compaction up to ``offset``. The caller must then sync the directory."""
        if offset > self.uncleaned_from:
            self.uncleaned_note.update(offset)
            self.uncleaned_from = offset

    def _activate(self, segment: Segment) -> None:
        segment.is_active = True
        self.active = segment
        self._apply_config(segment)

    def _apply_config(self, segment: Segment) -> None:
        """Copy the settings that every append needs into the active segment."""
        config = self._config
        self.force_roll_check()
        self.roll_bytes = config.segment_bytes
        segment.index_interval = config.index_interval_bytes
        segment.mapped = (
            config.flush_messages >= _SYNCED_OFTEN_MESSAGES and config.flush_ms >= _SYNCED_OFTEN_MS
        )

    def force_roll_check(self) -> None:
        """Make the next append check whether a new segment must be rolled."""
        self.roll_after = _ALWAYS

    # -- rolling ------------------------------------------------------------------------------

    @property
    def _segment_ms(self) -> int:
        """Maximum age of the active segment.

        This is segment.ms. For compacted topics it is capped by max.compaction.lag.ms (KIP-354),
        because the log cleaner never compacts the active segment.
        """
        config = self._config
        if config.compact:
            return min(config.segment_ms, config.max_compaction_lag_ms)
        return config.segment_ms

    def should_roll(self, size: int, timestamp: int, last_offset: int, now_ms: int) -> bool:
        """Return whether a new segment must be rolled before ``size`` bytes are appended.

        Besides the usual size and age limits, a change of encryption key also forces a roll.
        """
        segment, limit = self.active, self._segment_ms
        if (
            segment.damage
            or (segment.size and segment.key_id != id_of(self.key))
            or segment.should_roll(
                size, timestamp, last_offset, now_ms, self._config.segment_bytes, limit
            )
        ):
            return True
        if self.rolls_early:
            return self.is_outgrown  # roll_after is not raised, so every append runs this check
        if segment.size and segment.first_timestamp >= 0:
            self.roll_after = segment.first_timestamp + limit - segment.roll_jitter_ms
        return False

    def claim_optional_roll(
        self, size: int, timestamp: int, now_ms: int, producer_ids: int
    ) -> bool:
        """Return whether to roll for the limits of ``segment_limits.py``, or else cache them.

        Call this after :meth:`should_roll` has returned False.
        """
        limits, config, segment = self._limits, self._config, self.active
        if limits is None or not applies_to(config):
            return False
        limits.add(self)
        if not segment.size:
            return False
        end = segment.size + size
        limit = limits.limit_of(segment, config, self._segments.size + size, producer_ids)
        is_large = end > limit.size
        is_old = counted_timestamp(timestamp, config, now_ms) > limit.timestamp
        if (is_large or is_old) and limits.take_roll(self._clock.monotonic()):
            return True
        next_size = end + _RECHECK_BYTES if is_large else limit.size
        next_time = timestamp + _RECHECK_MS if timestamp > limit.timestamp else limit.timestamp
        self.roll_bytes = min(config.segment_bytes, next_size)
        self.roll_after = min(self.roll_after, next_time)
        return False

    def optional_roll_failed(self) -> None:
        """Note the failure of a roll that :meth:`claim_optional_roll` has asked for."""
        if self._limits is not None:
            self._limits.roll_failed(self._clock.monotonic())
        self.force_roll_check()

    @property
    def merge_bytes(self) -> int:
        """The size up to which the log cleaner merges segments."""
        config = self._config
        if self._limits is None or not applies_to(config):
            return config.segment_bytes
        return min(config.segment_bytes, self._limits.capacity_bytes(self._segments.size))

    @property
    def is_outgrown(self) -> bool:
        """Whether the active segment should roll before segment.bytes, to be compacted sooner."""
        size = self.active.size
        return (
            size >= EARLY_ROLL_BYTES
            and size * _EARLY_ROLL_SHARE >= self._segments.size
            and self.rolls_early
            and self._config.compact
        )

    @property
    def key(self) -> Key | None:
        """The key for encrypting new records, or None if the topic is not encrypted.

        Raises KafkaError INVALID_CONFIG if the topic is encrypted but the broker has no key.
        """
        if not self._config.encryption_enable:
            return None
        if self._keys.newest is None:
            raise KafkaError(
                ErrorCode.INVALID_CONFIG,
                f"partition {os.path.basename(self._directory)} requires encryption, but this "
                "broker has no key: set log.encryption.key.location",
            )
        return self._keys.newest

    def mark_gap(self, end_offset: int, base_offset: int) -> None:
        """Write a marker if a new segment at ``base_offset`` would follow an offset gap.

        Without the marker, log recovery could take the gap for lost records. *Blocks* if there is a
        gap.
        """
        path = os.path.join(self._directory, segment_file(base_offset, GAP_SUFFIX))
        if end_offset == self._truncated_to:  # which may be inside a gap
            end_offset = self.active.read_end()
        if base_offset > end_offset:
            self._fs.atomic_write(path, b"%d" % end_offset)
        elif self._fs.stat(path) is not None:  # left by a segment that was truncated away
            self._fs.unlink(path)
            self._fs.sync_dir(self._directory)

    def roll(self, base_offset: int, now_ms: int) -> None:
        """Start a new active segment at ``base_offset``.

        The next flush trims the previous segment's file and writes that segment's indexes.
        """
        segment = self._new(base_offset, now_ms)
        segment.txn_index.preload()
        try:
            segment.create()
        except OSError:
            self._discard_new(segment)
            raise
        self._unsynced.rolled(self.active)
        self._segments.add(segment)
        self._activate(segment)
        self.update_notes()

    def _discard_new(self, segment: Segment) -> None:
        """Remove the file of a new segment whose creation has failed.

        Appends continue in the previous segment. If the new file stayed, the next startup would
        treat the file as the last segment and lose those appends. A power loss could undo the
        removal, so the log is also marked as needing a flush before the next append.
        """
        segment.release()
        self._unsynced.mark_changed(segment.base_offset)
        self.force_roll_check()
        with self._health.during("remove a partially created segment of", fatal=True):
            self._fs.unlink(segment.path, missing_ok=True)

    def _new(self, base_offset: int, now_ms: int) -> Segment:
        config = self._config
        jitter = min(config.segment_jitter_ms, config.segment_ms)
        segment = Segment(
            self._fs,
            self._directory,
            base_offset,
            self._open_files,
            created_ms=now_ms,
            index_bytes=config.segment_index_bytes,
            roll_jitter_ms=self._random.randrange(jitter) if jitter > 0 else 0,
            preallocate=config.segment_bytes if config.preallocate else 0,
            keys=self._keys,
        )
        segment.begin()
        return segment

    # -- truncation ---------------------------------------------------------------------------

    def set_aside_from(self, offset: int) -> list[SegmentDeletion]:
        """Rename the segments that start at or past ``offset`` to ``.deleted``, for a truncation.

        Returns the pending deletions of the renamed files. The newest segment is renamed first, so
        an interruption never leaves a gap in the log. The directory is then synced, because
        otherwise a crash could bring the segments back, with a gap after the truncation point. On
        failure the renames are undone.
        """
        self._unsynced.complete_segments()
        self._fs.require_spare_descriptors()  # the rest of a truncation cannot be undone
        gone = [one for one in reversed(self._segments) if one.base_offset >= offset]
        try:
            for segment in gone:
                segment.rename(DELETED_SUFFIX)
            if gone:
                self._fs.sync_dir(self._directory)
        except OSError as error:
            self._rename_back(gone, error)
            raise
        for segment in gone:
            segment.release()
        return [SegmentDeletion(one, one.base_offset, "truncated", 0) for one in gone]

    def _rename_back(self, segments: list[Segment], error: OSError) -> None:
        """Restore the original names of segments after renaming them to ``.deleted`` has failed.

        The segments are still part of the log, but the next startup would remove any file that is
        still named ``.deleted``.
        """
        self._unsynced.truncated()  # a running flush may have missed the renamed files
        try:
            for segment in reversed(segments):
                if segment.suffix == DELETED_SUFFIX:
                    segment.rename("")
            self._fs.sync_dir(self._directory)
        except OSError:
            self._health.go_offline(
                error, f"a truncation in {self._directory} failed and could not be undone"
            )

    def truncate_to(self, offset: int, now_ms: int) -> int:
        """Truncate the segment that contains ``offset``, and return the new log end offset.

        Later segments must have been renamed by :meth:`set_aside_from`.
        """
        self._unsynced.truncated()
        self._remove_orphans(self._segments.reaching(offset))
        self._segments.remove_from(offset + 1)
        active = self._segments.last
        offset = self._truncated_to = active.truncate_to(offset, now_ms)
        self._segments.recount()
        self.uncleaned_from = min(self.uncleaned_from, active.base_offset)
        self._activate(active)
        self._unsynced.mark_changed(offset)
        return offset

    def truncate_fully(self, offset: int) -> None:
        """Replace all segments with an empty one at ``offset``.

        The old segments must have been renamed by :meth:`set_aside_from`.
        """
        self._unsynced.truncated()
        self.first_segment_note.update(None)
        self._remove_orphans(self._segments)
        segment = self._new(offset, self._clock.wall_ms())
        try:
            segment.create()  # created now, because only its name records the offset
        except OSError as error:
            if not is_transient(error):
                raise
            log.warning(
                "Could not create the first segment after a full truncation, so the start offset "
                "is not durable until the next append: %s directory=%s offset=%d",
                error,
                self._directory,
                offset,
            )
        self._segments.remove_from(0)  # also if the file could not be created
        self._segments.add(segment)
        self.uncleaned_from = offset
        self._activate(segment)
        self._unsynced.mark_changed(offset)

    # -- deletion -----------------------------------------------------------------------------

    def remove_first(self, reason: str) -> SegmentDeletion:
        """Remove the oldest segment, which must not be the only one, and rename its files."""
        segment = self._segments.first
        self.first_segment_note.update(None)  # first, or a crash would suggest a loss
        self._remove_orphans([segment])
        segment.rename(DELETED_SUFFIX)
        segment.release()
        self._segments.remove_first()
        self._update_count()
        self.update_notes()
        next_offset = self._segments.first.base_offset
        return SegmentDeletion(segment, next_offset, reason, self._config.file_delete_delay_ms)

    def _remove_orphans(self, segments: Iterable[Segment]) -> None:
        """Remove the files of the segments that vanished right after any of ``segments``.

        Loading keeps them as evidence of damage. A new segment would take them for its own.
        """
        spans = [range(one.base_offset + 1, one.offset_limit) for one in segments if one.damage]
        for name in self._fs.listdir(self._directory) if spans else ():
            base, suffix = parse_segment_file(name) or (-1, "")
            if suffix in _ORPHAN_SUFFIXES and any(base in each for each in spans):
                self._fs.unlink(os.path.join(self._directory, name), missing_ok=True)
