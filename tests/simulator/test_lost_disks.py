"""Elections after a disk was replaced, failed, remounted or rolled back."""

import errno

import pytest

from kavka.client.admin.topics import topics_of
from kavka.client.diagnostics.health import assess
from kavka.client.diagnostics.health_checks import Facts
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.messages.k43_elect_leaders import ElectLeadersRequest, ElectLeadersResponse
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import Create
from kavka.storage.directories.meta import BOOT, BOOT_ID
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import (
    OLD_PROTOCOL,
    RECORDS,
    assert_nothing_is_lost,
    kill,
    produce,
    start,
    state,
    two_in_sync,
)
from tests.support.scale import scaled

pytestmark = pytest.mark.simulator


def elect_unclean(cluster: Cluster) -> None:
    request = ElectLeadersRequest(election_type=1, topic_partitions=None, timeout_ms=5000)
    cluster.call(cluster.controller(), request, ElectLeadersResponse, 1)


def only_the_leader_in_sync(**settings: str) -> Cluster:
    """Return a stopped cluster: broker 2 has some records, 3 has all, and only 1 may lead."""
    cluster = Cluster(min_insync_replicas="1", **settings)
    produce(cluster, 10)
    kill(cluster, 2)
    produce(cluster, RECORDS - 10)
    kill(cluster, 3, 1)
    assert state(cluster).complete == (1,)
    return cluster


def test_a_replica_with_a_new_disk_waits_for_an_unclean_election_of_the_longest_log(caplog) -> None:
    cluster = only_the_leader_in_sync()
    cluster.nodes[1].replace_disk()
    start(cluster, 1, 2, 3)
    kill(cluster, 1)  # a restart with the new disk changes nothing
    start(cluster, 1)
    assert state(cluster).leader == -1
    assert [cluster.log(number).log_end_offset for number in (1, 2, 3)] == [0, 10, RECORDS]
    assert "kavka elect --election-type unclean count=1 first=t-0 broker=1" in caplog.text
    metadata = cluster.call(2, MetadataRequest(topics=None), MetadataResponse, 9)
    facts = Facts(metadata.controller_id, (), dict.fromkeys((1, 2, 3)), topics_of(metadata), {})
    check = assess(facts).checks.complete_replicas
    assert check.partitions == ["t-0"] and "--election-type unclean" in check.advice
    elect_unclean(cluster)
    assert state(cluster).leader == 3
    assert_nothing_is_lost(cluster)


def test_automatic_unclean_election_picks_the_longest_log_and_never_the_new_disk() -> None:
    cluster = only_the_leader_in_sync(unclean_leader_election_enable="true")
    cluster.nodes[1].replace_disk()
    start(cluster, 1)
    assert state(cluster).leader == -1
    start(cluster, 3, 2)
    assert_nothing_is_lost(cluster)


def test_automatic_unclean_election_picks_the_longest_log_when_the_leader_dies() -> None:
    cluster = Cluster(unclean_leader_election_enable="true")
    for number in (2, 3):
        produce(cluster, RECORDS // 2)
        cluster.network.cut(1, number)
        assert cluster.produce(b"leader only", acks=1) is ErrorCode.NONE
        cluster.wait(lambda number=number: number not in cluster.isr())
    kill(cluster, 1)
    cluster.wait(lambda: cluster.isr() == {2, 3})
    assert (state(cluster).leader, cluster.log(2).log_end_offset) == (3, RECORDS + 1)


def test_a_later_epoch_beats_a_longer_log() -> None:
    cluster = Cluster()
    for number in (2, 3):
        cluster.network.cut(1, number)
    assert cluster.produce(*[b"never replicated"] * 50, acks=1) is ErrorCode.NONE
    kill(cluster, 1)
    cluster.network.heal_all()
    cluster.wait(lambda: cluster.leads(2))
    produce(cluster, RECORDS)
    kill(cluster, 3, 2)
    start(cluster, 1, 3)
    elect_unclean(cluster)
    assert state(cluster).leader == 3


@pytest.mark.parametrize("settings", [{}, OLD_PROTOCOL])
def test_the_partition_recovers_automatically_when_the_old_disk_is_back(settings) -> None:
    cluster = only_the_leader_in_sync(**settings)
    node = cluster.nodes[1]
    disk = node.fs
    node.replace_disk()
    start(cluster, 2, 1)
    assert state(cluster).leader == -1
    kill(cluster, 1)
    node.fs = disk
    start(cluster, 1, 3)
    assert_nothing_is_lost(cluster)


def test_an_unclean_election_avoids_the_new_disk_if_no_log_end_is_reported() -> None:
    cluster = only_the_leader_in_sync(**OLD_PROTOCOL)
    cluster.nodes[1].replace_disk()
    start(cluster, 3, 1)
    elect_unclean(cluster)
    start(cluster, 2)
    assert_nothing_is_lost(cluster)


def test_a_manual_unclean_election_picks_an_empty_replica_if_the_others_are_down() -> None:
    cluster = only_the_leader_in_sync()
    cluster.nodes[1].replace_disk()
    start(cluster, 1)
    elect_unclean(cluster)
    produce(cluster, 1)


def test_a_partition_that_never_had_records_needs_no_unclean_election() -> None:
    cluster = Cluster()
    kill(cluster, 3, 2, 1)
    cluster.nodes[1].replace_disk()
    start(cluster, 1, 2, 3)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})


