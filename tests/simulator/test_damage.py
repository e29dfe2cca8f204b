"""Damage that coordinators, producers, share groups and the disk itself run into."""

import errno
import os

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC, TopicPartition
from kavka.replication.repair.restore import Restore
from kavka.storage.log.truncation import truncate
from tests import encryption
from tests.simulator.clients import History, Producer, values_of
from tests.simulator.cluster import TP, Cluster
from tests.simulator.coordinated import Committer, GroupClient
from tests.simulator.damage import batches_in, overwrite, segment_files
from tests.simulator.scenario import SCHEDULES, Plan, simulate
from tests.simulator.share_groups import SETTINGS, ShareGroup
from tests.simulator.steps import kill, pass_time, produce, start, state
from tests.simulator.transactions import TransactionalClient
from tests.support.scale import scaled

pytestmark = pytest.mark.simulator

OFFSETS = TopicPartition(GROUP_METADATA_TOPIC, 0)
RECORDS = [(offset, b"record") for offset in range(10)]


def filled(**settings):
    cluster = Cluster(log_retention_ms="-1", min_insync_replicas="2", **settings)
    produce(cluster, len(RECORDS))
    pass_time(cluster, 6)  # the high watermarks are checkpointed
    return cluster


def flip(cluster, number, index, tp=TP, byte=-3):
    """Flip a bit in one batch of a replica's first segment, and make its records count as old."""
    node = cluster.nodes[number]
    file = segment_files(node, tp)[0]
    batch = batches_in(file)[index]
    at = batch.position + byte % batch.size
    overwrite(file, at, bytes([file.cache[at] ^ 1]))
    if log := node.log(tp):
        log.old_before = log.log_end_offset


def read(cluster):
    return values_of(bytes(cluster.consume(state(cluster).leader, 0).records or b""))


def repairs(cluster):
    return [node.process.broker.replicas.repairer.repaired for node in cluster.nodes.values()]


def client(cluster, kind, *arguments):
    return kind(*arguments, cluster.world, cluster.network, cluster.nodes)


def work(cluster, writer, count):
    goal, writer.stopping = writer.sent + count, False
    cluster.wait(lambda: writer.sent >= goal)
    writer.stopping = True
    cluster.wait(lambda: writer.idle)


def scrub(cluster, number):
    process = cluster.nodes[number].process
    process.loop.call_soon(process.broker.logs.scrubber.directories["/data"].request)
    pass_time(cluster, 1)


@pytest.mark.parametrize("seed", range(scaled(40, default=1)))
def test_no_record_is_lost_under_random_faults_with_one_damaged_replica(seed):
    result = simulate(seed, Plan.damaging(seed)._replace(schedules=scaled(SCHEDULES, default=2)))
    assert result.problem is None, "\n".join(result.trace[-80:])
    assert result.damages


def test_a_new_replica_copies_all_records_of_a_damaged_leader():
    cluster = filled()
    kill(cluster, 3)
    cluster.nodes[3].replace_disk()
    flip(cluster, 1, 4)
    start(cluster, 3)
    cluster.wait(cluster.replicas_match)
    assert values_of(bytes(cluster.log(3).read(0, 4096, 10).view())) == RECORDS


@pytest.mark.parametrize("number", [1, 2, 3])
def test_all_records_are_served_whichever_replica_starts_damaged(number):
    cluster = filled()
    for node in cluster.nodes.values():
        node.kill(power=False)
    flip(cluster, number, 4)
    start(cluster, *sorted(cluster.nodes, key=lambda each: each != number))
    cluster.wait(lambda: sum(repairs(cluster)) == 1)
    assert read(cluster) == RECORDS


def test_a_wrong_offset_in_the_newest_batch_is_not_served():
    cluster = filled()
    flip(cluster, 1, -1, byte=6)
    assert read(cluster) == RECORDS[:-1]
    cluster.wait(lambda: read(cluster) == RECORDS)


def test_a_patch_of_an_encrypted_log_is_encrypted():
    cluster = filled(log_encryption_enable="true", log_encryption_key_location=encryption.ONE)
    (file,) = segment_files(cluster.nodes[1], TP)
    flip(cluster, 1, 4)
    cluster.wait(lambda: read(cluster) == RECORDS)
    assert repairs(cluster) == [1, 0, 0] and segment_files(cluster.nodes[1], TP) == [file]
    assert b"record" not in file.content()


def test_a_log_with_a_bad_sector_is_rebuilt_and_its_disk_stays_online():
    cluster = filled(log_segment_bytes="1048576")
    for _ in range(8):
        cluster.produce(b"x" * 2000)
    expected, fs = read(cluster), cluster.nodes[1].fs
    (bad,), pread = segment_files(cluster.nodes[1], TP), fs.pread

    def failing(file, size, offset):
        if file.inode is bad and offset < 12288 and offset + size > 8192:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return pread(file, size, offset)

    fs.pread, cluster.log(1).old_before = failing, len(expected)
    cluster.wait(lambda: read(cluster) == expected)
    assert repairs(cluster) == [1, 0, 0] and cluster.leads(1)


def test_the_scrubber_rewrites_what_only_the_page_cache_has_intact():
    cluster = filled()
    fs, (file,) = cluster.nodes[2].fs, segment_files(cluster.nodes[2], TP)
    disk = bytearray(file.content())
    disk[290] ^= 1

    def pwrite(opened, data, at, write=fs.pwrite):
        write(opened, data, at)
        if opened.inode is file:
            disk[at : at + len(data)] = data

    fs.pwrite, fs.read_uncached = pwrite, lambda _, size, at: bytes(disk[at : at + size])
    scrub(cluster, 2)
    assert disk[290] == file.cache[290] and repairs(cluster) == [0, 0, 0]


