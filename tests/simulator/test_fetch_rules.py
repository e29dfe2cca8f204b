"""Kafka's rules for Fetch between brokers and for consumers of a cluster, in virtual time."""

from typing import Any

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    LeaderIdAndEpoch,
    PartitionData,
)
from kavka.protocol.topics import TopicPartition
from kavka.replication.fetching.followed_partitions import FollowedPartitions
from kavka.replication.fetching.session import FetchSessionHandler, PartitionFetchParams
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import RACK_AWARE
from tests.support.logs import append, batch

pytestmark = pytest.mark.simulator


async def fetch(
    cluster: Cluster, broker_id: int, version: int = 12, *, top: Any = None, **partition: int
) -> FetchResponse:
    """Fetch partition 0, with request fields from ``top`` and partition fields as keywords."""
    link = await cluster.network.connect(broker_id, 10.0)
    entry = FetchPartition(partition_max_bytes=1 << 20, **partition)
    topic = FetchTopic(topic="t", topic_id=cluster.log(1).topic_id, partitions=[entry])
    request = FetchRequest(topics=[topic], **(top or {}))
    response = await link.send(request, FetchResponse, version, 100.0)
    link.close()
    return response


def only(response: FetchResponse) -> PartitionData:
    return response.responses[0].partitions[0]


def pass_time(cluster: Cluster, seconds: float) -> None:
    cluster.world.run(cluster.world.now + seconds)


def followed_by(cluster: Cluster, broker_id: int) -> FollowedPartitions:
    fetchers = cluster.nodes[broker_id].process.broker.replicas._fetchers._fetchers
    (partitions,) = (each.partitions for each in fetchers.values() if TP in each.partitions.lags())
    return partitions


# -- consumers ----------------------------------------------------------------------------------


def test_only_an_in_sync_replica_is_a_preferred_read_replica() -> None:
    cluster = Cluster(replica_selector_class=RACK_AWARE)
    cluster.produce(b"a")
    assert cluster.consume(1, 0, "rack2").preferred_read_replica == 2
    # Broker 2 stays alive and keeps offset 0, but falls behind.
    followed_by(cluster, 2).remove(TP)
    cluster.produce(b"b", acks=1)
    cluster.wait(lambda: cluster.nodes[1].partition(TP).isr.members == [1, 3])
    served = cluster.consume(1, 0, "rack2")
    assert served.preferred_read_replica == -1
    assert served.records


def test_a_consumer_waits_at_a_follower_for_its_high_watermark() -> None:
    cluster = Cluster(replica_selector_class=RACK_AWARE)
    cluster.nodes[3].process.loop.pause()
    cluster.produce(b"a", acks=1)
    cluster.produce(b"b", acks=1)
    cluster.wait(lambda: cluster.log(2).log_end_offset == 2)
    waiting = cluster.outside.start(cluster.fetch(2, 1, "rack2", 5000))
    pass_time(cluster, 0.1)
    assert not waiting.done()
    cluster.nodes[3].process.loop.resume()
    cluster.wait(waiting.done)
    assert waiting.result().records


def test_a_follower_checks_the_leader_epoch_first_and_names_the_leader() -> None:
    cluster = Cluster()
    cluster.nodes[3].kill(power=False)
    cluster.wait(lambda: cluster.nodes[2].partition(TP).leader_epoch > 0)
    epoch = cluster.nodes[2].partition(TP).leader_epoch
    hint = LeaderIdAndEpoch(leader_id=1, leader_epoch=epoch)
    for sent, version, code, leader in (
        (epoch - 1, 16, ErrorCode.FENCED_LEADER_EPOCH, hint),
        (epoch, 16, ErrorCode.NOT_LEADER_OR_FOLLOWER, hint),
        (epoch, 15, ErrorCode.NOT_LEADER_OR_FOLLOWER, None),
        (epoch + 1, 16, ErrorCode.UNKNOWN_LEADER_EPOCH, None),
    ):
        response = cluster.run(fetch(cluster, 2, version, current_leader_epoch=sent))
        assert (only(response).error_code, only(response).current_leader) == (code, leader)
        endpoints = [(each.node_id, each.rack) for each in response.node_endpoints]
        assert endpoints == ([(1, "rack1")] if leader else [])


def test_a_new_leader_epoch_completes_a_waiting_fetch() -> None:
    cluster = Cluster()
    epoch = cluster.nodes[1].partition(TP).leader_epoch
    top = {"min_bytes": 1, "max_wait_ms": 90_000}
    waiting = cluster.outside.start(fetch(cluster, 1, top=top, current_leader_epoch=epoch))
    cluster.nodes[3].kill(power=False)
    cluster.wait(waiting.done)
    assert only(waiting.result()).error_code == ErrorCode.FENCED_LEADER_EPOCH


