"""Pipelining producers that start while the leaders of a real cluster change."""

import random
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from typing import NamedTuple

import pytest

from kavka.client.admin import elections, reassignment
from kavka.protocol.topics import TopicPartition
from tests.cluster.kafka_cluster import running_cluster
from tests.support import pipelining
from tests.support.admin import run_admin
from tests.support.broker_process import wait_for
from tests.support.exactly_once import read_all
from tests.support.pipelining import Job

pytestmark = [pytest.mark.long, pytest.mark.java]


class Load(NamedTuple):
    elections: int = 100
    partitions: int = 3
    records: int = 240
    pause_ms: int = 2
    has_new_topics: bool = False
    topic_configs: Mapping[str, str] = {}
    settings: Mapping[str, object] = pipelining.SMALL_BATCHES


LOADS = {
    "one-topic": Load(),
    "new-topics": Load(has_new_topics=True),
    # Java sends a broker all its 16 partitions in one request, which then rolls them in slices.
    "rolls": Load(
        elections=20,
        partitions=48,
        records=960,
        pause_ms=1,
        topic_configs={"segment.ms": "100"},
        settings={"linger.ms": 150},
    ),
}
# The timeouts are shortened so that a producer that runs into one ends within the test.
JAVA_SETTINGS = {"request.timeout.ms": 15_000, "delivery.timeout.ms": 20_000}


def prefer(cluster, topic, partitions, shift):
    """Give each partition another preferred leader."""
    plan = {
        TopicPartition(topic, index): [(index + shift + each) % 3 + 1 for each in range(3)]
        for index in range(partitions)
    }
    errors = run_admin(cluster, lambda client: reassignment.submit(client, plan))
    assert not any(errors.values())
    return plan


def elect(cluster, topic, plan):
    def is_elected():
        run_admin(cluster, lambda c: elections.elect_leaders(c, elections.Election.PREFERRED, plan))
        partitions = cluster.metadata().topics[topic].partitions
        return all(partitions[tp.partition].leader == plan[tp][0] for tp in plan)

    wait_for("the election", is_elected)


@pytest.mark.parametrize("load", LOADS.values(), ids=LOADS)
def test_no_acknowledged_record_is_lost_repeated_or_reordered(zookeeper, tmp_path, load):
    rng, running = random.Random(1), []
    with (
        running_cluster(zookeeper, tmp_path, settings={"min.insync.replicas": "2"}) as cluster,
        pipelining.librdkafka_producers() as librdkafka,
        pipelining.java_producers() as java,
    ):
        common = {"bootstrap.servers": cluster.bootstrap, **load.settings}
        clients = {"librdkafka": (librdkafka, common), "java": (java, common | JAVA_SETTINGS)}
        for number in range(load.elections):
            if load.has_new_topics or number == 0:
                topic = f"topic-{number}"
                replicas = [[1, 2, 3], [2, 3, 1], [3, 1, 2]] * (load.partitions // 3)
                cluster.create(topic, replica_assignment=replicas, **load.topic_configs)
            plan = prefer(cluster, topic, load.partitions, 1 if load.has_new_topics else number + 1)
            started = []
            for client, (start, settings) in clients.items():
                for kind in "idempotent", "transactional":
                    name = f"{client}-{kind}-{number}"
                    own = {"transactional.id": name} if kind == "transactional" else {}
                    job = Job(
                        name, topic, load.partitions, load.records, load.pause_ms, settings | own
                    )
                    started.append((job, start(job)))
            time.sleep(rng.choice([0, 0, 0.02, 0.05, 0.2]))  # varies which batch meets the election
            elect(cluster, topic, plan)
            running += [(job, future.result(300)) for job, future in started]

        topics = {job.topic for job, _ in running}
        with ThreadPoolExecutor(20) as pool:  # each reader mostly waits
            values = pool.map(lambda topic: read_all(cluster, topic, load.partitions), topics)
            stored = pipelining.numbers_by_producer(chain.from_iterable(values))
    for job, outcome in running:
        assert pipelining.faults_of(job, outcome, stored[job.name]) == []
    assert {job.name: {*outcome.errors} for job, outcome in running if outcome.errors} == {}
