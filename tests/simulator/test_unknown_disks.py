"""ZooKeeper tells the disks that it has seen from all others, and keeps no healthy one out."""

import asyncio
import errno
from contextlib import contextmanager

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.stale_disks import change_counts
from kavka.replication.stale_disks.disk_history import DiskHistory
from kavka.replication.znodes import DirectoryRecord
from kavka.storage.directories import meta
from kavka.storage.directories.meta import BOOT, BOOT_ID, read_boot_id
from tests.simulator.cluster import Cluster
from tests.simulator.restore_steps import (
    ALL,
    create,
    recover,
    refusal,
    settle,
    start_on_a_full_disk,
    stop,
    strays,
    values,
    wait_until_in_sync,
    write_znode,
)
from tests.simulator.restores import restore_disk, run_recover, run_rejoin, snapshot
from tests.simulator.steps import kill, pass_time, produce, start
from tests.simulator.store import EMPTY

pytestmark = pytest.mark.simulator

OTHER = TopicPartition("other", 0)
SETTINGS = {"min_insync_replicas": "1", "log_retention_ms": "-1"}


def kill_all(cluster):
    """Kill the brokers at once, so that the ISR stays as it is."""
    for node in cluster.nodes.values():
        if node.is_up:
            node.kill(power=False)
    pass_time(cluster, 10)


def count_changes(cluster, number, changes=20):
    process = cluster.nodes[number].process
    for _ in range(changes):
        process.loop.call_soon(process.broker.rollback.note_change)
        pass_time(cluster, 0.3)


@contextmanager
def other_zookeeper(cluster, backup):
    """Let the brokers of a stopped cluster that start in this block use a copy of ZooKeeper."""
    current = cluster.zookeeper.back_up()
    cluster.zookeeper.restore(backup)
    pass_time(cluster, 10)
    yield
    kill_all(cluster)
    cluster.zookeeper.restore(current)


def start_as_told(cluster, number):
    """Start a broker, after a rejoin if its error message asks for one."""
    node, seen = cluster.nodes[number], len(cluster.world.trace)
    node.start()
    cluster.wait(lambda: node.is_ready or "cluster rejoin" in str(cluster.world.trace[seen:]))
    if not node.is_ready:
        node.kill(power=False)
        run_rejoin(node)
        start(cluster, number)
    settle(cluster)


def interrupt_start(cluster, number):
    """Kill a broker once its disk has a new generation, and before ZooKeeper has."""
    writes = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(DiskHistory, "_write", lambda _: writes.append(1) or asyncio.Future())
        cluster.nodes[number].start()
        cluster.wait(lambda: writes)
        kill(cluster, number)


def restore_reported(node, image):
    restore_disk(node, image)
    node.fs.unlink(f"/data/{BOOT}")


# -- disks that lack records ----------------------------------------------------------------------


@pytest.mark.parametrize("is_interrupted", [False, True])
@pytest.mark.parametrize("disk", ["new", "older run", "latest run"])
def test_a_first_start_against_a_copy_makes_no_disk_the_latest(disk, is_interrupted):
    cluster = Cluster(**SETTINGS)
    node = cluster.nodes[1]
    produce(cluster, 2)
    image = snapshot(node)
    if disk == "older run":
        stop(cluster, 1)
        start(cluster, 1)
        wait_until_in_sync(cluster)
    backup = cluster.zookeeper.back_up()
    produce(cluster, 3)
    count_changes(cluster, 1)
    kill_all(cluster)
    if disk == "new":
        node.replace_disk()
    else:
        restore_reported(node, image)
    with other_zookeeper(cluster, backup):
        (interrupt_start if is_interrupted else start)(cluster, 1)
    start_as_told(cluster, 1)
    assert not cluster.leads(1)
    start(cluster, 2, 3)
    wait_until_in_sync(cluster)
    assert [len(values(cluster, each)) for each in ALL] == [5, 5, 5]


