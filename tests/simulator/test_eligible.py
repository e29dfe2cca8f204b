"""Directed tests of eligible leader replicas (ELR, KIP-966) when the ISR is below min ISR."""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.replication import znodes
from kavka.storage.directories.meta import BOOT, BOOT_ID
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import (
    RECORDS,
    assert_no_lone_ack_after_a_lost_isr_response,
    assert_nothing_is_lost,
    state,
    two_in_sync,
)
from tests.simulator.store import SimStore
from tests.support.scale import scaled

pytestmark = pytest.mark.simulator


@pytest.mark.parametrize("noticed", [False, True])
@pytest.mark.parametrize("seed", range(scaled(3)))
def test_no_record_is_lost_when_the_last_leader_loses_power_while_its_follower_is_down(
    seed: int, noticed: bool
) -> None:
    """Before KIP-966, Kafka lost the records that the leader had not flushed."""
    cluster = two_in_sync()
    cluster.nodes[2].kill(power=False)
    if noticed:
        cluster.wait(lambda: cluster.isr() == {1})
        assert state(cluster).eligible == (2,)
    cluster.world.random.seed(seed)
    cluster.nodes[1].kill(power=True)
    cluster.world.run(cluster.world.now + 5)  # the sessions expire
    cluster.nodes[1].start()
    cluster.nodes[3].start()
    cluster.wait(lambda: state(cluster).complete == (2,))
    cluster.world.run(cluster.world.now + 5)
    assert state(cluster).leader == -1
    cluster.nodes[2].start()
    cluster.wait(lambda: cluster.leads(2))
    assert_nothing_is_lost(cluster)


def test_an_eligible_replica_leads_when_the_isr_is_empty() -> None:
    cluster = two_in_sync()
    cluster.nodes[2].kill(power=False)
    cluster.wait(lambda: cluster.nodes[1].partition(cluster.tps[0]).under_min_isr)
    assert cluster.produce(b"refused") is ErrorCode.NOT_ENOUGH_REPLICAS
    cluster.nodes[1].kill(power=False)
    cluster.world.run(cluster.world.now + 5)  # its session expires
    cluster.nodes[2].start()
    cluster.wait(lambda: cluster.leads(2))
    assert (state(cluster).isr, state(cluster).eligible) == ((2,), (1,))
    cluster.nodes[3].start()
    cluster.wait(lambda: cluster.isr() == {2, 3})
    assert state(cluster).eligible == ()  # min ISR is met again, so the others may now fall behind
    cluster.world.run(cluster.world.now + 1)  # the store's response reaches the leader
    assert cluster.produce(b"taken", to=2) is ErrorCode.NONE
    cluster.nodes[1].start()
    assert_nothing_is_lost(cluster)


@pytest.mark.parametrize(("boot_id_known", "may_lead"), [(True, (1, 2)), (False, (1,))])
def test_a_kill_counts_as_a_power_loss_without_a_boot_id(
    boot_id_known: bool, may_lead: tuple[int, ...]
) -> None:
    cluster = two_in_sync()
    killed = cluster.nodes[2]
    killed.kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1})
    cluster.wait(lambda: not cluster.zookeeper.tree.exists(znodes.broker_path(2)))
    cluster.network.cut(1, 2)  # keeps it from rejoining the ISR at once
    if not boot_id_known:
        killed.fs.unlink(BOOT_ID)
    killed.start()
    cluster.wait(lambda: cluster.zookeeper.tree.exists(znodes.broker_path(2)))
    assert state(cluster).complete == may_lead


def test_removing_the_stored_boot_id_marks_a_disk_as_having_lost_writes() -> None:
    cluster = two_in_sync()
    cluster.nodes[2].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1})
    last = cluster.nodes[1]
    boot = last.fs.read_bytes(BOOT_ID)
    cluster.world.random.seed(0)
    last.kill(power=True)
    last.fs.atomic_write(BOOT_ID, boot)
    last.fs.unlink(f"/data/{BOOT}")
    last.start()
    cluster.wait(lambda: last.is_ready)
    assert cluster.log(1).log_end_offset < RECORDS
    cluster.nodes[2].start()
    cluster.nodes[3].start()
    assert_nothing_is_lost(cluster)


