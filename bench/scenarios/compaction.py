"""Compaction: the CPU time to compact a log of 10 million records.

Keys, values and batches vary in size, and a record has about 100 bytes. The time covers the broker
and its child processes. ``--scale`` also scales the offset map, so that distinct keys always need
two passes. A compaction is long, so each broker does it once, whatever ``--rounds`` says.
"""

import contextlib
import os
import random
import time
from collections.abc import Iterator, Sequence
from typing import Final

import psutil

from bench.brokers import Broker, erase, jvms_of, running
from bench.compiled_checks import compile_checks
from bench.run import Run
from bench.wire import Client, dated, new_topic_name, produce_frame
from kavka.protocol.messages.k44_incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from kavka.protocol.records.batch import Record, build_batch, read_header

RECORDS: Final = 10_000_000
MAP_BYTES: Final = 128 << 20  # the default
_TOPIC: Final = 2  # the resource type
_MINUTE_MS: Final = 60_000


def run(run: Run) -> None:
    count = int(RECORDS * run.options.scale)
    map_bytes = max(int(MAP_BYTES * run.options.scale), 2 << 20)
    settings = {"log.cleaner.dedupe.buffer.size": str(map_bytes), "log.cleaner.backoff.ms": "200"}
    updates = [*batches(count // 10, keys=count // 50)]
    logs = {
        f"{count:,} distinct keys": [*batches(count)],
        f"{count // 10:,} updates of {count // 50:,} keys": updates,
    }
    for make in run.full:
        with running(make, settings) as broker:
            compile_checks(broker)
            if jvms := jvms_of([broker]):
                run.warm_up("compaction", lambda: _compact(broker, updates), jvms)
            for label, log in logs.items():
                run.results.add(f"{label}: CPU, s", make.name, _compact(broker, log))


def batches(count: int, keys: int = 0, per_batch: int = 150) -> Iterator[bytes]:
    """Yield batches of ``count`` records in all, with distinct keys or ``keys`` random ones."""
    rng = random.Random(1)
    values = [rng.randbytes(rng.randint(10, 150)) for _ in range(1009)]
    past = int(time.time() * 1000) - 10 * _MINUTE_MS
    while count:
        size = min(rng.randrange(1, 2 * per_batch), count)
        numbers = rng.choices(range(keys), k=size) if keys else range(count - size, count)
        count -= size
        records = [
            Record(at, past + at // 4, _key(number), values[number % len(values)])
            for at, number in enumerate(numbers)
        ]
        yield build_batch(records, base_offset=0)


def _key(number: int) -> bytes:
    return b"%s-%d" % (b"customer"[: number % 9], number)


def _compact(broker: Broker, log: Sequence[bytes]) -> float:
    """Write a topic, turn its compaction on, and return the CPU seconds until it is clean."""
    topic = new_topic_name()
    end = sum(read_header(batch).records_count for batch in log)
    rolling = dated(next(batches(1)), int(time.time() * 1000))  # later by more than segment.ms
    compact = AlterableConfig(name="cleanup.policy", value="compact")
    resource = AlterConfigsResource(resource_type=_TOPIC, resource_name=topic, configs=[compact])
    with Client(broker.bootstrap) as client:
        client.create_topic(topic, 1, {"segment.ms": _MINUTE_MS, "min.cleanable.dirty.ratio": 0})
        client.pump((produce_frame(topic, 0, batch) for batch in log), 5, topic)
        client.pump([produce_frame(topic, 0, rolling)], 1, topic)  # in a write of its own
        for path in (broker.directory / "data" / f"{topic}-0").glob("*.log"):
            with path.open("rb") as file:
                os.fsync(file.fileno())  # so that the broker's flush does not count
        before = _cpu_seconds(broker.pid)
        request = IncrementalAlterConfigsRequest(resources=[resource])
        assert not client.call(request, IncrementalAlterConfigsResponse, 0).responses[0].error_code
    _await_checkpoint(broker, topic, end)
    used = _cpu_seconds(broker.pid) - before
    erase([topic], [broker])
    return used


def _await_checkpoint(broker: Broker, topic: str, offset: int) -> None:
    path = broker.directory / "data" / "cleaner-offset-checkpoint"
    deadline = time.monotonic() + 900
    while not (path.exists() and f"{topic} 0 {offset}\n" in path.read_text()):
        assert time.monotonic() < deadline, f"{path} has not reached offset {offset}"
        time.sleep(0.05)


def _cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and its children, including those that have ended."""
    process = psutil.Process(pid)
    while True:
        with contextlib.suppress(psutil.NoSuchProcess):  # its time has just moved to the parent
            return sum(sum(each.cpu_times()[:4]) for each in (process, *process.children()))
