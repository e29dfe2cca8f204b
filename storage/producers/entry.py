"""Data types for producer state: a producer's entry, its recent batches and append results."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Enum
from itertools import starmap
from struct import Struct
from typing import Any, Final, NamedTuple, Protocol

from kavka.protocol.records.batch import MAX_SEQUENCE, NO_SEQUENCE, NO_TIMESTAMP, BatchHeader

BATCHES_KEPT: Final = 5
"""The number of recent batches kept per producer to detect duplicates (KIP-98).

It equals the maximum number of batches that a producer may have in flight to one broker.
"""

MAX_EPOCH: Final = 2**15 - 1

NO_OFFSET: Final = -1
NO_COORDINATOR_EPOCH: Final = -1


class AppendOrigin(Enum):
    """The source of an append, which determines how it is validated."""

    CLIENT = "client"  # full validation
    COORDINATOR = "coordinator"  # epochs and transaction state, but not sequences or duplicates
    REPLICATION = "replication"  # never rejected; inconsistencies are only logged


class Marker(Protocol):
    """The fields of a transaction marker that producer state uses."""

    @property
    def committed(self) -> bool: ...
    @property
    def coordinator_epoch(self) -> int: ...


class BatchMetadata(NamedTuple):
    """Metadata of one of a producer's recent batches."""

    base_sequence: int
    last_sequence: int
    last_offset: int
    offset_delta: int  # last offset − first offset
    timestamp: int  # the batch's max timestamp, ms

    @property
    def first_offset(self) -> int:
        return self.last_offset - self.offset_delta


_PACKED: Final = Struct("<iiqiq")  # the fields of BatchMetadata
_OLDER_BATCHES: Final = slice(-(BATCHES_KEPT - 1) * _PACKED.size, None)  # kept when one is added
_SAVED: Final = Struct("<qhqiqB")  # see save_entries; the last field is the length of the batches
_MARKER_OFFSET: Final = Struct("<q")
_NO_MARKER: Final = _MARKER_OFFSET.pack(NO_OFFSET)
_NO_BATCH: Final = BatchMetadata(NO_SEQUENCE, NO_SEQUENCE, NO_OFFSET, 0, NO_TIMESTAMP)

type PackedEntry = tuple[int, int, int, bytes, bytes]
"""An entry's producer id, last timestamp, transaction's first offset, row and history."""

ROW: Final = Struct(">qhiqiqiq")
"""The encoding of a :class:`ProducerRow`."""


class ProducerRow(NamedTuple):
    """The part of a producer's state that a snapshot holds."""

    producer_id: int
    epoch: int
    last_sequence: int
    last_offset: int
    offset_delta: int
    last_timestamp: int
    coordinator_epoch: int
    txn_first_offset: int


def read_rows(parts: Iterable[bytes]) -> Iterator[ProducerRow]:
    """Decode the rows in ``parts``, each of which holds a whole number of them."""
    for part in parts:
        yield from map(ProducerRow._make, ROW.iter_unpack(part))


class Duplicate(NamedTuple):
    """The offsets and timestamp of a batch that is already in the log, and was sent again.

    The client gets these values from the original append as the result of its retry.
    """

    first_offset: int
    last_offset: int
    timestamp: int


class CompletedTxn(NamedTuple):
    """A transaction that a marker has just ended.

    ``last_offset`` is the marker's offset. ``last_stable_offset`` is the value that the LSO will
    have once the marker has been replicated. If the transaction was aborted, the log adds it to the
    segment's ``.txnindex``.
    """

    producer_id: int
    first_offset: int
    last_offset: int
    aborted: bool
    last_stable_offset: int


