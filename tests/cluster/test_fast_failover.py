"""Killed and hanging brokers are replaced without waiting for their ZooKeeper sessions.

The sessions outlast every wait of these tests, so only an eviction can make them pass.
"""

from collections.abc import Iterator

import pytest
from confluent_kafka import Producer, TopicPartition

from tests.cluster.clients import consumer
from tests.cluster.kafka_cluster import Cluster, running_cluster
from tests.cluster.verifiable_writer import Writer, compare_replicas, verify_records
from tests.support.broker_process import free_port, wait_for
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

SETTINGS = {
    "zookeeper.session.timeout.ms": "60000",
    "fast.failover.grace.ms": "1000",  # a busy machine may stall a broker for longer than usual
}


@pytest.fixture(scope="module")
def cluster(zookeeper: ZooKeeper, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("fast-failover")
    with running_cluster(zookeeper, directory, settings=SETTINGS) as members:
        yield members


def logged(cluster: Cluster, text: str) -> None:
    wait_for(f"the log line {text!r}", lambda: text in cluster.logs())


@pytest.mark.long
def test_producers_continue_after_the_controller_and_then_another_broker_are_killed(
    cluster: Cluster,
) -> None:
    cluster.create("t", min_insync_replicas="2")
    writer = Writer(cluster, "t").start()
    for is_controller in (True, False):
        controller = cluster.controller()
        victim = next(each for each in cluster.running if (each is controller) == is_controller)
        victim.kill()
        cluster.wait_for_brokers({member.broker_id for member in cluster.running})
        writer.progress()
        logged(cluster, f"did not answer in ZooKeeper broker={victim.broker_id}")
        victim.start()
        cluster.wait_for_isr("t", 3)
    writer.stop()
    verify_records(writer)
    assert compare_replicas(cluster, "t") > 0


def test_producers_continue_while_the_controller_hangs(cluster: Cluster) -> None:
    cluster.create("hanging", min_insync_replicas="2")
    writer = Writer(cluster, "hanging").start()
    frozen = cluster.controller()
    frozen.pause()
    logged(cluster, f"is silent and did not answer in ZooKeeper broker={frozen.broker_id}")
    cluster.wait_for_isr("hanging", 2)
    frozen.kill()  # a broker that survives its eviction would be exempt in the other tests
    writer.progress()
    frozen.start()
    cluster.wait_for_isr("hanging", 3)
    writer.stop()
    verify_records(writer)


def test_a_transaction_with_offsets_commits_after_its_coordinators_are_killed(
    cluster: Cluster,
) -> None:
    cluster.create("orders", partitions=1)
    reader = consumer(cluster, "billing")
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "billing"})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce("orders", b"1")
    offsets = [TopicPartition("orders", 0, 1)]
    producer.send_offsets_to_transaction(offsets, reader.consumer_group_metadata(), 30)
    producer.flush(30)
    victim = cluster.coordinator("billing", transactional=True)
    victim.kill()
    producer.commit_transaction(30)
    victim.start()
    cluster.wait_for_isr("__consumer_offsets", 3)
    victim = cluster.coordinator("billing")
    victim.kill()
    assert reader.committed([TopicPartition("orders", 0)], 30)[0].offset == 1
    reader.close()
    victim.start()


@pytest.mark.long
def test_killed_brokers_restart_without_waiting_for_their_own_sessions(cluster: Cluster) -> None:
    cluster.stop()
    cluster[3].launch()
    logged(cluster, "Evicted the registration of this broker's previous process broker=3")
    cluster[3].await_ready()
    cluster.wait_for_brokers({3})
    cluster[1].start()
    cluster[2].start()
    cluster.wait_for_brokers({1, 2, 3})


def test_an_unreachable_broker_is_evicted_only_if_it_also_stalls(cluster: Cluster) -> None:
    unreachable = cluster.add(4, {"advertised.listeners": f"PLAINTEXT://127.0.0.1:{free_port()}"})
    unreachable.launch()
    logged(cluster, "check firewalls and advertised.listeners broker=4 at")
    unreachable.pause()
    logged(cluster, "did not answer in ZooKeeper broker=4")
    unreachable.resume()
    logged(cluster, "Fast failover is off for this broker for a while broker=4")
    logged(cluster, "Rejoined the cluster broker=4")
    unreachable.kill()
