"""A share group verifies the batches that it passes over, such as aborted ones."""

import errno
from unittest.mock import Mock

import pytest

from kavka.broker.share.fetch import reader
from kavka.protocol.errors import ErrorCode
from kavka.storage.log import verification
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


def fail_verification(patch, segment):
    patch.setattr(type(segment), "verify", Mock(side_effect=OSError(errno.ENOMEM, "No memory")))


@pytest.mark.parametrize(
    ("offset", "field", "value"), [(2, DELTA, 3), (4, PRODUCER_ID, None)], ids=str
)
def test_a_failed_verification_discards_nothing(
    broker, queue, log, aborter, monkeypatch, offset, field, value
):
    segment, member = log.files.active, queue.member()
    position = on_loop(broker, segment.find_position, offset) + field[0]
    intact = overwrite(segment, position, (aborter if value is None else value).to_bytes(field[1]))
    with monkeypatch.context() as patch:
        fail_verification(patch, segment)
        (partition,) = partitions_of(member.share_fetch())
    assert partition.error_code == ErrorCode.KAFKA_STORAGE_ERROR
    overwrite(segment, position, intact)
    assert read_until_error(member) == [0, 1, 4, 5, 8, 9, 10, 11]


@pytest.mark.parametrize(("offset", "value"), [(2, 3), (4, 6)], ids=["skipped", "delivered"])
def test_a_failed_verification_leaves_no_gap(broker, queue, log, monkeypatch, offset, value):
    queue.configure(share_isolation_level="read_uncommitted")
    segment, member = log.files.active, queue.member()
    assert member.acquire(max_records=2) == [(0, 1, 1)]
    position = on_loop(broker, segment.find_position, offset)
    intact = overwrite(segment, position, value.to_bytes(BASE_OFFSET[1]))
    with monkeypatch.context() as patch:
        patch.setattr(type(broker.parts.logs.scrubber), "must_verify", Mock(return_value=True))
        fail_verification(patch, segment)
        (partition,) = partitions_of(member.share_fetch())
    assert partition.error_code == ErrorCode.KAFKA_STORAGE_ERROR
    overwrite(segment, position, intact)
    assert member.acquire() == [(2, 11, 1)]


def test_a_passing_read_error_hides_no_later_damage(broker, queue, log, aborter, monkeypatch):
    segment, member = log.files.active, queue.member()
    position = on_loop(broker, segment.find_position, 4) + PRODUCER_ID[0]
    intact = overwrite(segment, position, aborter.to_bytes(PRODUCER_ID[1]))
    with monkeypatch.context() as patch:
        patch.setattr(verification, "read_around_errors", lambda fs, file, size, at: bytes(size))
        (partition,) = partitions_of(member.share_fetch())
    assert partition.error_code == ErrorCode.KAFKA_STORAGE_ERROR
    overwrite(segment, position, intact)
    assert read_until_error(member) == [0, 1, 4, 5, 8, 9, 10, 11]


def test_an_aborted_batch_too_large_to_screen_is_discarded(queue, log, monkeypatch):
    monkeypatch.setattr(verification, "_CHUNK", 64)
    monkeypatch.setattr(verification, "SCREENED_BATCH_MAX", 64)
    monkeypatch.setattr(reader, "_DISCARDED_BYTES_MAX", 64)
    assert read_until_error(queue.member()) == [0, 1, 4, 5, 8, 9, 10, 11]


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
