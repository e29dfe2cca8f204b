"""Dead letters (KIP-1191): the records that report failed records, with Kafka's headers."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from kavka.broker.share.fetch.in_flight import FailedRange
from kavka.config.limits import (
    DEAD_LETTER_BYTES_PER_WRITE_MAX,
    DEAD_LETTERS_PER_WRITE_MAX,
    DECOMPRESSED_BATCH_BYTES_MAX,
)
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import build_batch, iter_batches, read_header
from kavka.protocol.records.legacy import read_records
from kavka.protocol.records.record import Header, Record
from kavka.protocol.topics import TopicPartition
from kavka.storage.log.fetch_slice import FetchSlice

# The values of the header that says why a letter lacks the copy that its group asked for.
DELETED: Final = "deleted"
TOO_LARGE: Final = "too large"
UNREADABLE: Final = "unreadable"

_MARKER: Final = "marker"  # in place of such a value; the letter is not written

_NOT_COPIED_HEADER: Final = "__kavka.dlq.not.copied"
_REJECTED: Final = "Offset rejected by client."
_EXHAUSTED: Final = "Offset delivery count exceeded the threshold."


class Letter(NamedTuple):
    """The dead letter of one record."""

    offset: int
    failure: FailedRange
    key: bytes | None = None
    value: bytes | None = None
    not_copied: str | None = None

    @property
    def is_marker(self) -> bool:
        """Whether the offset is a transaction marker, which is locked and expires like a record."""
        return self.not_copied == _MARKER

    def without_copy(self, reason: str) -> "Letter":
        return Letter(self.offset, self.failure, not_copied=reason)


def first_letters(failed: Iterable[FailedRange]) -> list[Letter]:
    """Return as many letters as one write takes, in offset order and without copies."""
    letters = (
        Letter(offset, each)
        for each in failed
        for offset in range(each.first_offset, each.last_offset + 1)
    )
    return list(islice(letters, DEAD_LETTERS_PER_WRITE_MAX))


def with_copies(letters: Sequence[Letter], stored: FetchSlice) -> list[Letter]:
    """Return the first letters, at least one, with the keys and values of their records.

    ``stored`` must cover the letters' offsets. This blocks, and raises KafkaError if the log cannot
    be read.
    """
    copies: list[Letter] = []
    size = 0
    for letter in _copies(letters, _view(stored)):
        size += len(letter.key or b"") + len(letter.value or b"")
        if copies and size > DEAD_LETTER_BYTES_PER_WRITE_MAX:
            break
        copies.append(letter)
    return copies


def with_markers(letters: Sequence[Letter], stored: FetchSlice) -> list[Letter]:
    """Return the letters with ``is_marker`` set. Like :func:`with_copies`, but decodes nothing."""
    data = _view(stored)
    headers = (read_header(data, at) for at, _, magic in iter_batches(data) if magic == 2)
    markers = {each.base_offset for each in headers if each.is_control}
    return [each.without_copy(_MARKER) if each.offset in markers else each for each in letters]


def _view(stored: FetchSlice) -> memoryview:
    try:
        return stored.view()
    except OSError as error:
        raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, error.strerror) from None


def _copies(letters: Sequence[Letter], data: memoryview) -> Iterator[Letter]:
    """Yield each letter with its copy. Only the batches that hold failed records are decoded."""
    remaining = list(reversed(letters))
    for position, size, magic in iter_batches(data):
        header = read_header(data, position) if magic == 2 else None
        # An older message has the offset of its last record.
        last = header.last_offset if header else int.from_bytes(data[position : position + 8])
        wanted: dict[int, Letter] = {}
        while remaining and remaining[-1].offset <= last:
            letter = remaining.pop()
            wanted[letter.offset] = letter
        if not wanted:
            continue
        marker = header.base_offset if header and header.is_control else None
        found, reason = {}, DELETED
        try:
            if marker is None:
                limit = DECOMPRESSED_BATCH_BYTES_MAX
                records = read_records(data, position, size, magic, limit, with_headers=False)
                found = {each.offset: each for each in records if each.offset in wanted}
        except KafkaError:  # the producer wrote it this way, so waiting would not help
            reason = UNREADABLE
        for offset, letter in wanted.items():
            if offset == marker:
                yield letter.without_copy(_MARKER)
            elif (record := found.get(offset)) is None:
                yield letter.without_copy(reason)
            else:
                yield letter._replace(key=record.key, value=record.value)
    yield from (letter.without_copy(DELETED) for letter in reversed(remaining))


def encode(letters: Sequence[Letter], group_id: str, source: TopicPartition, now_ms: int) -> bytes:
    """Return the letters as one record batch."""
    records = (
        Record(index, now_ms, each.key, each.value, _headers(each, group_id, source))
        for index, each in enumerate(letters)
    )
    return build_batch(records, base_offset=0)


def _headers(letter: Letter, group_id: str, source: TopicPartition) -> tuple[Header, ...]:
    headers = {
        "__dlq.errors.topic": source.topic,
        "__dlq.errors.partition": source.partition,
        "__dlq.errors.offset": letter.offset,
        "__dlq.errors.group": group_id,
        "__dlq.errors.delivery.count": letter.failure.delivery_count,
        "__dlq.errors.message": _REJECTED if letter.failure.rejected else _EXHAUSTED,
        _NOT_COPIED_HEADER: letter.not_copied,
    }
    return tuple((name, str(each).encode()) for name, each in headers.items() if each is not None)
