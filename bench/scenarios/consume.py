"""Consume: broker CPU per MB for cached, uncached, catch-up and ten concurrent readers."""

import os
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from bench.background import Background
from bench.brokers import Broker, erase
from bench.compiled_checks import compile_checks
from bench.measure import cpu_seconds
from bench.run import Run, all_running
from bench.wire import (
    Client,
    batch_of,
    fetch_frame,
    new_topic_name,
    next_offset,
    produce_frame,
    times,
)
from kavka.protocol.messages.k01_fetch import FetchResponse

BATCH: Final = 64 << 10
MEGABYTES: Final = 256
READERS: Final = 10
OLD_SECONDS: Final = 125  # Kavka verifies all records of this age
HOT: Final = "hot: CPU ms per MB"


def run(run: Run) -> None:
    with all_running(run.full) as brokers:
        for broker in brokers:
            compile_checks(broker)
        backlogs = {broker: _fill(run.options.scale, broker)[0] for broker in brokers}
        old_at = time.monotonic() + OLD_SECONDS
        measure = partial(_measure, run.options.scale)
        run.warm_up_each("all rows", lambda broker: measure(broker)[HOT], brokers)
        for broker in brokers * run.rounds:
            for label, value in measure(broker).items():
                run.results.add(label, broker.name, value)
        time.sleep(max(old_at - time.monotonic(), 0))  # the backlogs must age
        for broker in brokers * run.rounds:
            cost = _cost_of_cached(broker, backlogs[broker])
            run.results.add("hot, older than two minutes: CPU ms per MB", broker.name, cost)


def _cost_of_cached(broker: Broker, topic: str) -> float:
    """Return the CPU ms per MB of reading a topic for the second time."""
    read_all(broker.bootstrap, topic)
    cpu = cpu_seconds(broker.pid)
    megabytes = read_all(broker.bootstrap, topic)
    return (cpu_seconds(broker.pid) - cpu) * 1000 / megabytes


def _fill(scale: float, broker: Broker) -> tuple[str, bytes, int]:
    """Create a topic with a backlog. Return its name, its batch and the number of batches."""
    batch, topic = batch_of(BATCH), new_topic_name()
    count = int(MEGABYTES * scale * 1e6) // len(batch)
    with Client(broker.bootstrap) as client:
        client.create_topic(topic)
        client.pump(times(produce_frame(topic, 0, batch), count), 8, topic)
    return topic, batch, count


def _measure(scale: float, broker: Broker) -> dict[str, float]:
    topic, batch, count = _fill(scale, broker)
    cases: dict[str, Callable[[], float]] = {
        "hot": lambda: read_all(broker.bootstrap, topic),
        "cold": lambda: read_cold(broker, topic),
        "ten readers": lambda: _read_by_many(broker, topic),
    }
    found = {}
    for label, case in cases.items():
        cpu, began = cpu_seconds(broker.pid), time.monotonic()
        megabytes = case()
        seconds = time.monotonic() - began
        found[f"{label}: CPU ms per MB"] = (cpu_seconds(broker.pid) - cpu) * 1000 / megabytes
        found[f"{label}: MB/s"] = megabytes / seconds
    found["producing and catching up: CPU ms per MB"] = _catch_up(broker, topic, batch, count)
    erase([topic], [broker])
    return found


def read_all(bootstrap: str, topic: str, until: int = 0) -> float:
    """Read partition 0 to its end or to offset ``until``, and return the MB received."""
    size = offset = 0
    with Client(bootstrap) as client:
        while True:
            client.socket.sendall(fetch_frame(topic, [(0, offset)], max_wait_ms=100))
            response = client.receive(FetchResponse, 6).responses[0].partitions[0]
            assert not response.error_code
            if response.records:
                size += len(response.records)
                offset = next_offset(memoryview(response.records), offset)
            if offset >= until if until else not response.records:
                return size / 1e6


def read_cold(broker: Broker, topic: str) -> float:
    for path in Path(broker.directory).glob(f"data/{topic}-0/*.log"):
        with path.open("rb") as file:
            os.fdatasync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return read_all(broker.bootstrap, topic)


def _read_by_many(broker: Broker, topic: str) -> float:
    readers = [Background(lambda: read_all(broker.bootstrap, topic)) for _ in range(READERS)]
    return sum(reader.result() for reader in readers)


def _catch_up(broker: Broker, topic: str, batch: bytes, count: int) -> float:
    """Read from the start while the topic doubles in size. Return the combined CPU ms per MB."""
    per_batch = int.from_bytes(batch[57:61], "big")
    with Client(broker.bootstrap) as client:
        cpu = cpu_seconds(broker.pid)
        reader = Background(lambda: read_all(broker.bootstrap, topic, until=2 * count * per_batch))
        client.pump(times(produce_frame(topic, 0, batch), count), 8, topic)
        megabytes = reader.result() + count * len(batch) / 1e6
    return (cpu_seconds(broker.pid) - cpu) * 1000 / megabytes
