"""Zones: acks=all and a new replica's catch-up, with brokers 2 ms apart and clients at 40 ms.

Each of three zones has one broker, and one ZooKeeper server or KRaft controller. The links are
those of the drills, so this needs root. The kernel sizes all socket buffers, which is Kavka's
default. Kafka's default of 100 kB would limit each distant connection.
"""

import contextlib
import math
import os
import socket
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Final, NamedTuple

from bench.brokers import Kafka, await_removal, jvms_of
from bench.clients import Load, java_clients
from bench.clusters import Cluster
from bench.measure import until, warm_memory
from bench.run import Run
from bench.wire import Client, batch_of, new_topic_name, produce_frame
from bench.workload import Target, Workload, driving, turn_on_new_topic
from bench.zoned_clusters import running_ensemble, zoned_cluster
from kavka.protocol.messages import k45_alter_partition_reassignments as k45
from tests.drills.network import ZONES, Host, Zones, is_available, private_network

SETTINGS: Final = {
    "min.insync.replicas": "2",
    "socket.send.buffer.bytes": "-1",
    "socket.receive.buffer.bytes": "-1",
    "replica.socket.receive.buffer.bytes": "-1",
}
TURN_SECONDS: Final = 3.0
CATCH_UP_PARTITIONS: Final = 6
CATCH_UP_BYTES: Final = 200_000_000
_UNUSED_PORT: Final = 9

_FLAT_OUT: Final = Load(12, 1000, consumed=False)
_LARGE_BATCHES: Final = {"batch.size": "262144", "send.buffer.bytes": "-1"}


class Site(NamedTuple):
    """A contender's cluster, and the host of its broker 1."""

    target: Target
    near: Host
    scale: float


class Sample(NamedTuple):
    """The results of one turn, by label, and the brokers' CPU time per unit of work."""

    values: dict[str, float]
    cost: float


Turn = Callable[[], Sample]
Row = Callable[[Site], AbstractContextManager[Turn]]


def run(run: Run) -> None:
    if not (Kafka.available() and is_available(with_zones=True)):
        run.results.note("Skipped: this scenario needs a JDK, Maven, root, iproute2 and nftables.")
        return
    rows = [ROWS[name] for name in run.options.rows or ROWS if name in ROWS]
    if not rows:
        return
    with (
        private_network(Zones()) as network,
        java_clients() as jvm,
        contextlib.ExitStack() as stack,
    ):
        hosts = [network.add_host(zone, zone) for zone in ZONES]
        ensemble = stack.enter_context(running_ensemble(hosts))
        sites = {}
        for make in run.full:
            cluster = stack.enter_context(zoned_cluster(make, hosts, ensemble, SETTINGS))
            _warm_request_path(run, cluster, hosts)
            sites[make.name] = Site(Target(cluster, jvm), hosts[0], run.options.scale)
        loads = []
        for label, row in rows:
            _measure(run, label, row, sites)
            loads.append(os.getloadavg()[0])
            run.save()
        run.results.note(
            f"Median round trips without traffic: {_round_trip_ms(hosts[1], hosts[0]):.1f} ms "
            f"between zones, and {_round_trip_ms(network.clients, hosts[0]):.1f} ms to clients. "
            f"The load average after each kind of load was {min(loads):.1f} to {max(loads):.1f}."
        )


def _measure(run: Run, label: str, row: Row, sites: dict[str, Site]) -> None:
    with contextlib.ExitStack() as stack:
        turns = {name: stack.enter_context(row(site)) for name, site in sites.items()}
        # The clients are warmed together with Kafka, if it takes part.
        lead = max(sites, key=lambda name: name == Kafka.name)
        for name in sites.keys() - {lead}:
            turns[name]()
        jvms = sites[lead].target.jvm_pids("java" if label.startswith("Java") else "wire")
        run.warm_up(label, lambda: turns[lead]().cost, jvms)
        for name in run.turns(list(turns)):
            for what, value in turns[name]().values.items():
                run.results.add(f"{label}: {what}", name, value)
                print(f"    {name}, {label}: {what}: {value:.3g}", flush=True)


def _warm_request_path(run: Run, cluster: Cluster, hosts: Sequence[Host]) -> None:
    """Warm each broker from its own host, because distant clients send too few requests."""
    topic = new_topic_name()
    cluster.create(topic, len(hosts))
    (found,) = (each for each in cluster.metadata().topics if each.name == topic)

    def step() -> float:
        cpu = cluster.cpu_seconds()
        requests = 0
        for partition in found.partitions:
            leader = partition.leader_id
            with hosts[leader - 1].entered(), Client(cluster.brokers[leader].bootstrap) as client:
                key = client.id_or_name(topic)
                frame = produce_frame(key, partition.partition_index, batch_of(500, 200))
                requests += client.pump(_repeated(frame, run.options.scale), 5, key)
        return (cluster.cpu_seconds() - cpu) * 1e6 / requests

    run.warm_up(f"many requests, {cluster.name}", step, jvms_of(cluster.brokers.values()))
    cluster.erase(topic)