def test_an_offset_below_the_log_start_is_out_of_range_before_it_diverges() -> None:
    cluster = Cluster()
    cluster.produce(b"a", b"b", b"c")
    log = cluster.log(1)
    log.leader_epochs.assign(2, 3)
    cluster.nodes[1].partition(TP).leader_epoch = 2
    assert only(
        cluster.run(fetch(cluster, 1, fetch_offset=1, last_fetched_epoch=1))
    ).diverging_epoch
    log.increment_log_start_offset(2)
    below = only(cluster.run(fetch(cluster, 1, fetch_offset=1, last_fetched_epoch=1)))
    assert (below.error_code, below.diverging_epoch) == (ErrorCode.OFFSET_OUT_OF_RANGE, None)


# -- followers ----------------------------------------------------------------------------------


def test_an_unknown_replica_is_rejected_whatever_its_offset() -> None:
    cluster = Cluster()
    epoch = cluster.nodes[1].partition(TP).leader_epoch
    for sent, code in (
        (epoch, ErrorCode.UNKNOWN_LEADER_EPOCH),
        (-1, ErrorCode.NOT_LEADER_OR_FOLLOWER),
    ):
        fetching = fetch(
            cluster, 1, top={"replica_id": 9}, fetch_offset=7, current_leader_epoch=sent
        )
        assert only(cluster.run(fetching)).error_code == code


def test_a_follower_without_a_session_rotates_its_partitions() -> None:
    cluster = Cluster(
        partitions=3,
        max_incremental_fetch_session_cache_slots="0",
        replica_fetch_response_max_bytes="1000",
    )
    for tp in cluster.tps:
        for _ in range(50):
            append(cluster.log(1, tp), b"v" * 900)
    copied = [cluster.log(2, tp) for tp in cluster.tps]
    cluster.wait(lambda: sum(log.log_end_offset for log in copied) >= 30)
    ends = [log.log_end_offset for log in copied]
    assert max(ends) - min(ends) <= 1


def test_a_full_fetch_keeps_the_order_of_partitions_across_topics() -> None:
    order = [TopicPartition("a", 1), TopicPartition("b", 0), TopicPartition("a", 0)]
    request = FetchSessionHandler(100).request(
        dict.fromkeys(order, PartitionFetchParams(0, 0, 0)), ()
    )
    assert [(t.topic, p.partition) for t in request.topics for p in t.partitions] == order


def test_idle_followers_without_a_session_wait_in_a_rack_aware_cluster() -> None:
    cluster = Cluster(
        replica_selector_class=RACK_AWARE, max_incremental_fetch_session_cache_slots="0"
    )
    cluster.produce(b"a")
    before = cluster.network.messages
    pass_time(cluster, 3)
    assert cluster.network.messages - before < 100
    assert cluster.replicas_match()


def test_a_follower_does_not_append_batches_of_a_later_leader_epoch() -> None:
    """The leader's file was truncated and rewritten while the response was sent (KAFKA-18723)."""
    cluster = Cluster()
    cluster.produce(b"a")
    partitions = followed_by(cluster, 2)
    following = partitions._states[TP]
    epoch = following.leader_epoch
    records = b"".join(
        batch(b"x", base_offset=offset, leader_epoch=batch_epoch)[1]
        for offset, batch_epoch in ((1, epoch), (2, epoch + 1), (3, epoch))
    )
    partitions._take(following, PartitionData(high_watermark=4, records=records))
    log = cluster.log(2)
    assert (log.log_end_offset, log.high_watermark, log.leader_epochs.latest_epoch) == (2, 2, epoch)


def test_a_log_with_the_higher_epochs_of_another_cluster_is_replicated() -> None:
    """Logs that were taken over from Kafka keep their batches, while leader epochs restart."""
    cluster = Cluster()
    for epoch in (7, 7, 9):
        append(cluster.log(1), b"old", epoch=epoch)
    assert cluster.produce(b"new") is ErrorCode.NONE
    assert cluster.log(2).log_end_offset == cluster.log(3).log_end_offset == 4


def test_a_follower_is_never_sent_a_partial_first_batch(monkeypatch) -> None:
    cluster = Cluster(partitions=3, replica_fetch_max_bytes="1000")
    sizes, take = set(), FollowedPartitions._take

    def recorded(self, following, data):
        sizes.add(len(data.records))
        take(self, following, data)

    monkeypatch.setattr(FollowedPartitions, "_take", recorded)
    appended = {append(cluster.log(1, tp), b"v" * 2000).size for tp in cluster.tps}
    cluster.wait(lambda: all(map(cluster.replicas_match, cluster.tps)))
    assert sizes - {0} == appended
