"""Directed tests of followers, for situations that random faults rarely produce."""

import asyncio
import errno

import pytest

from kavka.broker.fetch import reader
from kavka.config import topic as topic_settings
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    PartitionData,
)
from kavka.protocol.records.batch import Record, build_batch
from kavka.protocol.topics import TopicPartition
from kavka.replication.fetching import reconciliation
from kavka.replication.fetching.followed_partitions import FollowedPartitions
from kavka.replication.fetching.manager import FetcherManager
from kavka.storage.log.fetch_slice import FetchSlice
from kavka.storage.log.log import Log
from kavka.storage.log.truncation import truncate_fully
from tests.simulator.cluster import TP, Cluster
from tests.simulator.steps import RACK_AWARE, kill, pass_time
from tests.simulator.store import SESSION_TIMEOUT
from tests.support.scale import scaled

pytestmark = pytest.mark.simulator


def test_acks_all_takes_one_round_trip_and_not_the_fetch_wait_time() -> None:
    """An append completes the followers' delayed fetches at once."""
    cluster = Cluster()
    cluster.produce(b"first")
    began = cluster.world.now
    for number in range(20):
        assert cluster.produce(b"%d" % number) is ErrorCode.NONE
    assert cluster.world.now - began < 20 * 0.1
    cluster.wait(cluster.replicas_match)


def test_acks_all_with_synchronous_flush_does_not_wait_for_the_fetch_timeout() -> None:
    """A flush that ends while a fetch is delayed at the leader is reported by a second fetch."""
    cluster = Cluster(partitions=3, log_flush_interval_messages="1")
    began = cluster.world.now
    for number in range(20):
        assert cluster.produce(b"x", tp=cluster.tps[number % 3]) is ErrorCode.NONE
    assert cluster.world.now - began < 20 * 0.1
    for tp in cluster.tps:
        for number in cluster.nodes:
            assert cluster.log(number, tp).recovery_point == cluster.log(number, tp).log_end_offset


def test_flushing_all_partitions_at_once_does_not_wait_for_the_fetch_timeout() -> None:
    """The fetch session is then empty, and the first flush that ends opens a new one."""
    cluster = Cluster(
        partitions=12,
        log_flush_interval_messages="1",
        replica_fetch_wait_max_ms="5000",
        replica_socket_timeout_ms="30000",
        replica_lag_time_max_ms="30000",
    )
    cluster.world.run(cluster.world.now + 11)  # until the first sessions have all partitions
    process = cluster.nodes[1].process
    replicas = process.broker.replicas
    led = [tp for tp in cluster.tps if replicas.partition(*tp).is_leader]
    assert len(led) > 1

    def append_to_all() -> None:
        for tp in led:
            batch = build_batch([Record(0, 1, None, b"x")], base_offset=0)
            replicas.append_internal(*tp, bytearray(batch))

    for end in range(1, 6):
        process.loop.call_soon(append_to_all)
        cluster.world.run(cluster.world.now + 1)
        assert {cluster.log(1, tp).high_watermark for tp in led} == {end}


def test_a_fetcher_reconnects_after_a_bug(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster()
    cluster.produce(b"first")
    reported: list[str] = []
    monkeypatch.setattr(cluster.world, "violation", reported.append)
    with monkeypatch.context() as patch:
        patch.setattr(FollowedPartitions, "request", lambda *_: 1 // 0)
        cluster.wait(lambda: len(reported) >= 2)
    assert "ZeroDivisionError" in reported[0]
    assert cluster.produce(b"second", acks=1) is ErrorCode.NONE
    cluster.wait(cluster.replicas_match)


def test_a_backlog_larger_than_one_fetch_response_is_replicated() -> None:
    cluster = Cluster(
        partitions=8, replica_fetch_response_max_bytes="3000", replica_fetch_max_bytes="1000"
    )
    for tp in cluster.tps:
        for _ in range(4):
            assert cluster.produce(b"v" * 900, tp=tp, acks=1) is ErrorCode.NONE
    for tp in cluster.tps:
        cluster.wait(lambda tp=tp: cluster.replicas_match(tp))
        assert cluster.log(2, tp).log_end_offset == 4


def test_a_batch_larger_than_all_fetch_limits_is_replicated() -> None:
    cluster = Cluster(
        partitions=3,
        replica_fetch_response_max_bytes="500",
        replica_fetch_max_bytes="100",
        log_segment_bytes="1000000",
    )
    for tp in cluster.tps:
        assert cluster.produce(b"v" * 50_000, tp=tp) is ErrorCode.NONE


def test_a_follower_below_the_leaders_log_start_offset_restarts_its_log_there() -> None:
    cluster = Cluster()
    cluster.produce(b"a")
    cluster.nodes[3].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1, 2})
    for _ in range(10):
        cluster.produce(b"b")
    cluster.wait(lambda: cluster.log(2).high_watermark == 11)
    for number in (1, 2):
        cluster.log(number).increment_log_start_offset(8)
    cluster.nodes[3].start()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert cluster.log(3).log_start_offset == 8
    assert cluster.produce(b"c") is ErrorCode.NONE
    assert cluster.log(3).log_end_offset == 12


