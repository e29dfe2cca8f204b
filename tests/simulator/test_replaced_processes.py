"""A process that another has replaced never speaks for its broker, and any other always does."""

import asyncio
import errno

import pytest

from kavka.broker.cluster.controlled_shutdown import ControlledShutdown
from kavka.protocol.errors import ErrorCode
from kavka.replication import znodes
from kavka.replication.membership import known_brokers
from kavka.replication.stale_disks.disk_history import DiskHistory
from kavka.replication.starts import to_rack_id
from kavka.replication.store.base import Create, Delete
from kavka.runtime.supervision import handling_fatal_errors
from kavka.storage.directories.meta import CHANGE_COUNT
from tests.simulator import node
from tests.simulator.cluster import TP, Cluster
from tests.simulator.lagging_store import LaggingStore
from tests.simulator.node import Node
from tests.simulator.restore_steps import refusal
from tests.simulator.restores import run_recover, run_rejoin
from tests.simulator.steps import (
    OLD_PROTOCOL,
    RECORDS,
    assert_nothing_is_lost,
    epoch_of,
    fetch_as_broker_2,
    is_served,
    kill,
    move_controller,
    pass_time,
    produce,
    start,
    start_number,
    state,
    take_down,
)
from tests.simulator.store import EMPTY, SimStore

pytestmark = pytest.mark.simulator

ALL = {1, 2, 3}
SPARE = 4  # the machine of the second process with broker id 2
REJECTED = "Leader rejected a replica fetch"


@pytest.fixture(autouse=True)
def lagging_stores(monkeypatch):
    monkeypatch.setattr(node, "SimStore", LaggingStore)


def with_records(**settings):
    """Return a cluster with records, in which broker 1 leads and broker 3 is the controller."""
    cluster = Cluster(min_insync_replicas="2", **settings)
    move_controller(cluster, 3)
    produce(cluster, RECORDS)
    return cluster


def exit_on_fatal_error(machine):
    """Let a process end as ``kavka serve`` does, and return the list that gets its message."""
    process, messages = machine.process, []

    async def supervise():
        failure = asyncio.get_running_loop().create_future()
        with handling_fatal_errors(failure.set_result):
            messages.append(str(await failure))
        await process.stop()

    process.loop.start(supervise())
    return messages


def hang(cluster):
    """Pause broker 2 until it has lost its registration and left the ISR."""
    cluster.nodes[2].process.loop.pause()
    cluster.wait(lambda: epoch_of(cluster, 2) is None and cluster.isr() == {1, 3})


def hang_outside_the_isr(cluster):
    """Pause broker 2 while it catches up, so that its leader epoch stays the current one."""
    cluster.network.block(2, 1)
    produce(cluster, 1)
    cluster.wait(lambda: cluster.isr() == {1, 3})
    hang(cluster)
    cluster.network.admit(2, 1)


def second_process(cluster, overrides=()):
    """Start another process with broker id 2 and an empty disk, and return its machine."""
    own = ("listeners", "broker.rack")
    settings = {key: value for key, value in cluster.nodes[2].settings.items() if key not in own}
    settings.update(overrides)
    machine = Node(cluster.world, SPARE, cluster.network, cluster.zookeeper, settings)
    machine.start()
    cluster.wait(lambda: machine.process.store)
    return machine


def replace(cluster):
    """Replace broker 2 while it hangs, and wait until the replacement is in sync."""
    hang(cluster)
    new = second_process(cluster)
    cluster.wait(lambda: new.is_ready and cluster.isr() == ALL)
    return new


def assert_old_disk_is_outdated(cluster, new):
    """Kill all brokers, and start broker 2's old machine first, which lacks the last record."""
    for machine in (new, *cluster.nodes.values()):
        if machine.process is not None:
            machine.kill(power=False)
    start(cluster, 2)
    assert 2 not in cluster.isr() and not cluster.leads(2)
    start(cluster, 1, 3)
    assert_nothing_is_lost(cluster)
    assert cluster.log(2).log_end_offset == RECORDS + 1


