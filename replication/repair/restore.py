"""The two ways to restore a log. With either, the replica keeps its records until it has others.

* A *patch* overwrites a damaged range with another replica's batches of exactly its size.
* A *rebuild* writes a copy beside the log, and swaps it in once it is complete. It takes another
  replica's batches in place of damage, and derives the indexes and producer state again.

A *whole* rebuild takes all batches from one other replica. ``decisions.py`` says when.

What is replaced is first set aside like truncated records, within their limits. Both raise
NoIntactCopy, KafkaError and OSError, and leave the log no worse than it was.
"""

import asyncio
import errno
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import iter_batches, read_header
from kavka.protocol.records.replicated import in_format_2
from kavka.replication.fetching.deletions import continuation, inherit_bounds
from kavka.replication.partitions.partition import Partition
from kavka.replication.repair.decisions import rebuild_case
from kavka.replication.repair.peer_reader import CHUNK, Batches, NoIntactCopy, PeerReader
from kavka.runtime.loggers import get_logger
from kavka.storage.encryption.batches import FRONT_SIZE, OVERHEAD
from kavka.storage.fs import File, sync_records
from kavka.storage.integrity.file_buffer import read_around_errors
from kavka.storage.integrity.survey import Damage
from kavka.storage.log.damage import damage_in, save_damage
from kavka.storage.log.log import Log
from kavka.storage.log.segment import Segment
from kavka.storage.log.segment_reader import MISSING_END
from kavka.storage.log.truncated_files import FileRange, ranges_from
from kavka.storage.log.truncation import skip_deleted, truncate_fully
from kavka.storage.log.verification import confirm, screen_slice
from kavka.storage.manager import LogManager

logger = get_logger("kavka.replication.repair")

RATE: Final = "replica.repair.bytes.per.second"
_PATCH_BYTES_MAX: Final = 4 << 20  # a patch is written on the event loop
_RETRY_PAUSES: Final = (0.25, 0.5, 1.0, 2.0)  # seconds; a long copy outlives an election