@pytest.mark.parametrize("start", [1, 5], ids=["in the first batch it lacks", "in a later one"])
@pytest.mark.parametrize("has", [0, 1])
def test_a_follower_gets_the_batch_that_contains_the_leaders_log_start_offset(
    has: int, start: int
) -> None:
    """Records can be deleted up to any offset, but only whole batches are copied."""
    cluster = Cluster()
    for _ in range(has):
        cluster.produce(b"a")
    cluster.nodes[3].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1, 2})
    for _ in range(3):
        cluster.produce(b"b", b"c", b"d")
    cluster.log(1).increment_log_start_offset(has + start)
    cluster.nodes[3].start()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert (cluster.log(3).log_start_offset, cluster.log(3).log_end_offset) == (
        has + start,
        has + 9,
    )


def test_an_empty_follower_whose_end_is_inside_a_batch_gets_that_batch() -> None:
    """This follows an unclean election if the follower had deleted more than the new leader."""
    cluster = Cluster()
    cluster.nodes[3].process.loop.pause()
    truncate_fully(cluster.log(3), 1)
    assert cluster.produce(b"a", b"b", b"c", acks=1) is ErrorCode.NONE
    cluster.nodes[3].process.loop.resume()
    cluster.wait(lambda: cluster.log(3).high_watermark == 3)


def test_a_new_log_start_offset_reaches_followers_with_the_next_response() -> None:
    cluster = Cluster()
    cluster.produce(b"a", b"b", b"c")
    cluster.wait(cluster.replicas_match)
    cluster.log(1).increment_log_start_offset(2)
    cluster.wait(lambda: cluster.log(2).log_start_offset == cluster.log(3).log_start_offset == 2)


def test_offsets_are_applied_from_a_response_whose_records_are_duplicates() -> None:
    """The leader does not resend the offsets that came with an outdated response."""
    cluster = Cluster()
    cluster.produce(b"a", b"b", b"c")
    cluster.wait(cluster.replicas_match)
    process = cluster.nodes[2].process
    assert process is not None
    manager = process.broker.replicas._fetchers
    assert isinstance(manager, FetcherManager)
    (partitions,) = (
        each.partitions for each in manager._fetchers.values() if TP in each.partitions.lags()
    )
    data = PartitionData(
        high_watermark=3,
        log_start_offset=1,
        records=cluster.log(1).read(0, 1 << 20, 3).view(),
    )
    partitions._take(partitions._states[TP], data)
    assert (cluster.log(2).log_start_offset, cluster.log(2).log_end_offset) == (1, 3)


def test_a_follower_with_a_full_disk_backs_off_and_resumes_once_there_is_space() -> None:
    cluster = Cluster(log_segment_bytes="1000000", min_insync_replicas="2")
    cluster.produce(b"a")
    fs = cluster.nodes[3].fs
    before = fs.capacity
    fs.capacity = 0
    while cluster.log(3).log_end_offset == cluster.log(1).log_end_offset:
        assert cluster.produce(b"v" * 60_000, acks=1) is ErrorCode.NONE
        cluster.world.run(cluster.world.now + 0.5)
    messages = cluster.network.messages
    cluster.wait(lambda: cluster.isr() == {1, 2})
    assert cluster.network.messages - messages < 200, "the follower must back off"
    assert cluster.produce(b"v" * 1000) is ErrorCode.NONE
    fs.capacity = before
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    cluster.wait(cluster.replicas_match)


