"""Compacted replicas that were away, copied or damaged keep live keys, and revive no others."""

import asyncio
import errno

import pytest

from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from kavka.protocol.records.batch import CRC_OFFSET, Record, read_header
from kavka.replication.repair.peer_reader import NoIntactCopy
from kavka.replication.repair.restore import Restore
from kavka.storage.encryption.batches import FRONT_SIZE
from kavka.storage.log.compaction_bounds import StoredBounds
from tests import encryption
from tests.simulator import compacted_steps as steps
from tests.simulator.cleaning import cleaning_in_steps
from tests.simulator.cluster import TP
from tests.simulator.compacted_steps import (
    HOME,
    KEYS,
    append,
    assert_converges,
    await_cleaner,
    churn,
    compacted,
    configure,
    copy_slowly,
    delete_key,
    has_live_keys,
    miss_commit_marker,
    miss_tombstone,
    restart,
    scrub,
    spoil,
    stored,
    upgrade,
    values,
    was_replaced,
)
from tests.simulator.damage import batches_in, overwrite, segment_files
from tests.simulator.steps import kill, move_controller, pass_time, start

pytestmark = pytest.mark.simulator


@pytest.fixture(autouse=True)
def cleaners():
    with cleaning_in_steps():
        yield


def no_room(*_):
    raise OSError(errno.ENOSPC, "no room")


# -- absences -------------------------------------------------------------------------------------


def test_old_timestamps_do_not_make_a_short_absence_long():
    cluster = compacted(retention_ms=86_400_000, age_ms=2 * 86_400_000)
    kill(cluster, 3)
    delete_key(cluster)
    start(cluster, 3)
    assert_converges(cluster, 1, 2, 3)
    assert not was_replaced(cluster, 3)


def test_a_long_absence_needs_no_copy_if_no_tombstone_was_missed():
    cluster = compacted()
    delete_key(cluster)
    kill(cluster, 3)
    churn(cluster)
    start(cluster, 3)
    assert_converges(cluster, 1, 2, 3)
    assert not was_replaced(cluster, 3)


def test_a_returning_follower_repairs_its_leader_before_its_log_is_replaced():
    cluster = compacted(min_insync_replicas="1")
    miss_tombstone(cluster, 2, 3)
    spoil(cluster, 1, KEYS[5])
    start(cluster, 3)
    assert_converges(cluster, 1, 3)


@pytest.mark.parametrize("is_replayed", [True, False])
def test_a_leader_takes_only_its_damaged_batch_from_a_less_compacted_follower(is_replayed):
    cluster = compacted(min_insync_replicas="1")
    for pair in (b"gone", b"<deleted>"), (b"last", b"<between>"), (b"gone", b"<deleted>"):
        append(cluster, pair)
    pass_time(cluster, 6)
    cluster.nodes[3].settings["log.cleaner.enable"] = "false"
    miss_tombstone(cluster, 2, 3)
    spoil(cluster, 1, b"<between>")
    if not is_replayed:  # so the leader rebuilds its log
        kill(cluster, 1)
        for name in cluster.nodes[1].fs.listdir(HOME):
            if name.endswith((".index", ".snapshot")):
                cluster.nodes[1].fs.unlink(f"{HOME}/{name}")
        start(cluster, 1)
    start(cluster, 3)
    assert_converges(cluster, 1, 3)
    assert b"<between>" in stored(cluster, 1)


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_batch_with_a_damaged_crc_is_taken_from_an_outdated_follower(is_encrypted):
    """The follower is behind, so its whole log cannot replace the leader's."""
    key = {"log_encryption_enable": "true", "log_encryption_key_location": encryption.ONE}
    cluster = compacted(min_insync_replicas="1", **(key if is_encrypted else {}))
    between = cluster.log(1).log_end_offset + 1
    for pair in (b"gone", b"<deleted>"), (b"last", b"<between>"), (b"gone", b"<deleted>"):
        append(cluster, pair)
    pass_time(cluster, 6)
    cluster.nodes[3].settings["log.cleaner.enable"] = "false"
    miss_tombstone(cluster, 2, 3)
    await_cleaner(cluster)
    [(file, at)] = [
        (file, batch.position + CRC_OFFSET)
        for file in segment_files(cluster.nodes[1], TP)
        for batch in batches_in(file)
        if batch.base_offset == between
    ]
    overwrite(file, at, bytes([file.cache[at] ^ 1]))
    cluster.log(1).old_before = cluster.log(1).log_end_offset
    start(cluster, 3)
    wait_for_repair(cluster, 1)
    cluster.wait(lambda: cluster.isr() == {1, 3}, 60)
    for found in values(cluster.log(1)), values(cluster.log(3)):
        assert found[b"last"] == b"<between>" and b"gone" not in found


