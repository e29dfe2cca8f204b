"""A compacted topic whose followers truncate committed records after an unclean election."""

import errno
import random

import pytest

from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
)
from kavka.replication.partitions.partition import Partition
from kavka.replication.repair.peer_reader import NoIntactCopy
from kavka.replication.repair.restore import Restore
from kavka.storage.compaction.cleaning_pass import CleaningAborted, CleaningPass
from kavka.storage.log import truncation
from kavka.storage.log.compaction_bounds import StoredBounds
from kavka.storage.log.truncation import truncate, truncate_diverged
from tests.simulator.cleaning import cleaning_in_steps
from tests.simulator.cluster import TP
from tests.simulator.compacted_steps import (
    HOME,
    KEYS,
    TRANSACTION,
    append,
    await_copies,
    churn,
    compacted,
    configure,
    delete_key,
    fill,
    has_live_keys,
    leave_behind,
    miss_tombstone,
    scrub,
    spoil,
    stored,
    throttle,
    values,
)
from tests.simulator.steps import kill, pass_time, start
from tests.support.scale import others_long, scaled

pytestmark = pytest.mark.simulator

SUPERSEDED = b"<superseded>"
ACKNOWLEDGED = b"<acknowledged>"


@pytest.fixture(autouse=True)
def cleaners():
    with cleaning_in_steps():
        yield


@pytest.fixture
def failing_copies(monkeypatch):
    """Let no log be replaced, until the test calls the result."""

    async def fail(_):
        raise NoIntactCopy("no peer responds")

    monkeypatch.setattr(Restore, "rebuild", fail)
    return monkeypatch.undo


def truncate_like_0_9_0(monkeypatch):
    """Let truncations end inside offset gaps."""

    def truncate_and_roll(log, offset):
        truncate(log, offset)
        log.roll()

    monkeypatch.setattr("kavka.storage.maintenance.truncated.truncate_diverged", truncate_and_roll)


def no_room(*_):
    raise OSError(errno.ENOSPC, "no room")


def elect_third(cluster):
    """Let broker 3, which has missed records, be the only one that is up."""
    kill(cluster, 2, 1)
    start(cluster, 3)
    cluster.wait(lambda: cluster.leads(3))


def with_outdated_leader(min_isr="1", **settings):
    """Return a cluster whose stopped followers have compacted the leader's last record away."""
    cluster = compacted(unclean_leader_election_enable="true", **settings)
    append(cluster, (b"paid", ACKNOWLEDGED))
    append(cluster, (b"filler", SUPERSEDED))
    leave_behind(cluster, 3)
    churn(cluster)
    assert SUPERSEDED not in stored(cluster, 1) + stored(cluster, 2)
    configure(cluster, {"min.insync.replicas": min_isr})
    elect_third(cluster)
    return cluster


def rejoin(cluster, *numbers):
    start(cluster, *numbers)
    cluster.wait(lambda: cluster.isr() >= set(numbers))


def await_truncation(cluster, number):
    start(cluster, number)
    cluster.wait(lambda: cluster.log(number).log_end_offset <= cluster.log(3).log_end_offset)


def assert_is_complete(cluster, number):
    assert SUPERSEDED in stored(cluster, number) and has_live_keys(cluster, number)
    assert not cluster.log(number).is_overcompacted


@pytest.mark.parametrize("min_isr", others_long("2", "1", "3"))
def test_followers_get_back_what_the_lost_records_had_superseded(min_isr, caplog):
    """The leader's high watermark is outdated, and rises only once enough followers are back."""
    cluster = with_outdated_leader(min_isr)
    for number in (1, 2):
        rejoin(cluster, number)
        assert_is_complete(cluster, number)
    pass_time(cluster, 60)
    assert caplog.text.count("Replaced an outdated log") == 2
    assert cluster.isr() == {1, 2, 3}
    assert values(cluster.log(1)) == values(cluster.log(2)) == values(cluster.log(3))


def test_a_follower_that_cannot_copy_keeps_its_log_and_says_why(failing_copies):
    cluster = with_outdated_leader()
    start(cluster, 1)
    cluster.wait(lambda: cluster.nodes[1].partition(TP).repair.failure, 60)
    assert cluster.isr() == {3} and has_live_keys(cluster, 1)
    (place,) = cluster.call(1, DescribeHealthRequest(), DescribeHealthResponse, 0).damaged_places
    assert "stays out of the ISR" in place
    failing_copies()
    cluster.wait(lambda: 1 in cluster.isr(), 60)
    assert_is_complete(cluster, 1)


