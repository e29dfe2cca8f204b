"""Sparse loads: broker CPU and p99 with many consumers, wide topics and few records.

``--scale`` multiplies the number of consumers.
"""

import contextlib
import itertools
import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from bench.audience import Audience, Shape, listening
from bench.brokers import BrokerFactory, Kafka, jvms_of
from bench.clusters import Cluster
from bench.run import Run, all_running
from bench.state.site import PREFIX, Site
from bench.wire import batch_of, fetch_frame, produce_frame

CONSUMERS: Final = 20
RATE: Final = 20  # records per second
PARTITIONS: Final = 100
TURN_SECONDS: Final = 5.0  # the clients' interval of commits
STEP_SECONDS: Final = 2.0  # of a warm-up
PAUSE_CONSUMERS: Final = 500
_SETTLING_RECORDS: Final = 2  # before a pause is measured


class Row(NamedTuple):
    """A load. The consumers share one topic, or each has its own."""

    label: str
    client: str
    is_shared: bool
    rate: int


LOADS: Final = {
    f"{client.lower()}-{name}": Row(f"{client}, {label}", client.lower(), is_shared, rate)
    for client in ("librdkafka", "Java", "aiokafka")
    for name, label, is_shared, rate in (
        ("shared", "one topic, 20 records/s", True, RATE),
        ("idle", "one topic, idle", True, 0),
        ("separate", "a topic each, 20 records/s", False, RATE),
    )
}
PAUSE: Final = "fan-out"
ROWS: Final = (*LOADS, PAUSE)


def run(run: Run) -> None:
    names = run.options.rows or ROWS
    rows = [row for name, row in LOADS.items() if name in names]
    if any(row.client == "java" for row in rows) and not Kafka.available():
        run.results.note("The Java rows were skipped: they need a JDK and Maven.")
        rows = [row for row in rows if row.client != "java"]
    if rows:
        with all_running(run.full) as brokers:
            clusters = [Cluster([broker]) for broker in brokers]
            for client, chosen in itertools.groupby(rows, lambda row: row.client):
                _measure_client(run, client, list(chosen), clusters)
    if PAUSE in names:
        for make in run.versions:
            _measure_pause(run, make)


def _measure_client(run: Run, client: str, rows: list[Row], clusters: Sequence[Cluster]) -> None:
    consumers = math.ceil(CONSUMERS * run.options.scale)
    shared = Shape(client, 1, PARTITIONS, consumers)
    separate = Shape(client, consumers, PARTITIONS // 2, 1)
    for cluster in clusters:
        if cluster.name == Kafka.name:
            # At the rows' own request rates, the JIT would take many minutes.
            with listening(cluster, shared._replace(max_wait_ms=10)) as audience:
                _warm_up(run, f"{client}, short polls", audience, 2 * RATE)
    for shape, chosen in itertools.groupby(rows, lambda row: shared if row.is_shared else separate):
        with contextlib.ExitStack() as stack:
            audiences = [stack.enter_context(listening(each, shape)) for each in clusters]
            for audience in audiences:
                audience.turn(10 * RATE, STEP_SECONDS)  # warms the consumers
            for row in chosen:
                _measure(run, row, audiences)
                run.save()


def _warm_up(run: Run, label: str, audience: Audience, rate: int) -> None:
    if jvms := jvms_of(audience.cluster.brokers.values()):
        run.warm_up(label, lambda: audience.turn(rate, STEP_SECONDS).cpu, jvms)


def _measure(run: Run, row: Row, audiences: list[Audience]) -> None:
    print(f"  {row.label}", flush=True)
    for audience in audiences:
        _warm_up(run, row.label, audience, row.rate)
    for number in range(run.rounds):
        first = number % len(audiences)  # each goes first equally often
        for audience in audiences[first:] + audiences[:first]:
            cpu, latencies = audience.turn(row.rate, TURN_SECONDS)
            name = audience.cluster.name
            run.results.add(f"{row.label}: CPU, % of a core", name, cpu)
            if latencies:
                p99 = latencies[math.ceil(len(latencies) * 0.99) - 1]
                run.results.add(f"{row.label}: end-to-end p99, ms", name, p99)


def _measure_pause(run: Run, make: BrokerFactory) -> None:
    """Wake consumers that have no session and rotate their partitions, as librdkafka's do."""
    count = math.ceil(PAUSE_CONSUMERS * run.options.scale)
    label = f"one record for {count} consumers of {PARTITIONS} partitions: pause, ms"
    print(f"  {label}", flush=True)
    with contextlib.closing(Site(make)) as site:
        site.start()
        name = f"{PREFIX}events"
        Cluster([site.broker]).create(name, PARTITIONS)
        topic = site.client.id_or_name(name)
        consumers = [site.connect() for _ in range(count)]
        for number in range(_SETTLING_RECORDS + run.rounds):
            offsets = [(index, 0 if index else number) for index in range(PARTITIONS)]
            frame = fetch_frame(topic, offsets[number:] + offsets[:number], max_wait_ms=600_000)
            for consumer in consumers:
                consumer.socket.sendall(frame)
            site.settle()
            site.read()
            site.client.pump([produce_frame(name, 0, batch_of(200))], 1, name)
            for consumer in consumers:
                consumer.receive_frame()
            if number >= _SETTLING_RECORDS:
                run.results.add(label, make.name, site.read().pause * 1000)