def with_less_compacted_follower(*pairs, **settings):
    """Return a cluster whose first segments hold ``pairs``. Only broker 1 has compacted them."""
    cluster = compacted(fills=False, **settings)
    cluster.nodes[3].settings["log.cleaner.enable"] = "false"
    restart(cluster, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    for pair in pairs:
        append(cluster, pair)
    for number, node in cluster.nodes.items():
        node.process.loop.call_soon(cluster.log(number).roll)
    churn(cluster)
    kill(cluster, 2)
    pass_time(cluster, 6)
    return cluster


def wait_for_repair(cluster, number):
    scrub(cluster, number)
    cluster.wait(lambda: cluster.nodes[number].process.broker.replicas.repairer.repaired, 60)


def test_a_zeroed_first_batch_is_not_taken_for_the_obsolete_one_at_offset_0():
    cluster = with_less_compacted_follower(
        (b"key", b"<old>" * 200), (b"key", b"<new>" * 200), (b"other", b"value")
    )
    assert b"<old>" not in stored(cluster, 1)
    overwrite(segment_files(cluster.nodes[1], TP)[0], 0, bytes(512))
    cluster.log(1).old_before = cluster.log(1).log_end_offset
    wait_for_repair(cluster, 1)
    assert b"<new>" in stored(cluster, 1)


@pytest.mark.parametrize("has_wrong_offset", [True, False])
def test_an_encrypted_batch_is_told_from_an_obsolete_one_with_its_timestamp(
    has_wrong_offset, monkeypatch
):
    monkeypatch.setattr(steps, "Record", lambda index, _, *pair: Record(index, 1, *pair))
    cluster = with_less_compacted_follower(
        (b"key", b"<old>"),
        (b"key", b"<new>"),
        (b"other", b"value"),
        log_encryption_enable="true",
        log_encryption_key_location=encryption.ONE,
    )
    first = segment_files(cluster.nodes[1], TP)[0]
    assert read_header(first.content()).base_offset == 1
    if has_wrong_offset:
        overwrite(first, 0, bytes(8))
    overwrite(first, FRONT_SIZE, b"damaged")
    cluster.log(1).old_before = cluster.log(1).log_end_offset
    wait_for_repair(cluster, 1)
    assert values(cluster.log(1))[b"key"] == b"<new>"
    is_patched = first in segment_files(cluster.nodes[1], TP)
    assert is_patched != has_wrong_offset


@pytest.mark.parametrize("starts", [1, 2])
@pytest.mark.parametrize("is_cut", [False, True], ids=["zeroed", "cut"])
def test_compaction_does_not_explain_a_segments_lost_end(is_cut, starts):
    cluster = with_less_compacted_follower(
        (b"key", b"<old>"),
        (b"key", b"<damaged>" * 500),
        (b"last", b"<lost>"),
        log_segment_bytes="6000",
    )
    file = spoil(cluster, 1, b"<damaged>")
    fs, path = cluster.nodes[1].fs, cluster.log(1).segments.first.path
    kept = read_header(file.content()).size
    kill(cluster, 1, 3)
    if is_cut:  # the index still lists the lost batch
        fs.truncate(fs.open(path, write=True), kept)
    else:
        overwrite(file, kept, bytes(len(file.content()) - kept))
        fs.unlink(path.replace(".log", ".index"))  # so the start recovers the segment
    for _ in range(starts - 1):
        start(cluster, 1)
        kill(cluster, 1)
    start(cluster, 1, 3)
    wait_for_repair(cluster, 1)
    assert values(cluster.log(1))[b"last"] == b"<lost>"


@pytest.mark.parametrize("has_room", [True, False])
def test_a_follower_keeps_its_log_and_says_so_while_no_peer_can_replace_it(has_room, monkeypatch):
    cluster = compacted(min_insync_replicas="1")
    miss_tombstone(cluster, 2, 3)
    await_cleaner(cluster)
    spoil(cluster, 1, b"<neighbour>")  # the follower's batch has the deleted key too
    if not has_room:
        monkeypatch.setattr(Restore, "_require_room", no_room)
    start(cluster, 3)
    cluster.wait(lambda: cluster.nodes[3].partition(TP).repair.failure, 60)
    assert cluster.isr() == {1} and has_live_keys(cluster, 3)
    assert b"<deleted>" not in stored(cluster, 1)
    (place,) = cluster.call(3, DescribeHealthRequest(), DescribeHealthResponse, 0).damaged_places
    assert "stays out of the ISR" in place and "CORRUPT_MESSAGE" in place


def test_a_follower_without_room_drops_its_log_once_a_peer_has_served_all_of_it(monkeypatch):
    cluster = compacted()
    miss_tombstone(cluster, 3)
    monkeypatch.setattr(Restore, "_require_room", no_room)
    start(cluster, 3)
    assert_converges(cluster, 1, 2, 3)


def test_a_follower_without_room_does_not_keep_reading_a_log_that_fails_late(monkeypatch):
    cluster = compacted()
    miss_tombstone(cluster, 3)
    attempts = []

    async def fail_late(_):
        attempts.append(cluster.world.now)
        await asyncio.sleep(5)
        raise NoIntactCopy("it is damaged near its end")

    monkeypatch.setattr(Restore, "_require_room", no_room)
    monkeypatch.setattr(Restore, "_drop", fail_late)
    start(cluster, 3)
    cluster.wait(lambda: len(attempts) == 8, 400)
    assert attempts[-1] - attempts[-2] > 30


@pytest.mark.parametrize("event", ["kill", "power loss", "leader dies", "elected"])
def test_an_interrupted_replacement_loses_nothing(event, monkeypatch):
    monkeypatch.setattr("kavka.replication.repair.peer_reader.CHUNK", 1500)
    cluster = compacted(replica_repair_bytes_per_second="65536", min_insync_replicas="1")
    node = cluster.nodes[3]
    node.process.loop.call_soon(cluster.log(3).flush)
    pass_time(cluster, 0.1)
    node.fs.sync_dir("/data")
    miss_tombstone(cluster, 3)
    node.start()
    cluster.wait(
        lambda: node.is_ready and any(e.future.size for e in node.process.broker.logs.mover)
    )
    assert has_live_keys(cluster, 3)
    if event == "elected":
        partition, log = node.partition(TP), cluster.log(3)
        partition.isr.members = [3]  # as in an unclean election
        node.process.loop.call_soon(partition.become_leader, partition.leader_epoch)
        pass_time(cluster, 2)
        assert cluster.log(3) is log and not any(node.process.broker.logs.mover)
    elif event == "leader dies":
        kill(cluster, 1)
        assert_converges(cluster, 2, 3)
    else:
        node.kill(power=event == "power loss")
        assert has_live_keys(cluster, 3)
        start(cluster, 3)
        assert_converges(cluster, 1, 2, 3)


@pytest.mark.parametrize("leader", ["copied", "not compacted", "file lost", "rolled back", "old"])
def test_a_missed_tombstone_is_noticed_whatever_the_leader_has_been_through(leader, monkeypatch):
    cluster = compacted()
    fs = cluster.nodes[1].fs
    miss_tombstone(cluster, 3)
    kill(cluster, 1)
    cluster.nodes[1].settings["log.cleaner.enable"] = "false"
    if leader == "copied":
        cluster.nodes[1].replace_disk()
    elif leader == "not compacted":
        configure(cluster, {"log.cleanup.policy": "delete"})
    elif leader == "file lost":
        fs.unlink(f"{HOME}/compaction-bounds", missing_ok=True)
        fs.unlink("/data/cleaner-offset-checkpoint")
    elif leader == "rolled back":
        fs.atomic_write(f"{HOME}/compaction-bounds", b"0 3\n")
    else:
        monkeypatch.setattr("kavka.broker.fetch.reader.encode_bounds", lambda _: None)
    start(cluster, 1)
    cluster.wait(lambda: cluster.isr() == {1, 2})
    restart(cluster, 1)
    cluster.wait(lambda: cluster.isr() == {1, 2})
    kill(cluster, 2)
    start(cluster, 3)
    assert_converges(cluster, 1, 3)


def test_a_tombstone_is_not_missed_at_offsets_that_an_unclean_election_reused():
    cluster = compacted(unclean_leader_election_enable="true", min_insync_replicas="1")
    kill(cluster, 3, 2)
    churn(cluster, 16)
    kill(cluster, 1)
    start(cluster, 2)
    cluster.wait(lambda: cluster.leads(2), 120)
    miss_tombstone(cluster)
    start(cluster, 1)
    assert_converges(cluster, 1, 2)


# -- slow copies ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "event",
    [
        "none",
        pytest.param("restart", marks=pytest.mark.long),
        pytest.param("leader dies", marks=pytest.mark.long),
        "hold ends",
    ],
)
def test_a_copy_that_outlasts_delete_retention_ms_revives_no_key(event, monkeypatch):
    if event == "hold ends":
        monkeypatch.setattr("kavka.storage.compaction.cleaner._HOLD_MS", 500, raising=False)
    cluster = compacted(fast_failover_enable="false", zookeeper_session_timeout_ms="2000")
    if event == "restart":
        move_controller(cluster, 2)  # broker 3 restarts while it is cut off from broker 1
    append(cluster, (b"earlier", None))
    churn(cluster)  # the copy has to pass a gap that hides a tombstone
    copy_slowly(cluster)
    delete_key(cluster)
    assert (b"gone" in stored(cluster, 2)) is (event != "hold ends")
    if event == "restart":
        restart(cluster, 3)
    elif event == "leader dies":
        kill(cluster, 1)
    cluster.network.heal_all()
    assert_converges(cluster, *(2, 3) if event == "leader dies" else (1, 2, 3))
    assert was_replaced(cluster, 3) is (event == "hold ends")
    replicas = cluster.nodes[2].process.broker.replicas
    cluster.wait(lambda: not replicas.is_copied(TP))  # a follower learns of the new ISR later
    churn(cluster)
    assert b"gone" not in stored(cluster, 2)