@pytest.mark.parametrize("has_new_disk", [False, True])
def test_a_follower_reports_its_copy_while_that_runs(has_new_disk):
    def reported():
        report = cluster.call(1, DescribeHealthRequest(), DescribeHealthResponse, 0)
        return report.copied_partitions

    cluster = with_outdated_leader()
    if has_new_disk:
        cluster.nodes[1].replace_disk()
    throttle(cluster, "follower", 500)
    start(cluster, 1)
    assert reported() == ["t-0"]
    cluster.wait(lambda: 1 in cluster.isr(), 120)
    assert reported() == []


def test_a_follower_without_room_empties_its_log_once_the_leader_has_served_all(monkeypatch):
    monkeypatch.setattr(Restore, "_require_room", no_room)
    cluster = with_outdated_leader()
    rejoin(cluster, 1)
    assert_is_complete(cluster, 1)


def test_the_copy_is_still_due_after_a_power_loss(failing_copies):
    cluster = with_outdated_leader()
    await_truncation(cluster, 1)
    cluster.nodes[1].kill(power=True)
    failing_copies()
    rejoin(cluster, 1)
    assert_is_complete(cluster, 1)


def test_a_pass_that_a_crash_has_interrupted_counts_too(monkeypatch):
    cluster = compacted(unclean_leader_election_enable="true", fills=False)
    append(cluster, (b"filler", SUPERSEDED))
    fill(cluster)
    leave_behind(cluster, 3)
    put_in_place = CleaningPass._put_in_place

    def stop_after_first_swap(cleaning, *arguments):
        put_in_place(cleaning, *arguments)
        raise CleaningAborted

    monkeypatch.setattr(CleaningPass, "_put_in_place", stop_after_first_swap)
    churn(cluster, 4)
    assert SUPERSEDED not in stored(cluster, 1)
    assert cluster.log(1).bounds.value.clean_to < len(KEYS) + 2
    elect_third(cluster)
    monkeypatch.undo()
    rejoin(cluster, 1)
    assert_is_complete(cluster, 1)


def test_the_copy_starts_where_the_leader_does():
    cluster = with_outdated_leader(log_cleanup_policy="compact,delete")
    cluster.nodes[3].process.loop.call_soon(cluster.log(3).increment_log_start_offset, 6)
    rejoin(cluster, 1)
    cluster.wait(lambda: cluster.log(1).log_start_offset == 6)
    assert values(cluster.log(1)) == values(cluster.log(3))
    assert SUPERSEDED in stored(cluster, 1)


@pytest.mark.parametrize("is_throttled", [False, True])
def test_a_leader_may_end_in_the_same_gap_beyond_its_high_watermark(
    is_throttled, failing_copies, monkeypatch
):
    cluster = with_outdated_leader(min_isr="2")
    truncate_like_0_9_0(monkeypatch)
    await_truncation(cluster, 1)
    kill(cluster, 3)
    failing_copies()
    cluster.wait(lambda: cluster.leads(1))
    cluster.log(1).high_watermark = 5
    if is_throttled:
        throttle(cluster, "leader", 100_000)
    start(cluster, 2)
    cluster.wait(lambda: 2 in cluster.isr(), 120)
    assert has_live_keys(cluster, 2)


@pytest.mark.parametrize("keeps_gap", [False, True])
@pytest.mark.parametrize("is_new", [True, False])
def test_a_replica_joins_a_leader_that_was_truncated_into_a_gap(
    keeps_gap, is_new, failing_copies, monkeypatch
):
    cluster = with_outdated_leader(min_isr="2")
    if keeps_gap:
        truncate_like_0_9_0(monkeypatch)
    await_truncation(cluster, 1)
    kill(cluster, 3)
    failing_copies()
    cluster.wait(lambda: cluster.leads(1))
    end = cluster.log(1).log_end_offset
    expected = values(cluster.log(1))
    if is_new:
        cluster.nodes[2].replace_disk()
    rejoin(cluster, 2)
    assert values(cluster.log(2)) == expected
    assert cluster.log(1).log_end_offset == end + keeps_gap


