"""Replicas whose disk fails a write-back, and keeps the pages readable in the cache."""

import errno

import pytest

from kavka.protocol.errors import ErrorCode
from tests.simulator.cluster import TP, Cluster
from tests.simulator.damage import overwrite, segment_files
from tests.simulator.steps import pass_time

pytestmark = pytest.mark.simulator

VALUE = b"x" * 20_000
SYNCED = {
    "log_flush_interval_messages": "1",
    "log_retention_ms": "-1",
    "log_segment_bytes": "1048576",
}


def stop_after_failure(cluster, node):
    """Let the broker end itself, and keep it from being restarted."""
    node.start_unless_up = lambda: None
    cluster.wait(lambda: not node.is_up)
    node.fs.write_back_error = 0


def rejoin(cluster, node):
    node.start()
    cluster.wait(lambda: node.is_ready and cluster.isr() == {1, 2, 3})


@pytest.mark.parametrize("is_only_in_zookeeper", [False, True])
def test_a_replica_rejoins_with_the_records_of_its_failed_sync_on_disk(is_only_in_zookeeper):
    cluster = Cluster(**SYNCED)
    assert cluster.produce(b"first") is ErrorCode.NONE
    node = cluster.nodes[3]
    node.fs.write_back_error = errno.EIO
    cluster.produce(VALUE)
    stop_after_failure(cluster, node)
    if is_only_in_zookeeper:
        node.forget_failure()
    rejoin(cluster, node)
    assert cluster.produce(b"last") is ErrorCode.NONE
    [file] = segment_files(node, TP)
    assert VALUE in file.disk


def damaged_replica():
    """Return a cluster, a follower, and its first segment's file, which has damage."""
    cluster = Cluster(**SYNCED)
    for value in (VALUE, b"second"):
        assert cluster.produce(value) is ErrorCode.NONE
    node = cluster.nodes[3]
    for value in (b"third", b"fourth"):  # so that recovery does not reach the first segment
        node.process.loop.call_soon(cluster.log(3).roll)
        assert cluster.produce(value) is ErrorCode.NONE
    pass_time(cluster, 70)  # until the recovery point is stored
    file = segment_files(node, TP)[0]
    overwrite(file, 10_000, b"damage")
    return cluster, node, file


def fail_repair(node, file):
    """Let the broker find the damage, and the sync of its repair fail."""
    sync = node.fs.fdatasync

    def fail_patch(synced):
        is_patch = synced.inode is file and VALUE in file.content()
        node.fs.write_back_error = errno.EIO if is_patch else 0
        try:
            sync(synced)
        finally:
            node.fs.write_back_error = 0

    node.fs.fdatasync = fail_patch
    node.process.loop.call_soon(node.process.broker.logs.scrubber.directories["/data"].request)


def assert_repaired_by_restart(cluster, node, file):
    stop_after_failure(cluster, node)
    assert VALUE in file.content() and VALUE not in file.disk
    del node.fs.fdatasync
    rejoin(cluster, node)
    assert VALUE in file.disk


def test_a_repair_whose_sync_fails_is_on_disk_before_the_damage_is_forgotten():
    cluster, node, file = damaged_replica()
    fail_repair(node, file)
    assert_repaired_by_restart(cluster, node, file)


def test_a_repair_leaves_its_error_for_a_concurrent_flush():
    cluster, node, file = damaged_replica()
    flushed = cluster.log(3).segments.first.file()
    fail_repair(node, file)
    cluster.wait(lambda: file.failed)
    with pytest.raises(OSError, match="Input/output error"):
        node.fs.confirm_synced(flushed)


def test_a_repair_whose_sync_fails_during_a_shutdown_is_not_forgotten():
    cluster, node, file = damaged_replica()
    process = node.process
    threads = process.broker.logs.directories.disk_of("/data").flushes.threads
    submit = threads.submit

    def hold_sync(job):
        if VALUE not in file.content():
            return submit(job)
        threads.submit = submit
        threads._jobs.append(job)  # it runs when the shutdown waits for the threads
        return process.loop.start(process.stop())

    threads.submit = hold_sync
    fail_repair(node, file)
    assert_repaired_by_restart(cluster, node, file)