def test_a_new_copy_does_not_sync_its_bounds_on_the_event_loop(monkeypatch):
    cluster = compacted(fast_failover_enable="false", zookeeper_session_timeout_ms="2000")
    delete_key(cluster)
    save, syncs = StoredBounds.save, []

    def record(bounds, *, sync=True):
        if bounds is cluster.log(3).bounds:
            syncs.append(sync)
        save(bounds, sync=sync)

    cluster.nodes[3].settings["log.cleaner.enable"] = "false"
    pass_time(cluster, 5)  # the cleaners finish
    monkeypatch.setattr(StoredBounds, "save", record)
    copy_slowly(cluster)
    assert syncs == [False]


def test_an_upgraded_leader_with_gaps_that_it_never_cleaned_is_copied_once():
    cluster = compacted(fast_failover_enable="false", zookeeper_session_timeout_ms="2000")
    delete_key(cluster)
    kill(cluster, 1)
    cluster.nodes[1].replace_disk()
    cluster.nodes[1].settings["log.cleaner.enable"] = "false"
    start(cluster, 1)
    upgrade(cluster, 1)
    cluster.nodes[3].settings["log.cleaner.enable"] = "false"  # or its bounds may change first
    copy_slowly(cluster)
    move_controller(cluster, 2)  # broker 3 restarts while it is cut off from broker 1
    restart(cluster, 3)
    cluster.network.heal_all()
    assert_converges(cluster, 1, 2, 3)
    assert not was_replaced(cluster, 3)


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_copy_does_not_continue_from_a_leader_whose_cleaner_was_further(is_upgraded):
    cluster = compacted(fast_failover_enable="false", zookeeper_session_timeout_ms="2000")
    cluster.nodes[1].process.broker.logs.cleaner.uncleanable[TP] = "it is busy"
    delete_key(cluster)
    if is_upgraded:
        upgrade(cluster, 1)
    copy_slowly(cluster)
    assert b"<deleted>" in stored(cluster, 3) and b"gone" not in stored(cluster, 2)
    kill(cluster, 1)
    assert_converges(cluster, 2, 3)