def fail_directory(history, index=0):
    directories = history._directories
    directories.failed(directories[index], OSError(errno.EIO, ""))


async def load_and_fail(history, load=DiskHistory.load):
    await load(history)
    fail_directory(history)


def stop_copying(machine):
    fetchers = machine.process.broker.replicas._fetchers
    fetchers.retire()
    machine.process.loop.call_soon(fetchers.unfollow, TP)


def resume_without_zookeeper(cluster):
    cluster.zookeeper.cut.add(2)
    cluster.nodes[2].process.loop.resume()


def has_failed_to_start(cluster, why):
    return any("cannot start" in line and why in line for line in cluster.world.trace)


# -- a replaced process ---------------------------------------------------------------------------


def test_it_does_not_put_its_unfinished_replacement_into_the_isr():
    cluster = with_records()
    hang_outside_the_isr(cluster)
    new = second_process(cluster)
    cluster.wait(lambda: new.process.assembly.broker)
    stop_copying(new)
    cluster.wait(lambda: new.is_ready)
    resume_without_zookeeper(cluster)
    produce(cluster, 1)
    cluster.wait(lambda: cluster.log(2).log_end_offset == RECORDS + 2)  # it has caught up
    assert not cluster.world.run(cluster.world.now + 10, lambda: 2 in cluster.isr())
    assert new.log(TP).log_end_offset == 0
    produce(cluster, 1)


def test_it_acknowledges_nothing_while_its_replacement_joins_the_isr():
    """The leader's ZooKeeper server lags, and so confirms neither the number nor the write."""
    cluster = with_records()
    hang_outside_the_isr(cluster)
    lagging = cluster.nodes[1].process.store
    lagging.stall()
    new = second_process(cluster)
    cluster.wait(lambda: new.is_ready and 2 in cluster.nodes[1].partition(TP).isr.maximal)
    stop_copying(new)
    resume_without_zookeeper(cluster)
    assert cluster.produce(b"not on the replacement") is ErrorCode.REQUEST_TIMED_OUT
    assert cluster.log(2).log_end_offset == RECORDS + 2
    lagging.catch_up()
    cluster.wait(lambda: 2 in cluster.isr())
    assert cluster.log(1).high_watermark == new.log(TP).log_end_offset


def test_it_acknowledges_nothing_at_a_leader_that_has_restarted_within_its_epoch():
    cluster = with_records()
    hang_outside_the_isr(cluster)
    epoch = state(cluster).leader_epoch
    new = second_process(cluster)
    cluster.wait(lambda: new.is_ready and cluster.isr() == ALL)
    pass_time(cluster, 6)  # until the high watermark is checkpointed
    stop_copying(new)
    leader = cluster.nodes[1]
    others = cluster.nodes[3].process.loop, new.process.loop
    for loop in others:  # so that no controller sees the restart
        loop.pause()
    cluster.zookeeper.tree.delete(Delete(znodes.CONTROLLER))
    cluster.zookeeper.fire_watches()
    leader.kill(power=False)
    leader.start()
    cluster.wait(lambda: leader.is_ready and cluster.leads(1))
    for loop in others:
        loop.resume()
    pass_time(cluster, 1)
    assert (state(cluster).leader_epoch, cluster.isr()) == (epoch, ALL)

    leader.process.store.stall()
    leader.process.loop.call_soon(leader.process.store.create, "/stuck")  # all reads wait behind it
    resume_without_zookeeper(cluster)
    assert cluster.produce(b"not on the replacement") is ErrorCode.REQUEST_TIMED_OUT
    assert cluster.log(1).high_watermark == new.log(TP).log_end_offset


