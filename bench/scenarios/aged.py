"""Aged brokers: memory, failover and the start after a kill, with nearly full active segments.

Each partition gets a prebuilt segment of 200-byte batches while its broker is stopped. The 200
partitions of the memory row have whole indexes but hollow logs, so nothing may scrub them. Failover
needs 30 GB of disk. Everything runs once, whatever ``--rounds`` says.
"""

import contextlib
import os
import signal
import tempfile
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path
from typing import Final

from bench.aged_logs import end_offset, install, small_batch, write_log
from bench.brokers import Broker, BrokerFactory, Kafka, Kavka, running
from bench.clusters import NO_CONSOLE, Cluster, running_cluster
from bench.measure import cpu_seconds, private_mb
from bench.run import Run
from bench.wire import PRODUCE_VERSION, Client, batch_of, produce_many_frame, times
from kavka.protocol.messages.k00_produce import ProduceResponse

TOPIC: Final = "aged"
SEGMENT_BYTES: Final = 950_000_000
WIDE: Final = 200  # partitions
RECENT: Final = 50_000  # batches that are written just before a failure, in all partitions together
LIMIT: Final = 90  # seconds for a start after a kill, and for a failover
ROWS: Final = ("first-writes", "kill-1", "kill-10", "failover-0", "failover-1", "failover-10")
"""The numbers count full partitions, and so about as many GB."""


def run(run: Run) -> None:
    rows = [row for row in run.options.rows or ROWS if row in ROWS]
    if not rows:
        return
    with tempfile.TemporaryDirectory(prefix="kavka-bench-") as name:
        write_log(source := Path(name), int(SEGMENT_BYTES * min(run.options.scale, 1)))
        for row, make in product(rows, run.full):
            try:
                _measure(run, make, source, row)
            except Exception as error:  # the other rows take too long to lose them
                traceback.print_exc()
                run.results.note(f"{make.name}, {row}: not measured ({type(error).__name__}).")
            run.save()


def _measure(run: Run, make: BrokerFactory, source: Path, row: str) -> None:
    match row.split("-"):
        case "kill", count:
            _kill(run, make, source, int(count))
        case "failover", "0":
            _failover(run, make, None, 1)
        case "failover", count:
            _failover(run, make, source, int(count))
        case _:
            _first_writes(run, make, source)


@contextlib.contextmanager
def _limited(run: Run, make: BrokerFactory, label: str) -> Iterator[None]:
    """Note a timeout of the block below the table."""
    try:
        yield
    except TimeoutError:
        run.results.note(f"{make.name}, {label} was not finished after {LIMIT} s.")


def _add(run: Run, make: BrokerFactory, label: str, value: float) -> None:
    run.results.add(label, make.name, value)
    print(f"  {make.name}, {label}: {value:.2f}", flush=True)


def _age(brokers: list[Broker], source: Path | None, *, hollow: bool = False) -> None:
    """Restart the brokers with a copy of ``source`` in every partition."""
    is_kafka = isinstance(brokers[0], Kafka)
    paths = [path for each in brokers for path in each.directory.glob(f"data/{TOPIC}-*")]
    with ThreadPoolExecutor(len(brokers) if is_kafka else 1) as pool:  # Kafka needs a quorum
        list(pool.map(lambda broker: broker.stop(), brokers))
        for path in paths if source else ():
            install(source, path, hollow=hollow)
        os.sync()
        list(pool.map(lambda broker: broker.start(), reversed(brokers)))
    # A broker that has run all along has no such snapshot, but Kafka would miss the file.
    for path in () if is_kafka else paths:
        for snapshot in path.glob("*.snapshot"):
            snapshot.unlink()


