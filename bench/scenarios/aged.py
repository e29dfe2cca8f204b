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
from concurrent.futures import ThreadPoolExecutor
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
SIZES: Final = (1, 10)  # partitions, and so about as many GB
WIDE: Final = 200  # partitions
RECENT: Final = 50_000  # batches that are written just before a failure, in all partitions together


def run(run: Run) -> None:
    with tempfile.TemporaryDirectory(prefix="kavka-bench-") as name:
        write_log(source := Path(name), int(SEGMENT_BYTES * min(run.options.scale, 1)))
        for make in run.full:
            _first_writes(run, make, source)
            for count in SIZES:
                _kill(run, make, source, count)
            _failover(run, make, None, 1)
            for count in SIZES:
                _failover(run, make, source, count)
            run.save()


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


def _write(brokers: list[Broker], count: int, acks: int = -1) -> None:
    """Wait until one of the brokers accepts a batch for all ``count`` partitions."""
    frame, end = (
        produce_many_frame(TOPIC, range(count), small_batch(), acks),
        time.monotonic() + 600,
    )
    while time.monotonic() < end:
        for broker in brokers:
            with contextlib.suppress(OSError), Client(broker.bootstrap) as client:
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
        broker.start()
        _write([broker], count)
        _add(run, make, f"{count} GB: start after a kill, CPU s", cpu_seconds(broker.pid))


def _failover(run: Run, make: BrokerFactory, source: Path | None, count: int) -> None:
    """Kill the leader while its successor lacks a few records that the other follower has."""
    with running_cluster(make, settings={"controlled.shutdown.enable": "false"}) as cluster:
        cluster.create(TOPIC, count, replicas=[1, 2, 3])
        _age([*cluster.brokers.values()], source)
        cluster.elect_preferred(TOPIC)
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
        _write([successor, follower], count)
        label = f"{count} GB" if source else "empty"
        _add(run, make, f"{label}: failover, s", time.monotonic() - began)
        _add(run, make, f"{label}: failover, follower's CPU s", cpu_seconds(follower.pid) - cpu)
