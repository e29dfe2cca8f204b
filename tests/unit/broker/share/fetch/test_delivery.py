"""Which records ShareFetch delivers, and when."""

import threading
import time
from pathlib import Path

import pytest

from kavka.broker.coordination.work_queue import SLICE_COST, WorkQueue
from kavka.broker.share.fetch.in_flight import ACCEPT, GAP, REJECT, RELEASE, RENEW, InFlightRecords
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k21_delete_records as k21
from kavka.protocol.messages.k78_share_fetch import ForgottenTopic
from kavka.protocol.records.batch import Record, build_batch
from kavka.storage.log.fetch_slice import FetchSlice
from tests.support.broker_process import wait_for
from tests.support.wire_producer import TransactionalProducer, TransactionClient
from tests.support.wire_share_consumer import acquired, base_offsets, only, partitions_of
from tests.unit.broker.quotas.clients import limit


def start_waiting(broker, member, **fields):
    member.poll()
    member.send_fetch(**fields)
    sessions = broker.parts.share_partitions.sessions
    (session,) = (each for each in sessions if each.member_id == member.member_id)
    wait_for("the fetch to arrive", lambda: session.interrupt)


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("encrypted", ["false", "true"], ids=["plain", "encrypted"])
def test_members_get_whole_batches_and_never_the_same(new_queue, version, encrypted):
    queue = new_queue(encryption_enable=encrypted)
    queue.produce(10, 10, 10, 10, size=5000)
    one, two = queue.member(version=version), queue.member(version=version)
    response = one.share_fetch(max_records=11)
    assert (acquired(response), base_offsets(response)) == ([(0, 19, 1)], [0, 10])
    assert response.acquisition_lock_timeout_ms == 30_000
    response = two.share_fetch(batch_size=10)
    assert (acquired(response), base_offsets(response)) == ([(20, 29, 1), (30, 39, 1)], [20, 30])
    response = one.share_fetch((0, 13, ACCEPT), (14, 17, RELEASE, REJECT, GAP, RELEASE))
    assert (acquired(response), base_offsets(response)) == ([(14, 14, 2), (17, 17, 2)], [10])
    assert queue.stored() == (14, 2)


def test_record_limit_mode_is_exact(queue):
    queue.produce(10, 10)
    member = queue.member()
    assert member.acquire(max_records=7, share_acquire_mode=1) == [(0, 6, 1)]
    response = member.share_fetch(max_records=7, share_acquire_mode=1)
    assert (acquired(response), base_offsets(response)) == ([(7, 9, 1), (10, 13, 1)], [0, 10])


@pytest.mark.parametrize(("max_bytes", "last"), [(1, 9), (25_000, 19)])
def test_only_batches_that_fit_are_acquired_but_at_least_one(queue, max_bytes, last):
    queue.produce(10, 10, 10, size=1000)
    assert queue.member().acquire(max_bytes=max_bytes) == [(0, last, 1)]


def test_a_fetch_ends_with_its_segment(new_queue):
    queue = new_queue(segment_bytes="1048576")
    queue.produce(1, 1, 1, size=400_000)
    member = queue.member()
    assert member.acquire() == [(0, 1, 1)]
    assert member.acquire() == [(2, 2, 1)]


def test_max_records_counts_across_partitions_which_take_turns(new_queue):
    queue = new_queue(partitions=2)
    member = queue.member()
    assert len(partitions_of(member.share_fetch(max_wait_ms=50))) == 2
    for index in (0, 1):
        queue.produce(5, 5, 5, partition=index)
    served = [only(member.share_fetch(max_records=5)).partition_index for _ in range(4)]
    assert served in ([0, 1, 0, 1], [1, 0, 1, 0])
    forgotten = [ForgottenTopic(topic_id=queue.topic_id, partitions=[0])]
    assert only(member.share_fetch(topics=[], forgotten_topics_data=forgotten)).partition_index == 1
    assert member.acknowledge((0, 9, ACCEPT)) == ErrorCode.NONE


