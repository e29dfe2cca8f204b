"""Dead-letter queues in a cluster: 100,000 jobs while each of three brokers is killed."""

import threading
from collections import Counter
from contextlib import ExitStack, suppress

import pytest
from confluent_kafka import (
    AcknowledgeType,
    Consumer,
    KafkaException,
    Producer,
    ShareConsumer,
    TopicPartition,
)

from kavka.protocol.messages import k90_describe_share_group_offsets as k90
from tests.cluster.kafka_cluster import Cluster
from tests.support.broker_process import wait_for
from tests.support.dead_letters import COPY, OPT_IN, TOPIC_NAME, problems
from tests.support.wire import WireClient
from tests.support.wire_share_consumer import Queue
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

NAME, LETTERS = "jobs", "dlq.jobs"  # the group is named like its topic
JOBS, PARTITIONS, WORKERS = 100_000, 6, 3
SETTINGS = {"min.insync.replicas": "2", "share.coordinator.state.topic.num.partitions": "3"}


def outcome(job):
    """Return a job's acknowledgement: 1 % fail, half of them by reaching the delivery limit."""
    failing = {0: AcknowledgeType.REJECT, 101: AcknowledgeType.RELEASE}
    return failing.get(job % 200, AcknowledgeType.ACCEPT)


def work(bootstrap, stop, accepted):
    config = {"bootstrap.servers": bootstrap, "group.id": NAME, "log_level": 0}
    with ShareConsumer(config | {"share.acknowledgement.mode": "explicit"}) as consumer:
        consumer.subscribe([NAME])
        while not stop.is_set():
            with suppress(KafkaException):
                for message in consumer.poll(0.2):
                    if not message.error():
                        job = int(message.value())
                        consumer.acknowledge(message, outcome(job))
                        if outcome(job) == AcknowledgeType.ACCEPT:
                            accepted.add(job)
                consumer.commit_sync(10.0)


def lag(cluster):
    """Return the number of unfinished jobs, or None if it is unknown."""
    request = k90.DescribeShareGroupOffsetsRequest(
        groups=[k90.RequestGroup(group_id=NAME, topics=None)]
    )
    with WireClient(cluster.coordinator(NAME).port) as client:
        (group,) = client.call(request, k90.DescribeShareGroupOffsetsResponse, 1).groups
    lags = [each.lag for topic in group.topics for each in topic.partitions]
    return sum(lags) if len(lags) == PARTITIONS and min(lags) >= 0 else None


def read_letters(bootstrap):
    """Return the number of letters for each job."""
    config = {"bootstrap.servers": bootstrap, "group.id": "reader", "enable.partition.eof": True}
    consumer, letters, ended = Consumer(config), Counter(), 0
    consumer.assign([TopicPartition(LETTERS, index, 0) for index in range(3)])
    while ended < 3:
        message = consumer.poll(30)
        if message.error():
            ended += 1
        else:
            letters[int(message.value())] += 1
    consumer.close()
    return letters


@pytest.mark.long
def test_every_job_is_accepted_or_a_dead_letter_although_each_broker_is_killed(zookeeper, tmp_path):
    cluster, stop, accepted = Cluster(zookeeper, tmp_path, 3, SETTINGS), threading.Event(), set()
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start().create(NAME, PARTITIONS)
        cluster.create(LETTERS, 3, **OPT_IN)
        queue = Queue(cluster[1].port, NAME, start=None)
        queue.configure(share_auto_offset_reset="earliest", **{TOPIC_NAME: LETTERS, COPY: True})
        queue.close()
        for _ in range(WORKERS):
            worker = threading.Thread(target=work, args=(cluster.bootstrap, stop, accepted))
            worker.start()
            stack.callback(worker.join)
        stack.callback(stop.set)
        config = {"bootstrap.servers": cluster.bootstrap, "enable.idempotence": 1, "log_level": 0}
        producer = Producer(config)
        for broker_id, victim in cluster.members.items():
            jobs = range(JOBS * (broker_id - 1) // 3, JOBS * broker_id // 3)
            for job in jobs:
                producer.produce(NAME, b"%d" % job, partition=job // 50 % PARTITIONS)
            assert producer.flush(60) == 0
            wait_for("work on these jobs", lambda: len(accepted) > jobs.start + 3000, 120)  # noqa: B023
            victim.kill()
            print(f"killed broker {broker_id} after {len(accepted)} accepted jobs")
            cluster.wait_for_brokers({1, 2, 3} - {broker_id})
            victim.start()
            for topic in (NAME, LETTERS, "__consumer_offsets", "__share_group_state"):
                cluster.wait_for_isr(topic, 3, 60)
        wait_for("all jobs to be finished", lambda: lag(cluster) == 0, 300)
        letters = read_letters(cluster.bootstrap)
        for member in cluster.running:
            with WireClient(member.port) as client:
                assert problems(client) == []
    print(f"{len(accepted)} accepted, {len(letters)} dead letters, {letters.total()} with repeats")
    assert accepted | letters.keys() == set(range(JOBS))
    assert letters.keys() >= {job for job in range(JOBS) if outcome(job) != AcknowledgeType.ACCEPT}
    assert "Traceback" not in cluster.logs()
