"""Flavour: the throughput of the smallest flavour, by the producer's acks and batch size.

A Java producer sends unkeyed 1 KB records flat out to 300 partitions with three replicas, and a
group reads them. Give each broker its own disk with ``--data-dirs``. A turn lasts until the
consumer and the disks have every record. It runs once, whatever ``--rounds`` says.
"""

import itertools
import os
import time
from typing import Final

from bench.brokers import Kafka
from bench.clients import Load, java_clients
from bench.clusters import running_cluster
from bench.run import Run
from bench.workload import Target, Workload, driving

SECONDS: Final = 20.0
BATCH_KB: Final = (16, 128)  # the first is the default


def run(run: Run) -> None:
    if not Kafka.available():
        run.results.note("Skipped: this scenario needs a JDK and Maven.")
        return
    with java_clients() as jvm:
        for make in run.versions:
            with running_cluster(make) as cluster:
                _measure(run, Target(cluster, jvm))


def _measure(run: Run, target: Target) -> None:
    rows = list(itertools.product(BATCH_KB, ("1", "all")))
    for number, (size, acks) in enumerate([rows[1], *rows]):  # the first turn warms the clients
        label, name = f"{size} KB batches, acks={acks}", target.cluster.name
        load = Load(300, 1024, keyed=False, producer={"acks": acks, "batch.size": str(size << 10)})
        with driving(Workload(label, "java", load), target) as driver:
            os.sync()
            turn = driver.turn(SECONDS * run.options.scale)
            began = time.monotonic()
            os.sync()  # otherwise a large page cache would hide a slow disk
            seconds = turn.outcome.seconds + time.monotonic() - began
        if number:
            rate = turn.outcome.records / seconds
            run.results.add(f"{label}: records/s", name, rate)
            run.results.add(f"{label}: CPU µs per record", name, turn.cpu_per_record)
