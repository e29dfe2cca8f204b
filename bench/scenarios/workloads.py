"""Workloads: broker CPU per record, end-to-end p99 and throughput, beside a warm Kafka.

Unless a row says otherwise, a producer with default settings (which include acks=all) sends keyed
records, and a consumer group reads along. The four reference rows send unkeyed records to 30
partitions of three replicas, without a consumer. Each contender's processes serve all rows with
the same number of brokers, and the contenders take short turns.
"""

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from bench.brokers import BrokerFactory, Kafka
from bench.clients import Jvm, Load, checked, java_clients
from bench.clusters import Cluster, running_cluster
from bench.compiled_checks import compile_checks
from bench.run import Run
from bench.secured import Secured
from bench.workload import Target, Turn, Workload, driving, turn_on_new_topic

CPU: Final = "CPU µs per record"
P99: Final = "end-to-end p99, ms"
THROUGHPUT: Final = "records/s"

TURN_SECONDS: Final = 3.0
SHORT_TURN_SECONDS: Final = 2.0  # for warm-up, and for rows that write gigabytes
MIN_RATE: Final = 0.95  # of the offered rate

_FEW: Final = Load(12, 200, 20_000)
_MANY: Final = Load(100, 200, 20_000)
_LARGER: Final = Load(100, 1024, 5_000)
_SMALL: Final = Load(48, 100)
_JSON: Final = Load(12, 200, json=True)
_COMPACTED: Final = {"cleanup.policy": "compact"}
_SYNCED: Final = {"flush.messages": "1"}
_REFERENCE: Final = Load(30, 1024, keyed=False, consumed=False)

ROWS: Final = {
    "java-12": Workload("Java, 12 partitions, 200 B, 20,000/s", "java", _FEW),
    "java-100": Workload("Java, 100 partitions, 200 B, 20,000/s", "java", _MANY),
    "java-sasl-ssl": Workload(
        "Java, 100 partitions, 1 KB, 5,000/s, SASL_SSL", "java", _LARGER, secured=True
    ),
    "librdkafka-12": Workload("librdkafka, 12 partitions, 200 B, 20,000/s", "librdkafka", _FEW),
    "librdkafka-100": Workload("librdkafka, 100 partitions, 200 B, 20,000/s", "librdkafka", _MANY),
    "librdkafka-sasl-ssl": Workload(
        "librdkafka, 100 partitions, 1 KB, 5,000/s, SASL_SSL", "librdkafka", _LARGER, secured=True
    ),
    "compacted": Workload(
        "Compacted, lz4, 12 partitions, 200 B, 20,000/s",
        "java",
        _FEW._replace(producer={"compression.type": "lz4"}, varied=True),
        topic_config=_COMPACTED,
    ),
    "synced": Workload(
        "Synchronous flush, 12 partitions, 200 B, 20,000/s", "java", _FEW, topic_config=_SYNCED
    ),
    "transactions": Workload(
        "Transactions, 100 partitions, 200 B, 20,000/s", "java", _MANY._replace(transaction_ms=100)
    ),
    "streams": Workload(
        "Exactly-once Streams, 12 partitions, 200 B, 5,000/s",
        "java",
        Load(12, 200, 5_000, streamed=True),
    ),
    "flat-out": Workload("Java, 12 partitions, 200 B, flat out", "java", Load(12, 200)),
    "small-flat-out": Workload("Java, 48 partitions, 100 B, flat out", "java", _SMALL),
    "lz4-flat-out": Workload(
        "lz4, JSON, 12 partitions, 200 B, flat out",
        "java",
        _JSON._replace(producer={"compression.type": "lz4"}),
    ),
    "zstd-flat-out": Workload(
        "zstd, JSON, 12 partitions, 200 B, flat out",
        "java",
        _JSON._replace(producer={"compression.type": "zstd"}),
    ),
    "compacted-flat-out": Workload(
        "Compacted, 48 partitions, 100 B, flat out",
        "java",
        _SMALL._replace(varied=True),
        topic_config=_COMPACTED,
    ),
    "synced-flat-out": Workload(
        "Synchronous flush, 48 partitions, 1 producer, flat out",
        "java",
        _SMALL,
        topic_config=_SYNCED,
    ),
    # Kafka syncs in parallel only for different connections, so one producer is its worst case.
    "synced-producers": Workload(
        "Synchronous flush, 48 partitions, 8 producers, flat out",
        "java",
        _SMALL._replace(producers=8),
        topic_config=_SYNCED,
    ),
    "wide-requests": Workload(
        "1 KB to 30 partitions per request, acks=1, flat out",
        "wire",
        Load(60, 1024, keyed=False, consumed=False),  # 30 partitions for each of two connections
    ),
    "cluster": Workload(
        "3 brokers, Java, 12 partitions, 200 B, 20,000/s",
        "java",
        _FEW,
        brokers=3,
        topic_config={"min.insync.replicas": "2"},
    ),
    "replicated": Workload(
        "3 brokers, Java, 100 partitions, 1 KB, 2,000/s", "java", Load(100, 1024, 2_000), brokers=3
    ),
    "replicated-transactions": Workload(
        "3 brokers, transactions, 100 partitions, 1 KB, 2,000/s",
        "java",
        Load(100, 1024, 2_000, transaction_ms=100),
        brokers=3,
    ),
    "throughput": Workload(
        "3 brokers, high throughput (1 KB, acks=1)",
        "java",
        _REFERENCE._replace(producer={"acks": "1"}),
        brokers=3,
    ),
    "sync-replication": Workload(
        "3 brokers, synchronous replication (1 KB, acks=all)",
        "java",
        _REFERENCE,
        brokers=3,
        topic_config={"min.insync.replicas": "3"},
    ),
    "sync-flush": Workload(
        "3 brokers, synchronous flush (1 KB, acks=1)",
        "java",
        _REFERENCE._replace(producer={"acks": "1"}),
        brokers=3,
        topic_config=_SYNCED,
    ),
    "sync-both": Workload(
        "3 brokers, synchronous replication and flush (1 KB, acks=all)",
        "java",
        _REFERENCE,
        brokers=3,
        topic_config={"min.insync.replicas": "3", "flush.messages": "1"},
    ),
}