def _write(brokers: list[Broker], count: int, acks: int = -1, limit: float = LIMIT) -> None:
    """Wait until one of the brokers accepts a batch for all ``count`` partitions."""
    frame, end = (
        produce_many_frame(TOPIC, range(count), small_batch(), acks),
        time.monotonic() + limit,
    )
    while time.monotonic() < end:
        for broker in brokers:
            with contextlib.suppress(OSError), Client(broker.bootstrap, timeout=limit) as client:
                client.socket.sendall(frame)
                (topic,) = client.receive(ProduceResponse, PRODUCE_VERSION).responses
                if not any(each.error_code for each in topic.partition_responses):
                    return
        time.sleep(0.02)  # polls until a leader is elected
    raise TimeoutError


def _write_recent(broker: Broker, count: int) -> None:
    _write([broker], count)
    frame = produce_many_frame(TOPIC, range(count), small_batch())
    with Client(broker.bootstrap) as client:
        client.pump(times(frame, RECENT // count), 100, TOPIC)
    _write([broker], count)


def _first_writes(run: Run, make: BrokerFactory, source: Path) -> None:
    unscrubbed = {"log.scrub.interval.ms": "-1"} if make is Kavka else {}
    with running(make, NO_CONSOLE | unscrubbed) as broker:
        Cluster([broker]).create(TOPIC, WIDE)
        _age([broker], source, hollow=True)
        Cluster([broker]).await_records(TOPIC, WIDE, WIDE * end_offset(source))
        before, waits = private_mb(broker.pid), []
        frame = produce_many_frame(TOPIC, range(WIDE), batch_of(5_000, 5_000))
        with Client(broker.bootstrap) as client:
            for _ in range(3):
                began = time.monotonic()
                client.pump([frame], 1, TOPIC)
                waits.append(time.monotonic() - began)
        label = f"first writes to {WIDE} partitions"
        _add(run, make, f"{label}: added private MB", private_mb(broker.pid) - before)
        _add(run, make, f"{label}: slowest request, ms", max(waits) * 1000)


def _kill(run: Run, make: BrokerFactory, source: Path, count: int) -> None:
    with running(make, NO_CONSOLE) as broker:
        Cluster([broker]).create(TOPIC, count)
        _age([broker], source)
        _write_recent(broker, count)
        _add(run, make, f"{count} GB: private MB", private_mb(broker.pid))
        time.sleep(2)  # the kill must not precede the broker's first maintenance
        broker.kill()
        with _limited(run, make, f"{count} GB: the start after a kill"):
            broker.start(LIMIT)
            _write([broker], count)
            _add(run, make, f"{count} GB: start after a kill, CPU s", cpu_seconds(broker.pid))


def _settle(cluster: Cluster, count: int) -> None:
    """Wait until broker 1 leads with full ISRs. After a restart, leaders may move several times."""
    for _ in range(4):
        with contextlib.suppress(AssertionError, OSError):  # the timeouts of the waits
            cluster.elect_preferred(TOPIC)
            _write([cluster.brokers[1]], count, limit=10)
            cluster.await_in_sync()
            return
    raise TimeoutError


def _failover(run: Run, make: BrokerFactory, source: Path | None, count: int) -> None:
    """Kill the leader while its successor lacks a few records that the other follower has."""
    with running_cluster(make, settings={"controlled.shutdown.enable": "false"}) as cluster:
        cluster.create(TOPIC, count, replicas=[1, 2, 3])
        _age([*cluster.brokers.values()], source)
        _settle(cluster, count)
        leader, successor, follower = cluster.brokers.values()
        _write_recent(leader, count)
        os.kill(successor.pid, signal.SIGSTOP)
        for _ in range(5):
            _write([leader], count, acks=1)
            time.sleep(0.05)  # so that the successor's last fetch cannot take them all
        cpu = cpu_seconds(follower.pid)
        leader.kill()
        os.kill(successor.pid, signal.SIGCONT)
        began = time.monotonic()
        label = f"{count} GB" if source else "empty"
        with _limited(run, make, f"{label}: the failover"):
            _write([successor, follower], count)
            _add(run, make, f"{label}: failover, s", time.monotonic() - began)
            _add(run, make, f"{label}: failover, follower's CPU s", cpu_seconds(follower.pid) - cpu)
