"""Followers eventually catch up with a leader that returns random errors.

Two fetches may be in flight, so a response can arrive for a partition that the previous response
left in backoff, flushing or truncating. Random faults rarely produce these interleavings.
"""

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.replication.fetching import reconciliation
from kavka.replication.fetching.followed_partitions import FollowedPartitions
from tests.simulator.cluster import Cluster
from tests.simulator.steps import kill, produce
from tests.support.scale import scaled

pytestmark = pytest.mark.simulator

RETRIABLE = (
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.UNKNOWN_LEADER_EPOCH,
    ErrorCode.KAFKA_STORAGE_ERROR,
)


def inject_random_errors(cluster: Cluster, patch: pytest.MonkeyPatch, injected: list[int]) -> None:
    """Inject errors into the leader's responses as the followers read them."""
    rng = cluster.world.random
    take = FollowedPartitions.take

    def inject(responses, codes):
        for reply in responses:
            if rng.random() < 0.3:
                reply.error_code = rng.choice(codes)
                injected.append(reply.error_code)

    def take_with_errors(self, number, response):
        for topic in response.responses:
            inject(topic.partitions, (*RETRIABLE, *[ErrorCode.OFFSET_OUT_OF_RANGE] * 2))
        take(self, number, response)

    def with_errors(read):
        def read_with_errors(body):
            responses = read(body)
            inject(responses.values(), RETRIABLE)
            return responses

        return read_with_errors

    patch.setattr(FollowedPartitions, "take", take_with_errors)
    patch.setattr(reconciliation, "read_epochs", with_errors(reconciliation.read_epochs))
    patch.setattr(reconciliation, "read_offsets", with_errors(reconciliation.read_offsets))


@pytest.mark.parametrize("seed", range(scaled(12)))
def test_followers_catch_up_when_the_leader_stops_returning_errors(seed: int) -> None:
    synced = {"log_flush_interval_messages": "1"} if seed % 2 else {}
    cluster = Cluster(partitions=4, **synced)
    world, network = cluster.world, cluster.network
    rng = world.random
    rng.seed(seed)
    injected: list[int] = []
    sent = []
    with pytest.MonkeyPatch.context() as patch:
        inject_random_errors(cluster, patch, injected)
        # Slow responses make backoffs end while requests are in flight.
        patch.setattr(network, "delay", lambda: rng.choice((0.001, 0.01, 0.06)) * rng.random())
        for number in range(150):
            if number == 60:  # forces a new leader epoch and log reconciliation
                cluster.nodes[3].kill(power=False)
                cluster.nodes[3].start()
            sending = cluster.send(b"x", tp=rng.choice(cluster.tps), acks=1)
            sent.append(cluster.outside.start(sending))
            world.run(world.now + rng.uniform(0.0, 0.05))
        cluster.wait(lambda: all(each.done() for each in sent))
    assert {each.result() for each in sent} == {ErrorCode.NONE}
    assert len(injected) > 20
    cluster.wait(lambda: all(cluster.isr(tp) == {1, 2, 3} for tp in cluster.tps))
    logs = [cluster.log(node, tp) for node in cluster.nodes for tp in cluster.tps]
    cluster.wait(lambda: sum(log.high_watermark for log in logs) == 3 * len(sent))


def with_a_follower_below_the_log_start() -> Cluster:
    """Return a cluster whose stopped broker 3 must compare its log, and then reset it."""
    cluster = Cluster()
    produce(cluster, 1)
    kill(cluster, 3)
    produce(cluster, 10)
    for number in (1, 2):
        cluster.log(number).increment_log_start_offset(8)
    return cluster


@pytest.mark.parametrize(
    ("reader", "call"),
    [("read_epochs", 1), ("read_deletions", 1), ("read_offsets", 1), ("read_offsets", 2)],
    ids=["epochs", "deletions", "log end", "log start"],
)
def test_a_follower_asks_again_if_a_response_omits_its_partition(reader, call, monkeypatch):
    cluster = with_a_follower_below_the_log_start()
    read, calls = getattr(reconciliation, reader), []

    def omit_once(body):
        calls.append(body)
        return {} if len(calls) == call else read(body)

    monkeypatch.setattr(reconciliation, reader, omit_once)
    cluster.nodes[3].start()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert len(calls) > call


@pytest.mark.parametrize("builder", ["epochs_request", "deletions_request"])
def test_a_follower_asks_again_if_its_request_is_lost_with_the_connection(builder, monkeypatch):
    cluster = with_a_follower_below_the_log_start()
    build, requests = getattr(reconciliation, builder), []

    def lose_the_first(*arguments):
        if not requests:
            cluster.network.reject(3, 1)
            cluster.network.admit(3, 1)
        requests.append(build(*arguments))
        return requests[-1]

    monkeypatch.setattr(reconciliation, builder, lose_the_first)
    cluster.nodes[3].start()
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert len(requests) > 1
