"""Overload: what a consumer, a bystander and a newcomer get while producers send too much.

The brokers share one core, and the clients have another. Producers write one record per batch, and
a librdkafka group reads them. The bystander sends and reads 20 records/s on another topic. The
newcomer creates a topic, writes a record and reads it in a new group.
"""

import contextlib
import resource
import time
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from bench import overload_clients as clients
from bench.background import Background
from bench.brokers import BrokerFactory, Kavka, jvms_of
from bench.clusters import Cluster, running_cluster
from bench.compiled_checks import compile_checks
from bench.measure import pinned_apart, resident_mb, warm_memory
from bench.overload_clients import Flood, Settings, sleep_until
from bench.run import Run
from bench.secured import Secured
from bench.wire import Client, new_topic_name
from kavka.protocol.messages.k02_list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)

SECONDS: Final = 10.0
ENDURANCE: Final = "endurance"
ENDURANCE_SECONDS: Final = 300.0
RECOVERY_SECONDS: Final = 5.0
_JOIN_SECONDS: Final = 1.0  # for the groups to form
_TURN_MEGABYTES: Final = 800  # more than a turn needs for the page cache and its clients


class Row(NamedTuple):
    """One kind of overload."""

    flood: Flood
    brokers: int = 1
    topics: int = 1  # each has a group
    partitions: int = 100  # per topic
    secured: bool = False
    real_clients: bool = False  # they cannot saturate a whole core, so the broker gets a third
    lead_in: float = 3.0  # seconds of load before the measurement, while the clients connect


ROWS: Final = {
    "wide": Row(Flood(200, 5, width=10)),
    "deep": Row(Flood(50, 500)),
    "deep-200": Row(Flood(200, 500)),
    "deep-sasl-ssl": Row(Flood(50, 500), secured=True),
    "real-clients": Row(Flood(16, rate=20_000), real_clients=True),
    "crowd": Row(Flood(2_880, rate=5_760), topics=60, partitions=5, lead_in=12),
    "cluster-acks-1": Row(Flood(50, 500, acks=1), brokers=3, lead_in=8),
    "cluster-acks-all": Row(Flood(50, 500), brokers=3, lead_in=8),
}


class Contender(NamedTuple):
    """Running brokers, and the client settings for their SASL_SSL listener."""

    cluster: Cluster
    secured: Settings

    @property
    def pids(self) -> list[int]:
        return [broker.pid for broker in self.cluster.brokers.values()]


class Outcome(NamedTuple):
    """The measurements of one flood."""

    written: float  # records per second
    read: float
    rebalances: int
    latencies: list[float]  # the bystander's, in seconds
    latencies_after: list[float]
    newcomer: float
    cpu: float  # microseconds per record
    memory: list[float]  # MB of the largest broker, after each fifth of the time


def run(run: Run) -> None:
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    chosen = run.options.rows or [*ROWS, ENDURANCE]
    for size in (1, 3):
        names = [name for name in ROWS if name in chosen and ROWS[name].brokers == size]
        with contextlib.ExitStack() as stack:
            contenders = [stack.enter_context(_running(make, size)) for make in run.full if names]
            for name in names:
                _compare(run, name, contenders)
                run.save()
    if ENDURANCE in chosen:
        _endure(run)


@contextlib.contextmanager
def _running(make: BrokerFactory, size: int) -> Iterator[Contender]:
    if size > 1:
        with running_cluster(make, size) as cluster:
            yield Contender(cluster, {})
        return
    broker = make({})
    try:
        secured = Secured(broker)
        broker.start()
        compile_checks(broker)
        yield Contender(Cluster([broker]), secured.librdkafka)
    finally:
        broker.remove()


def _compare(run: Run, name: str, contenders: Sequence[Contender]) -> None:
    row, results = ROWS[name], run.results
    for each in contenders:
        if jvms := jvms_of(each.cluster.brokers.values()):
            run.warm_up(name, lambda each=each: _measure(each, row, 2).cpu, jvms)
    for _ in range(run.rounds):
        for each in contenders:
            broker = each.cluster.name
            print(f"  {name}: {broker}", flush=True)
            warm_memory(_TURN_MEGABYTES)
            with pinned_apart(each.pids):
                outcome = _measure(each, row, SECONDS * run.options.scale)
            results.add(f"{name}: written, records/s", broker, outcome.written)
            results.add(f"{name}: read, records/s", broker, outcome.read)
            results.add_latencies(f"{name}: bystander", broker, outcome.latencies, "p99")
            results.add(f"{name}: newcomer, s", broker, outcome.newcomer)


