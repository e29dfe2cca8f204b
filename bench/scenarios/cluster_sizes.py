"""Cluster sizes: the brokers' CPU per record with 3, 9 and 18 brokers, at one low rate.

Each cluster has the partitions of the flavour that needs so many brokers, with three replicas in
three racks. A Java producer sends unkeyed 1 KB records in full 16 KB batches with acks=all, and a
group reads them. The larger clusters take turns with the smallest. What a cluster uses while
it is idle does not grow with the load, so it is measured separately and subtracted.
"""

import contextlib
import time
from collections.abc import Iterator
from typing import Final

from bench.brokers import Kafka, Kavka
from bench.clients import Jvm, Load, java_clients
from bench.clusters import running_cluster
from bench.run import Run
from bench.workload import Driver, Target, Workload

PARTITIONS: Final = {3: 300, 9: 900, 18: 1_800}
RATE: Final = 2_000
SECONDS: Final = 10.0
_FULL_BATCHES: Final = {"linger.ms": "100"}


def run(run: Run) -> None:
    if not Kafka.available():
        run.results.note("Skipped: this scenario needs a JDK and Maven.")
        return
    seconds = SECONDS * run.options.scale
    with java_clients() as jvm, _loaded(3, jvm, seconds) as reference:
        for size in (9, 18):
            with _loaded(size, jvm, seconds) as driver:
                for _ in range(run.rounds):
                    base = _measure(run, 3, reference, seconds)
                    ratio = _measure(run, size, driver, seconds) / base
                    run.results.add(f"{size} brokers: relative to 3", Kavka.name, ratio)


@contextlib.contextmanager
def _loaded(size: int, jvm: Jvm, seconds: float) -> Iterator[Driver]:
    """Provide a cluster whose clients have connected and taken a first turn."""
    print(f"  starting {size} brokers", flush=True)
    load = Load(PARTITIONS[size], 1024, RATE, keyed=False, producer=_FULL_BATCHES)
    with running_cluster(Kavka, size) as cluster:
        driver = Driver(Workload("", "java", load), Target(cluster, jvm))
        with contextlib.closing(driver.session):
            driver.turn(seconds)
            yield driver


def _measure(run: Run, size: int, driver: Driver, seconds: float) -> float:
    """Take one turn, and return the CPU per record above that of the idle cluster."""
    cpu, began = driver.cluster.cpu_seconds(), time.monotonic()
    time.sleep(seconds / 2)
    idle = (driver.cluster.cpu_seconds() - cpu) / (time.monotonic() - began)
    began = time.monotonic()
    turn = driver.turn(seconds)
    cost = (turn.cpu - idle * (time.monotonic() - began)) * 1e6 / turn.outcome.records
    run.results.add(f"{size} brokers: idle, % of a core per broker", Kavka.name, 100 * idle / size)
    run.results.add(f"{size} brokers: CPU µs per record above idle", Kavka.name, cost)
    rate = turn.outcome.records / turn.outcome.seconds
    print(
        f"    {size} brokers: {cost:.0f} µs per record, {rate:,.0f}/s, idle {idle:.2f}", flush=True
    )
    return cost
