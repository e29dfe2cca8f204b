"""Every copy between brokers has the same rules, and none is made without evidence."""

import asyncio

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.records import legacy
from kavka.protocol.records.batch import Record
from kavka.replication.fetching.absence import Absences
from kavka.replication.fetching.followed_partitions import FollowedPartitions
from kavka.replication.repair.peer_reader import NoIntactCopy
from kavka.replication.repair.restore import Restore
from tests.simulator.cleaning import cleaning_in_steps
from tests.simulator.cluster import TP
from tests.simulator.compacted_steps import (
    HOME,
    KEYS,
    TRANSACTION,
    append,
    assert_converges,
    churn,
    commit_long_transaction,
    compacted,
    copy_slowly,
    delete_key,
    fill,
    miss_commit_marker,
    miss_tombstone,
    restart,
    scrub,
    spoil,
    stored,
    throttle,
    upgrade,
    was_replaced,
)
from tests.simulator.restores import run_survey
from tests.simulator.steps import kill, pass_time, start
from tests.support.scale import others_long

pytestmark = pytest.mark.simulator

DAY_MS = 86_400_000


@pytest.fixture(autouse=True)
def cleaners():
    with cleaning_in_steps():
        yield


@pytest.fixture
def no_bounds(monkeypatch):
    """Let leaders send no compaction bounds, like Kafka and releases before 0.7.0."""
    monkeypatch.setattr("kavka.broker.fetch.reader.encode_bounds", lambda _: None)


async def fail_to_copy(_):
    raise NoIntactCopy("no peer responds")


# -- unknown bounds -------------------------------------------------------------------------------


@pytest.mark.parametrize("evidence", ["intact", "corrupt"])
def test_a_short_absence_needs_no_copy_under_a_leader_without_bounds(no_bounds, evidence):
    cluster = compacted(retention_ms=DAY_MS, age_ms=2 * DAY_MS)
    kill(cluster, 3)
    delete_key(cluster)
    if evidence == "corrupt":
        cluster.nodes[3].fs.atomic_write("/data/.kavka_behind", b"\xff")
    start(cluster, 3)
    assert_converges(cluster, 1, 2, 3)
    assert not was_replaced(cluster, 3)


def test_a_quiet_time_before_a_restart_is_no_absence(no_bounds):
    cluster = compacted(retention_ms=20_000)
    pass_time(cluster, 30)
    node = cluster.nodes[3]
    node.process.loop.start(node.process.stop())
    cluster.wait(lambda: not node.is_up)
    delete_key(cluster)
    start(cluster, 3)
    assert_converges(cluster, 1, 2, 3)
    assert not was_replaced(cluster, 3)