def test_it_acknowledges_nothing_while_its_replacement_is_only_eligible(monkeypatch):
    cluster = with_records(log_flush_interval_messages="1")
    hang_outside_the_isr(cluster)
    leader, epoch = cluster.nodes[1], state(cluster).leader_epoch
    lagging = leader.process.store
    # No write, such as that of a change count, must hold the leader's read back.
    monkeypatch.setattr(leader.process.broker.rollback, "note_change", lambda: None)
    pass_time(cluster, 10)
    lagging.stall()  # so that the leader reads the old number
    new = second_process(cluster)
    cluster.world.run(cluster.world.now + 30, lambda: 2 in leader.partition(TP).isr.maximal)
    stop_copying(new)  # a further fetch would make the leader read the number again
    pass_time(cluster, 1)
    lagging.catch_up()
    cluster.wait(lambda: 2 in leader.partition(TP).isr.members)

    lagging.stall()  # so that it cannot clear the ELR
    others = leader.process.loop, cluster.nodes[3].process.loop
    for loop in others:  # so that no controller sees the restart
        loop.pause()
    cluster.zookeeper.tree.delete(Delete(znodes.CONTROLLER))
    cluster.zookeeper.fire_watches()
    new.kill(power=True)
    new.start()
    cluster.wait(lambda: new.is_ready)
    stop_copying(new)
    for loop in others:
        loop.resume()
    cluster.wait(lambda: leader.partition(TP).isr.eligible == (2,))

    resume_without_zookeeper(cluster)
    result = cluster.produce(b"not on the replacement")
    assert (state(cluster).leader_epoch, state(cluster).eligible) == (epoch, (2,))
    assert (cluster.log(2).log_end_offset, new.log(TP).log_end_offset) == (RECORDS + 2, RECORDS + 1)
    assert result is ErrorCode.REQUEST_TIMED_OUT
    lagging.catch_up()
    cluster.wait(lambda: cluster.log(1).high_watermark == RECORDS + 2)


def test_its_fetches_are_rejected_once_the_leader_has_read_the_new_number(caplog):
    cluster = with_records()
    new = replace(cluster)
    resume_without_zookeeper(cluster)
    cluster.wait(lambda: f"{REJECTED} error=STALE_BROKER_EPOCH" in caplog.text)
    produce(cluster, 1)
    pass_time(cluster, 5)
    assert cluster.log(2).log_end_offset == RECORDS
    assert new.log(TP).log_end_offset == RECORDS + 1
    assert cluster.isr() == ALL


@pytest.mark.parametrize("settings", [{}, OLD_PROTOCOL], ids=["default", "fixed protocol"])
@pytest.mark.parametrize("is_id_free", [False, True], ids=["id in use", "replacement restarts"])
def test_it_exits_without_a_controlled_shutdown(is_id_free, settings, monkeypatch):
    cluster = with_records(**settings)
    old = cluster.nodes[2]
    messages = exit_on_fatal_error(old)
    new = replace(cluster)
    if is_id_free:
        new.kill(power=False)
        cluster.wait(lambda: epoch_of(cluster, 2) is None)
    monkeypatch.setattr(ControlledShutdown, "run", lambda _: cluster.world.violation("hands over"))
    registered = epoch_of(cluster, 2)
    old.process.loop.resume()
    cluster.wait(lambda: not old.is_up)
    assert messages[0].startswith("Another process has started with broker.id=2")
    assert epoch_of(cluster, 2) == registered
    assert not cluster.world.violations
    new.start_unless_up()
    cluster.wait(lambda: new.is_ready and cluster.isr() == ALL)


def test_its_restart_is_a_new_start_with_an_outdated_disk():
    """A service manager restarts it. It must not lead, although its id is in the ISR."""
    cluster = with_records()
    new = replace(cluster)
    produce(cluster, 1)
    assert_old_disk_is_outdated(cluster, new)


