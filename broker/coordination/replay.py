"""Replay of a coordinator's partition that decodes only the last record of each key.

Decoding a key and its value costs ten times as much as finding them in a batch, and nearly all
records of these topics are superseded by a later one. A replay therefore has two stages: it
compacts the log in memory by the log cleaner's rules, with keys and values as bytes, and then
decodes what is left. The result is the same whether or not the log has already been compacted.

A batch with a valid checksum may hold unreadable records, because an administrator's client may
write to the topic. Such records are skipped, so that they cannot make the partition unavailable.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from itertools import islice
from typing import Final

from kavka.config import limits
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import (
    CONTROL_MASK,
    SYNC_MASK,
    TRANSACTIONAL_MASK,
    BatchHeader,
    crc_ok,
    iter_batches,
    read_header,
    records_payload,
)
from kavka.protocol.records.control import ControlType, read_end_txn_marker
from kavka.protocol.records.record import long_varint

_MAGIC_V2: Final = 2
_NO_HEADERS: Final = b"\0"

type _Record = tuple[int, bytes | None, bytes]  # offset, value and encoded headers
type _Latest = dict[bytes, _Record]
"""The latest record of each key, in the order in which the records took effect."""


class StateReplay(ABC):
    """Base class for rebuilding a coordinator's state from the record batches of one partition.

    :meth:`feed` collects the latest record of each key, and :meth:`decode` applies collected
    records to the state. Calls to the two methods may be interleaved. They run in a thread, so no
    other code may use the object until loading has finished.
    """

    def __init__(self) -> None:
        self.unknown_records = 0  # count of unreadable records and unknown record types
        self._latest: _Latest = {}
        self._open: dict[int, _Latest] = {}  # transactions without a marker, by producer id
        self.synced_transactions: dict[int, int] = {}  # the offset of their last synced batch
        self._decoding: Iterator[tuple[bytes, _Record]] = iter(())
        self._left = 0  # records in _decoding

    @abstractmethod
    def _apply(
        self, key: bytes, value: bytes | None, headers: bytes, offset: int, producer_id: int | None
    ) -> None:
        """Decode one record and apply it to the state. Raises KafkaError if it is unreadable.

        ``headers`` are still encoded. ``producer_id`` is set if the record belongs to a transaction
        that is still open.
        """

    # -- compacting ---------------------------------------------------------------------------

    def feed(self, data: memoryview) -> int:
        """Collect the latest record of each key from the complete batches in ``data``.

        Return the offset after the last batch, or -1 if there is no complete batch. Raises
        KafkaError for a corrupt batch.
        """
        next_offset = -1
        for position, size, magic in iter_batches(data):
            if magic < _MAGIC_V2:
                next_offset = self._feed_legacy(data, position, size, magic)
                continue
            if not crc_ok(data, position, size):
                raise KafkaError(
                    ErrorCode.CORRUPT_MESSAGE,
                    f"batch checksum mismatch after offset {next_offset}",
                )
            header = read_header(data, position)
            if header.base_offset < next_offset:  # the checksum does not cover it
                raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"offset {next_offset} is out of order")
            if header.attributes & CONTROL_MASK:
                # Markers stay for delete.retention.ms after the records of their transaction.
                if header.producer_id in self._open:
                    self._end_transaction(data, position, header)
            elif header.records_count:
                try:
                    limit = limits.DECOMPRESSED_BATCH_BYTES_MAX
                    self._feed_records(records_payload(data, position, header, limit), header)
                except KafkaError, IndexError:
                    self.unknown_records += 1
            next_offset = header.base_offset + header.last_offset_delta + 1
        return next_offset

    def _feed_records(self, data: bytes, header: BatchHeader) -> None:
        """Store the keys and values of one batch. Raises KafkaError or IndexError on a bad record.

        This method runs for every record in the log, so it parses the records itself, without
        decoding timestamps and headers. That is four times as fast as using ``iter_records``.
        """
        latest = self._latest
        if header.attributes & TRANSACTIONAL_MASK:
            latest = self._open.setdefault(header.producer_id, {})
            if header.attributes & SYNC_MASK:
                self.synced_transactions[header.producer_id] = header.base_offset
        base_offset = header.base_offset
        size = len(data)
        end = 0
        for _ in range(header.records_count):
            length = data[end]
            at = end + 1
            if length >= 0x80:
                length, at = long_varint(data, at, length, 5)
            end = at + (length >> 1)
            at += 1  # attributes
            while data[at] >= 0x80:  # timestamp delta
                at += 1
            delta = data[at + 1]
            at += 2
            if delta >= 0x80:
                delta, at = long_varint(data, at, delta, 5)
            key_size = data[at]
            at += 1
            if key_size >= 0x80:
                key_size, at = long_varint(data, at, key_size, 5)
            key_end = at + (key_size >> 1)
            key = data[at:key_end]
            value_size = data[key_end]
            at = key_end + 1
            if value_size >= 0x80:
                value_size, at = long_varint(data, at, value_size, 5)
            value_end = at + (value_size >> 1)
            if not value_end < end <= size:
                raise KafkaError(ErrorCode.INVALID_RECORD, "a record does not fit into its batch")
            # Zig-zag encoding: an odd number is negative, and a negative size means null.
            if key_size & 1:
                self.unknown_records += 1
            elif value_size & 1:
                self._delete(key, base_offset + (delta >> 1))
            else:
                latest.pop(key, None)
                latest[key] = (base_offset + (delta >> 1), data[at:value_end], data[value_end:end])

    def _feed_legacy(self, data: memoryview, position: int, size: int, magic: int) -> int:
        """Collect the records of a message from before Kafka 0.11; return the next offset."""
        from kavka.protocol.records.legacy import read_records

        next_offset = -1
        limit = limits.DECOMPRESSED_BATCH_BYTES_MAX
        for record in read_records(data, position, size, magic, limit):
            if record.key is None:
                self.unknown_records += 1
            else:
                self._set(record.key, record.offset, record.value)
            next_offset = record.offset + 1
        return next_offset

    def _set(
        self, key: bytes, offset: int, value: bytes | None, headers: bytes = _NO_HEADERS
    ) -> None:
        """Store a record as its key's latest, unless the key has a record with a higher offset."""
        known = self._latest.get(key)
        if known is None or known[0] <= offset:
            self._latest.pop(key, None)
            self._latest[key] = (offset, value, headers)

    def _delete(self, key: bytes, offset: int) -> None:
        """Apply a tombstone to ``key``, and drop the key's records in open transactions."""
        self._set(key, offset, None)
        for pending in self._open.values():
            pending.pop(key, None)

    def _end_transaction(self, data: memoryview, position: int, header: BatchHeader) -> None:
        marker = read_end_txn_marker(data, position, header)
        if marker is not None:
            pending = self._open.pop(header.producer_id)
            self.synced_transactions.pop(header.producer_id, None)
            if marker.type is ControlType.COMMIT:
                for key, (offset, value, headers) in pending.items():
                    self._set(key, offset, value, headers)

    # -- decoding -----------------------------------------------------------------------------

    @property
    def undecoded(self) -> int:
        """The number of records that have been collected from the log but not decoded yet."""
        return self._left + len(self._latest)

    def decode(self, count: int) -> None:
        """Decode up to ``count`` of the collected records, and apply them to the state."""
        if not self._left:
            self._decoding, self._left = iter(self._latest.items()), len(self._latest)
            self._latest = {}
        for key, (offset, value, headers) in islice(self._decoding, count):
            self._try_to_apply(key, value, headers, offset, None)
        self._left = max(self._left - count, 0)

    def finish(self) -> None:
        """Decode all remaining records, including those of open transactions.

        Call this once the whole log has been passed to :meth:`feed`.
        """
        while self.undecoded:
            self.decode(self.undecoded)
        for producer_id, pending in self._open.items():
            for key, (offset, value, headers) in pending.items():
                self._try_to_apply(key, value, headers, offset, producer_id)
        self._open.clear()

    def _try_to_apply(
        self, key: bytes, value: bytes | None, headers: bytes, offset: int, producer_id: int | None
    ) -> None:
        try:
            self._apply(key, value, headers, offset, producer_id)
        except KafkaError:
            self.unknown_records += 1
