"""``kavka salvage`` on one broker of a cluster whose replicas all have the same damage."""

import pytest
from confluent_kafka import Producer

from tests.support.broker_process import wait_for
from tests.support.cli import kavka, run
from tests.support.damage import flip_batches, read_with_librdkafka
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]


def test_the_other_replicas_copy_a_salvaged_one(cluster):
    cluster.create("t", 1)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "x"})
    producer.init_transactions(60)

    def transact(value):
        producer.begin_transaction()
        producer.produce("t", value)
        producer.flush(30)
        (producer.abort_transaction if value == "aborted" else producer.commit_transaction)(30)

    for value in ("aborted", "a", "aborted", "lost", "b"):
        transact(value)
    for member in cluster.running:
        flip_batches(next(member.data_dir.glob("t-0/*.log")), 1, 3, 6)
    first = cluster.leader("t")
    assert kavka(first, "scrub --start --wait").stderr.count("1 to 1, 3 to 3, 6 to 6") == 3
    first.stop()
    assert "Salvaged 1 of" in run("salvage", str(first.data_dir), "--execute").stdout
    first.start()
    cluster.wait_for_brokers(cluster.members)
    wait_for("the repairs", lambda: kavka(first, "scrub").returncode == 0)
    transact("c")
    cluster.wait_for_isr("t", 3)
    while cluster.running:
        leader = cluster.leader("t")
        assert read_with_librdkafka(leader, 3) == ["a", "b", "c"]
        leader.stop()
        assert run("check", str(leader.data_dir), "--deep").returncode == 0