@pytest.mark.parametrize("does_other_disk_fail", [False, True])
def test_its_disk_is_outdated_if_it_was_replaced_before_it_got_its_number(
    monkeypatch, does_other_disk_fail
):
    async def load_and_hang(history, load=DiskHistory.load):
        await load(history)
        monkeypatch.setattr(DiskHistory, "load", load)
        old.process.loop.pause()
        await asyncio.sleep(0.01)
        if does_other_disk_fail:
            fail_directory(history, 1)
            await asyncio.sleep(1)

    cluster = with_records(log_dirs="/data,/more")
    old = cluster.nodes[2]
    take_down(cluster, 2)
    monkeypatch.setattr(DiskHistory, "load", load_and_hang)
    old.start()
    cluster.wait(lambda: old.process.store and not old.is_running)
    new = second_process(cluster)
    cluster.wait(lambda: new.is_ready and cluster.isr() == ALL)
    produce(cluster, 1)
    for machine in (new, cluster.nodes[1], cluster.nodes[3]):
        machine.kill(power=False)
    old.process.loop.resume()
    cluster.wait(lambda: old.is_ready, 60)
    assert 2 not in cluster.isr() and not cluster.leads(2)
    start(cluster, 1, 3)
    assert_nothing_is_lost(cluster)
    assert cluster.log(2).log_end_offset == RECORDS + 1


def test_its_late_generation_does_not_pass_for_its_replacements(monkeypatch):
    async def hang_and_begin(history, *arguments, begin=DiskHistory.begin_generation):
        monkeypatch.setattr(DiskHistory, "begin_generation", begin)
        old.process.loop.pause()
        await asyncio.sleep(0.01)
        await begin(history, *arguments)

    cluster = with_records()
    old = cluster.nodes[2]
    take_down(cluster, 2)
    monkeypatch.setattr(DiskHistory, "begin_generation", hang_and_begin)
    old.start()
    cluster.wait(lambda: old.process.store and not old.is_running)
    new = second_process(cluster)
    cluster.wait(lambda: new.is_ready and cluster.isr() == ALL)
    produce(cluster, 1)
    old.process.loop.resume()
    cluster.wait(lambda: has_failed_to_start(cluster, "Another process has started"))
    assert_old_disk_is_outdated(cluster, new)


def test_it_does_not_build_on_its_replacements_generation(monkeypatch):
    async def hang_and_catch_up(history, catch_up=DiskHistory.catch_up):
        monkeypatch.setattr(DiskHistory, "catch_up", catch_up)
        old.process.loop.pause()
        await asyncio.sleep(0.01)
        await catch_up(history)

    cluster = with_records()
    old = cluster.nodes[2]
    take_down(cluster, 2)
    monkeypatch.setattr(DiskHistory, "catch_up", hang_and_catch_up)
    old.start()
    cluster.wait(lambda: old.process.store and not old.is_running)
    new = second_process(cluster)
    cluster.wait(lambda: new.is_ready and cluster.isr() == ALL)
    old.process.loop.resume()
    cluster.wait(lambda: has_failed_to_start(cluster, "Another process has started"))
    produce(cluster, 1)
    cluster.wait(lambda: cluster.isr() == ALL)
    assert_old_disk_is_outdated(cluster, new)


def interrupt_starts(cluster, count, monkeypatch):
    """Kill broker 2 each time its disk has a new generation, and ZooKeeper does not yet."""

    async def never_write(history):
        attempts.append(history)
        await asyncio.Future()

    old, attempts = cluster.nodes[2], []
    with monkeypatch.context() as patch:
        patch.setattr(DiskHistory, "_write", never_write)
        for _ in range(count):
            attempts.clear()
            old.start()
            cluster.wait(lambda: attempts)
            old.kill(power=False)


def test_its_interrupted_starts_do_not_outnumber_its_replacement(monkeypatch):
    cluster = with_records()
    take_down(cluster, 2)
    interrupt_starts(cluster, 2, monkeypatch)
    new = second_process(cluster)
    cluster.wait(lambda: new.is_ready and cluster.isr() == ALL)
    produce(cluster, 1)
    assert_old_disk_is_outdated(cluster, new)