def _repeated(frame: bytes, seconds: float) -> Iterator[bytes]:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        yield frame


def _round_trip_ms(source: Host, target: Host) -> float:
    """Return the median time until a connection is refused, in which no server takes part."""
    seconds = []
    for _ in range(30):
        with source.entered(), socket.socket() as probe:
            began = time.monotonic()
            probe.connect_ex((target.address, _UNUSED_PORT))
            seconds.append(time.monotonic() - began)
    return statistics.median(seconds) * 1000


@contextlib.contextmanager
def _single_requests(site: Site) -> Iterator[Turn]:
    cluster = site.target.cluster
    topic = new_topic_name()
    cluster.create(topic, 1, replicas=ZONES)

    def turn() -> Sample:
        cpu = cluster.cpu_seconds()
        seconds: list[float] = []
        while sum(seconds) < TURN_SECONDS * site.scale:
            began = time.monotonic()
            client.pump([frame], 1, key)
            seconds.append(time.monotonic() - began)
        values = {"acknowledgement p50, ms": statistics.median(seconds) * 1000}
        return Sample(values, (cluster.cpu_seconds() - cpu) / len(seconds))

    with Client(cluster.brokers[1].bootstrap) as client:
        key = client.id_or_name(topic)
        frame = produce_frame(key, 0, batch_of(1100), acks=-1)
        yield turn
    cluster.erase(topic)


@contextlib.contextmanager
def _at_fixed_rate(load: Load, site: Site) -> Iterator[Turn]:
    def turn() -> Sample:
        taken = driver.turn(TURN_SECONDS * site.scale)
        return Sample({"end-to-end p99, ms": taken.outcome.p99 * 1000}, taken.cpu_per_record)

    with driving(Workload("Java", "java", load), site.target) as driver:
        yield turn


@contextlib.contextmanager
def _flat_out(load: Load, site: Site) -> Iterator[Turn]:
    def turn() -> Sample:
        row = Workload("Java", "java", load)
        taken = turn_on_new_topic(row, site.target, TURN_SECONDS * site.scale)
        outcome = taken.outcome
        rate = outcome.records * load.size / outcome.seconds / 1e6
        return Sample({"MB/s": rate}, taken.cpu_per_record)

    yield turn


@contextlib.contextmanager
def _catch_up(site: Site) -> Iterator[Turn]:
    cluster = site.target.cluster
    topic = new_topic_name()
    cluster.create(topic, CATCH_UP_PARTITIONS, replicas=[1])
    batch = batch_of(16_384)
    count = math.ceil(CATCH_UP_BYTES * site.scale / len(batch) / CATCH_UP_PARTITIONS)
    megabytes = count * len(batch) * CATCH_UP_PARTITIONS / 1e6
    with site.near.entered(), Client(cluster.brokers[1].bootstrap) as client:
        key = client.id_or_name(topic)
        frames = [produce_frame(key, index, batch) for index in range(CATCH_UP_PARTITIONS)]
        client.pump(frames * count, 5, key)

    def turn() -> Sample:
        warm_memory(math.ceil(2 * megabytes))
        with site.near.entered():
            cpu = cluster.cpu_seconds()
            began = time.monotonic()
            _reassign(cluster, topic, [1, 2])
            rate = megabytes / (time.monotonic() - began)
            sample = Sample({"MB/s": rate}, cluster.cpu_seconds() - cpu)
            _reassign(cluster, topic, [1])
        await_removal([topic], [cluster.brokers[2].directory / "data"])
        return sample

    yield turn
    cluster.erase(topic)


def _reassign(cluster: Cluster, topic: str, replicas: list[int]) -> None:
    """Give all partitions these replicas, and wait until the controller reports them in sync."""
    partitions = [
        k45.ReassignablePartition(partition_index=index, replicas=replicas)
        for index in range(CATCH_UP_PARTITIONS)
    ]
    request = k45.AlterPartitionReassignmentsRequest(
        topics=[k45.ReassignableTopic(name=topic, partitions=partitions)]
    )

    def is_done() -> bool:
        (found,) = client.metadata([topic]).topics
        return all(sorted(each.isr_nodes) == replicas for each in found.partitions)

    with Client(cluster.brokers[cluster.controller()].bootstrap) as client:
        response = client.call(request, k45.AlterPartitionReassignmentsResponse, 0)
        assert not response.error_code, response
        assert not any(each.error_code for each in response.responses[0].partitions), response
        until(is_done, 300, interval=0.02)


# The heavy loads come first, so that they warm the JVMs for the light ones.
ROWS: Final[dict[str, tuple[str, Row]]] = {
    "default-batches": ("Java, flat out", partial(_flat_out, _FLAT_OUT)),
    "large-batches": (
        "Java with large batches, flat out",
        partial(_flat_out, _FLAT_OUT._replace(producer=_LARGE_BATCHES)),
    ),
    "steady": ("Java, 200 B, 2,000/s", partial(_at_fixed_rate, Load(12, 200, 2000))),
    "single-records": ("one record at a time", _single_requests),
    "catch-up": ("a new replica's catch-up", _catch_up),
}