class ProducerEntry:
    """The state of one producer id (Kafka's ``ProducerStateEntry``).

    Code outside this package must not modify it.
    """

    __slots__ = (
        "_batches",
        "_pinned",
        "coordinator_epoch",
        "epoch",
        "last_marker_offset",
        "last_sequence",
        "last_timestamp",
        "producer_id",
        "txn_first_offset",
    )

    def __init__(
        self,
        producer_id: int,
        epoch: int,
        *,
        batches: Sequence[BatchMetadata] = (),
        last_timestamp: int = NO_TIMESTAMP,
        coordinator_epoch: int = NO_COORDINATOR_EPOCH,
        txn_first_offset: int = NO_OFFSET,
    ) -> None:
        self.producer_id = producer_id
        self.epoch = epoch
        # The batches are packed into bytes, because 30 small objects per producer would use more
        # memory and cause CPU cache misses.
        self._batches = b"".join(starmap(_PACKED.pack, batches[-BATCHES_KEPT:])) if batches else b""
        self._pinned = b""  # see pin_batches; only in memory, and not compared
        self.last_sequence = batches[-1].last_sequence if batches else NO_SEQUENCE
        self.last_timestamp = last_timestamp  # of the last batch or marker, ms; for expiry
        self.coordinator_epoch = coordinator_epoch  # of the last marker
        self.txn_first_offset = txn_first_offset  # of the open transaction, or NO_OFFSET
        self.last_marker_offset = NO_OFFSET  # not in snapshots, and not compared

    @property
    def batches(self) -> list[BatchMetadata]:
        """The most recent batches of the current epoch, oldest first."""
        return [tuple.__new__(BatchMetadata, batch) for batch in _PACKED.iter_unpack(self._batches)]

    @property
    def last_offset(self) -> int:
        """Last offset of the last data batch; -1 when only a marker is known."""
        return self.last_span()[0]

    def last_span(self) -> tuple[int, ...]:
        """Return the last offset and the offset delta of the last data batch, or (-1, 0)."""
        batches = self._batches
        return _PACKED.unpack_from(batches, -_PACKED.size)[2:4] if batches else (NO_OFFSET, 0)

    def pack(self) -> PackedEntry:
        """Return the entry in the form in which a table stores idle producers."""
        row, history = self.pack_row(), self.pack_history()
        return self.producer_id, self.last_timestamp, self.txn_first_offset, row, history

    def pack_row(self) -> bytes:
        """Return the entry's row in a snapshot."""
        last_offset, delta = self.last_span()
        return ROW.pack(
            self.producer_id,
            self.epoch,
            self.last_sequence,
            last_offset,
            delta,
            self.last_timestamp,
            self.coordinator_epoch,
            self.txn_first_offset,
        )

    def pack_history(self) -> bytes:
        """Return the state that the row lacks: the last marker's offset and the recent batches."""
        return _MARKER_OFFSET.pack(self.last_marker_offset) + self._batches

    @classmethod
    def unpack(cls, row: bytes, history: bytes) -> "ProducerEntry":
        """Return the entry for the results of :meth:`pack_row` and :meth:`pack_history`."""
        producer_id, epoch, sequence, _, _, timestamp, coordinator, txn = ROW.unpack(row)
        entry = cls(producer_id, epoch)  # keyword arguments are slower
        entry.last_sequence = sequence
        entry.last_timestamp = timestamp
        entry.coordinator_epoch = coordinator
        entry.txn_first_offset = txn
        (entry.last_marker_offset,) = _MARKER_OFFSET.unpack_from(history)
        entry._batches = history[_MARKER_OFFSET.size :]
        return entry

    def copy(self) -> "ProducerEntry":
        """Return an independent copy."""
        return ProducerEntry(
            self.producer_id,
            self.epoch,
            batches=self.batches,
            last_timestamp=self.last_timestamp,
            coordinator_epoch=self.coordinator_epoch,
            txn_first_offset=self.txn_first_offset,
        )

    def find(self, base_sequence: int, last_sequence: int) -> BatchMetadata | None:
        """Return the retained batch with exactly these sequence numbers, or None."""
        return _find(self._batches, base_sequence, last_sequence)

    def pin_batches(self) -> None:
        """Keep the present batches for :meth:`find_pinned`, in place of those pinned before."""
        self._pinned = self._batches

    def find_pinned(self, base_sequence: int, last_sequence: int) -> BatchMetadata | None:
        """Return the pinned batch with exactly these sequence numbers, or None."""
        return _find(self._pinned, base_sequence, last_sequence)

    def precedes_transaction(self, batch: BatchMetadata) -> bool:
        """Return whether a batch is in the log, but not part of the open transaction, if any."""
        return self.txn_first_offset < 0 or 0 <= batch.first_offset < self.txn_first_offset

    def forget_batches(self) -> None:
        """Drop the retained batches and the last sequence number."""
        self._batches = self._pinned = b""
        self.last_sequence = NO_SEQUENCE

    def add(self, header: BatchHeader, first_offset: int, timestamp: int) -> None:
        """Record a data batch that was appended at ``first_offset``."""
        if header.producer_epoch != self.epoch:
            self.epoch = header.producer_epoch
            self.forget_batches()
        delta = header.last_offset_delta
        self.extend(header.base_sequence, delta, first_offset + delta, timestamp)

    def extend(self, base_sequence: int, delta: int, last_offset: int, timestamp: int) -> None:
        """Record a data batch of the current epoch, whose last offset delta is ``delta``."""
        last_sequence = base_sequence
        if delta and base_sequence != NO_SEQUENCE:
            last_sequence = (base_sequence + delta) & MAX_SEQUENCE
        self.last_sequence = last_sequence
        batch = _PACKED.pack(base_sequence, last_sequence, last_offset, delta, timestamp)
        self._batches = self._batches[_OLDER_BATCHES] + batch
        self.last_timestamp = timestamp

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, ProducerEntry):
            return NotImplemented
        return all(
            getattr(self, name) == getattr(other, name)
            for name in self.__slots__
            if name not in ("_pinned", "last_marker_offset")
        )

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        fields = ", ".join(f"{name}={getattr(self, name)!r}" for name in self.__slots__)
        return f"ProducerEntry({fields})"