@pytest.mark.parametrize("zookeeper", ["wiped", "restored"])
@pytest.mark.parametrize(
    ("surveyed", "interrupted_starts"),
    [((1, 2, 3), 0), ((1, 2, 3), 2), ((1, 3), 0)],
    ids=["surveyed", "interrupted", "left out"],
)
def test_its_disk_is_outdated_if_it_was_replaced_right_after_a_recovery(
    surveyed, zookeeper, interrupted_starts, monkeypatch
):
    cluster = with_records()
    backup = cluster.zookeeper.back_up()
    restart_often(cluster)
    kill(cluster, *ALL)
    cluster.zookeeper.restore(EMPTY if zookeeper == "wiped" else backup)
    for number in surveyed:
        run_recover(cluster.nodes[number], surveyed)
    start(cluster, 1, 3)
    interrupt_starts(cluster, interrupted_starts, monkeypatch)
    new = second_process(cluster)
    cluster.wait(lambda: new.is_ready)
    cluster.zookeeper.reassign({TP: sorted(ALL)})
    cluster.wait(lambda: cluster.isr() == ALL)
    # Until then, the old disk's higher change count keeps its broker out.
    old_count = int(cluster.nodes[2].fs.read_bytes(f"/data/{CHANGE_COUNT}").split(b",")[0])
    while new.process.broker.rollback._count < old_count:
        new.process.loop.call_soon(new.process.broker.rollback.note_change)
        pass_time(cluster, 1)
    produce(cluster, 1)
    if 2 not in surveyed:
        new.kill(power=False)
        pass_time(cluster, 3)
        assert "does not know the disks" in refusal(cluster, 2)
        run_rejoin(cluster.nodes[2])
    assert_old_disk_is_outdated(cluster, new)


def test_its_failure_at_a_path_that_its_replacement_lacks_leaves_its_disk_outdated(monkeypatch):
    async def load_hang_and_fail(history, load=DiskHistory.load):
        await load(history)
        monkeypatch.setattr(DiskHistory, "load", load)
        old.process.loop.pause()
        await asyncio.sleep(0.01)
        fail_directory(history)

    cluster = with_records()
    old = cluster.nodes[2]
    take_down(cluster, 2)
    monkeypatch.setattr(DiskHistory, "load", load_hang_and_fail)
    old.start()
    cluster.wait(lambda: old.process.store and not old.is_running)
    new = second_process(cluster, {"log.dirs": "/more"})
    cluster.wait(lambda: new.is_ready and cluster.isr() == ALL)
    new.kill(power=False)
    old.process.loop.resume()
    cluster.wait(lambda: has_failed_to_start(cluster, "/data is offline"), 60)
    data, _ = cluster.zookeeper.tree.get(znodes.log_dirs_path(2))
    history = znodes.decode_log_dirs("", data)
    assert history["/data"] == (0, True) and history["/more"].generation


def test_it_does_not_register_if_it_was_replaced_while_starting():
    cluster = with_records()
    old = cluster.nodes[2]
    take_down(cluster, 2)
    before = start_number(cluster, 2)
    old.start()
    cluster.wait(lambda: old.process.store)
    store = old.process.store
    store.on_write = lambda paths: znodes.log_dirs_path(2) in paths and old.process.loop.pause()
    cluster.wait(lambda: not old.is_running)
    store.on_write = lambda paths: None
    new = second_process(cluster)
    cluster.wait(lambda: start_number(cluster, 2) == before + 2)
    new.process.loop.pause()
    old.process.loop.resume()
    cluster.wait(lambda: has_failed_to_start(cluster, "Another process has started"))
    assert epoch_of(cluster, 2) is None


def test_it_exits_if_its_number_was_deleted():
    cluster = with_records()
    messages = exit_on_fatal_error(cluster.nodes[2])
    hang(cluster)
    cluster.zookeeper.tree.delete(Delete(znodes.start_path(2)))
    cluster.nodes[2].process.loop.resume()
    cluster.wait(lambda: not cluster.nodes[2].is_up)
    assert messages[0].startswith("The znode /kavka/starts/2 was deleted")
    start(cluster, 2)
    assert_nothing_is_lost(cluster)


