"""Repair of damaged replicas, and scrubbing."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.batch import Record
from kavka.protocol.records.legacy import build_message_set
from kavka.replication.repair.peer_reader import NoIntactCopy, PeerReader
from kavka.storage.integrity.survey import Damage
from tests.simulator.clients import values_of
from tests.simulator.cluster import TP, Cluster
from tests.simulator.compacted_steps import TRANSACTION, append, await_copies
from tests.simulator.steps import kill, pass_time, start, state
from tests.support.logs import read_values
from tests.support.scale import others_long

pytestmark = pytest.mark.simulator

VALUES = [b"%01000d" % number for number in range(90)]
BATCH = 1070  # bytes


def roll_all(cluster):
    for number, node in cluster.nodes.items():
        node.process.loop.call_soon(cluster.log(number).roll)


def filled(**settings):
    """Return a cluster whose logs have three segments."""
    cluster = Cluster(
        log_retention_ms="-1", log_segment_bytes="1048576", min_insync_replicas="2", **settings
    )
    for number, value in enumerate(VALUES):
        if number and number % 30 == 0:
            roll_all(cluster)
        assert cluster.produce(value) is ErrorCode.NONE
    pass_time(cluster, 6)
    return cluster


def flip(cluster, number, offset, byte=500):
    fs = cluster.nodes[number].fs
    file = fs.open(f"/data/t-0/{offset // 30 * 30:020}.log", write=True)
    at = offset % 30 * BATCH + byte
    fs.pwrite(file, bytes([fs.pread(file, 1, at)[0] ^ 1]), at)


def consume_all(cluster):
    """Return the values that a consumer gets, which retries what clients retry."""
    values, deadline = [], cluster.world.now + 10
    while len(values) < len(VALUES):
        assert cluster.world.now < deadline
        data = cluster.consume(max(state(cluster).leader, 1), len(values))
        assert data.error_code != ErrorCode.CORRUPT_MESSAGE
        for offset, value in values_of(bytes(data.records or b"")):
            assert offset == len(values)
            values.append(value)
        pass_time(cluster, 0.1)
    return values


def is_intact(cluster, number):
    segments = cluster.log(number).segments
    found = [each for one in segments if one.size for each in one.survey(0, one.base_offset)]
    return (
        not cluster.log(number).is_damaged
        and len(found) >= len(VALUES)
        and Damage not in map(type, found)
    )


def scrub(cluster, number):
    process = cluster.nodes[number].process
    found = process.broker.logs.scrubber.directories["/data"]
    process.loop.call_soon(found.request)
    return found


@pytest.mark.parametrize("byte", others_long(5, 7, 9, 11, 15, 16, 26, 500))
def test_a_leader_patches_a_batch_before_a_consumer_gets_it(byte):
    cluster = filled()
    before = state(cluster)
    flip(cluster, 1, 40, byte)
    assert consume_all(cluster) == VALUES
    assert is_intact(cluster, 1) and state(cluster) == before


@pytest.mark.parametrize("is_killed", [False, True])
def test_three_damaged_replicas_repair_each_other(is_killed):
    cluster = filled()
    for number, node in cluster.nodes.items():
        flip(cluster, number, 25 * number)
        if is_killed:
            node.kill(power=False)
    if is_killed:
        start(cluster, 1, 2, 3)
    for number in cluster.nodes:
        scrub(cluster, number)
    pass_time(cluster, 15)
    assert all(is_intact(cluster, number) for number in cluster.nodes)
    assert consume_all(cluster) == VALUES


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_missing_segment_is_rebuilt_even_after_a_kill_during_the_repair(is_compacted):
    cluster = filled(replica_repair_bytes_per_second="65536", log_cleaner_enable="false")
    kill(cluster, 2)
    node = cluster.nodes[2]
    node.fs.unlink(f"/data/t-0/{30:020}.log")
    node.settings["log.cleanup.policy"] = "compact" if is_compacted else "delete"
    node.start()
    cluster.wait(
        lambda: node.is_ready and any(each.future.size for each in node.process.broker.logs.mover)
    )
    kill(cluster, 2)
    start(cluster, 2)
    pass_time(cluster, 6)
    assert is_intact(cluster, 2)
    assert cluster.produce(b"next") is ErrorCode.NONE and cluster.isr() == {1, 2, 3}


@pytest.mark.parametrize("has_spare", [True, False])
def test_a_leader_without_room_for_a_repair_hands_over_above_min_isr(has_spare):
    cluster = filled()
    if not has_spare:
        kill(cluster, 3)
    flip(cluster, 1, 40)
    cluster.nodes[1].fill_disk()
    cluster.consume(1, 40)
    pass_time(cluster, 6)
    assert cluster.leads(1) is not has_spare and 1 in cluster.isr()
    cluster.nodes[1].free_disk()
    assert consume_all(cluster) == VALUES


def test_the_last_copy_serves_the_rest_and_reports_an_error_at_the_damage():
    cluster = filled()
    before = state(cluster)
    for number in cluster.nodes:
        flip(cluster, number, 40)
    assert [offset for offset, _ in values_of(bytes(cluster.consume(1, 30).records))] == [
        *range(30, 40)
    ]
    pass_time(cluster, 30)
    assert cluster.consume(1, 40).error_code == ErrorCode.CORRUPT_MESSAGE
    assert cluster.consume(1, 41).records and cluster.produce(b"next") is ErrorCode.NONE
    assert state(cluster) == before


def test_a_pass_resumes_after_a_restart_and_repairs_nothing_without_damage():
    cluster = filled(log_scrub_bytes_per_second="65536")
    first, node = scrub(cluster, 2), cluster.nodes[2]
    cluster.wait(lambda: first.place == ("t-0", 60))
    node.process.loop.start(node.process.stop())
    cluster.wait(lambda: not node.is_up)
    start(cluster, 2)
    second = node.process.broker.logs.scrubber.directories["/data"]
    cluster.wait(lambda: second.ended_ms > 0)
    assert second.verified_bytes == 30 * BATCH
    assert node.process.broker.replicas.repairer.repaired == 0


@pytest.mark.parametrize("is_cut", [False, True], ids=["zeroed", "cut"])
def test_a_patch_does_not_take_a_segments_lost_end_for_a_gap(is_cut):
    cluster = filled()
    kill(cluster, 3)
    fs = cluster.nodes[3].fs
    flip(cluster, 3, 57)
    file = fs.open(f"/data/t-0/{30:020}.log", write=True)
    if is_cut:
        fs.truncate(file, 28 * BATCH)
    else:
        fs.pwrite(file, bytes(2 * BATCH), 28 * BATCH)
    fs.unlink(f"/data/t-0/{30:020}.index")  # so the start recovers the segment
    start(cluster, 3)
    cluster.wait(lambda: cluster.nodes[3].process.broker.replicas.repairer.repaired, 60)
    assert is_intact(cluster, 3)


def without_middle_segment(cluster, number):
    kill(cluster, number)
    cluster.nodes[number].fs.unlink(f"/data/t-0/{30:020}.log")


@pytest.mark.parametrize("fault", ["error", "gap"])
@pytest.mark.parametrize("faulty", [{1}, {1, 3}], ids=["one", "both"])
def test_a_rebuild_takes_each_record_from_a_peer_that_has_it(monkeypatch, fault, faulty):
    cluster = filled()
    without_middle_segment(cluster, 2)
    read = PeerReader.read

    async def read_up_to_40(peer, offset, end):
        if peer.broker_id not in faulty:
            return await read(peer, offset, end)
        if offset < 40:
            return await read(peer, offset, min(end, 40))
        if fault == "error":
            raise NoIntactCopy("it is damaged too")
        return await read(peer, offset + 1, end)

    with monkeypatch.context() as patch:
        patch.setattr(PeerReader, "read", read_up_to_40)
        start(cluster, 2)
        pass_time(cluster, 6)
        assert cluster.log(2).is_damaged == (faulty == {1, 3})
    cluster.wait(lambda: not cluster.log(2).is_damaged, 120)
    assert [each.encode() for each in read_values(cluster.log(2)).values()] == VALUES


def test_a_rebuild_without_the_deleted_records_does_not_hide_the_next_missing_segment():
    cluster = filled()
    leader, follower = cluster.nodes[1].process, cluster.nodes[2]
    partition = leader.broker.replicas.partitions_of(TP.topic)[TP.partition]
    leader.loop.call_soon(partition.delete_records_before, 10)
    pass_time(cluster, 1)
    without_middle_segment(cluster, 2)
    start(cluster, 2)
    cluster.wait(lambda: not cluster.log(2).is_damaged and cluster.isr() == {1, 2, 3})
    for value in (b"lost", b"last"):
        follower.process.loop.call_soon(cluster.log(2).roll)
        assert cluster.produce(value) is ErrorCode.NONE
    pass_time(cluster, 6)

    kill(cluster, 2)
    for name in follower.fs.listdir("/data/t-0"):
        if name.startswith(f"{len(VALUES):020}"):
            follower.fs.unlink(f"/data/t-0/{name}")
    start(cluster, 2)
    pass_time(cluster, 6)
    assert read_values(cluster.log(2)).get(len(VALUES)) == "lost"


def test_a_rebuild_begins_at_the_compressed_old_message_that_holds_the_start_offset():
    cluster = Cluster(log_retention_ms="-1", log_segment_bytes="1048576", min_insync_replicas="1")
    for first in range(0, 90, 5):
        if first % 30 == 0:
            roll_all(cluster)
        records = [Record(first + index, 0, b"key", b"value") for index in range(5)]
        message = memoryview(build_message_set(records, 1, codec=1))
        for number, node in cluster.nodes.items():
            node.process.loop.call_soon(cluster.log(number).append_as_follower, message)
        pass_time(cluster, 0.05)
    assert cluster.produce(b"new") is ErrorCode.NONE
    pass_time(cluster, 6)
    delete_records(cluster, 12)
    pass_time(cluster, 6)
    without_middle_segment(cluster, 2)
    start(cluster, 2)
    cluster.wait(lambda: not cluster.log(2).is_damaged)
    assert cluster.log(2).segments.first.base_offset == 10


def rebuilding_lost_marker():
    """Return a cluster whose broker 2 has copied a transaction's records, but not yet its marker.

    The segments have 30 offsets each, and a batch holds offsets 44 to 46.
    """
    cluster = Cluster(
        log_retention_ms="-1", log_segment_bytes="1048576", replica_repair_bytes_per_second="65536"
    )
    cluster.age_ms = 0
    append(cluster, (b"key", b"value"), base_sequence=0, **TRANSACTION)
    while (offset := cluster.log(1).log_end_offset) < 93:
        if offset % 30 == 0:
            await_copies(cluster)  # so that all replicas roll at this offset
            roll_all(cluster)
        if offset == 40:
            append(cluster, (b"\0\0\0\1", bytes(6)), control=True, **TRANSACTION)
        else:
            append(cluster, *[(b"key", bytes(3000))] * (3 if offset == 44 else 1))
    pass_time(cluster, 6)
    kill(cluster, 2)
    node = cluster.nodes[2]
    node.fs.unlink(f"/data/t-0/{30:020}.log")
    node.start()
    cluster.wait(
        lambda: node.is_ready and any(each.future.size for each in node.process.broker.logs.mover)
    )
    (move,) = node.process.broker.logs.mover
    assert move.future.log_end_offset <= 40
    return cluster


def delete_records(cluster, offset):
    leader, follower = cluster.nodes[1], cluster.nodes[2]
    leader.process.loop.call_soon(leader.partition(TP).delete_records_before, offset)
    follower.process.loop.call_soon(cluster.log(2).increment_log_start_offset, offset)


@pytest.mark.parametrize("deleted_to", [45, 75, 93], ids=["inside a batch", "past damage", "all"])
def test_a_deletion_that_overtakes_a_rebuild_leaves_no_transaction_open(deleted_to):
    cluster = rebuilding_lost_marker()
    damaged = cluster.log(2)
    delete_records(cluster, deleted_to)
    cluster.wait(lambda: cluster.log(2) is not damaged)
    pass_time(cluster, 3)
    log = cluster.log(2)
    assert log.last_stable_offset == log.log_end_offset == 93
    assert set(read_values(log)) >= set(range(deleted_to, 93))


def test_a_deletion_of_unrepaired_damage_leaves_no_transaction_open():
    cluster = rebuilding_lost_marker()
    damaged = cluster.log(2)
    delete_records(cluster, 75)
    cluster.nodes[2].fill_disk()
    pass_time(cluster, 5)
    cluster.nodes[2].free_disk()
    cluster.wait(lambda: not damaged.is_damaged)
    assert cluster.log(2) is damaged
    assert damaged.last_stable_offset == 93

    kill(cluster, 2)
    start(cluster, 2)
    pass_time(cluster, 3)
    assert cluster.log(2).last_stable_offset == 93


def test_a_rebuild_does_not_copy_damage_that_was_unknown_at_its_start():
    cluster = filled()
    for number, node in cluster.nodes.items():
        node.process.loop.call_soon(cluster.log(number).flush)
    without_middle_segment(cluster, 2)
    node = cluster.nodes[2]
    node.start()
    cluster.wait(lambda: node.log(TP) is not None)
    flip(cluster, 2, 10)
    cluster.wait(lambda: not cluster.log(2).is_damaged, 120)
    assert [each.encode() for each in read_values(cluster.log(2)).values()] == VALUES