@pytest.mark.parametrize("poison", [(0, 0), (1, 2), (2, 3)])
def test_a_poison_record_takes_no_record_of_another_partition_with_it(new_queue, poison):
    queue = new_queue(partitions=3)
    member = queue.member()
    member.share_fetch(max_wait_ms=50)
    for index in range(3):
        queue.produce(4, partition=index)
    accepted = set()
    while found := [
        (each.partition_index, first, last)
        for each in partitions_of(member.share_fetch(max_wait_ms=20))
        for first, last in ((r.first_offset, r.last_offset) for r in each.acquired_records)
    ]:
        jobs = {(index, at) for index, first, last in found for at in range(first, last + 1)}
        outcome = RELEASE if poison in jobs else ACCEPT  # a worker that crashes loses them all
        for index, first, last in found:
            assert member.acknowledge((first, last, outcome), partition=index) == ErrorCode.NONE
        if outcome == ACCEPT:
            accepted |= jobs
    assert accepted == {(index, at) for index in range(3) for at in range(4)} - {poison}


def test_suspect_records_do_not_wait_for_a_whole_rotation(new_queue):
    queue = new_queue(partitions=8)
    member = queue.member()
    queue.produce(1)
    for _ in range(3):
        member.acquire()
        assert member.acknowledge((0, 0, RELEASE)) == ErrorCode.NONE
    responses = []
    for _ in range(2):
        queue.produce(1, partition=7)
        responses.append(acquired(member.share_fetch()))
    assert responses == [[(0, 0, 1)], [(0, 0, 4)]]


@pytest.mark.parametrize("limit_name", ["max_records", "max_bytes"])
def test_a_limit_of_zero_fetches_nothing(queue, limit_name):
    queue.produce(3)
    assert queue.member().acquire(**{limit_name: 0}) == []


def test_a_waiting_fetch_wakes_when_min_bytes_have_arrived(broker, queue):
    member = queue.member()
    start_waiting(broker, member, min_bytes=1500)
    queue.produce(1, 1, size=1000)
    assert acquired(member.receive_fetch()) == [(0, 1, 1)]


@pytest.mark.parametrize("cause", ["release", "close", "disconnect", "expiry"])
def test_a_waiting_fetch_wakes_when_records_are_released(broker, clock, queue, cause):
    queue.produce(3)
    holder, waiter = queue.member(), queue.member()
    assert holder.acquire() == [(0, 2, 1)]
    start_waiting(broker, waiter)
    if cause == "release":
        assert holder.acknowledge((0, 2, RELEASE)) == ErrorCode.NONE
    elif cause == "close":
        assert holder.acknowledge(share_session_epoch=-1) == ErrorCode.NONE
    elif cause == "disconnect":
        holder.socket.close()
    else:
        clock.advance(30)
    assert acquired(waiter.receive_fetch()) == [(0, 2, 2)]


def test_a_waiting_fetch_wakes_when_the_window_moves(broker, queue):
    queue.configure(share_partition_max_record_locks=100)
    queue.produce(100, 10)
    holder, waiter = queue.member(), queue.member()
    assert holder.acquire() == [(0, 99, 1)]
    assert holder.acknowledge((1, 99, ACCEPT)) == ErrorCode.NONE
    start_waiting(broker, waiter)
    assert holder.acknowledge((0, 0, ACCEPT)) == ErrorCode.NONE
    assert acquired(waiter.receive_fetch()) == [(100, 109, 1)]


def test_the_next_request_ends_a_waiting_fetch(broker, queue):
    member = queue.member()
    start_waiting(broker, member)
    member.send_acknowledge(share_session_epoch=-1)
    assert acquired(member.receive_fetch()) == []
    assert only(member.receive_acknowledge()).error_code == ErrorCode.NONE


def test_expired_locks_count_towards_the_delivery_limit(clock, queue):
    queue.configure(share_delivery_count_limit=2, share_record_lock_duration_ms=15_000)
    queue.produce(3)
    member = queue.member()
    for count in (1, 2):
        assert member.acquire() == [(0, 2, count)]
        clock.advance(15)
    assert member.poll() == []
    assert queue.stored() == (3, 0)


def test_renewing_extends_only_the_renewed_locks(clock, queue):
    queue.produce(3)
    one, two = queue.member(), queue.member()
    one.acquire()
    clock.advance(20)
    no_fetch = {"max_wait_ms": 0, "min_bytes": 0, "max_bytes": 0, "max_records": 0}
    assert one.acquire((0, 0, RENEW), is_renew_ack=True, **no_fetch) == []
    assert one.acknowledge((2, 2, RENEW), is_renew_ack=True) == ErrorCode.NONE
    clock.advance(15)
    assert two.acquire() == [(1, 1, 2)]
    assert one.acknowledge((0, 0, ACCEPT)) == ErrorCode.NONE
    clock.advance(15)
    assert two.acquire() == [(2, 2, 2)]