def test_a_leader_whose_number_was_deleted_exits_at_its_next_write():
    cluster = with_records()
    messages = exit_on_fatal_error(cluster.nodes[1])
    cluster.zookeeper.tree.delete(Delete(znodes.start_path(1)))
    cluster.network.block(2, 1)
    cluster.produce(b"unreplicated", acks=1)
    cluster.wait(lambda: not cluster.nodes[1].is_up)
    assert messages[0].startswith("The znode /kavka/starts/1 was deleted")


def test_a_follower_whose_number_was_deleted_rejoins_the_isr_after_a_restart():
    cluster = with_records()
    cluster.zookeeper.tree.delete(Delete(znodes.start_path(2)))
    cluster.network.block(2, 1)
    produce(cluster, 1)
    cluster.network.admit(2, 1)
    pass_time(cluster, 10)
    assert cluster.isr() == {1, 3}
    take_down(cluster, 2)
    start(cluster, 2)
    assert_nothing_is_lost(cluster)


def test_the_number_outlives_the_unregistration_of_its_broker():
    async def unregister():
        await known_brokers.unregister(SimStore(cluster.zookeeper, 0, cluster.outside), 4)

    cluster = Cluster(machines="abcd")
    take_down(cluster, 4)
    cluster.run(unregister())
    start(cluster, 4)
    assert start_number(cluster, 4) == 2


# -- a process that nothing has replaced ----------------------------------------------------------


def pause(cluster):
    cluster.nodes[2].process.loop.pause()
    pass_time(cluster, 10)
    cluster.nodes[2].process.loop.resume()


def evict(cluster):
    cluster.zookeeper.tree.delete(Delete(znodes.broker_path(2)))
    cluster.zookeeper.fire_watches()


def expire(cluster):
    cluster.zookeeper.expire(cluster.nodes[2].process.store.session_id)


def restart_often(cluster):
    for _ in range(3):
        take_down(cluster, 2)
        start(cluster, 2)


def recover_from(cluster, backup):
    kill(cluster, *ALL)
    cluster.zookeeper.restore(backup)
    for number in ALL:
        run_recover(cluster.nodes[number], ALL)
    for number in ALL:
        cluster.nodes[number].start()
    cluster.wait(lambda: all(each.is_ready for each in cluster.nodes.values()))


@pytest.mark.parametrize("absence", [pause, evict, expire])
@pytest.mark.parametrize("zookeeper", ["healthy", "lagging", "wiped", "restored"])
def test_a_broker_returns_from_any_absence(absence, zookeeper, caplog):
    cluster = with_records()
    backup = cluster.zookeeper.back_up()
    lagging = cluster.nodes[1].process.store
    if zookeeper == "lagging":
        lagging.stall()  # the leader reads an outdated number from now on
    restart_often(cluster)
    if zookeeper in ("wiped", "restored"):
        recover_from(cluster, EMPTY if zookeeper == "wiped" else backup)
    messages = exit_on_fatal_error(cluster.nodes[2])
    pass_time(cluster, 1)
    number, epoch = start_number(cluster, 2), epoch_of(cluster, 2)

    absence(cluster)
    cluster.wait(lambda: epoch_of(cluster, 2) not in (None, epoch))
    produce(cluster, 1)
    cluster.wait(lambda: cluster.log(2).log_end_offset == RECORDS + 1)
    if zookeeper == "lagging":
        lagging.catch_up()
    assert_nothing_is_lost(cluster)
    assert start_number(cluster, 2) == number
    assert not messages and REJECTED not in caplog.text


def test_a_broker_registers_again_through_a_lagging_server():
    cluster = with_records()
    messages = exit_on_fatal_error(cluster.nodes[2])
    lagging, epoch = cluster.nodes[2].process.store, epoch_of(cluster, 2)
    lagging.on_write = lambda paths: znodes.broker_path(2) in paths and lagging.stall()
    expire(cluster)
    cluster.wait(lambda: lagging.waiting)
    pass_time(cluster, 5)
    lagging.catch_up()
    assert_nothing_is_lost(cluster)
    assert epoch_of(cluster, 2) > epoch and not messages