def test_a_follower_whose_appends_fail_does_not_fetch_the_records_over_and_over(
    monkeypatch,
) -> None:
    cluster = Cluster()
    append, failures = Log.append_as_follower, []

    def fail_on_broker_3(log, *arguments):
        if log is cluster.log(3):
            failures.append(log)
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The disk is full.")
        return append(log, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(Log, "append_as_follower", fail_on_broker_3)
        assert cluster.produce(b"a", acks=1) is ErrorCode.NONE
        pass_time(cluster, 2)
    assert 0 < len(failures) < 20
    cluster.wait(cluster.replicas_match)


def test_a_follower_takes_the_offsets_of_a_response_whose_records_are_null(monkeypatch) -> None:
    """The protocol allows null in place of no records."""
    cluster = Cluster()
    take = FollowedPartitions.take

    def with_nulls(self, number, response):
        for data in (each for topic in response.responses for each in topic.partitions):
            data.records = data.records or None
        take(self, number, response)

    monkeypatch.setattr(FollowedPartitions, "take", with_nulls)
    assert cluster.produce(b"a") is ErrorCode.NONE
    cluster.wait(lambda: cluster.log(2).high_watermark == cluster.log(3).high_watermark == 1)


def stop_following(cluster: Cluster, broker_id: int) -> None:
    """Do what a StopReplica without a deletion does, which starts no leader epoch."""
    cluster.nodes[broker_id].process.broker.replicas._fetchers.unfollow(TP)


def test_late_records_for_a_stopped_replica_do_not_disturb_the_others(monkeypatch) -> None:
    cluster = Cluster(partitions=2)
    pass_time(cluster, 1)
    connections = {each for each in cluster.network.links if each.direction in ((2, 1), (3, 1))}
    take = FollowedPartitions.take

    def stop_first(self, number, response):
        if any(data.records for topic in response.responses for data in topic.partitions):
            for follower in (2, 3):
                stop_following(cluster, follower)
        take(self, number, response)

    monkeypatch.setattr(FollowedPartitions, "take", stop_first)
    assert cluster.produce(b"late", acks=1) is ErrorCode.NONE
    assert cluster.produce(b"other", tp=cluster.tps[1]) is ErrorCode.NONE
    assert cluster.log(2).log_end_offset == cluster.log(3).log_end_offset == 0
    assert connections and connections <= cluster.network.links.keys()


def test_a_late_comparison_does_not_truncate_a_stopped_replica(monkeypatch) -> None:
    cluster = Cluster()
    for number in (2, 3):
        cluster.network.cut(1, number)
    assert cluster.produce(b"never replicated", acks=1) is ErrorCode.NONE
    kill(cluster, 1)
    cluster.network.heal_all()
    cluster.wait(lambda: cluster.leads(2))
    assert cluster.produce(b"committed", to=2) is ErrorCode.NONE
    read_epochs, responses = reconciliation.read_epochs, []

    def stop_first(body):
        stop_following(cluster, 1)
        responses.append(read_epochs(body))
        return responses[-1]

    monkeypatch.setattr(reconciliation, "read_epochs", stop_first)
    cluster.nodes[1].start()
    cluster.wait(lambda: responses)
    pass_time(cluster, 1)
    assert responses[0][TP].end_offset == 0
    assert cluster.log(1).log_end_offset == 1


def test_a_followers_disk_failure_does_not_affect_the_other_replicas() -> None:
    cluster = Cluster()
    cluster.produce(b"a")
    log = cluster.log(3)
    log.health.go_offline(OSError(errno.EIO, "broken"), "broken")
    cluster.produce(b"b", acks=1)
    cluster.wait(lambda: cluster.isr() == {1, 2})
    assert cluster.produce(b"c") is ErrorCode.NONE


def test_acks_all_below_min_isr_is_rejected_before_the_append() -> None:
    cluster = Cluster(min_insync_replicas="3")
    assert cluster.produce(b"a") is ErrorCode.NONE
    cluster.nodes[3].kill(power=False)
    partition = cluster.nodes[1].partition(TP)
    assert partition is not None
    cluster.wait(lambda: partition.isr.members == [1, 2])
    end = cluster.log(1).log_end_offset
    assert cluster.produce(b"b") is ErrorCode.NOT_ENOUGH_REPLICAS
    assert cluster.log(1).log_end_offset == end
    assert cluster.produce(b"c", acks=1) is ErrorCode.NONE


def test_a_paused_follower_leaves_the_isr_and_rejoins_it() -> None:
    cluster = Cluster()
    process = cluster.nodes[2].process
    assert process is not None
    process.loop.pause()
    cluster.produce(b"a", acks=1)
    cluster.wait(lambda: cluster.isr() == {1, 3})
    assert cluster.produce(b"b") is ErrorCode.NONE
    process.loop.resume()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    cluster.wait(cluster.replicas_match)


def throttle(cluster: Cluster, side: str) -> None:
    for node in cluster.nodes.values():
        process = node.process
        assert process is not None
        config = process.broker.config
        config.set_dynamic_broker({f"{side}.replication.throttled.rate": "5000"})
        throttled = topic_settings.resolve({f"{side}.replication.throttled.replicas": "*"}, config)
        process.broker.replicas.update_topic_config("t", throttled)


@pytest.mark.parametrize("side", ["leader", "follower"])
def test_a_replica_is_throttled_only_until_it_joins_the_isr(side: str) -> None:
    cluster = Cluster(
        log_retention_ms="-1",  # or the replica catches up when the records expire
        log_segment_bytes="1000000",
        replica_fetch_max_bytes="5000",
        replica_fetch_response_max_bytes="5000",
    )
    cluster.nodes[3].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1, 2})
    for number in range(40):
        assert cluster.produce(b"%d" % (number % 10) * 4000) is ErrorCode.NONE
    cluster.nodes[3].start()
    while cluster.nodes[3].partition(TP) is None:  # in steps too short for several fetches
        cluster.world.run(cluster.world.now + 0.001)
    size = cluster.log(1).size
    throttle(cluster, side)
    left = size - cluster.log(3).size
    seconds = cluster.wait(lambda: cluster.isr() == {1, 2, 3}, 60)
    assert left > 150_000
    assert 0.85 < seconds / (left / 5000) < 1.3
    began = cluster.world.now
    for _ in range(5):
        assert cluster.produce(b"y" * 4000) is ErrorCode.NONE
    assert cluster.world.now - began < 1, "a replica in sync is not throttled"


