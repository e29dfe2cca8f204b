"""Record states: Kafka's rules by example, and random histories against a per-offset model."""

import random
from bisect import bisect_left
from dataclasses import dataclass

import pytest

from kavka.broker.share.fetch.in_flight import (
    ACCEPT,
    GAP,
    REJECT,
    RELEASE,
    RENEW,
    Claim,
    InFlightRecords,
    validate,
)
from kavka.broker.share.state.model import ACKNOWLEDGED, ARCHIVED, ARCHIVING, AVAILABLE, StateBatch
from kavka.config.limits import SHARE_WINDOW_EXCESS_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k78_share_fetch import AcknowledgementBatch

CLAIM = Claim("a", 30.0, 500, 500, False, 5, 2000)


def ack(first, last, *types):
    return AcknowledgementBatch(first_offset=first, last_offset=last, acknowledge_types=list(types))


def batches_of(size, end=10**9):
    return lambda offset: min(offset // size * size + size, end) - 1


def settle(records, *acks, member="a", limit=5):
    change = records.acknowledge(member, acks, limit, 60.0)
    written = records.prepare_write(change)
    records.commit(change)
    return written


def test_batch_optimized_mode_rounds_up_and_cuts_at_batch_borders():
    claim = CLAIM._replace(max_records=25, batch_size=15)
    assert InFlightRecords(0).acquire(claim, batches_of(10)) == [(0, 19, 1), (20, 29, 1)]


def test_record_limit_mode_leaves_the_rest_of_a_batch_available():
    records, claim = InFlightRecords(0), CLAIM._replace(max_records=7, record_limit=True)
    assert records.acquire(claim, batches_of(10)) == [(0, 6, 1)]
    assert records.acquire(claim, batches_of(10)) == [(7, 9, 1), (10, 13, 1)]


def test_redelivery_ends_with_the_batch_that_reaches_max_records():
    records, claim = InFlightRecords(0), CLAIM._replace(batch_size=10)
    assert records.acquire(claim._replace(max_records=20), batches_of(10)) == [
        (0, 9, 1),
        (10, 19, 1),
    ]
    settle(records, ack(0, 19, RELEASE))
    assert records.acquire(claim._replace(max_records=10), batches_of(10)) == [(0, 9, 2)]


def test_one_stuck_record_stops_the_partition_when_the_window_is_full():
    records, claim = InFlightRecords(0), CLAIM._replace(max_locks=100)
    assert records.acquire(claim, batches_of(10)) == [(0, 99, 1)]
    assert settle(records, ack(1, 99, ACCEPT)) == (0, 99, [(1, 99, ACKNOWLEDGED, 1)])
    assert records.next_offset(100) is None
    settle(records, ack(0, 0, RELEASE))
    assert records.acquire(claim, batches_of(10)) == [(0, 0, 2)]
    assert settle(records, ack(0, 0, REJECT)) == (100, 0, [])
    assert records.next_offset(100) == 100


def test_a_huge_batch_is_acquired_in_parts():
    acquired = InFlightRecords(0).acquire(CLAIM, batches_of(1_000_000))
    assert acquired == [(0, 2000 + SHARE_WINDOW_EXCESS_MAX - 1, 1)]


def test_a_poison_record_is_isolated_and_archived_alone():
    records, deliveries = InFlightRecords(0), []
    while acquired := records.acquire(CLAIM, batches_of(8, end=8)):
        deliveries += acquired
        ((first, last, _),) = acquired
        settle(records, ack(first, last, RELEASE if first <= 2 <= last else ACCEPT))
    assert deliveries == [
        (0, 7, 1),
        (0, 7, 2),
        (0, 7, 3),
        (0, 3, 4),
        (0, 0, 5),
        (1, 1, 5),
        (2, 2, 5),
        (3, 3, 5),
        (4, 7, 4),
    ]
    assert records.start_offset == 8


def test_offsets_between_stored_batches_have_never_been_delivered():
    stored = [StateBatch(10, 11, ARCHIVED, 5), StateBatch(15, 16, AVAILABLE, 2)]
    records = InFlightRecords(10, [*stored, StateBatch(17, 19, ACKNOWLEDGED, 1)])
    assert records.start_offset == 12
    assert records.acquire(CLAIM, batches_of(5, end=25)) == [(12, 14, 1), (15, 16, 3), (20, 24, 1)]


def test_skipping_to_the_end_of_the_window_leaves_acquired_records_to_their_member():
    records, claim = InFlightRecords(0), CLAIM._replace(max_records=5)
    records.acquire(claim, batches_of(5))
    records.skip_to(5)
    records.acquire(claim, batches_of(5))
    assert settle(records, ack(0, 9, ACCEPT)) == (10, 0, [])


def test_a_record_that_is_rejected_at_its_last_delivery_counts_as_rejected():
    records = InFlightRecords(0, [StateBatch(0, 1, AVAILABLE, 4)])
    for offset, kind in enumerate((REJECT, RELEASE)):
        assert records.acquire(CLAIM, batches_of(2, end=2)) == [(offset, offset, 5)]
        records.commit(records.acknowledge("a", [ack(offset, offset, kind)], 5, None, ARCHIVING))
    assert [each.rejected for each in records.failed(delivery_limit=5)] == [True, False]


@pytest.mark.parametrize(
    "acks",
    [
        [ack(5, 4, ACCEPT)],
        [ack(-2, 4, ACCEPT)],
        [ack(0, 4, ACCEPT), ack(3, 6, ACCEPT)],
        [ack(0, 4)],
        [ack(0, 4, ACCEPT, ACCEPT)],
        [ack(0, 0, -1)],
        [ack(0, 0, 5)],
        [ack(0, 1, ACCEPT, RENEW)],
    ],
)
def test_malformed_acknowledgements_are_invalid_requests(acks):
    with pytest.raises(KafkaError) as raised:
        validate(acks, renewing=False)
    assert raised.value.code == ErrorCode.INVALID_REQUEST


@dataclass
class Record:
    state: str = "available"  # or acquired, writing, finished
    count: int = 0
    member: str = ""
    deadline: float = 0.0
    final: bool = False  # while writing: whether it will be finished


class History:
    """Applies random operations to the state machine, and to one ``Record`` per offset."""

    def __init__(self, seed):
        self.random = rng = random.Random(seed)
        self.limit, self.max_locks = rng.choice((2, 3, 5)), rng.choice((8, 30))
        self.batch_ends = sorted({*rng.sample(range(150), rng.choice((15, 100))), 149})
        self.model = [Record() for _ in range(150)]
        self.records = InFlightRecords(0)
        self.now = 0.0
        self.writes = []
        self.stored_start, self.stored = 0, {}
        self.confirmed = set()  # must never be delivered again
        self.given_up = set()  # may be missing after a leader change

    def offsets(self, state, member=None):
        return [
            offset
            for offset, each in enumerate(self.model)
            if each.state == state and member in (None, each.member)
        ]

    def acquire(self):
        rng, start = self.random, self.records.start_offset
        claim = Claim(
            member_id=rng.choice("abc"),
            deadline=self.now + 5,
            max_records=rng.randint(1, 12),
            batch_size=rng.randint(0, 12),
            record_limit=rng.random() < 0.5,
            delivery_limit=self.limit,
            max_locks=self.max_locks,
        )
        available = self.offsets("available")
        if self.records.next_offset(self.max_locks) in (None, 150):
            assert not available or available[0] >= start + self.max_locks
            return
        ends = self.batch_ends
        readable = rng.choice([end for end in ends if end >= available[0]])
        ranges = self.records.acquire(
            claim, lambda offset: ends[bisect_left(ends, min(offset, readable))]
        )
        got = [
            (offset, count) for first, last, count in ranges for offset in range(first, last + 1)
        ]
        offsets = [offset for offset, _ in got]
        assert offsets and offsets == available[: len(offsets)] and offsets[-1] <= readable
        assert not self.confirmed.intersection(offsets)
        assert offsets[-1] <= ends[bisect_left(ends, min(start + self.max_locks - 1, 149))]
        counts = [count for _, count in got]
        assert counts == [self.model[offset].count + 1 for offset in offsets]
        assert max(counts) <= self.limit
        threshold = max(2, -(-self.limit // 2))
        assert min(counts) > threshold or max(counts) <= threshold
        assert len(got) == 1 or self.limit == 2 or max(counts) < self.limit
        if claim.record_limit:
            assert len(got) <= claim.max_records
        following = available[len(offsets) :][:1]
        if len(got) < claim.max_records and following and max(counts) <= threshold:
            assert (
                following[0] > min(readable, start + self.max_locks - 1)
                or self.model[following[0]].count >= threshold
            )
        if rng.random() < 0.1:
            self.records.cancel(claim.member_id, ranges)
            return
        for offset, count in got:
            self.model[offset] = Record("acquired", count, claim.member_id, claim.deadline)

    def acknowledge(self):
        rng, start = self.random, self.records.start_offset
        member = rng.choice("abc")
        held = self.offsets("acquired", member)
        first = last = rng.choice(held) if held and rng.random() < 0.9 else rng.randrange(150)
        while last < 149 and rng.random() < (0.9 if last + 1 in held else 0.05):
            last += 1
        kinds = (GAP, ACCEPT, ACCEPT, RELEASE, RELEASE, RELEASE, REJECT, RENEW)
        types = rng.choices(kinds, k=rng.choice((1, last - first + 1)))
        by_offset = dict(zip(range(first, last + 1), types * (last - first + 1), strict=False))
        acks = [ack(first, last, *types)]
        if first < last and len(types) == 1:
            acks = [ack(first, first, *types), ack(first + 1, last, *types)]
        relevant = [offset for offset in by_offset if offset >= start]
        if not set(relevant) <= set(held):
            with pytest.raises(KafkaError):
                self.records.acknowledge(member, acks, self.limit, self.now + 5)
            return
        change = self.records.acknowledge(member, acks, self.limit, self.now + 5)
        changed = [offset for offset in relevant if by_offset[offset] != RENEW]
        for offset in set(relevant) - set(changed):
            self.model[offset].deadline = self.now + 5
        self.write(change, changed, {each for each in changed if by_offset[each] != RELEASE})

    def expire(self):
        self.now += self.random.choice((1, 3))
        due = [each for each in self.offsets("acquired") if self.model[each].deadline <= self.now]
        self.write(self.records.release_expired(self.now, self.limit), due, set())

    def leave(self):
        member = self.random.choice("abc")
        held = self.offsets("acquired", member)
        self.write(self.records.release_member(member, self.limit), held, set())

    def write(self, change, offsets, final):
        for offset in offsets:
            record = self.model[offset]
            record.state, record.final = "writing", offset in final or record.count >= self.limit
            if record.final:
                self.given_up.add(offset)
        start, complete, batches = self.records.prepare_write(change)
        assert complete == sum(
            each.state == "finished" or (each.state == "writing" and each.final)
            for each in self.model[start:]
        )
        self.writes.append((change, offsets, start, batches))

    def finish_write(self):
        if not self.writes:
            return
        change, offsets, start, batches = self.writes.pop(0)
        succeeded = self.random.random() < 0.85
        if succeeded or self.random.random() < 0.5:  # a failed write may still be stored
            self.stored_start = start
            for first, last, state, count in batches:
                self.stored.update(dict.fromkeys(range(first, last + 1), (state, count)))
            self.stored = {at: each for at, each in self.stored.items() if at >= start}
        (self.records.commit if succeeded else self.records.roll_back)(change)
        for offset in offsets:
            record = self.model[offset]
            if record.state != "writing":
                continue  # deleted by retention meanwhile
            if not succeeded:
                record.state = "acquired"
            elif record.final:
                record.state = "finished"
                self.confirmed.add(offset)
            else:
                record.state = "available"

    def delete_records(self):
        log_start = min(self.records.start_offset + self.random.randint(0, 4), 150)
        self.records.advance_start(log_start)
        for offset in range(log_start):
            self.model[offset].state = "finished"
            self.given_up.add(offset)

    def compact(self):
        offset = min(self.records.start_offset + self.random.randint(0, 6), 150)
        self.records.skip_to(offset)
        for each in self.offsets("available"):
            if each < offset:
                self.model[each].state = "finished"
                self.given_up.add(each)

    def change_leader(self):
        self.writes.clear()
        batches = [StateBatch(at, at, *each) for at, each in sorted(self.stored.items())]
        self.records = InFlightRecords(self.stored_start, batches)
        for offset in range(150):
            state, count = self.stored.get(offset, (AVAILABLE, 0))
            is_finished = offset < self.stored_start or state != AVAILABLE
            assert offset in self.given_up if is_finished else offset not in self.confirmed
            self.model[offset] = Record("finished" if is_finished else "available", count)

    def step(self):
        operations = {
            self.acquire: 20,
            self.acknowledge: 30,
            self.finish_write: 40,
            self.expire: 4,
            self.leave: 2,
            self.delete_records: 1,
            self.compact: 1,
            self.change_leader: 1,
        }
        self.random.choices(list(operations), list(operations.values()))[0]()
        states = [each.state for each in self.model]
        unfinished = (offset for offset, state in enumerate(states) if state != "finished")
        assert self.records.start_offset == next(unfinished, 150)
        deadlines = (self.model[offset].deadline for offset in self.offsets("acquired"))
        assert self.records.next_deadline() == min(deadlines, default=None)


@pytest.mark.parametrize("seeds", [range(8), pytest.param(range(8, 1500), marks=pytest.mark.long)])
def test_random_histories_match_a_per_offset_model(seeds):
    for seed in seeds:
        history = History(seed)
        while history.records.start_offset < 150:
            history.step()
