"""Idempotent producers whose last batch a restarted leader has found damaged."""

from itertools import product

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.records.batch import Record, build_batch, read_header
from tests.simulator.cluster import TP, Cluster
from tests.simulator.compacted_steps import spoil
from tests.simulator.damage import batches_in, overwrite, segment_files
from tests.simulator.steps import kill, pass_time, start, state
from tests.support.logs import read_values

pytestmark = pytest.mark.simulator

WRITTEN = ["first", "other", "damaged", "last"]
# Positions in the damaged batch
VALUE = 68
FIELDS = {"length": 11, "magic": 16, "crc": 20, "producer id": 50, "sequence": 56, "count": 60}


def identity(producer_id, sequence, epoch=0):
    return {"producer_id": producer_id, "producer_epoch": epoch, "base_sequence": sequence}


def send(cluster, value, *producer):
    return cluster.produce(value, acks=1, to=state(cluster).leader, **identity(*producer))


def batch_of(value, *producer):
    """Return the header and the bytes of the batch that :func:`send` would send."""
    records = [Record(0, 1, None, value)]
    batch = bytearray(build_batch(records, base_offset=0, **identity(*producer)))
    return read_header(batch), memoryview(batch)


def retry(cluster):
    return send(cluster, b"damaged", 7, 1)


def values(cluster):
    return [*read_values(cluster.log(state(cluster).leader)).values()]


def written(*, copied=4, **settings):
    """Return a stopped cluster whose followers were killed after ``copied`` batches."""
    if copied < len(WRITTEN):  # the leader acknowledges the others alone
        settings["min_insync_replicas"] = "1"
    cluster = Cluster(
        log_retention_ms="-1",
        log_retention_check_interval_ms="500",
        **settings,
    )
    for count, producer in enumerate([(7, 0), (8, 0), (7, 1), (9, 0)], start=1):
        assert send(cluster, WRITTEN[count - 1].encode(), *producer) is ErrorCode.NONE
        if count == copied:
            pass_time(cluster, 6)
            kill(cluster, 2, 3)
    cluster.wait(lambda: cluster.isr() == {1})
    pass_time(cluster, 6)
    kill(cluster, 1)
    return cluster


def damaged(byte=VALUE, *, copied=4, is_zeroed=False):
    """Return a cluster that broker 1 leads alone, without knowing producer 7's second batch."""
    cluster = written(copied=copied)
    file = segment_files(cluster.nodes[1], TP)[0]
    batch = batches_in(file)[2]
    at = batch.position + byte
    overwrite(file, at, bytes(batch.end - at) if is_zeroed else bytes([file.cache[at] ^ 1]))
    start(cluster, 1)
    cluster.wait(lambda: cluster.leads(1))
    assert cluster.log(1).producers.get(7).last_sequence == 0
    return cluster


def repair(cluster):
    start(cluster, 2, 3)
    cluster.wait(lambda: not cluster.log(1).is_damaged and cluster.isr() == {1, 2, 3}, 120)


def start_and_fail_to_repair(cluster):
    start(cluster, 1, 2, 3)
    cluster.wait(lambda: cluster.nodes[1].partition(TP).repair.failure, 60)
    assert cluster.leads(1)


def has_fast_path(cluster):
    return not cluster.nodes[1].partition(TP).unreplayed_batches


@pytest.mark.parametrize("byte", [VALUE, *FIELDS.values()], ids=["value", *FIELDS])
def test_a_retry_waits_for_the_repair_and_is_then_a_duplicate(byte):
    cluster = damaged(byte)
    for _ in range(2):
        assert retry(cluster) is ErrorCode.KAFKA_STORAGE_ERROR
        pass_time(cluster, 30)  # readers stop waiting for a replica
    repair(cluster)
    assert retry(cluster) is ErrorCode.NONE
    assert values(cluster) == WRITTEN
    assert has_fast_path(cluster)


def test_a_retry_waits_on_the_fast_path_and_after_another_restart():
    cluster = damaged()
    process = cluster.nodes[1].process
    process.loop.start(process.stop())
    cluster.wait(lambda: not cluster.nodes[1].is_up, 60)
    start(cluster, 1)
    cluster.wait(lambda: cluster.leads(1))
    for sequence in 1, 2:  # a new segment's first appends never take the fast path
        assert send(cluster, b"new segment", 9, sequence) is ErrorCode.NONE

    node = cluster.nodes[1]
    append_one = node.process.broker.replicas.append_one
    with pytest.raises(KafkaError, match="matches a damaged batch"):
        append_one(node.partition(TP), *batch_of(b"damaged", 7, 1), acks=1)