def test_a_copy_that_missed_a_commit_marker_does_not_leave_the_transaction_open():
    cluster = miss_commit_marker()
    start(cluster, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    cluster.wait(lambda: cluster.log(3).last_stable_offset == cluster.log(1).log_end_offset)
    assert was_replaced(cluster, 3)


# -- damage ---------------------------------------------------------------------------------------


def test_a_patch_is_on_the_disk_when_the_damage_is_forgotten():
    cluster = compacted()
    file = spoil(cluster, 2, KEYS[1])
    file.sync()
    scrub(cluster, 2)
    cluster.wait(lambda: cluster.nodes[2].process.broker.replicas.repairer.repaired)
    assert file in segment_files(cluster.nodes[2], TP) and KEYS[1] in file.disk


@pytest.mark.parametrize("policy", ["compact", "delete"])
@pytest.mark.parametrize("lost", ["value", "tombstone"])
def test_a_rebuild_does_not_mix_two_states_of_compaction(lost, policy):
    """Either the damaged replica or its peers have removed both the value and its tombstone."""
    cluster = compacted()
    for number in (1, 3) if lost == "value" else (2,):
        cluster.nodes[number].process.broker.logs.cleaner.uncleanable[TP] = "it is busy"
    append(cluster, (b"gone", None), (b"too", b"<beside>"))
    churn(cluster)
    cluster.wait(lambda: cluster.log(2).swap is None)  # or the start replaces the spoiled segment
    kill(cluster, 2)
    cluster.nodes[2].settings |= {"log.cleanup.policy": policy, "log.cleaner.enable": "false"}
    spoil(cluster, 2, b"<neighbour>" if lost == "value" else b"<beside>")
    start(cluster, 2)
    scrub(cluster, 2)
    cluster.wait(lambda: cluster.nodes[2].process.broker.replicas.repairer.repaired)
    assert has_live_keys(cluster, 2) and b"<beside>" in stored(cluster, 2)
    assert stored(cluster, 2).count(b"gone") == (2 if lost == "value" else 0)


def test_a_rebuild_passes_a_gap_that_ends_at_a_damaged_segment():
    cluster = compacted()
    append(cluster, (b"filler", bytes(10)))
    for key in (b"<after the gap>", b"large"):  # neither fits into the previous segment
        append(cluster, (key, bytes(3000)))
    delete_key(cluster)
    kill(cluster, 2)
    spoil(cluster, 2, b"<after the gap>")
    for name in cluster.nodes[2].fs.listdir(HOME):
        if name.endswith((".index", ".snapshot")):  # a patch cannot restore the producer state
            cluster.nodes[2].fs.unlink(f"{HOME}/{name}")
    start(cluster, 2)
    cluster.wait(lambda: b"<after the gap>" in stored(cluster, 2))


@pytest.mark.parametrize("has_new_follower", [False, True])
def test_a_leader_without_its_oldest_segment_is_rebuilt(has_new_follower):
    cluster = compacted()
    kill(cluster, 3, 2, 1)
    fs = cluster.nodes[1].fs
    fs.atomic_write(f"{HOME}/{0:020}.log", b"")
    fs.atomic_write(f"{HOME}/damaged-offsets", b"0 -1\n")
    if has_new_follower:
        cluster.nodes[3].replace_disk()
    start(cluster, 1, 3)
    assert cluster.leads(1)
    assert cluster.log(1).is_damaged is has_new_follower
    start(cluster, 2)
    cluster.wait(lambda: all(has_live_keys(cluster, each) for each in cluster.nodes), 60)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})