# The JIT compiles a method after thousands of calls. A default producer sends only 200 requests a
# second, so Kafka would look level while its per-request code is still to be optimized.
_MANY_REQUESTS: Final = Workload(
    "many small requests", "java", Load(12, 200, 5_000, producer={"linger.ms": "0"})
)


def run(run: Run) -> None:
    compare(run, [ROWS[name] for name in run.options.rows or ROWS if name in ROWS], run.full)


def compare(run: Run, rows: Sequence[Workload], makes: Sequence[BrokerFactory]) -> None:
    """Measure each of the rows with each of the contenders."""
    if not Kafka.available():
        run.results.note("Skipped: this scenario needs a JDK and Maven.")
        return
    with java_clients() as jvm:
        for size in sorted({row.brokers for row in rows}):
            chosen = [row for row in rows if row.brokers == size]
            with contextlib.ExitStack() as stack:
                targets = [stack.enter_context(_target(make, size, jvm)) for make in makes]
                # The clients are warmed together with Kafka, if it takes part.
                lead = max(targets, key=lambda target: target.cluster.name == Kafka.name)
                _warm_request_path(run, lead, any(row.secured for row in chosen))
                for row in chosen:
                    measure(run, row, targets, lead)
                    run.save()


@contextlib.contextmanager
def _target(make: BrokerFactory, size: int, jvm: Jvm) -> Iterator[Target]:
    if size > 1:
        with running_cluster(make, size) as cluster:
            yield Target(cluster, jvm)
        return
    broker = make({})
    try:
        secured = Secured(broker)
        broker.start()
        compile_checks(broker)
        yield Target(Cluster([broker]), jvm, secured)
    finally:
        broker.remove()


def _warm_request_path(run: Run, target: Target, with_tls: bool) -> None:
    """Warm the JVMs with thousands of requests a second."""
    loads = [_MANY_REQUESTS, *([_MANY_REQUESTS._replace(secured=True)] if with_tls else [])]
    cluster = target.cluster
    with contextlib.ExitStack() as stack:
        sessions = [stack.enter_context(driving(load, target)).session for load in loads]

        def step() -> float:
            cpu = cluster.cpu_seconds()
            for session in sessions:
                session.start()
            time.sleep(SHORT_TURN_SECONDS * run.options.scale)  # the duration of the load
            records = sum(checked(session.finish()).records for session in sessions)
            return (cluster.cpu_seconds() - cpu) * 1e6 / records

        label = f"{_MANY_REQUESTS.label}, {len(cluster.brokers)} × {cluster.name}"
        run.warm_up(label, step, target.jvm_pids("java"))


def measure(run: Run, row: Workload, targets: Sequence[Target], lead: Target) -> None:
    print(f"  {row.label}", flush=True)
    short = SHORT_TURN_SECONDS * run.options.scale
    seconds = TURN_SECONDS * run.options.scale if row.load.rate else short
    with contextlib.ExitStack() as stack:
        turns: dict[str, Callable[[float], Turn]] = {}
        for target in targets:
            if row.load.rate:
                turn = stack.enter_context(driving(row, target)).turn
            else:
                turn = partial(turn_on_new_topic, row, target)
            turns[target.cluster.name] = turn
            if target is not lead:
                turn(short / 2)
        jvms = lead.jvm_pids(row.client)
        run.warm_up(row.label, lambda: turns[lead.cluster.name](short).cpu_per_record, jvms)
        for name in run.turns(list(turns)):
            record(run, row, name, turns[name](seconds))


def record(run: Run, row: Workload, name: str, turn: Turn) -> None:
    outcome = turn.outcome
    rate = outcome.records / outcome.seconds
    values = {CPU: turn.cpu_per_record}
    if row.load.rate:
        values[P99] = outcome.p99 * 1000
        # A broker that falls behind lets the producer's buffer fill, and then takes long to drain.
        if rate < row.load.rate * MIN_RATE:
            run.results.note(
                f"**{name} reached only {rate:,.0f} records/s** in a round of {row.label}."
            )
    else:
        values[THROUGHPUT] = rate
    for what, value in values.items():
        run.results.add(f"{row.label}: {what}", name, value)
    latency = f", p99 {values[P99]:.1f} ms" if P99 in values else ""
    print(f"    {name}: {values[CPU]:.3g} µs per record, {rate:,.0f}/s{latency}", flush=True)