def test_a_replica_in_sync_follows_a_new_leader_without_waiting_for_the_throttle() -> None:
    cluster = Cluster(log_segment_bytes="1000000")
    throttle(cluster, "follower")
    for _ in range(20):
        assert cluster.produce(b"y" * 4000) is ErrorCode.NONE
    cluster.nodes[1].kill(power=False)
    cluster.wait(lambda: cluster.leads(2))
    assert cluster.produce(b"z", to=2) is ErrorCode.NONE
    assert cluster.isr() == {2, 3}


def test_a_new_leader_is_followed_at_once_while_another_fetch_is_delayed() -> None:
    """Log reconciliation must not wait for the delayed fetches of partitions that moved first."""
    cluster = Cluster(partitions=6, replica_fetch_wait_max_ms="1900")
    for tp in cluster.tps:
        cluster.produce(b"a", tp=tp)
    cluster.nodes[1].kill(power=False)
    cluster.wait(lambda: all(cluster.isr(tp) == {2, 3} for tp in cluster.tps))

    def settled(tp: TopicPartition) -> bool:
        found = (cluster.nodes[number].partition(tp) for number in (2, 3))
        return any(each is not None and each.is_leader and each.is_settled for each in found)

    assert cluster.wait(lambda: all(map(settled, cluster.tps))) < 0.5
    began = cluster.world.now
    for tp in cluster.tps:
        leader = next(number for number in (2, 3) if cluster.leads(number, tp))
        assert cluster.produce(b"b", tp=tp, to=leader) is ErrorCode.NONE
    assert cluster.world.now - began < 1


def test_the_rack_aware_selector_directs_a_consumer_to_its_own_rack() -> None:
    cluster = Cluster(replica_selector_class=RACK_AWARE)
    cluster.produce(b"a", b"b")
    cluster.wait(cluster.replicas_match, 0.3)
    sent_on = cluster.consume(1, 0, "rack2")
    assert (sent_on.error_code, sent_on.preferred_read_replica) == (0, 2)
    assert not sent_on.records
    near = cluster.consume(2, 0, "rack2")
    assert (near.error_code, near.preferred_read_replica) == (0, -1)
    assert near.high_watermark == 2
    assert near.records
    for rack in ("rack1", "elsewhere", ""):
        local = cluster.consume(1, 0, rack)
        assert (local.error_code, local.preferred_read_replica) == (0, -1)
        assert local.records


