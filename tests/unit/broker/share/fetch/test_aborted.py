"""A share group verifies the batches that it passes over, such as aborted ones."""

from unittest.mock import Mock

import pytest

from kavka.broker.share.fetch import reader
from kavka.protocol.errors import ErrorCode
from tests.support.broker_loop import on_loop
from tests.support.broker_process import wait_for
from tests.support.wire_producer import TransactionalProducer, TransactionClient
from tests.support.wire_share_consumer import acquired, partitions_of

BASE_OFFSET, DELTA, PRODUCER_ID = (0, 8), (23, 4), (43, 8)  # a field's position and size
FAR = 1 << 20
RECORD_LIMIT = 1


def begin(connection, queue, name):
    producer = TransactionalProducer(connection, f"{queue.name}-{name}")
    wait_for("the coordinator", lambda: not producer.request_init().error_code)
    assert producer.init().add(queue.name) == [ErrorCode.NONE]
    return producer


@pytest.fixture
def aborter(queue):
    """The id of the producer whose records at 2-3 and 6-7 are aborted. 10 and 11 are markers."""
    queue.configure(share_isolation_level="read_committed")
    with TransactionClient(queue.port) as connection:
        connection.find_coordinators()
        good, bad = begin(connection, queue, "good"), begin(connection, queue, "bad")
        for producer in (good, bad, good, bad, good):
            assert producer.produce(queue.name, b"a", b"b") == ErrorCode.NONE
        assert (bad.end(False), good.end(True)) == (ErrorCode.NONE, ErrorCode.NONE)
    return bad.producer_id


@pytest.fixture
def log(broker, queue, aborter):
    log = broker.parts.replicas.partition(queue.name, 0).log
    wait_for("both markers", lambda: log.log_end_offset == 12)
    return log


def offsets(ranges):
    return [offset for first, last, _ in ranges for offset in range(first, last + 1)]


def read_until_error(member, **fields):
    found = []
    while 11 not in found:
        response = member.share_fetch(**fields)
        if any(each.error_code for each in partitions_of(response)):
            break
        found += offsets(acquired(response))
    return found


def overwrite(segment, position, data):
    with open(segment.path, "r+b") as file:
        file.seek(position)
        before = file.read(len(data))
        file.seek(position)
        file.write(data)
    return before


@pytest.mark.parametrize(
    ("offset", "field", "value"),
    [
        (2, DELTA, 3),
        (2, DELTA, FAR),
        (6, DELTA, 3),
        (2, BASE_OFFSET, 0),
        (2, BASE_OFFSET, 3),
        (6, BASE_OFFSET, 4),
        (4, PRODUCER_ID, None),
    ],
    ids=str,
)
def test_damage_discards_no_committed_record(broker, queue, log, aborter, offset, field, value):
    segment, member = log.files.active, queue.member()
    position = on_loop(broker, segment.find_position, offset) + field[0]
    intact = overwrite(segment, position, (aborter if value is None else value).to_bytes(field[1]))
    before = read_until_error(member)
    assert log.is_damaged
    assert before == [each for each in (0, 1, 4, 5) if each < offset]
    overwrite(segment, position, intact)
    on_loop(broker, setattr, segment, "damage", ())
    assert before + read_until_error(member) == [0, 1, 4, 5, 8, 9, 10, 11]


def test_a_read_ends_after_a_bounded_amount_of_aborted_records(queue, log, monkeypatch):
    monkeypatch.setattr(reader, "_DISCARDED_BYTES_MAX", 1)
    member = queue.member()
    assert member.acquire() == [(0, 1, 1)]
    assert member.acquire() == [(4, 5, 1)]
    assert member.acquire() == [(8, 11, 1)]


def test_an_aborted_batch_is_verified_once_for_all_its_records(queue, log, monkeypatch):
    screened = Mock(wraps=reader.screen_slice)
    monkeypatch.setattr(reader, "screen_slice", screened)
    member = queue.member()
    found = [member.acquire(max_records=1, share_acquire_mode=RECORD_LIMIT) for _ in range(3)]
    assert found == [[(0, 0, 1)], [(1, 1, 1)], [(4, 4, 1)]]
    assert screened.call_count == 1


@pytest.mark.parametrize(("field", "value"), [(BASE_OFFSET, 0), (DELTA, 1 << 31)], ids=str)
def test_a_batch_that_seems_to_end_early_is_reported(broker, queue, log, field, value):
    segment, member = log.files.active, queue.member()
    position = on_loop(broker, segment.find_position, 4)
    overwrite(segment, position + field[0], value.to_bytes(field[1]))
    assert read_until_error(member, max_records=1) == [0, 1]
    assert log.is_damaged