def test_diverging_records_are_not_patched_with_those_of_the_new_leader(monkeypatch):
    cluster = filled()
    for other in (2, 3):
        cluster.network.cut(1, other)
    pass_time(cluster, 0.5)  # their pending fetches end
    for _ in range(3):
        cluster.produce(b"orphan", acks=1)
    kill(cluster, 1)
    cluster.network.heal_all()
    cluster.wait(lambda: state(cluster).leader > 1)
    produce(cluster, 3)
    monkeypatch.setattr("kavka.replication.fetching.manager.FetcherManager.follow", lambda *_: None)
    start(cluster, 1)
    flip(cluster, 1, -2)
    scrub(cluster, 1)
    assert cluster.log(1).is_damaged


def test_a_producer_whose_last_batch_is_damaged_waits_for_the_repair():
    cluster = Cluster(log_retention_ms="-1", replica_lag_time_max_ms="30000")
    producer = client(cluster, Producer, 1, TP, History(cluster.world))
    work(cluster, producer, 6)
    produce(cluster, 1)
    pass_time(cluster, 6)
    kill(cluster, 3, 2, 1)
    flip(cluster, 1, -2)
    start(cluster, 1)
    producer.stopping = False
    pass_time(cluster, 2)
    start(cluster, 2)
    work(cluster, producer, 3)


def test_a_rebuild_that_fails_at_once_is_soon_tried_again(monkeypatch):
    def no_room(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    cluster = filled(replica_fetch_wait_max_ms="1500")
    kill(cluster, 2)
    flip(cluster, 2, 4)
    monkeypatch.setattr(Restore, "_require_room", no_room)
    start(cluster, 2)
    pass_time(cluster, 50)
    monkeypatch.undo()
    cluster.wait(lambda: repairs(cluster) == [0, 1, 0], 11)


@pytest.mark.parametrize("byte", [25, -3])
def test_share_consumers_get_no_damaged_record(byte):
    cluster = filled(**SETTINGS)
    flip(cluster, 1, 4, byte=byte)
    group, history = client(cluster, ShareGroup, 300), History(cluster.world)
    group.begin([TP], history)
    cluster.wait(lambda: len(history.consumed) == len(RECORDS))
    assert set(history.consumed.values()) == {b"record"} and repairs(cluster) == [1, 0, 0]


@pytest.mark.parametrize("byte", [6, 34])
@pytest.mark.parametrize("topic", [GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC])
def test_a_new_coordinator_repairs_the_log_that_it_loads(topic, byte):
    cluster, tp = Cluster(), TopicPartition(topic, 0)
    writer = client(cluster, TransactionalClient, 1)
    writer.begin([TP], client(cluster, GroupClient, 2))
    while writer.committed < 0:
        work(cluster, writer, 3)
    first, second, _ = cluster.zookeeper.replicas(tp)
    flip(cluster, second, 0, tp, byte)
    kill(cluster, first)
    work(cluster, writer, 3)
    assert cluster.nodes[second].process.broker.replicas.repairer.repaired == 1


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_coordinator_skips_a_commit_only_if_no_replica_has_it(is_lost):
    cluster = Cluster()
    group, other = client(cluster, Committer, 1), client(cluster, Committer, 2)
    other.name = "other"
    for each in (group, other):
        each.begin(TP)
        work(cluster, each, 2)
    pass_time(cluster, 6)
    kill(cluster, 3, 2, 1)
    for number in (1, 2, 3) if is_lost else (1,):
        flip(cluster, number, -1 - other.sent, OFFSETS)
    start(cluster, 1)
    fetched = group.loop.start(group.fetch(TP))
    pass_time(cluster, 18)
    start(cluster, 2, 3)
    cluster.wait(fetched.done)
    assert fetched.result() == group.committed - is_lost


def test_a_client_cannot_start_a_repair_with_a_record_that_looks_damaged():
    cluster = filled()
    inner = build_batch([Record(11, 1, None, b"inner")], base_offset=11)
    assert cluster.produce(inner, inner[:-1] + b"!") is ErrorCode.NONE
    cluster.log(1).old_before = 12
    assert all(cluster.consume(1, offset).records for offset in range(12))
    scrub(cluster, 1)
    assert repairs(cluster) == [0, 0, 0] and not cluster.log(1).is_damaged


def test_a_repair_is_encrypted_even_if_the_only_key_id_of_a_segment_is_damaged():
    cluster = filled(log_encryption_enable="true", log_encryption_key_location=encryption.ONE)
    for index in range(len(RECORDS)):
        flip(cluster, 1, index, byte=62)
    cluster.log(1).segments.first._key_id = None  # as after a restart
    scrub(cluster, 1)
    cluster.wait(lambda: repairs(cluster) == [1, 0, 0])
    assert not any(b"record" in each.content() for each in segment_files(cluster.nodes[1], TP))
    assert read(cluster) == RECORDS


def test_a_damaged_producer_id_does_not_enter_the_producer_state():
    cluster = filled()
    log, file = cluster.log(2), segment_files(cluster.nodes[2], TP)[0]
    overwrite(file, batches_in(file)[4].position + 43, bytes(14))
    cluster.nodes[2].process.loop.call_soon(truncate, log, 9)
    pass_time(cluster, 3)
    assert not [*cluster.log(2).producers.entries()]
    assert repairs(cluster) == [0, 1, 0]