@pytest.mark.parametrize("how", [{}, {"byte": 17, "is_zeroed": True}], ids=["flipped", "zeroed"])
def test_other_batches_do_not_wait(how):
    cluster = damaged(**how)
    for producer in (8, 1), (9, 1), (10, 0), (0, 0), (7, 0, 1), (7, 1, 1):
        assert send(cluster, b"damaged", *producer) is ErrorCode.NONE
    assert cluster.produce(b"damaged", acks=1) is ErrorCode.NONE
    assert cluster.log(1).log_end_offset == len(WRITTEN) + 7


def test_a_retry_is_stored_once_every_follower_turns_out_to_lack_the_batch():
    cluster = damaged(copied=1)
    for number in 2, 3:
        assert retry(cluster) is ErrorCode.KAFKA_STORAGE_ERROR
        start(cluster, number)
        cluster.wait(lambda number=number: cluster.log(number).log_end_offset == 2)
    assert retry(cluster) is ErrorCode.NONE
    assert read_values(cluster.log(1), 3) == {3: "last", 4: "damaged"}


def test_a_retry_is_stored_if_the_followers_have_only_the_start_of_the_range():
    cluster = written(copied=2)
    for value in b"other", b"damaged":
        spoil(cluster, 1, value)
    start(cluster, 1, 2, 3)
    remotes = cluster.nodes[1].partition(TP).remotes.values()
    cluster.wait(lambda: [each.log_end_offset for each in remotes] == [2, 2])
    assert retry(cluster) is ErrorCode.NONE
    assert read_values(cluster.log(1), 3) == {3: "last", 4: "damaged"}


@pytest.mark.parametrize("lost", [[b"damaged"], [b"first", b"damaged"]], ids=["one", "two ranges"])
def test_a_retry_is_stored_if_every_copy_is_damaged(lost):
    cluster = written()
    for number, value in product(cluster.nodes, lost):
        spoil(cluster, number, value)
    start_and_fail_to_repair(cluster)
    assert retry(cluster) is ErrorCode.NONE
    kill(cluster, 2)
    pass_time(cluster, 30)
    assert retry(cluster) is ErrorCode.NONE  # now a duplicate
    assert read_values(cluster.log(1), 3) == {3: "last", 4: "damaged"}


def test_a_retry_is_stored_if_one_follower_has_lost_the_batch_and_one_never_received_it():
    cluster = written()
    spoil(cluster, 1, b"damaged")
    spoil(cluster, 2, b"damaged")
    cluster.nodes[3].replace_disk()
    start_and_fail_to_repair(cluster)
    assert retry(cluster) is ErrorCode.NONE
    assert read_values(cluster.log(1), 3) == {3: "last", 4: "damaged"}


@pytest.mark.parametrize("lost", [b"first", b"other"], ids=["another range", "the same range"])
def test_a_retry_waits_although_an_earlier_batch_is_beyond_repair(lost):
    cluster = written(min_insync_replicas="3")  # which rules out a handover
    for number in cluster.nodes:
        spoil(cluster, number, lost)
    spoil(cluster, 1, b"damaged")
    start_and_fail_to_repair(cluster)
    assert retry(cluster) is ErrorCode.KAFKA_STORAGE_ERROR


def test_a_producer_that_reaches_a_falsified_sequence_does_not_wait():
    cluster = damaged(FIELDS["sequence"] - 1)
    assert batches_in(segment_files(cluster.nodes[1], TP)[0])[2].header.base_sequence == 257
    for sequence in range(1, 259):
        assert send(cluster, b"new", 7, sequence) is ErrorCode.NONE


def test_the_successor_is_accepted_after_the_repair():
    cluster = damaged()
    for code in ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
        assert send(cluster, b"successor", 7, 2) is code
        pass_time(cluster, 30)  # the repair gives up waiting for a replica
    repair(cluster)
    assert send(cluster, b"successor", 7, 2) is ErrorCode.NONE
    assert values(cluster) == [*WRITTEN, "successor"]


def test_a_producer_needs_a_new_epoch_when_its_unrepaired_last_batch_is_deleted():
    """Nothing shows whose batch it was, and a gap may also mean that a batch has been overtaken."""

    def offset_of(*producer):
        epoch = node.partition(TP).leader_epoch
        return log.append_as_leader([batch_of(b"value", *producer)], epoch).first_offset

    cluster = damaged(copied=1)
    log, node = cluster.log(1), cluster.nodes[1]
    node.process.loop.call_soon(node.partition(TP).delete_records_before, 4)
    cluster.wait(lambda: not log.is_damaged and has_fast_path(cluster), 60)
    assert cluster.log(1) is log

    assert send(cluster, b"successor", 7, 2) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    with pytest.raises(KafkaError, match="last accepted sequence was 0"):
        offset_of(7, 2)
    assert offset_of(7, 0, 1) == 4
    assert offset_of(8, 0) == 1  # a retry is still recognised
    assert offset_of(9, 1) == 5
    assert values(cluster) == ["value", "value"]
