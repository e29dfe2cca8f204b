"""Two brokers: the flat-out row of workloads, with one Kavka broker, two, and one Kafka broker.

Each of the two brokers leads half of the partitions, without replication.
"""

import contextlib

from bench.brokers import Kafka, Kavka, running
from bench.clusters import Cluster, running_cluster
from bench.run import Run
from bench.scenarios import workloads
from bench.workload import Target

TWO = "two kavka brokers"


def run(run: Run) -> None:
    row = workloads.ROWS["wide-requests"]
    with contextlib.ExitStack() as stack:
        clusters = [Cluster([stack.enter_context(running(make))]) for make in run.full]
        two = stack.enter_context(running_cluster(Kavka, 2))
        two.name, two.replication_factor = TWO, 1
        targets = [Target(each) for each in (*clusters, two)]
        lead = max(targets, key=lambda target: target.cluster.name == Kafka.name)
        workloads.measure(run, row, targets, lead)
    label = f"{row.label}: {workloads.THROUGHPUT}"
    for each in clusters:
        ratio = run.results.median(label, TWO) / run.results.median(label, each.name)
        run.results.note(
            f"Two Kavka brokers carry {ratio:.2f} times the records of one {each.name}."
        )