def _find(packed: bytes, base_sequence: int, last_sequence: int) -> BatchMetadata | None:
    for batch in map(BatchMetadata._make, _PACKED.iter_unpack(packed)):
        if batch.base_sequence == base_sequence and batch.last_sequence == last_sequence:
            return batch
    return None


def save_entries(entries: Iterable[ProducerEntry]) -> Iterator[bytes]:
    """Copy the entries now, and return an iterator that encodes each one in any thread."""
    fields: list[Any] = []  # flat, because a tuple for each entry would set off garbage collections
    for each in entries:
        fields += each.producer_id, each.epoch, each.last_timestamp
        fields += each.coordinator_epoch, each.txn_first_offset, each._batches
    rows = zip(*[iter(fields)] * 6, strict=True)
    return (_SAVED.pack(*row[:-1], len(row[-1])) + row[-1] for row in rows)


def save_packed(rows: bytes, histories: Iterable[bytes], newer: Mapping[int, bytes]) -> bytes:
    """Encode packed entries like :func:`save_entries`. Those in ``newer`` replace them, by id."""
    parts = []
    for row, history in zip(ROW.iter_unpack(rows), histories, strict=True):
        producer_id, epoch, _, _, _, timestamp, coordinator, txn = row
        if producer_id in newer:
            parts.append(newer[producer_id])
            continue
        batches = history[_MARKER_OFFSET.size :]
        parts.append(_SAVED.pack(producer_id, epoch, timestamp, coordinator, txn, len(batches)))
        parts.append(batches)
    return b"".join(parts)


def load_entries(data: bytes, at: int) -> Iterator[PackedEntry]:
    """Decode the output of :func:`save_entries`, from the index ``at``."""
    while at < len(data):
        producer_id, epoch, timestamp, coordinator, txn, size = _SAVED.unpack_from(data, at)
        at += _SAVED.size + size
        last_batch = _PACKED.unpack_from(data, at - _PACKED.size) if size else _NO_BATCH
        _, sequence, offset, delta, _ = last_batch
        row = ROW.pack(producer_id, epoch, sequence, offset, delta, timestamp, coordinator, txn)
        yield producer_id, timestamp, txn, row, _NO_MARKER + data[at - size : at]