def test_a_long_absence_without_a_gap_needs_no_copy(no_bounds):
    cluster = compacted()
    kill(cluster, 3)
    append(cluster, (b"new", b"value"))
    start(cluster, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert not was_replaced(cluster, 3)


@pytest.mark.parametrize("how", others_long("killed", "frozen"))
def test_a_restart_does_not_end_a_long_absence(no_bounds, how, monkeypatch):
    cluster = compacted(retention_ms=12_000)
    node = cluster.nodes[3]
    node.kill(power=False) if how == "killed" else node.process.loop.pause()
    cluster.wait(lambda: cluster.isr() == {1, 2})
    delete_key(cluster)
    pass_time(cluster, 12)
    churn(cluster, 4)
    assert b"gone" not in stored(cluster, 1)
    with monkeypatch.context() as patch:
        patch.setattr(Restore, "rebuild", fail_to_copy)
        start(cluster, 3) if how == "killed" else node.process.loop.resume()
        cluster.wait(lambda: node.partition(TP).repair.is_outdated)
        node.process.loop.start(node.process.stop())
        cluster.wait(lambda: not node.is_up)
    start(cluster, 3)
    assert_converges(cluster, 1, 2, 3)


def stop(cluster, number):
    node = cluster.nodes[number]
    node.process.loop.start(node.process.stop())
    cluster.wait(lambda: not node.is_up)


def survey(cluster, number):
    run_survey(cluster.nodes[number])


def start_in_part(cluster, number, end):
    """Load a broker's logs, and end it before it has stored an absence or fetched a record."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Absences, "_store", lambda _: asyncio.Event().wait())
        cluster.network.cut(1, number)
        cluster.nodes[number].start()
        pass_time(cluster, 2)  # the high watermarks are checkpointed
        end(cluster, number)
    cluster.network.heal_all()


def stopped_start(cluster, number):
    start_in_part(cluster, number, stop)


def killed_start(cluster, number):
    start_in_part(cluster, number, kill)


@pytest.mark.parametrize(
    ("end", "use"), [(stop, survey), (kill, survey), (stop, stopped_start), (kill, killed_start)]
)
def test_loading_the_logs_does_not_end_a_long_absence(no_bounds, end, use):
    cluster = compacted(retention_ms=12_000)
    end(cluster, 3)
    delete_key(cluster)
    pass_time(cluster, 12)
    churn(cluster, 4)
    assert b"gone" not in stored(cluster, 1)
    use(cluster, 3)
    start(cluster, 3)
    assert_converges(cluster, 1, 2, 3)


def test_a_long_run_between_two_restarts_is_no_absence(no_bounds):
    cluster = compacted(retention_ms=20_000)
    restart(cluster, 3)
    pass_time(cluster, 30)
    stop(cluster, 3)
    delete_key(cluster)
    start(cluster, 3)
    assert_converges(cluster, 1, 2, 3)
    assert not was_replaced(cluster, 3)


def test_a_follower_that_was_fenced_is_absent_although_it_stays_connected(no_bounds, monkeypatch):
    cluster = compacted(retention_ms=12_000)
    monkeypatch.setattr("kavka.storage.compaction.cleaner._HOLD_MS", 0)  # Kafka waits for no copy
    pass_time(cluster, 1)  # the followers learn the high watermark
    fetchers = cluster.nodes[3].process.broker.replicas._fetchers._fetchers.values()
    take = FollowedPartitions.take

    def fence_broker_3(self, number, response):
        if any(self is each.partitions for each in fetchers):
            for data in (each for topic in response.responses for each in topic.partitions):
                data.error_code = ErrorCode.FENCED_LEADER_EPOCH
        take(self, number, response)

    with monkeypatch.context() as patch:
        patch.setattr(FollowedPartitions, "take", fence_broker_3)
        churn(cluster, 1)
        cluster.wait(lambda: cluster.isr() == {1, 2})
    delete_key(cluster)
    pass_time(cluster, 12)
    churn(cluster, 4)
    assert b"gone" in stored(cluster, 3)
    assert b"gone" not in stored(cluster, 1)
    kill(cluster, 2)  # the new leader epoch lets broker 3 fetch again
    assert_converges(cluster, 1, 3)


def test_a_leader_that_has_not_heard_of_its_successor_is_still_absent(no_bounds, monkeypatch):
    cluster = compacted(retention_ms=12_000)
    process = cluster.nodes[1].process
    process.loop.pause()
    cluster.wait(lambda: cluster.isr() == {2, 3} and cluster.leads(2))
    delete_key(cluster)
    pass_time(cluster, 12)
    churn(cluster, 4)
    assert b"gone" not in stored(cluster, 2)
    with monkeypatch.context() as patch:
        patch.setattr(process.broker.metadata, "supersedes", lambda _: False)
        cluster.network.block(cluster.controller(), 1)
        process.loop.resume()
        pass_time(cluster, 6)
        assert cluster.leads(1)
    cluster.network.heal_all()
    assert_converges(cluster, 1, 2, 3)


def test_a_leader_that_was_frozen_but_not_replaced_is_not_absent(no_bounds):
    cluster = compacted(retention_ms=20_000, replica_high_watermark_checkpoint_interval_ms="250")
    cluster.nodes[1].process.loop.pause()
    pass_time(cluster, 0.6)
    cluster.nodes[1].process.loop.resume()
    pass_time(cluster, 30)
    assert cluster.leads(1)
    node = cluster.nodes[1]
    node.process.loop.start(node.process.stop())
    cluster.wait(lambda: not node.is_up)
    delete_key(cluster)
    start(cluster, 1)
    assert_converges(cluster, 1, 2, 3)
    assert not was_replaced(cluster, 1)


def test_a_first_copy_continues_when_its_upgraded_leader_compacts():
    cluster = compacted(
        DAY_MS,
        fast_failover_enable="false",
        zookeeper_session_timeout_ms="2000",
        min_insync_replicas="1",
    )
    cluster.nodes[1].process.broker.logs.cleaner.uncleanable[TP] = "it is busy"
    delete_key(cluster)
    upgrade(cluster, 1)
    copy_slowly(cluster)
    kill(cluster, 3, 2)
    cluster.nodes[1].settings["log.cleaner.enable"] = "true"
    restart(cluster, 1)
    cluster.wait(lambda: b"<deleted>" not in stored(cluster, 1))
    cluster.network.heal_all()
    start(cluster, 3)
    assert_converges(cluster, 1, 3)
    assert not was_replaced(cluster, 3)


# -- quotas and throttles -------------------------------------------------------------------------


@pytest.mark.parametrize("is_charged", [False, True])
def test_a_quota_for_consumers_does_not_stop_a_replacement(is_charged, monkeypatch):
    if is_charged:  # as by Kafka
        monkeypatch.setattr("kavka.broker.quotas.manager.DEBUGGING_REPLICA_ID", None, raising=False)
    cluster = compacted(quota_consumer_default="300" if is_charged else "10")
    miss_tombstone(cluster, 3)
    start(cluster, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3}, 120)
    assert_converges(cluster, 1, 2, 3)
    consumed = sum(cluster.nodes[each].partition(TP).traffic.bytes_out for each in (1, 2))
    assert consumed == 0


@pytest.mark.parametrize("side", ["leader", "follower"])
def test_a_replacement_obeys_the_replication_throttle(side):
    rate = 1000
    cluster = compacted()
    miss_tombstone(cluster, 3)
    throttle(cluster, side, rate)
    size = cluster.log(1).size
    cluster.nodes[3].start()
    virtual_seconds = cluster.wait(lambda: was_replaced(cluster, 3), 60)
    assert 0.8 < virtual_seconds / (size / rate) < 1.5
    assert_converges(cluster, 1, 2, 3)


def test_a_throttle_does_not_delay_a_patch():
    cluster = compacted()
    for side in ("leader", "follower"):
        throttle(cluster, side, 10)
    spoil(cluster, 2, KEYS[1])
    scrub(cluster, 2)
    cluster.wait(lambda: cluster.nodes[2].process.broker.replicas.repairer.repaired, 5)


# -- the ISR --------------------------------------------------------------------------------------


def test_a_replica_without_its_commit_marker_never_joins_the_isr(monkeypatch):
    cluster = miss_commit_marker()
    leader = cluster.nodes[1].partition(TP)
    version = leader.isr.partition_epoch
    with monkeypatch.context() as patch:
        patch.setattr(Restore, "rebuild", fail_to_copy)
        start(cluster, 3)
        pass_time(cluster, 5)
        assert cluster.isr() == {1, 2} and leader.isr.partition_epoch == version
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert cluster.log(3).producers.first_unstable_offset is None


def test_a_follower_leaves_the_isr_before_it_stops_to_copy(monkeypatch):
    cluster = miss_commit_marker(replica_lag_time_max_ms="30000")
    with monkeypatch.context() as patch:  # 0.7.0 let such a replica join
        patch.setattr(
            "kavka.replication.fetching.followed_partitions.missing_markers", lambda *_: frozenset()
        )
        start(cluster, 3)
        cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    monkeypatch.setattr(Restore, "rebuild", fail_to_copy)
    append(cluster, (b"key", b"value"))
    cluster.wait(lambda: cluster.isr() == {1, 2}, 1)
    for _ in range(20):
        append(cluster, (b"key", b"value"))
        cluster.wait(lambda: cluster.log(1).high_watermark == cluster.log(1).log_end_offset, 1)
        pass_time(cluster, 0.3)
    assert cluster.isr() == {1, 2}


def test_a_marker_that_is_compacted_during_a_replacement_is_noticed(monkeypatch):
    monkeypatch.setattr("kavka.storage.compaction.cleaner._HOLD_MS", 0)  # like Kafka
    cluster = compacted(
        producer_id_expiration_ms="1000", producer_id_expiration_check_interval_ms="500"
    )
    miss_tombstone(cluster, 3)
    commit_long_transaction(cluster)
    throttle(cluster, "follower", 300)
    start(cluster, 3)
    moves = cluster.nodes[3].process.broker.logs.mover
    cluster.wait(lambda: any(each.future.producers.open_transactions() for each in moves), 120)
    append(cluster, (b"txn", b"new"))
    churn(cluster, 20)
    throttle(cluster, "follower", 1 << 30)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3}, 120)
    assert cluster.log(3).producers.first_unstable_offset is None


def test_a_transaction_that_is_open_in_the_leaders_log_too_causes_one_copy_at_most():
    cluster = compacted(min_insync_replicas="1")
    kill(cluster, 3, 2)
    append(cluster, (b"txn", b"value"), base_sequence=0, **TRANSACTION)
    cluster.log(1).producers.clear(cluster.log(1).log_end_offset)  # as after a lost snapshot
    churn(cluster)
    cluster.nodes[3].replace_disk()
    start(cluster, 3)
    cluster.wait(lambda: cluster.isr() == {1, 3})
    churn(cluster)
    assert cluster.isr() == {1, 3}


# -- message formats ------------------------------------------------------------------------------


def with_old_messages():
    """Return a cluster whose logs begin with messages in formats 0 and 1, and the messages."""
    cluster = compacted(fills=False)
    records = [Record(offset, 5, b"old%d" % offset, b"v") for offset in range(9)]
    messages = b"".join(
        (
            legacy.build_message_set(records[:2], 0),
            legacy.build_message_set(records[2:5], 0, codec=1),
            legacy.build_message_set(records[5:8], 1, codec=1),
            legacy.build_message_set(records[8:], 1),
        )
    )
    kill(cluster, 3, 2, 1)
    cluster.nodes[1].fs.atomic_write(f"{HOME}/{0:020}.log", messages)
    cluster.nodes[1].fs.unlink(f"{HOME}/leader-epoch-checkpoint", missing_ok=True)
    start(cluster, 1, 2, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    fill(cluster)
    return cluster, messages


def test_old_message_formats_are_fetched_replaced_and_repaired():
    cluster, messages = with_old_messages()
    assert stored(cluster, 2).startswith(messages)
    miss_tombstone(cluster, 3)
    start(cluster, 3)
    assert_converges(cluster, 1, 2, 3)
    assert was_replaced(cluster, 3) and stored(cluster, 3).startswith(messages)
    pass_time(cluster, 3)  # the cleaners finish
    spoil(cluster, 2, b"old1")
    scrub(cluster, 2)
    cluster.wait(lambda: stored(cluster, 2).startswith(messages))
