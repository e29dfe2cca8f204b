"""A Java producer that goes on at a new leader, while the old leader's responses are missing."""

from contextlib import closing

import pytest

from kavka.client.admin import elections, reassignment
from kavka.protocol.topics import TopicPartition
from kavka.storage.producers.entry import BATCHES_KEPT
from tests.cluster.kafka_cluster import Cluster
from tests.cluster.proxy import Proxies
from tests.support import pipelining
from tests.support.admin import run_admin
from tests.support.broker_process import wait_for
from tests.support.exactly_once import read_all

pytestmark = [pytest.mark.long, pytest.mark.java]

PARTITION = TopicPartition("t", 0)
NAME = "late-producer"
NUMBERS = list(range(20))
SETTINGS = {
    "batch.size": 1,  # each record is a batch
    "linger.ms": 0,
    "metadata.max.age.ms": 10_000,  # nothing else tells the producer of the new leader
    "request.timeout.ms": 110_000,  # the test decides when the retries begin
}
TRANSACTION = {"transactional.id": "id", "transaction.timeout.ms": 300_000}


@pytest.fixture
def proxied(zookeeper, tmp_path):
    """Provide a cluster whose broker 1 leads the partition, and the proxy in front of it."""
    cluster = Cluster(zookeeper, tmp_path)
    with closing(Proxies({1: cluster[1].port})) as proxy:
        cluster[1].settings["advertised.listeners"] = f"PLAINTEXT://127.0.0.1:{proxy.ports[1]}"
        try:
            cluster.start().create(PARTITION.topic, replica_assignment=[[1, 2, 3]])
            yield cluster, proxy
        finally:
            cluster.stop()


def stored_numbers(cluster):
    values = read_all(cluster, PARTITION.topic, isolation="read_uncommitted")
    return pipelining.numbers_by_producer(values)[NAME]


def elect(cluster, *replicas):
    """Make the first replica the leader."""
    plan = {PARTITION: [*replicas]}
    assert not any(run_admin(cluster, lambda client: reassignment.submit(client, plan)).values())

    def is_elected():
        run_admin(cluster, lambda c: elections.elect_leaders(c, elections.Election.PREFERRED, plan))
        views = [cluster.metadata(each).topics[PARTITION.topic] for each in cluster.running]
        return all(topic.partitions[0].leader == replicas[0] for topic in views)

    wait_for("the election", is_elected)


def overtake_unanswered_batches(cluster, proxy, start, settings):
    """Have broker 1 store five batches without a response, and broker 2 all later ones."""
    proxy.mute_after = f"{NAME} 0".encode()
    settings = {"bootstrap.servers": cluster[2].bootstrap, **SETTINGS, **settings}
    future = start(pipelining.Job(NAME, PARTITION.topic, 1, len(NUMBERS), 0, settings))
    wait_for("the first batches", lambda: len(stored_numbers(cluster)) == BATCHES_KEPT)
    proxy.mute_after = None
    elect(cluster, 2, 1, 3)
    wait_for("the later batches", lambda: stored_numbers(cluster) == NUMBERS)
    assert not future.done()
    return future


@pytest.mark.parametrize("settings", [{}, TRANSACTION], ids=["plain", "transaction"])
def test_the_new_leader_acknowledges_the_retries(proxied, settings):
    cluster, proxy = proxied
    with pipelining.java_producers() as start:
        future = overtake_unanswered_batches(cluster, proxy, start, settings)
        proxy.cut(1)
        outcome = future.result(300)
    assert outcome.errors == []
    assert sorted(outcome.acknowledged) == stored_numbers(cluster) == NUMBERS


def test_after_a_second_leader_change_the_retries_fail_and_are_not_stored_again(proxied):
    cluster, proxy = proxied
    # Java renumbers a batch that gets a sequence error after it has given up the one before.
    # Without a limit on retries, it also does so if any error arrives just at a batch's deadline.
    few_retries = {"retries": 6}
    with pipelining.java_producers() as start:
        future = overtake_unanswered_batches(cluster, proxy, start, few_retries)
        elect(cluster, 3, 1, 2)
        proxy.cut(1)
        outcome = future.result(300)
    assert stored_numbers(cluster) == NUMBERS
    assert outcome.errors == ["NotEnoughReplicasException"] * BATCHES_KEPT
