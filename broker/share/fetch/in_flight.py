"""The delivery state of a share partition's records, as a state machine without I/O or a clock.

This is the core of Kafka's ``SharePartition``. Every offset below the start offset is finished, and
none at or above the end offset has been delivered. The offsets between them, the *window*, are
covered by a sorted list of spans, so the cost of an operation depends on the number of ranges and
not on the number of records::

    AVAILABLE --acquire--> ACQUIRED --acknowledge, release--> WRITING --commit--> FINISHED
        ^                      ^                                 |
        |                      +------------ roll back ----------+
        +------------------------------------- commit -----------+

A span is WRITING while its new state is being stored. It can be neither acquired nor acknowledged
then. Acquisitions are not stored, so a new leader starts without locks.

In a group with a dead-letter topic, a record that has failed is committed as ARCHIVING. It stays in
the window until its dead letter is written, and then passes through WRITING again. The window
therefore bounds the number of records that wait.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple, Protocol

from kavka.broker.share.state.model import ACKNOWLEDGED, ARCHIVED, ARCHIVING, AVAILABLE, StateBatch
from kavka.config.limits import SHARE_WINDOW_EXCESS_MAX
from kavka.protocol.errors import ErrorCode, KafkaError

# Acknowledgement types.
GAP: Final = 0
ACCEPT: Final = 1
RELEASE: Final = 2
REJECT: Final = 3
RENEW: Final = 4

# The states of a span, besides AVAILABLE and ARCHIVING. They exist only in memory.
_ACQUIRED: Final = 1
_WRITING: Final = -1
_FINISHED: Final = -2  # acknowledged or archived

_UNFINISHED: Final = (AVAILABLE, ARCHIVING)  # stored states that a span has too

_INT32_MAX: Final = 2**31 - 1
_FIRST: Final = attrgetter("first")


class Acknowledgement(Protocol):
    """An acknowledged offset range, with one type for the whole range or one type per offset."""

    first_offset: int
    last_offset: int
    acknowledge_types: list[int]


class AcquiredRange(NamedTuple):
    """Offsets that were acquired together and have the same delivery count."""

    first_offset: int
    last_offset: int
    delivery_count: int


class FailedRange(NamedTuple):
    """Offsets that wait for their dead letters."""

    first_offset: int
    last_offset: int
    delivery_count: int
    rejected: bool  # otherwise they have reached the delivery limit


class Claim(NamedTuple):
    """A member's request to acquire records, together with the limits of its share group."""

    member_id: str
    deadline: float  # when the acquisition locks expire
    max_records: int
    batch_size: int
    record_limit: bool  # max_records is exact, instead of being rounded up to a batch (KIP-1206)
    delivery_limit: int
    max_locks: int

    @property
    def suspect_count(self) -> int:
        """The number of deliveries after which a record is suspected of being a poison record."""
        return max(2, (self.delivery_limit + 1) // 2)


class Span:
    """A run of consecutive offsets whose records have the same delivery state."""

    __slots__ = (
        "batch",
        "count",
        "deadline",
        "first",
        "last",
        "member_id",
        "outcome",
        "rejected",
        "state",
    )

    def __init__(self, first: int, last: int, state: int, count: int, batch: range) -> None:
        self.first = first
        self.last = last
        self.state = state
        self.count = count  # the delivery count
        self.batch = batch  # the offsets that entered the window together; redelivered together
        self.member_id = ""
        self.deadline = 0.0
        self.outcome = AVAILABLE  # while WRITING: the state that is being stored
        self.rejected = False  # by its last acknowledgement; this is not stored


type Change = list[Span]
"""The spans (offset ranges) whose new states are being stored by one write.

When the write has ended, the caller passes the list to ``commit`` or ``roll_back``.
"""


def validate(acknowledgements: Iterable[Acknowledgement], renewing: bool) -> None:
    """Raise INVALID_REQUEST unless the offset ranges ascend and have valid acknowledgement types.

    The type RENEW is valid only if ``renewing`` is true.
    """
    previous_last, highest = -1, RENEW if renewing else REJECT
    for each in acknowledgements:
        first, last, types = each.first_offset, each.last_offset, each.acknowledge_types
        if not previous_last <= first <= last:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, "Acknowledged offsets must be in ascending order."
            )
        if len(types) not in (1, last - first + 1):
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                "An acknowledgement batch must have either one acknowledge type or one per offset.",
            )
        if min(types) < GAP or max(types) > highest:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Invalid acknowledge type.")
        previous_last = last