class Restore:
    """One attempt to restore a log from ``peers``, which are in order of preference."""

    def __init__(
        self,
        partition: Partition,
        peers: Sequence[PeerReader],
        logs: LogManager,
        config: BrokerConfig,
    ) -> None:
        self._partition = partition
        self._log = log = partition.log
        self._replace_from = partition.repair.replace_from
        is_replacement = self._replace_from is not None
        self._is_overcompacted = is_replacement and partition.lacks_compacted_records
        self._local_end = log.log_end_offset
        self._whole_to: int | None = None  # where a whole copy ends, and local batches follow
        self._peers = peers
        self._logs = logs
        self._config = config
        self._disk = logs.directories.disk_of(log.directory)
        self._exact: dict[Damage, tuple[PeerReader, int, int]] = {}
        """By damaged range, which can grow meanwhile: the replica and the offsets that fill it."""
        self._is_rebuilding = False
        self.has_source = False
        """Whether another replica can serve batches that this one still cannot."""

    def _damage(self) -> list[tuple[Segment, Damage]]:
        return [*damage_in(self._log.segments, self._log.log_end_offset)]

    async def _read(self, peer: PeerReader, offset: int, end: int) -> Batches:
        now = asyncio.get_running_loop().time
        began = now()
        batches = await peer.read(offset, end)
        elapsed = now() - began
        # Like in-sync followers, patches and leaders only count towards the replication throttles,
        # because clients wait for them.
        if self._is_rebuilding and not self._partition.is_leader and peer.pause:
            await asyncio.sleep(peer.pause)
        await self._throttle(sum(len(data) for _, data in batches), elapsed)
        return batches

    async def _throttle(self, size: int, elapsed: float = 0.0) -> None:
        """Wait for the time that the rate gives ``size`` bytes, less what their transfer took."""
        await asyncio.sleep(max(size / self._config.get_int(RATE) - elapsed, 0))
        self._require_wanted()

    def _require_wanted(self) -> None:
        self._log.health.require_online()
        if (self._replace_from is not None) != self._partition.repair.is_outdated:
            raise KafkaError(ErrorCode.FENCED_LEADER_EPOCH, "the leader has changed")

    # -- patches ------------------------------------------------------------------------------

    async def patch(self) -> None:
        """Patch each range that allows it. Raises NoIntactCopy if no replica has one of them."""
        failure = None
        for segment, found in self._damage():
            try:
                data = await self._exact_copy(segment, found)
            except NoIntactCopy as error:
                failure = error
                continue
            had_source, self.has_source = self.has_source, True
            if data and found.unreplayed_from < 0 and await self._overwrite(segment, found, data):
                self.has_source = had_source
        if failure is not None:
            raise failure

    async def _exact_copy(self, segment: Segment, found: Damage) -> bytes:
        """Return a replica's batches that fill the range exactly, or nothing if all differ."""
        failures = []
        for peer in self._peers:
            try:
                data = await self._same_range(peer, segment, found)
            except NoIntactCopy as error:
                failures.append(str(error))
                continue
            if data is not None:
                return data if segment.has_file else b""  # without a file, only a rebuild helps
        may_be_one_batch = _is_size_known(found) and segment.has_file
        if may_be_one_batch and (same := await self._same_batch(segment, found)):
            return same
        if len(failures) == len(self._peers):
            raise NoIntactCopy("; ".join(failures) or "no other replica is online")
        return b""

    async def _same_range(self, peer: PeerReader, segment: Segment, found: Damage) -> bytes | None:
        """Return a peer's batches of the range if they have its size, and remember that peer.

        Raises NoIntactCopy if the peer cannot serve the range, even if its size is unknown.
        """
        first = max(found.base_offset, self._log.log_start_offset)
        end = found.last_offset + 1
        overhead = OVERHEAD if segment.has_file and segment.key_id else 0
        data = await self._read_exactly(peer, first, end, found.size, overhead)
        if data is None or not _is_size_known(found):
            return None
        self._exact[found] = peer, first, end
        return data

    def _has_all_bytes(self, segment: Segment, found: Damage) -> bool:
        """Return whether a range is as large as before the damage, though the peers have more.

        At a segment's end, batches may have been cut off. Only the progress of compaction can
        explain the difference there, and loading has found no trace of a longer file.
        """
        if found.position + found.size < segment.size:
            return True
        own = self._log.bounds.value
        was_compacted = found.last_offset < own.clean_to
        return was_compacted and all(
            peer.bounds.clean_to < own.clean_to or peer.bounds.purged_to < own.purged_to
            for peer in self._peers
        )

    async def _read_exactly(
        self, peer: PeerReader, offset: int, end: int, room: int, overhead: int
    ) -> bytes | None:
        """Return a peer's batches in ``[offset, end)``, if they take exactly ``room`` bytes.

        Each batch grows by ``overhead`` when it is stored.
        """
        parts = []
        size = 0
        while offset < end and size <= min(room, _PATCH_BYTES_MAX):
            batches = await self._read(peer, offset, end)
            offset = batches[-1][0].next_offset if batches else end
            parts += [data for _, data in batches]
            size += sum(len(data) + overhead for _, data in batches)
        return b"".join(parts) if offset >= end and size == room else None

    async def _same_batch(self, segment: Segment, found: Damage) -> bytes:
        """Return a replica's batch that the damaged one's header and size identify, or nothing.

        The range includes the gaps around it, in which a less compacted replica has more batches.
        """
        offset = read_header(await self._read_damaged(segment, found, FRONT_SIZE)).base_offset
        end = found.last_offset + 1
        size = found.size - (OVERHEAD if segment.key_id else 0)
        if not found.base_offset <= offset < end:
            return b""
        has_all_bytes = self._has_all_bytes(segment, found)
        for peer in self._peers:
            with suppress(NoIntactCopy):
                for header, data in (await self._read(peer, offset, end))[:1]:
                    fits = len(data) == size and (has_all_bytes or header.next_offset == end)
                    if not fits:
                        continue
                    damaged = await self._read_damaged(segment, found, found.size)
                    if segment.is_same_batch(damaged, data):
                        self._exact[found] = peer, header.base_offset, header.next_offset
                        return data
        return b""

    async def _read_damaged(self, segment: Segment, found: Damage, size: int) -> bytes:
        """Return ``size`` bytes from the start of a range, with zeros for those that are lost."""
        read = partial(read_around_errors, self._log.fs, segment.file(), size, found.position)
        return (await self._disk.reads.run(read)).ljust(size, b"\0")

    async def _overwrite(self, segment: Segment, found: Damage, data: bytes) -> bool:
        """Write the batches over the damage; return whether the disk now holds them."""
        log, position = self._log, found.position
        old = FileRange(segment.path, *found[:3], may_link=False, is_damaged=True)
        await self._logs.truncated.keep(log, [old], found.last_offset)
        log.health.require_online()
        if (segment, found) not in self._damage():  # truncated or deleted meanwhile
            return False
        data, path = segment.as_stored(data), segment.path
        if len(data) != found.size:  # no intact batch names the segment's key
            return False
        file = log.fs.open(path, write=True)  # closed when the sync's thread lets go of it too
        try:
            log.fs.pwrite(file, data, position)
        except OSError:
            return False  # a rebuild writes to other sectors
        await asyncio.shield(self._sync(file))  # a shutdown must not drop its failure
        log.health.require_online()
        try:
            stored = await self._disk.reads.run(
                partial(log.fs.read_uncached, path, len(data), position)
            )
        except OSError:
            return False
        log.health.require_online()
        if stored != data or (segment, found) not in self._damage():
            return False
        segment.damage = tuple(each for each in segment.damage if each.position != position)
        save_damage(log.fs, log.directory, log.segments)
        return True

    async def _sync(self, file: File) -> None:
        """Sync a patched file, or else take the log offline."""
        try:
            await self._disk.flushes.run(partial(sync_records, self._log.fs, file))
        except OSError as error:
            self._log.health.handle_error(error, "flush", fatal=True)

    # -- rebuilds -----------------------------------------------------------------------------

    async def rebuild(self) -> None:
        """Replace the log with a verified copy. For damage, call :meth:`patch` first."""
        log = self._log
        self._is_rebuilding = True
        try:
            self._require_room(log.size + sum(self._other_copies()))
            if log.segments.last.damage:
                log.roll()
            await self._logs.mover.rebuild(log, self._fill, self._approve)
        except OSError as error:
            if error.errno != errno.ENOSPC or self._replace_from is None:
                raise
            if self._other_copies():  # there may be room once they have ended
                raise
            await self._drop()

    def _other_copies(self) -> list[int]:
        """Return the bytes that each other copy has yet to write to this log's directory."""
        home = self._logs.directory_of(self._log.topic_partition)
        return [
            max(move.current.size - move.future.size, 0)
            for move in self._logs.mover
            if move.target is home and move.current is not self._log
        ]

    async def _drop(self) -> None:
        """Empty a log that has no room for its replacement, once a peer has served all of that."""
        offset = self._replace_from or 0
        peer = await self._source(offset)
        end = self._end_of_copy(peer)
        while offset < end and (batches := await self._read(peer, offset, end)):
            offset = batches[-1][0].next_offset
        self._require_wanted()
        if self._log.log_end_offset >= end and not self._is_overcompacted:
            raise NoIntactCopy("the disk has no room for a copy, and this replica may be elected")
        truncate_fully(self._log, self._log.deleted_before)

    async def _source(self, start: int) -> PeerReader:
        """Return the peer whose log replaces this one, knowing its high watermark."""
        if not self._peers or not (peer := self._peers[0]).in_sync:
            raise NoIntactCopy("no in-sync replica is online")
        start = max(start, self._log.log_start_offset)
        await peer.read(start, start)
        return peer

    def _end_of_copy(self, source: PeerReader) -> int:
        """Return the offset up to which a replacement must copy its source."""
        if self._is_overcompacted:  # any local batch may follow a gap that needs filling
            return max(source.high_watermark, self._log.log_end_offset)
        return source.high_watermark

    def _require_room(self, size: int) -> None:
        total, free = self._log.fs.disk_space(self._log.directory)
        kept_free = total * (101 - self._config.get_int("capacity.threshold.percent")) // 100
        if free - size < kept_free:
            raise OSError(errno.ENOSPC, f"a rebuild needs {size + kept_free} free bytes")

    async def _fill(self, copy: Log) -> None:
        """Write the batches of all rolled segments to ``copy``, or more if the copy is whole."""
        log, damage = self._log, [found for _, found in self._damage()]
        end, offset = log.segments.last.base_offset, log.log_start_offset
        if self._must_copy_whole(damage):
            if log.bounds.value.complete_from > end:  # the active segment was copied with its gaps
                end = log.high_watermark
            if self._replace_from is not None:
                offset = self._replace_from
                end = max(end, self._end_of_copy(await self._source(offset)))
            # The other replica may be less compacted.
            self._logs.checkpoint_cleaned(log.topic_partition, 0)
            await self._copy_whole(copy, offset, end)
            # A gap after the last batch is left to the fetcher, unless the old log has passed it.
            end = min(end, max(offset, copy.log_end_offset, log.log_end_offset))
            self._whole_to = offset = end
        for found in damage:
            await self._copy_local(copy, offset, found.base_offset)
            anywhere = None, found.base_offset, found.last_offset + 1
            exact, first, after = self._exact.get(found, anywhere)
            await self._copy_remote(copy, exact, max(offset, first), after)
            offset = max(offset, found.last_offset + 1)
        await self._copy_local(copy, offset, end)
        skip_deleted(copy, min(end, log.log_start_offset))
        if not copy.segments.first.exists:
            copy.segments.first.create()  # its name keeps the log start offset
        copy.skip_to(end)
        await self._set_aside_replaced(end)

    async def _set_aside_replaced(self, end: int) -> None:
        """Keep the local bytes that a copy up to ``end`` has not taken over."""
        log = self._log
        if self._is_overcompacted and not self._logs.truncated.has_room(log.size):
            # The older tails may hold what the same election has lost, while the leader has this.
            logger.warning(
                "Did not keep a replaced log, which would displace truncated records partition=%s",
                log.topic_partition,
            )
            return
        # Records that an unconfirmed start offset hides are not copied either.
        is_start_unconfirmed = log.deleted_before < log.log_start_offset
        hidden_to = log.log_start_offset if is_start_unconfirmed else 0
        replaced_to = self._whole_to or hidden_to
        ranges = ranges_from(log, -1)
        old = [each for each in ranges if each.is_damaged or each.base_offset < replaced_to]
        await self._logs.truncated.keep(log, old, min(end, log.log_end_offset) - 1)

    def _must_copy_whole(self, damage: list[Damage]) -> bool:
        has_compacted_peer = any(any(peer.bounds) for peer in self._peers)
        case = rebuild_case(
            is_outdated=self._replace_from is not None,
            was_compacted=self._log.may_be_compacted or has_compacted_peer,
            has_exact_copies=all(each in self._exact for each in damage),
        )
        return case.is_whole

    def _approve(self, copy: Log) -> None:
        self._require_wanted()
        log, end = self._log, self._whole_to
        if self._is_overcompacted and log.log_end_offset < self._local_end:
            raise NoIntactCopy("another truncation may have left the copy overcompacted too")
        if end is None:
            copy.bounds.inherit(log.bounds)
        elif log.log_end_offset > end:
            if log.bounds.value.complete_from > end:
                raise NoIntactCopy("the newest records may lack tombstones for the copied ones")
            copy.bounds.truncate_to(end)

    async def _copy_whole(self, copy: Log, offset: int, end: int) -> None:
        log, peer = self._log, self._peers[0]
        while (offset := max(offset, log.log_start_offset)) < end:
            batches = await (self._read_patiently if copy.size else self._read)(peer, offset, end)
            data = memoryview(b"".join(data for _, data in batches))
            # These two come first, because they reset the epochs and bounds.
            self._skip_lost_head(copy, batches, offset)
            self._skip_to_batches(copy, data)
            copy.leader_epochs.expect(peer.epochs, copy.log_end_offset)
            if not batches:
                return
            if continuation(copy, data, peer.bounds, was_absent=False).hides_deletion:
                raise NoIntactCopy(f"broker {peer.broker_id} removed tombstones during the copy")
            inherit_bounds(copy, data, peer.bounds)
            self._append(copy, data)
            offset = copy.log_end_offset

    async def _read_patiently(self, peer: PeerReader, offset: int, end: int) -> Batches:
        for pause in _RETRY_PAUSES:
            with suppress(NoIntactCopy):
                return await self._read(peer, offset, end)
            await asyncio.sleep(pause)
        return await self._read(peer, offset, end)

    async def _copy_local(self, copy: Log, offset: int, end: int) -> None:
        log = self._log
        while (offset := max(offset, log.log_start_offset)) < end:
            segment = log.segments.floor(offset)
            if segment.next_base is not None and segment.find_position(offset) >= segment.size:
                offset = segment.next_base  # a read would go on to damage at its start
                continue
            part = log.read(offset, CHUNK, end)
            if part.empty:
                return
            known = self._damage()
            confirm(log, (await self._disk.reads.run(partial(screen_slice, log, part))).suspects)
            if len(self._damage()) > len(known) or not self._append(copy, part.view()):
                raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"more damage follows offset {offset}")
            offset = copy.log_end_offset
            await self._throttle(part.size)

    async def _copy_remote(
        self, copy: Log, exact: PeerReader | None, offset: int, end: int
    ) -> None:
        while (offset := max(offset, self._log.log_start_offset)) < end:
            reasons = []
            for peer in [exact] if exact else self._peers:
                try:
                    batches = await self._read(peer, offset, end)
                except NoIntactCopy as error:
                    reasons.append(str(error))
                    continue
                covered = sum(header.last_offset_delta + 1 for header, _ in batches)
                after = batches[-1][0].next_offset if batches else end
                if exact or covered >= after - offset:
                    break
                reasons.append(f"broker {peer.broker_id} lacks records after {offset} too")
            else:
                raise NoIntactCopy("; ".join(reasons))
            self._append(copy, memoryview(b"".join(data for _, data in batches)))
            offset = after

    def _skip_lost_head(self, copy: Log, batches: Batches, offset: int) -> None:
        """Start an empty copy at ``batches``, if its source begins after the local log's end."""
        leader_lost_head = offset > self._log.log_end_offset and not copy.size
        if batches and leader_lost_head:
            first, _ = batches[0]
            truncate_fully(copy, min(offset, first.base_offset))

    def _skip_to_batches(self, copy: Log, data: memoryview) -> None:
        """Skip the deleted records before ``data``, whose first batch may hold the log's start."""
        start = self._log.log_start_offset
        if copy.log_end_offset < start and (found := next(iter_batches(data), None)):
            _, size, _ = found
            # A compressed message of an old format does not show its first offset.
            first = read_header(in_format_2(data[:size], copy.log_end_offset))
            skip_deleted(copy, min(first.base_offset, start))

    def _append(self, copy: Log, data: memoryview) -> int:
        self._require_room(len(data))
        self._skip_to_batches(copy, data)
        return copy.append_as_follower(data).size


def _is_size_known(damage: Damage) -> bool:
    return damage.size > 0 and damage.reason != MISSING_END
