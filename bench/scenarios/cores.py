"""Cores: throughput of one broker and of two on the same machine, without replication.

Two load generators each write to their own topic. With two brokers, each broker leads one topic.
Apache Kafka is one multi-threaded broker. The generators share the cores with the brokers, so a
second broker helps most where a request costs the broker much more than its sender.
"""

import time
from functools import partial
from typing import Final, NamedTuple

from bench.background import Background
from bench.brokers import Broker, Kavka, erase
from bench.clusters import Cluster, running_cluster
from bench.measure import cpu_seconds
from bench.run import Run, all_running
from bench.wire import Client, batch_of, new_topic_name, produce_many_frame, times

BROKERS: Final = 2


class Case(NamedTuple):
    """One workload."""

    label: str
    size: int  # of a batch
    partitions: int  # per request
    in_flight: int
    requests: int  # per generator


CASES: Final = (
    Case("16 KB", 16 << 10, 1, 5, 20_000),
    Case("1 KB pipelined", 1 << 10, 1, 32, 150_000),
    Case("1 KB × 30 partitions per request", 1 << 10, 30, 5, 8_000),
)


def run(run: Run) -> None:
    with all_running(run.full) as brokers, running_cluster(Kavka, BROKERS) as cluster:
        for case in CASES:
            print(f"  {case.label}", flush=True)
            case = case._replace(requests=int(case.requests * run.options.scale))
            run.warm_up_each(case.label, partial(_cpu_per_request, case), brokers)
            _shared(cluster, case)
            for _ in range(run.rounds):
                rates = {broker.name: _alone(broker, case) for broker in brokers}
                rates["two kavka brokers"] = _shared(cluster, case)
                for name, rate in rates.items():
                    run.results.add(f"{case.label}: MB/s", name, rate)


def _cpu_per_request(case: Case, broker: Broker) -> float:
    cpu = cpu_seconds(broker.pid)
    _alone(broker, case)
    return (cpu_seconds(broker.pid) - cpu) * 1e6 / (BROKERS * case.requests)


def _alone(broker: Broker, case: Case) -> float:
    topics = [new_topic_name() for _ in range(BROKERS)]
    with Client(broker.bootstrap) as client:
        for topic in topics:
            client.create_topic(topic, case.partitions)
    rate = _rate(dict.fromkeys(topics, broker.bootstrap), case)
    erase(topics, [broker])
    return rate


def _shared(cluster: Cluster, case: Case) -> float:
    leaders = {}
    for broker_id, broker in cluster.brokers.items():
        topic = new_topic_name()
        cluster.create(topic, case.partitions, replicas=[broker_id])
        leaders[topic] = broker.bootstrap
    rate = _rate(leaders, case)
    for topic in leaders:
        cluster.erase(topic)
    return rate


def _rate(leaders: dict[str, str], case: Case) -> float:
    """Return the total MB per second written to all topics."""
    began = time.monotonic()
    writers = [Background(partial(_write, at, topic, case)) for topic, at in leaders.items()]
    return sum(writer.result() for writer in writers) / 1e6 / (time.monotonic() - began)


def _write(bootstrap: str, topic: str, case: Case) -> int:
    batch = batch_of(case.size)
    frame = produce_many_frame(topic, range(case.partitions), batch)
    with Client(bootstrap) as client:
        completed = client.pump(times(frame, case.requests), case.in_flight, topic)
    return completed * case.partitions * len(batch)