@pytest.mark.parametrize("reason", ["another copy runs", "it has all committed offsets"])
def test_a_follower_without_room_keeps_its_log_while(reason, monkeypatch):
    cluster = compacted()
    miss_tombstone(cluster, 3)
    monkeypatch.setattr(Restore, "_require_room", no_room)
    if reason == "another copy runs":
        monkeypatch.setattr(Restore, "_other_copies", lambda _: [1])
    else:
        monkeypatch.setattr(Restore, "_end_of_copy", lambda *_: cluster.log(3).log_end_offset)
    start(cluster, 3)
    cluster.wait(lambda: cluster.nodes[3].partition(TP).repair.failure)
    assert has_live_keys(cluster, 3) and 3 not in cluster.isr()
    monkeypatch.undo()
    assert_converges(cluster, 1, 2, 3)


def test_a_key_that_is_deleted_and_purged_during_a_replacement_stays_deleted(monkeypatch):
    monkeypatch.setattr("kavka.storage.compaction.cleaner._HOLD_MS", 0)  # the copy outlasts it
    monkeypatch.setattr("kavka.replication.repair.peer_reader.CHUNK", 1500)
    cluster = compacted()
    miss_tombstone(cluster, 3)
    append(cluster, (b"stays", None))  # the cleaner leaves the active segment alone
    append(cluster, (b"last", b"copied"))
    read, is_paused, has_paused = Restore._read_patiently, True, False

    async def read_after_pause(*arguments):
        nonlocal has_paused
        while is_paused:
            has_paused = True
            await asyncio.sleep(0.1)
        return await read(*arguments)

    monkeypatch.setattr(Restore, "_read_patiently", read_after_pause)
    cluster.nodes[3].start()
    cluster.wait(lambda: has_paused)
    (move,) = cluster.nodes[3].process.broker.logs.mover
    assert b"stays" in values(move.future)
    later = [b"later %d" % number for number in range(12)]
    for key in later:  # without a gap, which would make the fetcher start another replacement
        append(cluster, (key, bytes(2500)))
        pass_time(cluster, 0.4)
    assert b"stays" not in stored(cluster, 1)
    is_paused = False
    cluster.wait(lambda: 3 in cluster.isr(), 60)
    assert values(cluster.log(3)).keys() == {*KEYS, *later, b"filler", b"last"}
