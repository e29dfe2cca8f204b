"""Log recovery of one segment: validate its batches and truncate it at the first invalid one."""

from binascii import crc32
from struct import Struct
from typing import Final, NamedTuple

from kavka.protocol.errors import KafkaError
from kavka.protocol.records.batch import (
    HEADER_SIZE,
    LOG_OVERHEAD,
    MAGIC_OFFSET,
    MIN_MESSAGE_SIZE,
    crc_ok,
    read_header,
)
from kavka.storage.encryption.batches import ENCRYPTED, checksum_ok
from kavka.storage.fs import File, FileSystem
from kavka.storage.log.batch_scan import BatchPosition
from kavka.storage.log.epochs import LeaderEpochCache
from kavka.storage.log.replay import replay_batch
from kavka.storage.log.segment import MAX_RELATIVE_OFFSET, Segment
from kavka.storage.producers.manager import ProducerStateManager

_CHUNK: Final = 1 << 20  # read size in bytes past the recovery point
_HEADER_CHUNK: Final = 1 << 13  # read size in bytes when only headers are needed
_LENGTH: Final = Struct(">i")
_CRC: Final = Struct(">I")


class TruncationPoint(NamedTuple):
    """The point at which recovery truncated a segment."""

    position: int
    offset: int  # the offset that was expected there
    bytes: int  # number of bytes lost
    reason: str


class SegmentRecovery:
    """The recovery of a log's segments, one after the other.

    It also rebuilds the producer state and the leader epochs.
    """

    def __init__(
        self, fs: FileSystem, producers: ProducerStateManager, epochs: LeaderEpochCache
    ) -> None:
        self._fs = fs
        self._producers = producers
        self._epochs = epochs
        self.recovered: set[int] = set()  # base offsets
        self.bytes = 0  # in batches past the recovery point
        self.cut_bytes = 0  # truncated, not counting preallocated space
        self.is_dense = True  # no offset gaps have been seen so far

    def recover(self, segment: Segment, recovery_point: int) -> TruncationPoint | None:
        """Rebuild a segment's indexes, and truncate the segment at its first invalid batch.

        Returns where the segment was truncated, or None if no data was lost. Before the call, the
        producer state must match the start of the segment; this method advances the state to the
        end of the segment. CRCs are verified from the offset ``recovery_point`` on.
        """
        end = segment.size
        segment.reset_indexes()
        segment.txn_index.reset()
        expected = segment.base_offset
        reader = BatchReader(self._fs, segment.file(), end)
        reason = ""
        while segment.size < end:
            position = segment.size
            try:
                batch, reason = reader.batch_at(position)
            except KafkaError as error:
                batch, reason = None, str(error)
            if batch is None:
                break
            if batch.last_offset >= recovery_point:
                if not reader.checksum_ok(batch):
                    reason = "the checksum of a batch does not match"
                    break
                self.bytes += batch.size
            if not expected <= batch.base_offset <= batch.last_offset:
                reason = f"offset {batch.base_offset} is out of order"
                break
            if batch.last_offset - segment.base_offset > MAX_RELATIVE_OFFSET:
                reason = f"offset {batch.last_offset} is too large for the segment"
                break
            if batch.base_offset > expected or (
                batch.header is not None
                and batch.header.records_count <= batch.header.last_offset_delta
            ):
                self.is_dense = False
            completed = None
            try:
                completed = replay_batch(self._producers, segment, batch)
            except KafkaError as error:
                reason = f"a control batch cannot be read: {error}"
                break
            if completed is not None and completed.aborted:
                segment.txn_index.append(completed)
            self._epochs.replay(batch.leader_epoch, batch.base_offset)
            segment.account(
                position,
                batch.size,
                batch.base_offset,
                batch.last_offset,
                batch.max_timestamp,
                batch.last_offset,
            )
            expected = self._producers.end_offset = batch.last_offset + 1
        self.recovered.add(segment.base_offset)
        cut = None
        if segment.size < end:
            lost = reader.data_end(segment.size) - segment.size
            if lost:
                cut = TruncationPoint(segment.size, expected, lost, reason)
                self.cut_bytes += lost
            segment.cut_file()
        return cut

    def count_lost(self, segment: Segment) -> None:
        """Add the bytes of data in ``segment`` to ``cut_bytes``, the total lost in log recovery.

        Call this for a segment that is deleted because an earlier segment was truncated.
        """
        self.cut_bytes += BatchReader(self._fs, segment.file(), segment.size).data_end(0)