@pytest.mark.parametrize("is_restored", [False, True])
def test_a_rejoin_keeps_the_last_leaders_log_only_on_its_latest_disk(is_restored):
    cluster = Cluster(**SETTINGS)
    node = cluster.nodes[1]
    create(cluster, OTHER, b"a", replicas=(1,))
    assert cluster.produce(b"sole", tp=OTHER) is ErrorCode.NONE
    produce(cluster, 2)
    image = snapshot(node)
    produce(cluster, 3)
    stop(cluster, 3, 2, 1)
    if is_restored:
        restore_reported(node, image)
    with other_zookeeper(cluster, cluster.zookeeper.back_up()):
        for _ in range(3):
            start(cluster, 1)
            stop(cluster, 1)
    start_as_told(cluster, 1)
    start(cluster, 2, 3)
    pass_time(cluster, 10)
    assert [len(values(cluster, each)) for each in (2, 3)] == [5, 5]
    assert cluster.leads(1) != is_restored
    assert strays(cluster, 1) == (["t-0"] if is_restored else [])
    assert values(cluster, 1, OTHER) == [b"sole"]


def test_a_recovery_outdates_the_snapshots_of_a_disk_that_could_not_write_at_its_start():
    cluster = Cluster(**SETTINGS, log_flush_interval_messages="1")
    produce(cluster, 2)
    stop(cluster, 1)
    image = snapshot(cluster.nodes[1])
    with pytest.MonkeyPatch.context() as patch:
        directories = type(cluster.nodes[2].process.broker.logs.directories)
        store = directories.store_change_count

        async def store_unless_full(self, count):
            if self._fs is not cluster.nodes[1].fs:
                await store(self, count)

        patch.setattr(directories, "store_change_count", store_unless_full)
        start_on_a_full_disk(cluster, 1, copies_on_write=True)
        wait_until_in_sync(cluster)
        produce(cluster, 3)
        kill_all(cluster)
    cluster.zookeeper.restore(EMPTY)
    for node in cluster.nodes.values():
        run_recover(node, ALL)
    restore_disk(cluster.nodes[1], image)
    start(cluster, *ALL)
    wait_until_in_sync(cluster)
    assert [len(values(cluster, each)) for each in ALL] == [5, 5, 5]


def test_a_replaced_disk_stays_outdated_if_zookeepers_clock_went_back(monkeypatch):
    cluster = Cluster(**SETTINGS)
    node, now_ms = cluster.nodes[1], cluster.zookeeper.now_ms
    produce(cluster, 2)
    kill_all(cluster)
    recover(cluster)
    wait_until_in_sync(cluster)
    kill_all(cluster)
    cluster.zookeeper.restore(EMPTY)
    monkeypatch.setattr(cluster.zookeeper, "now_ms", lambda: now_ms() - 3_600_000)
    for each in cluster.nodes.values():
        run_recover(each, ALL)
    old_disk = node.fs
    node.replace_disk()
    start(cluster, 2, 3, 1)
    wait_until_in_sync(cluster)
    produce(cluster, 3)
    kill_all(cluster)
    node.fs = old_disk
    start(cluster, *ALL)
    wait_until_in_sync(cluster)
    assert [len(values(cluster, each)) for each in ALL] == [5, 5, 5]


# -- disks with other records ---------------------------------------------------------------------


def with_a_rival_on_broker_3(**settings):
    """Return a stopped cluster whose broker 3 has a record from a copy of ZooKeeper."""
    cluster = Cluster(**SETTINGS, **settings)
    produce(cluster, 2)
    kill_all(cluster)
    with other_zookeeper(cluster, cluster.zookeeper.back_up()):
        start(cluster, 3)
        assert cluster.produce(b"rival", to=3) is ErrorCode.NONE
    return cluster


def assert_the_rival_is_set_aside(cluster):
    start_as_told(cluster, 3)
    wait_until_in_sync(cluster)
    assert (values(cluster, 3), strays(cluster, 3)) == ([b"record"] * 6, ["t-0"])


def test_a_disk_from_a_copy_is_not_admitted_after_its_broker_has_run_on_another():
    cluster = with_a_rival_on_broker_3()
    node = cluster.nodes[3]
    old_disk = node.fs
    node.replace_disk()
    start(cluster, 2, 1, 3)  # broker 2 leads in the same epoch as broker 3 did
    produce(cluster, 4)
    count_changes(cluster, 3)
    stop(cluster, 3)
    node.fs = old_disk
    assert_the_rival_is_set_aside(cluster)