def test_a_follower_serves_records_as_soon_as_they_are_committed() -> None:
    """The follower learns a new high watermark at once, not with the next records."""
    cluster = Cluster(replica_selector_class=RACK_AWARE, replica_fetch_wait_max_ms="1900")
    cluster.network.delay = lambda: 0.001  # without the random stalls
    for number in range(5):
        waiting = cluster.outside.start(cluster.fetch(2, number, "rack2", 1500))
        cluster.world.run(cluster.world.now + 0.05)
        cluster.produce(b"x")
        began = cluster.world.now
        cluster.wait(waiting.done)
        assert waiting.result().records
        assert cluster.world.now - began < 0.2


def test_a_follower_rejects_offsets_past_its_end_and_consumers_without_a_selector() -> None:
    cluster = Cluster(replica_selector_class=RACK_AWARE)
    cluster.produce(b"a")
    assert cluster.consume(2, 7, "rack2").error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    plain = Cluster()
    plain.produce(b"a")
    assert plain.consume(2, 0, "rack2").error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert plain.consume(1, 0, "rack2").preferred_read_replica == -1


@pytest.mark.parametrize("seed", range(scaled(5)))
def test_a_leader_that_restarts_quickly_after_a_power_loss_gives_up_leadership(seed: int) -> None:
    """The broker must give up leadership itself, because its session has not expired.

    Only the other replicas still have the records that it lost.
    """
    cluster = Cluster(min_insync_replicas="2")
    for number in range(30):
        assert cluster.produce(b"%d" % number) is ErrorCode.NONE
    cluster.world.random.seed(seed)
    cluster.nodes[1].kill(power=True)
    cluster.nodes[1].start()
    cluster.wait(lambda: cluster.isr() == {2, 3})
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    cluster.wait(cluster.replicas_match)
    assert cluster.log(1).log_end_offset == 30
    assert not cluster.leads(1)


@pytest.mark.parametrize("seed", range(5))
def test_a_sole_replica_with_synchronous_flush_survives_a_power_loss(
    seed: int,
) -> None:
    cluster = Cluster(log_flush_interval_messages="1", min_insync_replicas="1")
    for number in (2, 3):
        cluster.nodes[number].kill(power=False)
    cluster.wait(lambda: cluster.isr() == {1})
    for number in range(10):
        assert cluster.produce(b"%d" % number) is ErrorCode.NONE
    cluster.world.random.seed(seed)
    cluster.nodes[1].kill(power=True)
    cluster.nodes[1].start()
    cluster.wait(lambda: cluster.leads(1))
    assert cluster.log(1).log_end_offset == 10


@pytest.mark.parametrize("survivor", [1, 2])
@pytest.mark.parametrize("wait", [0, 5])
def test_any_replica_with_synchronous_flush_leads_after_all_lost_power(survivor, wait) -> None:
    cluster = Cluster(log_flush_interval_messages="1")
    assert cluster.produce(b"kept") is ErrorCode.NONE
    for node in cluster.nodes.values():
        node.kill(power=True)
    cluster.world.run(cluster.world.now + wait)
    cluster.nodes[survivor].start()
    cluster.wait(lambda: cluster.leads(survivor))
    assert cluster.log(survivor).log_end_offset == 1


def stop_without_zookeeper(cluster: Cluster) -> "asyncio.Task[None]":
    """Shut broker 1 down after it has noticed that ZooKeeper is unreachable."""
    process = cluster.nodes[1].process
    assert process is not None
    membership = process.membership
    assert membership is not None
    cluster.zookeeper.cut.add(1)
    cluster.wait(lambda: not membership._controlled_shutdown._connected.is_set())
    return process.loop.start(process.stop())