def test_the_high_watermark_does_not_advance_below_min_isr() -> None:
    cluster = two_in_sync()
    cluster.nodes[2].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1})
    assert cluster.produce(b"leader only", acks=1) is ErrorCode.NONE
    assert cluster.consume(1, RECORDS).records == b""
    cluster.nodes[3].start()
    cluster.wait(lambda: cluster.isr() == {1, 3})
    cluster.wait(lambda: cluster.log(1).high_watermark == RECORDS + 1)
    assert b"leader only" in bytes(cluster.consume(1, RECORDS).records)


def test_lowering_min_isr_lets_the_last_replica_accept_writes() -> None:
    """The ELR is cleared at once, because its members will lack the leader's next records."""
    cluster = two_in_sync()
    cluster.nodes[2].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1})

    async def lower() -> None:
        store = SimStore(cluster.zookeeper, 0, cluster.outside)
        body = znodes.encode_config({"min.insync.replicas": "1"})
        await store.set(znodes.config_path("topics", "t"), body)
        change = znodes.encode_config_change("topics", "t")
        await store.create(f"{znodes.CONFIG_CHANGES}/config_change_", change, sequence=True)

    cluster.run(lower())
    cluster.wait(lambda: state(cluster).complete == (1,), 0.5)
    assert cluster.produce(b"alone") is ErrorCode.NONE
    cluster.nodes[1].kill(power=False)
    cluster.nodes[2].start()
    cluster.world.run(cluster.world.now + 5)
    assert not cluster.leads(2)
    cluster.nodes[1].start()
    cluster.wait(lambda: cluster.leads(1))
    cluster.nodes[3].start()
    assert_nothing_is_lost(cluster)
    assert cluster.log(2).log_end_offset == RECORDS + 1


@pytest.mark.parametrize("gone", ["disk", "directory"])
def test_the_last_leader_does_not_lead_after_losing_its_log(gone: str) -> None:
    """The broker shuts down cleanly, so nothing on its disk indicates a loss."""
    cluster = two_in_sync()
    for number in (2, 1):
        process = cluster.nodes[number].process
        cluster.wait(process.loop.start(process.stop()).done, 60)
    last = cluster.nodes[1]
    if gone == "disk":
        last.replace_disk()
    else:
        last.fs.rename("/data/t-0", "/data/.put-aside")
    last.start()
    cluster.wait(lambda: last.is_ready)
    assert (state(cluster).leader, state(cluster).complete) == (-1, (2,))
    cluster.nodes[3].start()
    cluster.nodes[2].start()
    assert_nothing_is_lost(cluster)


def test_a_leader_whose_isr_response_was_lost_does_not_acknowledge_alone(monkeypatch):
    assert_no_lone_ack_after_a_lost_isr_response(monkeypatch)


def growing_from_one_replica() -> Cluster:
    """Return a cluster that is adding brokers 2 and 3, which are down, to broker 1's replica."""
    cluster = Cluster(min_insync_replicas="2")
    assert cluster.zookeeper.reassign({TP: [1]})
    cluster.wait(lambda: not cluster.zookeeper.is_reassigning)
    for number in (2, 3):
        cluster.nodes[number].kill(power=False)
    assert cluster.zookeeper.reassign({TP: [1, 2, 3]})
    cluster.world.run(cluster.world.now + 10)  # their sessions expire
    for number in range(RECORDS):
        assert cluster.produce(b"%d" % number) is ErrorCode.NONE
    return cluster


def test_added_replicas_raise_min_isr_when_the_reassignment_completes() -> None:
    cluster = growing_from_one_replica()
    for number in (2, 3):
        cluster.nodes[number].start()
    assert_nothing_is_lost(cluster)
    cluster.wait(lambda: not cluster.zookeeper.is_reassigning)
    for number in (2, 3):
        cluster.nodes[number].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1})
    assert cluster.produce(b"refused") is ErrorCode.NOT_ENOUGH_REPLICAS


def test_an_added_replica_that_missed_records_is_not_elected() -> None:
    cluster = growing_from_one_replica()
    cluster.nodes[2].start()
    cluster.wait(lambda: cluster.isr() == {1, 2})
    cluster.nodes[2].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1})
    assert cluster.produce(b"only on broker 1") is ErrorCode.NONE
    cluster.nodes[1].kill(power=False)
    cluster.nodes[2].start()
    cluster.world.run(cluster.world.now + 15)
    assert state(cluster).leader == -1