def test_a_rejoin_does_not_admit_a_directory_that_it_has_not_read():
    cluster = with_a_rival_on_broker_3(log_dirs="/data,/more")
    node = cluster.nodes[3]
    node.settings["log.dirs"] = "/more"
    start(cluster, 2, 1)
    produce(cluster, 4)
    start_as_told(cluster, 3)
    wait_until_in_sync(cluster)
    stop(cluster, 3)
    node.settings["log.dirs"] = "/data"
    assert_the_rival_is_set_aside(cluster)


def test_a_disk_that_a_recovery_has_left_out_is_not_admitted():
    cluster = Cluster(**SETTINGS)
    produce(cluster, 2)
    kill_all(cluster)
    backup = cluster.zookeeper.back_up()
    start(cluster, 2, 1)
    produce(cluster, 4)
    kill_all(cluster)
    cluster.zookeeper.restore(backup)
    start(cluster, 3)  # it cannot notice the restore
    assert cluster.produce(b"rival", to=3) is ErrorCode.NONE
    kill_all(cluster)
    recover(cluster, (1, 2))
    assert_the_rival_is_set_aside(cluster)


def test_a_recovery_does_not_choose_the_log_of_an_unknown_disk():
    cluster = Cluster(**SETTINGS, log_flush_interval_messages="1")
    produce(cluster, 2)
    kill_all(cluster)
    image, backup = snapshot(cluster.nodes[3]), cluster.zookeeper.back_up()
    start(cluster, 2, 1, 3)
    produce(cluster, 4)
    count_changes(cluster, 3, 40)
    stop(cluster, 1, 2, 3)
    cluster.nodes[3].fs = image
    with other_zookeeper(cluster, backup):
        for _ in range(3):  # so its log has the latest leader epoch
            start(cluster, 3)
            assert cluster.produce(b"rival", to=3) is ErrorCode.NONE
            cluster.nodes[3].kill(power=True)
    assert "Broker 3 has a conflicting log" in recover(cluster)
    wait_until_in_sync(cluster)
    assert values(cluster, 3) == [b"record"] * 6


def test_unknown_disks_keep_no_other_broker_out():
    cluster = Cluster(**SETTINGS)
    kill_all(cluster)
    for number in (2, 3):
        cluster.nodes[number].replace_disk()
    backup = cluster.zookeeper.back_up()
    with other_zookeeper(cluster, backup):
        start(cluster, 2, 3)
    unknown = {number: cluster.nodes[number].fs for number in (2, 3)}
    for number in unknown:
        cluster.nodes[number].replace_disk()
        start(cluster, number)
        count_changes(cluster, number)
    kill_all(cluster)
    for number, disk in unknown.items():
        cluster.nodes[number].fs = disk
        assert f"does not know the disks of broker {number} at /data" in refusal(cluster, number)
    start(cluster, 1)


# -- healthy disks --------------------------------------------------------------------------------


def with_a_last_leader(**settings):
    """Return a stopped cluster whose broker 1 leads at once, unless it suspects its disks."""
    cluster = Cluster(**SETTINGS, **settings)
    create(cluster, OTHER, b"a")
    produce(cluster, 2)
    stop(cluster, 3, 2, 1)
    return cluster


def assert_it_leads_at_once(cluster):
    start(cluster, 1)
    assert cluster.leads(1) and cluster.leads(1, OTHER) and len(values(cluster, 1)) == 2


@pytest.mark.parametrize("power", [False, True], ids=["kill", "power loss"])
def test_a_start_can_end_at_any_moment(power):
    cluster = with_a_last_leader(log_dirs="/data,/more", log_flush_interval_messages="1")
    node, calls, has_finished = cluster.nodes[1], 0, False
    while not has_finished:
        began = node.fs.calls
        due = began + calls + 1
        node.start()
        cluster.world.run(
            cluster.world.now + 20, lambda due=due: node.fs.calls >= due or node.is_ready
        )
        has_finished = node.is_ready
        calls = node.fs.calls - began  # one step can make several
        node.kill(power=power)
        assert_it_leads_at_once(cluster)
        stop(cluster, 1)