def test_controlled_shutdown_waits_for_zookeeper_to_come_back() -> None:
    cluster = Cluster()
    cluster.produce(b"a")
    stopping = stop_without_zookeeper(cluster)
    cluster.world.run(cluster.world.now + 0.1)
    assert not stopping.done()
    assert cluster.leads(1)
    cluster.zookeeper.cut.remove(1)
    cluster.wait(lambda: cluster.leads(2) and cluster.isr() == {2, 3}, SESSION_TIMEOUT / 2)
    cluster.wait(stopping.done)
    assert cluster.produce(b"b", to=2) is ErrorCode.NONE


def test_a_broker_shuts_down_even_if_zookeeper_stays_unreachable() -> None:
    cluster = Cluster()
    stopping = stop_without_zookeeper(cluster)
    cluster.wait(stopping.done, 60)
    cluster.wait(lambda: cluster.leads(2))


def test_idle_partitions_are_skipped_only_for_authorized_followers(monkeypatch) -> None:
    cluster = Cluster(
        partitions=20,
        authorizer_class_name="kafka.security.authorizer.AclAuthorizer",
        super_users="User:ANONYMOUS",
    )
    cluster.world.run(cluster.world.now + 2)
    read, read_partitions = reader.PartitionRead, set()

    def counted(entry, partition):
        read_partitions.add(entry.index)
        return read(entry, partition)

    monkeypatch.setattr(reader, "PartitionRead", counted)
    assert cluster.produce(b"one") is ErrorCode.NONE
    cluster.world.run(cluster.world.now + 2)
    assert read_partitions == {0}
    cluster.nodes[1].process.broker.authorizer.restrict_listeners({"PLAINTEXT": frozenset()})
    cluster.wait(lambda: len(read_partitions) == len(cluster.tps))


def test_a_high_watermark_that_a_follower_ignored_is_sent_again(monkeypatch) -> None:
    """The high watermark arrived during reconciliation for a new epoch of the same leader."""
    cluster = Cluster(partitions=2)
    take = FollowedPartitions.take

    def late(self, number, response):
        for data in (each for topic in response.responses for each in topic.partitions):
            following = self._states[TopicPartition("t", data.partition_index)]
            if data.high_watermark == 1 and following not in missed:
                missed.append(following)
                self._ready(following)  # as after reconciliation: older responses are ignored
        take(self, number, response)

    missed = []
    monkeypatch.setattr(FollowedPartitions, "take", late)
    assert cluster.produce(b"the last one") is ErrorCode.NONE
    cluster.wait(lambda: len(missed) == 2)
    cluster.wait(lambda: all(cluster.log(node).high_watermark == 1 for node in (2, 3)))


@pytest.mark.parametrize("cold", [False, True])
def test_a_high_watermark_delayed_by_a_disk_read_is_sent_again(cold: bool, monkeypatch) -> None:
    """During a disk read the follower may send a new fetch, and then ignores the old response."""
    cluster = Cluster(partitions=2)
    assert cluster.produce(b"on the disk") is ErrorCode.NONE
    cluster.nodes[3].process.loop.pause()
    monkeypatch.setattr(FetchSlice, "is_cached", lambda self: not cold)
    monkeypatch.setattr("kavka.storage.maintenance.scrubber.Scrubber.must_verify", lambda *_: False)
    monkeypatch.setattr("kavka.storage.log.log.Log.read_recent", lambda *_: None)

    async def fetch_twice() -> list[int]:
        link = await cluster.network.connect(1, 10.0)

        async def fetch(offsets: dict[int, int], **session: int) -> FetchResponse:
            entries = [
                FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=1000)
                for index, offset in offsets.items()
            ]
            topics = [FetchTopic(topic="t", partitions=entries)]
            request = FetchRequest(replica_id=3, max_bytes=1000, topics=topics, **session)
            return await link.send(request, FetchResponse, 11, 10.0)

        first = await fetch({0: 0, 1: 0}, session_epoch=0)
        second = await fetch({0: 1}, session_id=first.session_id, session_epoch=1)
        return [data.partition_index for topic in second.responses for data in topic.partitions]

    assert (1 in cluster.run(fetch_twice())) is cold


def test_followers_replicate_when_clients_are_limited_to_old_versions() -> None:
    cluster = Cluster(compatibility="1.1.0")
    cluster.nodes[1].kill(power=False)
    cluster.wait(lambda: cluster.leads(2))
    cluster.nodes[1].start()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})  # only a fetch brings a follower back
