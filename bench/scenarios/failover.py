"""Failover: how long default clients wait when one of three brokers is killed with SIGKILL.

Java and librdkafka producers each send 600 keyed records a second to six partitions of three
replicas, and a group of the same library reads along. The producer's pause is the longest wait for
an acknowledgement, and the consumer's is the longest end-to-end latency. The killed broker always
leads some partitions. Every record must arrive.

Timeouts have their defaults. They determine the result, so Kafka is not warmed. Kafka runs as
three KRaft nodes that are both broker and controller.
"""

import contextlib
import time
from typing import Final, NamedTuple

from bench.brokers import Kafka
from bench.clients import Load, checked, java_clients
from bench.clusters import Cluster, running_cluster
from bench.run import Run
from bench.workload import Target, Workload, driving
from tests.support.broker_process import wait_for

LOAD: Final = Load(6, 200, 600)
CONFIG: Final = {"min.insync.replicas": "2"}
WORKLOADS: Final = (
    Workload("Java", "java", LOAD, topic_config=CONFIG),
    Workload("librdkafka", "librdkafka", LOAD, topic_config=CONFIG),
)
MARGIN: Final = 1.0  # seconds of traffic before and after the failure


class Failure(NamedTuple):
    """One way to lose a broker."""

    label: str
    of_controller: bool = False
    restarts: bool = False


FAILURES: Final = (
    Failure("a leader killed"),
    Failure("the controller killed", of_controller=True),
    Failure("a leader killed and restarted at once", restarts=True),
)


def run(run: Run) -> None:
    if not Kafka.available():
        run.results.note("Skipped: this scenario needs a JDK and Maven.")
        return
    with java_clients() as jvm:
        for make in run.full:
            with running_cluster(make) as cluster:
                for failure in FAILURES * run.rounds:
                    _measure(run, Target(cluster, jvm), failure)
            run.save()


def _measure(run: Run, target: Target, failure: Failure) -> None:
    cluster = target.cluster
    with contextlib.ExitStack() as stack:
        # New topics have leaders on all brokers, whatever earlier failures have moved.
        drivers = [stack.enter_context(driving(each, target)) for each in WORKLOADS]
        controller = cluster.controller()
        victim = controller if failure.of_controller else _other_than(cluster, controller)
        assert all(victim in _leaders(cluster, victim, driver.topic) for driver in drivers)
        for driver in drivers:
            driver.session.start()
        time.sleep(MARGIN)  # the kill must hit clients that are at work
        cluster.brokers[victim].kill()
        if failure.restarts:
            cluster.brokers[victim].start()
        else:
            observer = _other_than(cluster, victim)
            wait_for(
                "new leaders",
                lambda: not _leaders(cluster, observer, drivers[0].topic) & {victim, -1},
            )
        time.sleep(MARGIN)  # keep the load running, to include a late pause
        for workload, driver in zip(WORKLOADS, drivers, strict=True):
            outcome = checked(driver.session.finish())
            for client, pause in (("producer", outcome.slowest_ack), ("consumer", outcome.slowest)):
                label = f"{failure.label}: {workload.label} {client} pause, s"
                run.results.add(label, cluster.name, pause)
                print(f"  {cluster.name}, {label}: {pause:.2f}", flush=True)
        if not failure.restarts:
            cluster.brokers[victim].start()
        cluster.await_in_sync()


def _other_than(cluster: Cluster, broker_id: int) -> int:
    return next(other for other in cluster.brokers if other != broker_id)


def _leaders(cluster: Cluster, observer: int, topic: str) -> set[int]:
    (found,) = (each for each in cluster.metadata(observer).topics if each.name == topic)
    return {partition.leader_id for partition in found.partitions}