@pytest.mark.parametrize(
    ("reset", "first"),
    [("earliest", 0), ("by_duration:PT2H", 2), ("by_duration:PT1M", 4), ("latest", 4)],
)
def test_the_first_start_offset_is_chosen_and_stored_by_the_first_fetch(new_queue, reset, first):
    queue = new_queue(start=-1)
    queue.configure(share_auto_offset_reset=reset)
    for hours in (3, 1):
        queue.produce(2, timestamp=int(time.time() - hours * 3600) * 1000)
    member = queue.member()
    member.send_fetch()
    wait_for("the start offset", lambda: queue.stored() == (first, 0))
    queue.produce(1)
    assert acquired(member.receive_fetch())[0][0] == first


def test_a_new_group_gets_the_records_written_after_its_first_response(new_queue):
    queue = new_queue(start=-1, partitions=60)
    queue.configure(share_auto_offset_reset="latest")
    member = queue.member()
    assert member.acquire(max_wait_ms=0) == []
    queue.produce(1, partition=59)
    assert member.acquire(max_wait_ms=30_000) == [(0, 0, 1)]


def test_the_start_offset_follows_the_log_start(broker, queue, monkeypatch):
    queue.produce(5, 5, 5)
    member = queue.member()
    assert member.acquire(max_records=10) == [(0, 9, 1)]
    assert member.acknowledge((3, 9, RELEASE)) == ErrorCode.NONE
    before = k21.DeleteRecordsPartition(partition_index=0, offset=7)
    topics = [k21.DeleteRecordsTopic(name=queue.name, partitions=[before])]
    request = k21.DeleteRecordsRequest(topics=topics, timeout_ms=10_000)
    queue.client.call(request, k21.DeleteRecordsResponse, 2)
    assert member.acquire() == [(7, 9, 2), (10, 14, 1)]
    # Another leader may not have deleted these records, so the confirmation needs a write.
    persister, writes = broker.parts.share_persister, []
    write = type(persister).write

    def recording(self, key, state, done):
        writes.append(state.start_offset)
        write(self, key, state, done)

    monkeypatch.setattr(type(persister), "write", recording)
    assert member.acknowledge((0, 2, ACCEPT)) == ErrorCode.NONE
    assert writes == [7]


def test_offsets_that_compaction_removed_are_skipped(broker, queue):
    def append_with_gaps():
        partition = broker.parts.replicas.partition(queue.name, 0)
        for offset in (1_000_000, 1_000_005, 3_000_000):
            records = [Record(offset, int(time.time() * 1000), b"k", b"v", ())]
            partition.log.append_as_follower(memoryview(build_batch(records, base_offset=offset)))
        broker.parts.replicas.follower_progressed(partition, 0)
        partition.advance_high_watermark()

    broker.parts.loop.call_soon_threadsafe(append_with_gaps)
    member = queue.member()
    assert member.acquire() == [(1_000_000, 1_000_499, 1)]
    assert member.acquire((1_000_000, 1_000_499, ACCEPT)) == [(3_000_000, 3_000_000, 1)]


@pytest.mark.parametrize("isolation", ["read_committed", "read_uncommitted"])
def test_read_committed_hides_open_and_aborted_transactions(queue, isolation):
    queue.configure(share_isolation_level=isolation)
    with TransactionClient(queue.port) as connection:
        connection.find_coordinators()
        producer = TransactionalProducer(connection, queue.name)
        wait_for("the coordinator", lambda: not producer.request_init().error_code)
        producer.init()
        for committed in (True, False, True, None):
            wait_for("the marker", lambda: producer.add(queue.name) == [ErrorCode.NONE])
            assert producer.produce(queue.name, b"a", b"b") == ErrorCode.NONE
            if committed is not None:
                assert producer.end(committed) == ErrorCode.NONE
        expected = [(0, 2, 1), (5, 8, 1)] if isolation == "read_committed" else [(0, 10, 1)]
        assert queue.member().acquire() == expected