def test_repeated_interruptions_between_the_two_writes_change_nothing():
    cluster = with_a_last_leader()
    for _ in range(20):  # more than a directory keeps generations
        interrupt_start(cluster, 1)
    assert_it_leads_at_once(cluster)


def test_a_directory_returns_after_many_starts_without_it(monkeypatch):
    monkeypatch.setattr(change_counts, "_GENERATIONS_KEPT", 4)
    cluster = with_a_last_leader(log_dirs="/data,/more", log_flush_interval_messages="1")
    make = meta.make_log_directory

    def fail_second(fs, path):
        if path == "/more":
            raise OSError(errno.EIO, "Input/output error")
        make(fs, path)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(meta, "make_log_directory", fail_second)
        patch.setattr(cluster.nodes[1], "start_unless_up", lambda: None)
        for _ in range(5):
            start(cluster, 1)
            kill_all(cluster)
    start(cluster, *ALL)
    wait_until_in_sync(cluster)
    assert len(values(cluster, 1)) == 2


def test_a_disk_stays_known_while_it_cannot_store_its_count(monkeypatch):
    monkeypatch.setattr(change_counts, "_GENERATIONS_KEPT", 4)
    cluster = with_a_last_leader()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(meta, "write_change_count", lambda *_: None)
        for _ in range(5):
            start(cluster, 1)
            stop(cluster, 1)
    assert_it_leads_at_once(cluster)


@pytest.mark.parametrize("was_interrupted", [False, True])
def test_a_last_leader_of_the_last_release_keeps_its_log(was_interrupted):
    cluster = with_a_last_leader()
    fs = cluster.nodes[1].fs
    owner = meta.read_meta(fs, "/data")
    fs.atomic_write(f"/data/{meta.GENERATION}", b"9 " if was_interrupted else b"7 ")
    fs.atomic_write(f"/data/{meta.CHANGE_COUNT}", f"50 1 {owner.cluster_id}".encode())
    history = znodes.encode_log_dirs({"/data": DirectoryRecord(7)})
    write_znode(cluster, znodes.log_dirs_path(1), history)
    counts = znodes.dump_body({"version": 1, "cluster_id": owner.cluster_id, "count": 50})
    write_znode(cluster, znodes.change_count_path(1), counts)
    start(cluster, 1)
    assert cluster.leads(1) != was_interrupted  # the logs must be compared first
    start(cluster, 2, 3)
    wait_until_in_sync(cluster)
    assert (len(values(cluster, 1)), strays(cluster, 1)) == (2, [])


@pytest.mark.parametrize("change", ["added", "swapped", "surveyed"])
def test_harmless_changes_to_the_directories_cost_nothing(change):
    cluster = with_a_last_leader(log_dirs="/data,/more")
    node = cluster.nodes[1]
    if change == "added":
        node.settings["log.dirs"] += ",/new"
    elif change == "swapped":
        for source, target in ("/data", "/swap"), ("/more", "/data"), ("/swap", "/more"):
            node.fs.rename(source, target)
    else:  # by a recovery that is abandoned, because ZooKeeper's data returns
        with other_zookeeper(cluster, EMPTY):
            run_recover(node, ALL)
    assert_it_leads_at_once(cluster)


def test_a_broker_that_led_an_idle_partition_starts_on_a_full_disk():
    cluster = with_a_last_leader()
    start_on_a_full_disk(cluster, 1, copies_on_write=False)
    assert cluster.produce(b"record", tp=OTHER) is ErrorCode.NONE


@pytest.mark.parametrize("copies_on_write", [False, True])
def test_a_broker_starts_on_a_full_disk_after_a_reboot(copies_on_write):
    cluster = Cluster(**SETTINGS)
    node = cluster.nodes[1]
    produce(cluster, 2)
    kill(cluster, 3, 2)
    produce(cluster, 1)  # so its leader epoch has a record
    stop(cluster, 1)
    node._boot()
    start_on_a_full_disk(cluster, 1, copies_on_write=copies_on_write)
    assert cluster.leads(1) and len(values(cluster, 1)) == 3
    is_stored = read_boot_id(node.fs, "/data") == node.fs.read_bytes(BOOT_ID)
    assert is_stored != copies_on_write