class BatchReader:
    """Buffered sequential reader for the batches of a log file."""

    __slots__ = ("_chunk", "_end", "_file", "_fs", "_start")

    def __init__(self, fs: FileSystem, file: File, end: int) -> None:
        self._fs = fs
        self._file = file
        self._end = end
        self._chunk = memoryview(b"")
        self._start = 0  # file position of the chunk

    def _need(self, position: int, size: int, at_least: int) -> int:
        """Ensure that the read buffer holds ``size`` bytes of the file from ``position`` on.

        Returns the index in the buffer at which those bytes start.
        """
        if position < self._start or position + size > self._start + len(self._chunk):
            read_size = min(max(size, at_least), self._end - position)
            self._chunk = memoryview(self._fs.pread(self._file, read_size, position))
            self._start = position
        return position - self._start

    def batch_at(self, position: int) -> tuple[BatchPosition | None, str]:
        """Return the batch at ``position`` and "", or None and the reason why it is invalid."""
        left = self._end - position
        if left <= MAGIC_OFFSET:
            return None, f"{left} bytes are left, too few for a batch"
        at = self._need(position, min(left, HEADER_SIZE), _HEADER_CHUNK)
        length: int = _LENGTH.unpack_from(self._chunk, at + 8)[0]
        magic = self._chunk[at + MAGIC_OFFSET]
        size = length + LOG_OVERHEAD
        has_header = magic == 2 or magic == ENCRYPTED
        if (
            not (has_header or magic < 2)
            or length < MIN_MESSAGE_SIZE
            or (has_header and size < HEADER_SIZE)
        ):
            return None, f"invalid batch header (size {length}, magic {magic})"
        if size > left:
            return None, f"a batch of {size} bytes is incomplete"
        if has_header:
            header = read_header(self._chunk, at)
            if header.last_offset_delta < 0:
                return (
                    None,
                    f"a batch has the negative last offset delta {header.last_offset_delta}",
                )
            return BatchPosition(
                position,
                size,
                header.base_offset,
                header.last_offset,
                header.max_timestamp,
                header,
            ), ""
        offset = int.from_bytes(self._chunk[at : at + 8], "big", signed=True)
        timestamp = -1
        if magic == 1 and size >= 26:
            timestamp = int.from_bytes(self._chunk[at + 18 : at + 26], "big", signed=True)
        return BatchPosition(position, size, offset, offset, timestamp, None), ""

    def checksum_ok(self, batch: BatchPosition) -> bool:
        """Return whether the batch's CRC is valid.

        Messages in formats v0 and v1 are verified too, because a partly written v2 batch can look
        like a v0 message.
        """
        at = self._need(batch.position, batch.size, _CHUNK)
        if batch.header is not None:
            holds = checksum_ok if batch.header.magic == ENCRYPTED else crc_ok
            return holds(self._chunk, at, batch.size)
        crc: int = _CRC.unpack_from(self._chunk, at + LOG_OVERHEAD)[0]
        return crc32(self._chunk[at + MAGIC_OFFSET : at + batch.size]) == crc

    def data_end(self, position: int) -> int:
        """Return the position just after the file's last non-zero byte.

        Only bytes from ``position`` on are considered. If they are all zero, return ``position``.
        """
        end = self._end
        while end > position:
            start = max(position, end - _CHUNK)
            data = self._fs.pread(self._file, end - start, start).rstrip(b"\0")
            if data:
                return start + len(data)
            end = start
        return position