def test_a_restarted_follower_is_served_while_its_leader_lacks_zookeeper():
    cluster = with_records(fast_failover_enable="false")
    take_down(cluster, 2)
    produce(cluster, 1)
    leader = cluster.nodes[1].process
    leader.store.stall()
    leader.loop.call_soon(leader.store.create, "/stuck")  # all reads wait behind it
    start(cluster, 2)
    cluster.wait(lambda: cluster.log(2).log_end_offset == RECORDS + 1)


def test_a_second_process_does_not_outdate_a_broker_that_has_registered_again():
    cluster = with_records()
    messages = exit_on_fatal_error(cluster.nodes[2])
    hang(cluster)
    second = second_process(cluster)
    lagging = second.process.store

    def stall_at_number(paths):
        if znodes.start_path(2) in paths and not lagging.is_stalled:
            lagging.stall()

    lagging.on_write = stall_at_number
    cluster.wait(lambda: lagging.waiting)
    cluster.network.cut(1, 2)  # so that it joins the ISR only afterwards
    cluster.nodes[2].process.loop.resume()
    cluster.wait(lambda: epoch_of(cluster, 2))
    lagging.on_write = lambda paths: None
    lagging.catch_up()
    cluster.wait(lambda: has_failed_to_start(cluster, "broker.id=2 is in use"))
    second.kill(power=False)
    cluster.network.heal_all()
    assert_nothing_is_lost(cluster)
    assert start_number(cluster, 2) == 1 and not messages


def test_a_process_without_a_usable_disk_replaces_no_other(monkeypatch):
    cluster = with_records()
    monkeypatch.setattr(DiskHistory, "load", load_and_fail)
    messages = exit_on_fatal_error(cluster.nodes[2])
    hang(cluster)
    second = second_process(cluster)
    cluster.wait(lambda: has_failed_to_start(cluster, "/data is offline"))
    second.kill(power=False)
    cluster.nodes[2].process.loop.resume()
    assert_nothing_is_lost(cluster)
    assert not messages


def test_a_process_without_a_usable_disk_keeps_the_brokers_lost_heads(monkeypatch):
    cluster = with_records()
    hang(cluster)
    tree, head = cluster.zookeeper.tree, f"{znodes.LOST_HEADS}/2:1:t:0"
    for path in (znodes.LOST_HEADS, head):
        tree.create(Create(path, b""), cluster.zookeeper.now_ms())
    monkeypatch.setattr(DiskHistory, "load", load_and_fail)
    second_process(cluster)
    cluster.wait(lambda: has_failed_to_start(cluster, "/data is offline"))
    assert tree.exists(head)


def test_a_number_from_another_zookeeper_locks_no_follower_out(caplog):
    cluster = with_records()
    take_down(cluster, 2)
    cluster.network.block(2, 1)
    start(cluster, 2)
    for _ in range(3):
        assert is_served(fetch_as_broker_2(cluster, to_rack_id(99)))
        pass_time(cluster, 2)
    assert cluster.isr() == {1, 3}
    cluster.network.admit(2, 1)
    assert_nothing_is_lost(cluster)
    assert is_served(fetch_as_broker_2(cluster, to_rack_id(99)))
    produce(cluster, 1)
    assert cluster.isr() == ALL and REJECTED not in caplog.text


@pytest.mark.parametrize("rack_id", ["", "rack2", "1", "start:", "start:-1", "start:99999999999"])
def test_a_fetch_without_a_number_is_served_unchecked(rack_id):
    """It comes from Kafka or an older release, as after a downgrade."""
    cluster = with_records()
    restart_often(cluster)
    stop_copying(cluster.nodes[2])
    produce(cluster, 1)
    assert cluster.isr() == {1, 3}
    assert is_served(fetch_as_broker_2(cluster, rack_id, RECORDS + 1))
    cluster.wait(lambda: cluster.isr() == ALL)
    outdated = fetch_as_broker_2(cluster, to_rack_id(1))
    assert outdated.error_code == ErrorCode.STALE_BROKER_EPOCH