def _endure(run: Run) -> None:
    seconds, results = ENDURANCE_SECONDS * run.options.scale, run.results
    with _running(Kavka, 3) as contender, pinned_apart(contender.pids):
        outcome = _measure(contender, ROWS["cluster-acks-1"], seconds, RECOVERY_SECONDS)
        brokers = contender.cluster.brokers.values()
        logged = "".join((broker.directory / "log").read_text() for broker in brokers)
    for label, value in {
        "written, records/s": outcome.written,
        "read, records/s": outcome.read,
        "ISR changes": logged.count("Proposed an ISR change"),
        "evictions": logged.count("Evicted a broker"),
        "rebalances": outcome.rebalances,
        "memory after a fifth, MB": outcome.memory[0],
        "memory at the end, MB": outcome.memory[-1],
    }.items():
        results.add(f"{ENDURANCE}: {label}", Kavka.name, value)
    results.add_latencies(f"{ENDURANCE}: bystander", Kavka.name, outcome.latencies, "p99")
    label = f"{ENDURANCE}: bystander 4 to 5 s afterwards,"
    results.add_latencies(label, Kavka.name, outcome.latencies_after, "worst")


def _measure(contender: Contender, row: Row, seconds: float, afterwards: float = 0) -> Outcome:
    cluster = contender.cluster
    settings = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
    settings.update(contender.secured if row.secured else {})
    quiet, new, *topics = (new_topic_name() for _ in range(row.topics + 2))
    cluster.create(quiet, 1)
    for topic in topics:
        cluster.create(topic, row.partitions)
    start = time.monotonic() + _JOIN_SECONDS + row.lead_in
    end = start + seconds
    send = clients.send_real if row.real_clients else clients.send_raw
    reader = Background(partial(clients.read, settings, topics, start, end))
    bystander = Background(partial(clients.stand_by, settings, quiet, end + afterwards))
    newcomer = Background(partial(clients.arrive, settings, new, row.brokers, start + seconds / 10))
    sleep_until(start - row.lead_in)
    load = [Background(partial(send, settings, topics, row.flood, end))]
    if row.real_clients:
        load.append(Background(partial(clients.limit_cpu, contender.pids[0], 1 / 3, end)))
    with contextlib.ExitStack() as stack:
        brokers = [stack.enter_context(Client(each.bootstrap)) for each in cluster.brokers.values()]
        sleep_until(start)
        cpu, written, memory = cluster.cpu_seconds(), _written(brokers, topics, row.partitions), []
        for fifths in range(1, 6):
            sleep_until(start + seconds * fifths / 5)
            memory.append(max(map(resident_mb, contender.pids)))
        written = _written(brokers, topics, row.partitions) - written
        cpu = cluster.cpu_seconds() - cpu
    for process in load:
        process.result()
    (read, rebalances), latencies = reader.result(), bystander.result()
    outcome = Outcome(
        written / seconds,
        read / seconds,
        rebalances,
        [latency for sent, latency in latencies.items() if start <= sent <= end],
        [latency for sent, latency in latencies.items() if sent > end + afterwards - 1],
        newcomer.result(),
        cpu * 1e6 / max(written, 1),
        memory,
    )
    cluster.erase(quiet, new, *topics)
    return outcome


def _written(brokers: Sequence[Client], topics: Sequence[str], partitions: int) -> int:
    """Return the sum of the leaders' log end offsets, which count unreplicated records too."""
    wanted = [ListOffsetsPartition(partition_index=at, timestamp=-1) for at in range(partitions)]
    request = ListOffsetsRequest(
        replica_id=0, topics=[ListOffsetsTopic(name=name, partitions=wanted) for name in topics]
    )
    for broker in brokers:
        broker.send(request, 2)
    return sum(
        partition.offset
        for broker in brokers
        for topic in broker.receive(ListOffsetsResponse, 2).topics
        for partition in topic.partitions
        if not partition.error_code
    )