def test_an_outdated_follower_replaces_its_log_with_one_that_ends_in_a_gap():
    cluster = compacted(min_insync_replicas="2")
    miss_tombstone(cluster, 2)
    kill(cluster, 3)
    log = cluster.log(1)
    end = log.log_end_offset + 5
    cluster.nodes[1].process.loop.call_soon(log.skip_to, end)
    cluster.nodes[1].process.loop.call_soon(log.advance_high_watermark, end)
    rejoin(cluster, 2)
    assert values(cluster.log(2)) == values(log)


def test_a_follower_joins_a_leader_whose_log_ends_in_a_gap(failing_copies, monkeypatch):
    """A second election has lost the complete replica. The others have compacted differently."""
    cluster = compacted(unclean_leader_election_enable="true", min_insync_replicas="1")
    append(cluster, (b"filler", SUPERSEDED))
    append(cluster, (b"last", b"old"))
    leave_behind(cluster, 3)
    churn(cluster)
    kill(cluster, 2)
    append(cluster, (b"last", b"new"))
    churn(cluster)
    pass_time(cluster, 6)  # the high watermark is checkpointed
    configure(cluster, {"min.insync.replicas": "2"})
    kill(cluster, 1)
    start(cluster, 3)
    cluster.wait(lambda: cluster.leads(3))
    truncate_like_0_9_0(monkeypatch)
    await_truncation(cluster, 1)
    kill(cluster, 3)
    failing_copies()
    cluster.wait(lambda: cluster.leads(1))
    rejoin(cluster, 2)
    assert has_live_keys(cluster, 2)


@pytest.mark.parametrize("has_room", [True, False])
def test_a_follower_keeps_what_is_damaged_beyond_the_leaders_high_watermark(has_room, monkeypatch):
    cluster = with_outdated_leader(min_isr="2")
    assert cluster.log(3).high_watermark < cluster.log(3).log_end_offset - 1
    if not has_room:
        monkeypatch.setattr(Restore, "_require_room", no_room)
    spoil(cluster, 3, ACKNOWLEDGED)
    start(cluster, 1, 2)
    scrub(cluster, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3}, 120)
    assert all(ACKNOWLEDGED in stored(cluster, each) for each in (1, 2, 3))


def test_a_throttled_leader_slows_the_copy_beyond_its_high_watermark():
    cluster = compacted(unclean_leader_election_enable="true", log_segment_bytes="2000000")
    for number in range(8):
        append(cluster, (b"large %d" % number, bytes(200_000)))
    append(cluster, (b"filler", SUPERSEDED))
    leave_behind(cluster, 3)
    for _ in range(14):
        append(cluster, (b"filler", bytes(200_000)))
    cluster.wait(lambda: SUPERSEDED not in stored(cluster, 1))
    configure(cluster, {"min.insync.replicas": "2"})
    elect_third(cluster)
    throttle(cluster, "leader", 100_000)
    start(cluster, 1)
    cluster.wait(lambda: 1 in cluster.isr(), 120)
    assert_is_complete(cluster, 1)


def test_an_outdated_high_watermark_may_lie_inside_a_batch():
    cluster = compacted(unclean_leader_election_enable="true")
    inside = cluster.log(3).log_end_offset + 1
    append(cluster, (b"first", b"value"), (b"second", b"value"))
    append(cluster, (b"filler", SUPERSEDED))
    leave_behind(cluster, 3)
    churn(cluster)
    configure(cluster, {"min.insync.replicas": "2"})
    elect_third(cluster)
    cluster.log(3).high_watermark = inside  # as flush.messages can leave it
    rejoin(cluster, 1)
    assert values(cluster.log(1)) == values(cluster.log(3))


def test_the_copy_does_not_end_inside_a_batch_that_awaits_its_flush(monkeypatch):
    cluster = with_outdated_leader(log_flush_interval_messages="3")
    append(cluster, (b"first", b"of the new epoch"))
    inside = cluster.log(3).log_end_offset + 2
    durable_end = Partition.durable_end.fget

    def held_on_the_leader(partition):
        end = durable_end(partition)
        return min(end, inside) if partition.is_leader else end

    with monkeypatch.context() as slow_flush:
        slow_flush.setattr(Partition, "durable_end", property(held_on_the_leader))
        append(cluster, *((b"%d" % number, b"value") for number in range(10)))
        start(cluster, 1)
        pass_time(cluster, 5)
    append(cluster, (b"last", b"value"))
    cluster.wait(lambda: values(cluster.log(1)) == values(cluster.log(3)), 60)