def test_one_fetch_gets_past_a_long_aborted_transaction(queue):
    queue.configure(share_isolation_level="read_committed")
    with TransactionClient(queue.port) as connection:
        connection.find_coordinators()
        producer = TransactionalProducer(connection, queue.name)
        wait_for("the coordinator", lambda: not producer.request_init().error_code)
        assert producer.init().add(queue.name) == [ErrorCode.NONE]
        for _ in range(40):
            assert producer.produce(queue.name, b"a", b"b") == ErrorCode.NONE
        assert producer.end(False) == ErrorCode.NONE
        assert queue.member().acquire(max_records=1) == [(80, 80, 1)]  # the marker


def test_cold_records_are_loaded_in_a_thread(queue, monkeypatch):
    threads = []
    monkeypatch.setattr(FetchSlice, "is_cached", lambda _: False)
    monkeypatch.setattr(FetchSlice, "warm_up", lambda _: threads.append(threading.current_thread()))
    queue.produce(3)
    assert base_offsets(queue.member().share_fetch()) == [0]
    assert [thread.name == "kavka-broker" for thread in threads] == [False]


def test_records_from_a_corrupt_encrypted_batch_on_are_not_acquired(broker, new_queue):
    queue = new_queue(encryption_enable="true")
    queue.produce(2, 2, 2)
    log = broker.parts.replicas.partition(queue.name, 0).log
    with Path(log.segments.last.path).open("r+b") as file:
        file.seek(log.size // 3 + 100)
        file.write(b"damaged")
    member = queue.member()
    response = member.share_fetch()
    assert (acquired(response), base_offsets(response)) == ([(0, 1, 1)], [0])
    partition = only(member.share_fetch())
    assert (partition.error_code, partition.acquired_records) == (ErrorCode.CORRUPT_MESSAGE, [])


def test_a_throttled_fetch_locks_nothing_and_traffic_is_counted(broker, clock, queue):
    limit(broker, "greedy", "consumer_byte_rate", 1000)
    queue.produce(1, 1, size=100_000)
    greedy = queue.member(client_id="greedy")
    response = greedy.share_fetch(max_records=1)
    assert acquired(response) == [(0, 0, 1)] and response.throttle_time_ms > 0
    traffic = broker.parts.replicas.partition(queue.name, 0).traffic
    assert (traffic.fetches, traffic.bytes_out) == (1, len(only(response).records))
    response = queue.member(client_id="greedy").share_fetch()
    assert acquired(response) == [] and response.throttle_time_ms > 0
    assert queue.member().acquire() == [(1, 1, 1)]


def test_the_locks_of_many_partitions_expire_in_several_iterations(
    broker, clock, new_queue, monkeypatch
):
    queue = new_queue(partitions=40)
    for index in range(queue.partitions):
        queue.produce(1, partition=index)
    member = queue.member()
    locked = 0
    while locked < queue.partitions:
        locked += sum(bool(each.acquired_records) for each in partitions_of(member.share_fetch()))
    calls = []
    release_expired = InFlightRecords.release_expired

    def noted(*arguments):
        calls.append("expiry")
        broker.parts.loop.call_soon(calls.append, "other work")
        return release_expired(*arguments)

    monkeypatch.setattr(InFlightRecords, "release_expired", noted)
    clock.advance(60)
    wait_for("all locks to expire", lambda: calls.count("other work") >= queue.partitions)
    assert calls.index("other work") < queue.partitions


def test_advancing_the_clock_waits_for_all_slices(broker, clock):
    finished = []

    def job():
        yield from [SLICE_COST] * 2_000
        finished.append(True)

    loop = broker.parts.loop
    loop.call_soon_threadsafe(loop.call_at, loop.time() + 30, WorkQueue(loop.call_later).add, job())
    clock.advance(30)
    assert finished


def test_read_committed_skips_adjacent_aborted_batches_and_nothing_else(queue):
    queue.configure(share_isolation_level="read_committed")
    member = queue.member()
    queue.produce(2)
    assert member.acquire() == [(0, 1, 1)]
    with TransactionClient(queue.port) as connection:
        connection.find_coordinators()
        producer = TransactionalProducer(connection, queue.name)
        wait_for("the coordinator", lambda: not producer.request_init().error_code)
        assert producer.init().add(queue.name) == [ErrorCode.NONE]
        for _ in range(2):
            assert producer.produce(queue.name, b"a", b"b") == ErrorCode.NONE
        queue.produce(2)
        assert producer.produce(queue.name, b"a", b"b") == ErrorCode.NONE
        assert producer.end(False) == ErrorCode.NONE
        assert member.acquire() == [(6, 7, 1), (10, 10, 1)]  # the last is the marker