class InFlightRecords:
    """The delivery states of one share partition's records between its start and end offsets."""

    __slots__ = ("_spans", "_stored_start", "end_offset", "start_offset")

    def __init__(self, start_offset: int, batches: Iterable[StateBatch] = ()) -> None:
        """Restore the record states from a stored start offset and sorted state batches.

        Offsets in the gaps between the batches count as never delivered.
        """
        self.start_offset = self.end_offset = self._stored_start = start_offset
        self._spans: list[Span] = []
        for first, last, state, count in batches:
            if first > self.end_offset:
                self._extend(first - 1, AVAILABLE, 0)
            if last >= self.end_offset:
                self._extend(last, state if state in _UNFINISHED else _FINISHED, count)
        self._compact()

    def next_offset(self, max_locks: int) -> int | None:
        """Return the first offset that a member can acquire.

        Returns None if no in-flight record is available and the in-flight range already covers
        ``max_locks`` offsets, so that no new record may be added.
        """
        for span in self._spans:
            if span.state == AVAILABLE:
                return span.first
        return self.end_offset if self.end_offset - self.start_offset < max_locks else None

    def is_next_suspect(self, claim: Claim) -> bool:
        """Return whether ``acquire`` would return records that must be delivered on their own."""
        for span in self._spans:
            if span.state == AVAILABLE:
                return span.count >= claim.suspect_count
        return False

    def next_deadline(self) -> float | None:
        """Return when the first acquisition lock expires, or None if there is no lock."""
        return min((span.deadline for span in self._spans if span.state == _ACQUIRED), default=None)

    # -- acquiring --------------------------------------------------------------------------

    def acquire(self, claim: Claim, batch_end: Callable[[int], int]) -> list[AcquiredRange]:
        """Lock available records for a member, lowest offsets first, and return their ranges.

        ``batch_end(offset)`` must return the last offset of the record batch that contains
        ``offset``. If ``offset`` lies beyond what fits into the response, ``batch_end`` must return
        the last offset that fits. If ``batch_end`` raises, no record is acquired.
        """
        chosen, wanted = self._choose_available(claim, batch_end)
        if wanted > 0:
            chosen += self._choose_new(claim, wanted, batch_end)
        ranges: list[AcquiredRange] = []
        batch = None
        for span, last in chosen:
            if last < span.last:
                self._split(last + 1)
            span.state, span.member_id, span.deadline = _ACQUIRED, claim.member_id, claim.deadline
            span.count += 1
            if span.batch == batch and ranges[-1][1:] == (span.first - 1, span.count):
                ranges[-1] = AcquiredRange(ranges[-1].first_offset, last, span.count)
            else:
                ranges.append(AcquiredRange(span.first, last, span.count))
            batch = span.batch
        return ranges

    def _choose_available(
        self, claim: Claim, batch_end: Callable[[int], int]
    ) -> tuple[list[tuple[Span, int]], int]:
        """Choose which of the available in-flight records to acquire.

        Returns a list of (offset range, last offset to take from that range), and the number of new
        records that the caller may acquire in addition.

        Records that have used half of their delivery attempts are delivered apart from other
        records, and in smaller portions each time. This keeps one unprocessable record from using
        up the attempts of its whole batch.
        """
        chosen: list[tuple[Span, int]] = []
        wanted, limit, isolating = claim.max_records, claim.delivery_limit, False
        threshold = claim.suspect_count
        for span in self._spans:
            if span.state != AVAILABLE:
                continue
            suspect = span.count >= threshold
            last_attempt = suspect and span.count >= limit - 1
            same_batch = bool(chosen) and span.batch == chosen[-1][0].batch
            if suspect and not chosen:
                part = 1 if last_attempt else len(span.batch) >> (span.count - threshold + 1) or 1
                wanted, isolating = min(part, wanted) if claim.record_limit else part, True
            elif suspect != isolating or (isolating and (last_attempt or not same_batch)):
                return chosen, 0
            if isolating or claim.record_limit:
                last = min(span.last, span.first + wanted - 1)
            elif wanted <= 0 and not (same_batch and span.count):
                return chosen, 0
            elif span.count:
                last = span.last
            else:
                last = min(span.last, batch_end(min(span.last, span.first + wanted - 1)))
            if last < span.first or (last := min(last, batch_end(last))) < span.first:
                return chosen, 0
            chosen.append((span, last))
            if last < span.last:
                return chosen, 0
            wanted -= last - span.first + 1
        return chosen, 0 if isolating else wanted

    def _choose_new(
        self, claim: Claim, wanted: int, batch_end: Callable[[int], int]
    ) -> list[tuple[Span, int]]:
        """Add about ``wanted`` new records to the in-flight range, rounded up to whole batches.

        Returns a list of (offset range, last offset to acquire from that range).
        """
        first, window_end = self.end_offset, self.start_offset + claim.max_locks
        last_wanted = min(first + wanted, window_end) - 1
        if last_wanted < first:
            return []
        last = min(batch_end(last_wanted), window_end + SHARE_WINDOW_EXCESS_MAX - 1)
        size = last - first + 1 if claim.record_limit else max(claim.batch_size, 1)
        chosen = []
        while (first := self.end_offset) <= last:
            cut = last if last - first < size else min(last, batch_end(first + size - 1))
            span = self._extend(cut, AVAILABLE, 0)
            chosen.append((span, min(cut, last_wanted) if claim.record_limit else cut))
        return chosen

    def cancel(self, member_id: str, ranges: Iterable[AcquiredRange]) -> None:
        """Make acquired records available again because they were never sent to the member.

        The delivery count of these records goes back to its previous value.
        """
        for first, last, count in ranges:
            for span in self._carve(first, last):
                if (span.state, span.member_id, span.count) == (_ACQUIRED, member_id, count):
                    span.state = AVAILABLE
                    span.count -= 1
        self._compact()

    # -- records that are never delivered ---------------------------------------------------

    def discard(self, ranges: Iterable[AcquiredRange]) -> None:
        """Mark just-acquired records of aborted transactions as finished, to never deliver them.

        The new state is not stored, because the next leader will find the same aborted transactions
        in its own log.
        """
        for first, last, _ in ranges:
            for span in self._carve(first, last):
                span.state = _FINISHED
        self._compact()

    def skip_to(self, offset: int) -> None:
        """Mark available records below ``offset`` as finished: they are gone or aborted."""
        if offset > self.end_offset:
            self._extend(offset - 1, _FINISHED, 0)
        for span in self._carve(self.start_offset, offset - 1):
            if span.state == AVAILABLE:
                span.state = _FINISHED
        self._compact()

    def advance_start(self, log_start_offset: int) -> None:
        """Forget the records below the log start offset, even acquired ones.

        A record that waits for its dead letter holds the start offset back.
        """
        if log_start_offset > self.start_offset:
            waiting = (span.first for span in self._spans if _stored_as(span) == ARCHIVING)
            start = min(next(waiting, log_start_offset), log_start_offset)
            del self._spans[: self._split(start)]
            self.start_offset, self.end_offset = start, max(self.end_offset, start)
            self.skip_to(log_start_offset)

    # -- acknowledging and releasing --------------------------------------------------------

    def acknowledge(
        self,
        member_id: str,
        acknowledgements: Sequence[Acknowledgement],
        delivery_limit: int,
        renewed_deadline: float | None,
        failed: int = ARCHIVED,
    ) -> Change:
        """Begin to apply a member's acknowledgements, and return the offset ranges to store.

        The caller must have checked the acknowledgements with ``validate``. If this method raises
        KafkaError, nothing has changed. A renewed lock expires at ``renewed_deadline``, which is
        None if the group does not allow renewing locks. ``failed`` is the state that a record gets
        if it is rejected or has reached the delivery limit.
        """
        self._require_held(member_id, acknowledgements, renewed_deadline is not None)
        change: Change = []
        for first, last, kind in _runs(acknowledgements):
            for span in self._carve(first, last):
                if kind == RENEW:
                    assert renewed_deadline is not None
                    span.deadline = renewed_deadline
                    continue
                span.state, span.rejected = _WRITING, kind == REJECT
                if kind == RELEASE:
                    span.outcome = _released(span, delivery_limit, failed)
                elif kind == REJECT:
                    span.outcome = failed
                else:
                    span.outcome = ACKNOWLEDGED if kind == ACCEPT else ARCHIVED
                change.append(span)
        return change

    def _require_held(
        self, member_id: str, acknowledgements: Sequence[Acknowledgement], may_renew: bool
    ) -> None:
        spans, previous_last = self._spans, -1
        for each in acknowledgements:
            first, last = max(each.first_offset, self.start_offset), each.last_offset
            if last < first:
                continue
            if spans and last >= self.end_offset:
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"Offset {last} was never acquired.")
            if not spans or first == previous_last:
                raise _not_held(first)
            for span in spans[self._index(first) : self._index(last) + 1]:
                if span.state != _ACQUIRED or span.member_id != member_id:
                    raise _not_held(max(first, span.first))
            if not may_renew and RENEW in each.acknowledge_types:
                raise KafkaError(
                    ErrorCode.INVALID_RECORD_STATE, "The group does not allow renewing locks."
                )
            previous_last = last

    def release_member(self, member_id: str, delivery_limit: int, failed: int = ARCHIVED) -> Change:
        """Begin to release all records that a member holds; return the offset ranges to store."""
        return self._release(lambda span: span.member_id == member_id, delivery_limit, failed)

    def release_expired(self, now: float, delivery_limit: int, failed: int = ARCHIVED) -> Change:
        """Begin to release the records whose locks expired; return the offset ranges to store."""
        return self._release(lambda span: span.deadline <= now, delivery_limit, failed)

    def _release(self, applies: Callable[[Span], bool], delivery_limit: int, failed: int) -> Change:
        change = [span for span in self._spans if span.state == _ACQUIRED and applies(span)]
        for span in change:
            span.state, span.outcome = _WRITING, _released(span, delivery_limit, failed)
        return change

    # -- dead letters -----------------------------------------------------------------------

    def failed(self, delivery_limit: int) -> list[FailedRange]:
        """Return the offsets that wait for their dead letters.

        The cause is not stored. As in Kafka, a new leader infers it from the delivery count.
        """
        return [
            FailedRange(
                span.first, span.last, span.count, span.rejected or span.count < delivery_limit
            )
            for span in self._spans
            if span.state == ARCHIVING
        ]

    def archive(self, failed: Iterable[FailedRange], last_offset: int) -> Change:
        """Begin to finish these records up to ``last_offset``; return the ranges to store."""
        change: Change = []
        for first, last, _, _ in failed:
            for span in self._carve(first, min(last, last_offset)):
                span.state, span.outcome = _WRITING, ARCHIVED
                change.append(span)
        return change

    # -- storing ----------------------------------------------------------------------------

    @property
    def has_unstored_start(self) -> bool:
        """Whether the start offset has moved past the last one that was written."""
        return self.start_offset > self._stored_start

    def prepare_write(self, change: Change) -> tuple[int, int, list[StateBatch]]:
        """Return the start offset, the delivery complete count and the state batches to store.

        The start offset is computed as if all writes in progress had succeeded. Records that are
        acknowledged in order therefore only move the start offset, and need no state batches.

        The returned start offset never decreases, even after a failed write. The coordinator may
        already have dropped the states below the earlier value, so with a lower start offset a new
        leader would deliver acknowledged records again.
        """
        start, complete = max(self.start_offset, self._stored_start), 0
        for span in self._spans:
            if span.last >= start and (
                span.state == _FINISHED
                or (span.state == _WRITING and span.outcome not in _UNFINISHED)
            ):
                if span.first <= start:
                    start = span.last + 1
                else:
                    complete += span.last - span.first + 1
        self._stored_start = start
        batches = [
            StateBatch(max(span.first, start), span.last, span.outcome, span.count)
            for span in change
            if span.last >= start
        ]
        return start, min(complete, _INT32_MAX), batches

    def commit(self, change: Change) -> None:
        """Finish an acknowledgement or a release of the offset ranges in ``change``.

        Released records become available again. Accepted and archived records are finished.
        """
        for span in change:
            span.state = span.outcome if span.outcome in _UNFINISHED else _FINISHED
        self._compact()

    def roll_back(self, change: Change) -> None:
        """Undo an acknowledgement or a release whose write failed.

        The member holds the records in ``change`` again, and their locks keep the old deadlines.
        """
        for span in change:
            span.state = _ACQUIRED

    # -- the list of spans ------------------------------------------------------------------

    def _extend(self, last: int, state: int, count: int) -> Span:
        span = Span(self.end_offset, last, state, count, range(self.end_offset, last + 1))
        self._spans.append(span)
        self.end_offset = last + 1
        return span

    def _index(self, offset: int) -> int:
        return bisect_right(self._spans, offset, key=_FIRST) - 1

    def _split(self, offset: int) -> int:
        """Split the span (offset range) that contains ``offset``, so that a span begins there.

        Returns the list index of the span that begins at ``offset``.

        The existing ``Span`` object normally becomes the lower part, because ``acquire`` still
        refers to that object. If the span's state is being written, the object becomes the upper
        part instead: the pending write refers to the object, and ``advance_start``, the only caller
        in that case, drops the lower part.
        """
        if offset >= self.end_offset:
            return len(self._spans)
        index = self._index(max(offset, self.start_offset))
        span = self._spans[index]
        if span.first >= offset:
            return index
        other = Span(span.first, span.last, span.state, span.count, span.batch)
        other.member_id, other.deadline = span.member_id, span.deadline
        other.rejected = span.rejected
        lower, upper = (other, span) if span.state == _WRITING else (span, other)
        lower.last, upper.first = offset - 1, offset
        self._spans[index : index + 1] = lower, upper
        return index + 1

    def _carve(self, first: int, last: int) -> list[Span]:
        """Return the spans (offset ranges) from ``first`` to ``last``, split to fit those bounds.

        Spans whose new state is still being written are neither split nor returned.
        """
        first, last = max(first, self.start_offset), min(last, self.end_offset - 1)
        if first > last:
            return []
        spans = self._spans
        if spans[self._index(first)].state != _WRITING:
            self._split(first)
        if spans[self._index(last)].state != _WRITING:
            self._split(last + 1)
        covering = spans[self._index(first) : self._index(last) + 1]
        return [span for span in covering if span.state != _WRITING]

    def _compact(self) -> None:
        """Move the start offset past finished records, and merge adjacent ranges of equal state."""
        spans: list[Span] = []
        for span in self._spans:
            state = span.state
            if not spans:
                if state == _FINISHED:
                    self.start_offset = span.last + 1
                    continue
            elif (previous := spans[-1]).state == state and (
                state == _FINISHED
                or (
                    state == AVAILABLE
                    and (previous.count, previous.batch) == (span.count, span.batch)
                )
            ):
                previous.last = span.last
                continue
            spans.append(span)
        self._spans = spans


def _runs(acknowledgements: Iterable[Acknowledgement]) -> Iterator[tuple[int, int, int]]:
    """Yield (first offset, last offset, type) for each run of equally acknowledged offsets."""
    for each in acknowledgements:
        first, types = each.first_offset, each.acknowledge_types
        if len(types) == 1:
            yield first, each.last_offset, types[0]
            continue
        for kind, run in groupby(types):
            end = first + len(list(run))
            yield first, end - 1, kind
            first = end


def _stored_as(span: Span) -> int:
    return span.outcome if span.state == _WRITING else span.state


def _released(span: Span, delivery_limit: int, failed: int) -> int:
    return failed if span.count >= delivery_limit else AVAILABLE


def _not_held(offset: int) -> KafkaError:
    return KafkaError(
        ErrorCode.INVALID_RECORD_STATE, f"Offset {offset} is not acquired by this member."
    )
