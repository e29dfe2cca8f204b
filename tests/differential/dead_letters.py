"""A job queue whose worker accepts, rejects or keeps releasing each job, and its dead letters."""

import subprocess
from contextlib import contextmanager

from confluent_kafka import AcknowledgeType, Producer, ShareConsumer

from tests import java
from tests.differential.brokers import RELEASE
from tests.support.broker_process import wait_for
from tests.support.dead_letters import COPY, OPT_IN, TOPIC_NAME, letters_in
from tests.support.wire import WireClient
from tests.support.wire_share_consumer import Queue

JOBS = ["ACCEPT", "REJECT", "REJECT", "RELEASE", "ACCEPT", "RELEASE", "REJECT"] * 3
FAILING = sum(each != "ACCEPT" for each in JOBS)
_PARTITIONS, _LETTER_PARTITIONS = 3, 2


@contextmanager
def _confluent(bootstrap, name):
    config = {"bootstrap.servers": bootstrap, "group.id": name}
    with ShareConsumer(config | {"share.acknowledgement.mode": "explicit"}) as consumer:
        consumer.subscribe([name])

        def work():
            for job in consumer.poll(0.1):
                consumer.acknowledge(job, getattr(AcknowledgeType, job.value().decode()))
            consumer.commit_sync()

        yield work


@contextmanager
def _java(bootstrap, name):
    line = java.own_command("ShareWorker", bootstrap, name, release=RELEASE)
    with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:

        def work():
            for command in ("poll", "OBEY"):
                print(command, file=worker.stdin, flush=True)
                assert worker.stdout.readline()

        try:
            yield work
        finally:
            worker.kill()


def run(port, worker, copy):
    """Work through the jobs, and return each letter's partition, key, value and headers."""
    name, bootstrap = f"jobs-{worker}-{copy}", f"127.0.0.1:{port}"
    topic = f"dlq.{name}"
    with WireClient(port) as client:
        client.create_topics(name, partitions=_PARTITIONS)
        client.create_topics(topic, partitions=_LETTER_PARTITIONS, **OPT_IN)
    queue = Queue(port, name, start=None)
    settings = {TOPIC_NAME: topic, COPY: copy}
    queue.configure(share_auto_offset_reset="earliest", share_delivery_count_limit=3, **settings)
    producer = Producer({"bootstrap.servers": bootstrap, "compression.type": "gzip"})
    for number, job in enumerate(JOBS):
        key = f"key-{number}" if number % 2 else None
        producer.produce(name, job, key, number % _PARTITIONS, headers={"own": "header"})
    assert producer.flush(30) == 0

    def letters():
        return [
            (index, each.key, each.value, each.headers)
            for index in range(_LETTER_PARTITIONS)
            for each in letters_in(queue.client, topic, partition=index)
        ]

    with {"confluent": _confluent, "java": _java}[worker](bootstrap, name) as work:
        wait_for("the dead letters", lambda: work() or len(letters()) >= FAILING, 90)
    found = sorted(letters(), key=lambda letter: letter[3])
    queue.close()
    return found