def test_the_copy_has_the_leaders_bounds_even_beyond_its_high_watermark():
    cluster = compacted(unclean_leader_election_enable="true")
    delete_key(cluster)
    append(cluster, (b"filler", SUPERSEDED))
    leave_behind(cluster, 3)
    churn(cluster)
    configure(cluster, {"min.insync.replicas": "2", "log.cleaner.enable": "false"})
    elect_third(cluster)
    cluster.log(3).high_watermark = 5
    rejoin(cluster, 1)
    assert cluster.log(1).bounds.value.purged_to == cluster.log(3).bounds.value.purged_to > 5


def test_the_source_is_the_leader_because_another_follower_may_not_have_copied(monkeypatch):
    cluster = with_outdated_leader()
    with monkeypatch.context() as older_release:
        older_release.setattr(StoredBounds, "note_overcompacted", lambda *_: None)
        rejoin(cluster, 2)
    append(cluster, (b"new", b"value"))
    pass_time(cluster, 15)  # all brokers learn the ISR
    rejoin(cluster, 1)
    assert_is_complete(cluster, 1)


def test_lost_records_count_even_if_the_leader_has_only_a_gap_there():
    cluster = compacted(
        retention_ms=10**8, unclean_leader_election_enable="true", min_insync_replicas="1"
    )
    append(cluster, (b"key", SUPERSEDED))
    leave_behind(cluster, 3)
    append(cluster, (b"key", b"lost"))
    churn(cluster, 6)
    pass_time(cluster, 6)  # the high watermarks are checkpointed
    elect_third(cluster)
    churn(cluster, 30)
    rejoin(cluster, 1)  # its copy lacks the first batches of the new leader epoch
    assert cluster.zookeeper.elect(cluster.tps)
    cluster.wait(lambda: cluster.leads(1))
    rejoin(cluster, 2)
    assert_is_complete(cluster, 2)


def test_a_copy_that_was_truncated_meanwhile_is_discarded(monkeypatch, caplog):
    cluster = with_outdated_leader()
    fill_copy, copies = Restore._fill, []

    async def fill_and_truncate(restore, copy):
        await fill_copy(restore, copy)
        copies.append(copy)
        truncate_diverged(cluster.log(1), 8)  # only the first call finds batches there

    monkeypatch.setattr(Restore, "_fill", fill_and_truncate)
    start(cluster, 1)
    cluster.wait(lambda: "Replaced an outdated log" in caplog.text)
    assert len(copies) == 2


def test_a_member_of_the_isr_stays_there_despite_a_wrong_note(caplog):
    cluster = compacted()
    cluster.log(3).bounds.note_overcompacted(5)
    kill(cluster, 1)
    cluster.wait(lambda: cluster.leads(2))
    pass_time(cluster, 10)
    assert cluster.isr() == {2, 3} and "copy a log again" not in caplog.text


@pytest.mark.parametrize("limit", others_long(16_000, 100_000))
def test_the_replaced_log_displaces_no_lost_records(limit):
    """With outdated high watermarks, those count as uncommitted, and share the limit."""
    cluster = with_outdated_leader(
        log_truncated_retention_bytes=str(limit),
        replica_high_watermark_checkpoint_interval_ms="1000000",
    )
    rejoin(cluster, 1)
    pass_time(cluster, 180)
    tails = sorted(each for each in cluster.nodes[1].fs.listdir(HOME) if "truncated" in each)
    first_offsets = [each.split("-")[3] for each in tails]
    assert first_offsets == (["16"] if limit == 16_000 else ["16", "0"])