def test_a_partition_with_one_replica_starts_empty() -> None:
    cluster, alone = Cluster(), TopicPartition("alone", 0)
    body = znodes.encode_topic(znodes.TopicNode(b"a" * 16, {0: [1]}))
    cluster.zookeeper.tree.create(Create(znodes.topic_path("alone"), body), 0)
    cluster.zookeeper.fire_watches()
    cluster.wait(lambda: cluster.leads(1, alone))
    assert cluster.produce(b"a", tp=alone) is ErrorCode.NONE
    kill(cluster, 1)
    cluster.nodes[1].replace_disk()
    start(cluster, 1)
    assert cluster.leads(1, alone)


@pytest.mark.parametrize("seed", range(scaled(4)))
def test_after_a_power_loss_everywhere_the_longest_log_leads(seed: int) -> None:
    cluster = Cluster(partitions=2, min_insync_replicas="2")  # the second one stays empty
    produce(cluster, RECORDS)
    cluster.world.random.seed(seed)
    for node in cluster.nodes.values():
        node.kill(power=True)
    cluster.world.run(cluster.world.now + 3)
    start(cluster, 1, 2)
    survived = max(cluster.log(number).log_end_offset for number in (1, 2))
    start(cluster, 3)
    cluster.wait(lambda: all(cluster.isr(tp) == {1, 2, 3} for tp in cluster.tps))
    assert cluster.log(3).log_end_offset >= survived


def test_the_last_replica_stays_leader_after_a_kill() -> None:
    cluster = only_the_leader_in_sync()
    start(cluster, 1)
    assert cluster.leads(1) and cluster.log(1).log_end_offset == RECORDS


@pytest.mark.parametrize("event", ["failed", "detached", "rolled back"])
def test_a_disk_that_dropped_writes_without_a_reboot_does_not_lead(event: str) -> None:
    cluster = two_in_sync()
    node = cluster.nodes[1]
    cluster.world.random.seed(0)
    earlier = node.fs.crash(cluster.world.random)
    if event == "rolled back":
        kill(cluster, 1)
        start(cluster, 1)
        cluster.wait(lambda: cluster.isr() == {1, 2})
    kill(cluster, 2)
    cluster.wait(lambda: cluster.isr() == {1})
    if event == "failed":
        node.process.loop.call_soon(
            node.log(TP).health.handle_error, OSError(errno.EIO, "broken"), "sync"
        )
        cluster.wait(lambda: not node.is_up)
    else:
        node.kill(power=False)
    if event == "detached":
        node.mounts += 1
    node.fs = earlier
    earlier.mkdir(BOOT_ID.rpartition("/")[0], parents=True)
    earlier.atomic_write(BOOT_ID, earlier.read_bytes(f"/data/{BOOT}"))  # the machine stayed up
    node.start_unless_up()
    cluster.wait(lambda: node.is_ready)
    assert cluster.log(1).log_end_offset < RECORDS
    start(cluster, 3, 2)
    assert_nothing_is_lost(cluster)