@pytest.mark.parametrize("policy", ["compact", "delete"])
def test_lost_records_that_no_cleaner_has_read_need_no_copy(policy, caplog):
    cluster = compacted(unclean_leader_election_enable="true", log_cleanup_policy=policy)
    churn(cluster, 4)
    append(cluster, (b"filler", b"starts a segment"))
    leave_behind(cluster, 3)
    append(cluster, (b"filler", b"lost"))
    if policy == "delete":  # even rolled segments are not read
        churn(cluster, 4)
    pass_time(cluster, 6)  # the high watermarks are checkpointed
    elect_third(cluster)
    rejoin(cluster, 1, 2)
    pass_time(cluster, 30)
    assert caplog.text.count("Truncated committed records") == 2
    assert "copy a log again" not in caplog.text


@pytest.mark.parametrize("is_clean", [True, False])
def test_a_log_that_was_truncated_into_a_gap_keeps_its_end(is_clean, failing_copies, caplog):
    cluster = with_outdated_leader()
    await_truncation(cluster, 1)
    end = cluster.log(1).log_end_offset
    pass_time(cluster, 6)  # the high watermark is checkpointed
    if is_clean:
        process = cluster.nodes[1].process
        cluster.wait(process.loop.start(process.stop()).done)
    else:
        kill(cluster, 1)
    kill(cluster, 3)
    start(cluster, 1)
    assert cluster.log(1).log_end_offset == end
    assert "newest records are missing" not in caplog.text


@pytest.mark.parametrize("seed", range(scaled(60, default=1)))
def test_all_replicas_end_with_the_same_values(seed):
    """The followers are killed so soon that their stored high watermarks can be outdated."""
    rng = random.Random(seed)
    cluster = compacted(unclean_leader_election_enable="true", min_insync_replicas="1", seed=seed)

    def write(most):
        for _ in range(rng.randint(0, most)):
            value = None if rng.random() < 0.2 else rng.randbytes(rng.choice((10, 1500)))
            append(cluster, (b"%d" % rng.randrange(8), value))
            pass_time(cluster, rng.choice((0, 0.4)))

    write(30)
    kill(cluster, 3)
    write(30)
    elect_third(cluster)
    expected = values(cluster.log(3))
    for number in rng.sample((1, 2), 2):
        append(cluster, (b"new", b"%d" % number))
        start(cluster, number)
        pass_time(cluster, rng.uniform(0, 4))
        if rng.random() < 0.5:
            cluster.nodes[number].kill(power=rng.random() < 0.5)
            start(cluster, number)
        expected[b"new"] = b"%d" % number
    cluster.wait(lambda: cluster.isr() == {1, 2, 3}, 60)
    pass_time(cluster, 30)
    for number in cluster.nodes:
        assert values(cluster.log(number)) == expected, number
        assert not cluster.nodes[number].partition(TP).repair.failure


@pytest.mark.parametrize(("is_compacted", "replays"), [(True, True), (False, True), (True, False)])
def test_a_truncated_commit_marker_matters_only_if_compaction_relied_on_it(
    is_compacted, replays, monkeypatch
):
    if not replays:  # as if the snapshots were gone, and the first batch damaged
        monkeypatch.setattr(truncation, "_snapshot_before", lambda *_: (0, []))
        monkeypatch.setattr(truncation, "is_suspect", lambda *_: True)
    cluster = compacted(unclean_leader_election_enable="true", log_segment_bytes="1048576")
    follower = cluster.nodes[2]
    follower.process.loop.call_soon(cluster.log(2).roll)
    append(cluster, (b"price", SUPERSEDED), (b"padding", bytes(2500)))
    append(cluster, (b"price", b"new"), base_sequence=0, **TRANSACTION)
    if is_compacted:
        await_copies(cluster)
        follower.process.loop.call_soon(cluster.log(2).roll)
    append(cluster, (b"paid", ACKNOWLEDGED))
    leave_behind(cluster, 3)
    append(cluster, (b"\0\0\0\1", bytes(6)), control=True, **TRANSACTION)
    pass_time(cluster, 3)
    assert (SUPERSEDED not in stored(cluster, 2)) == is_compacted
    first_file = follower.fs._find(cluster.log(2).segments.first.path)

    configure(cluster, {"min.insync.replicas": "1"})
    elect_third(cluster)
    rejoin(cluster, 2)
    assert_is_complete(cluster, 2)
    was_replaced = follower.fs._find(cluster.log(2).segments.first.path) is not first_file
    assert was_replaced == is_compacted
