"""Schema registry: loading 10,000 schemas, lookups by id, and the cost of an unused registry.

The schemas are Avro records with ten fields, in 2,000 subjects. They are produced to ``_schemas``
before the registry first reads it. Server time is the CPU time of the broker and its management
process. The targets are 2 s for loading and 2 ms for a lookup.
"""

import http.client
import json
import time
from collections.abc import Callable
from typing import Final

from bench.brokers import Kavka, running
from bench.measure import cpu_seconds, process_tree, resident_mb
from bench.run import Run
from bench.scenarios.startup import start
from bench.wire import Client, produce_frame
from kavka.management.registry.model import Content, Version
from kavka.management.registry.records import version_record
from kavka.protocol.records.batch import build_batch
from kavka.protocol.records.record import Record
from tests.support.broker_process import free_port

SCHEMAS: Final = 10_000
VERSIONS: Final = 5
LOOKUPS: Final = 2_000
STARTS: Final = 3
SETTING: Final = "schema.registry.listener"


def run(run: Run) -> None:
    _unused(run)
    address = f"127.0.0.1:{free_port()}"
    with running(Kavka, {SETTING: address, "management.listener": ""}) as broker:
        _fill(broker.bootstrap)
        connection = http.client.HTTPConnection(address, timeout=60)
        _get(connection, "/")  # starts the management process, which does not read the topic yet
        processes = process_tree(broker.pid)

        def measure(label: str, count: int, work: Callable[[int], object]) -> None:
            cpu, began = sum(map(cpu_seconds, processes)), time.monotonic()
            for number in range(count):
                work(number)
            elapsed, used = time.monotonic() - began, sum(map(cpu_seconds, processes)) - cpu
            run.results.add(f"{label}: elapsed, ms", "kavka", elapsed * 1000 / count)
            run.results.add(f"{label}: server time, ms", "kavka", used * 1000 / count)

        measure("load 10,000 schemas", 1, lambda _: _get(connection, f"/schemas/ids/{SCHEMAS}"))
        measure("lookup by id", LOOKUPS, lambda n: _get(connection, f"/schemas/ids/{n * 5 + 1}"))
        measure(
            "latest version", LOOKUPS, lambda n: _get(connection, f"/subjects/t{n}/versions/latest")
        )
        connection.close()
        run.results.add("management process memory, MB", "kavka", resident_mb(processes[1]))


def _unused(run: Run) -> None:
    for label in ("disabled", "enabled but unused") * STARTS:
        broker = Kavka({} if label == "disabled" else {SETTING: f"127.0.0.1:{free_port()}"})
        try:
            start(broker)
            cpu = cpu_seconds(broker.pid)
            time.sleep(1)  # include the memory of work that is deferred until after startup
            memory = sum(map(resident_mb, process_tree(broker.pid)))
            run.results.add(f"{label}: CPU until the first message, ms", "kavka", cpu * 1000)
            run.results.add(f"{label}: resident memory, MB", "kavka", memory)
        finally:
            broker.remove()


def _fill(bootstrap: str) -> None:
    """Write each schema in a batch of its own, as a registry does."""
    now_ms = time.time_ns() // 1_000_000
    frames = []
    for index in range(SCHEMAS):
        fields = [{"name": f"field{n}", "type": "long", "default": index} for n in range(10)]
        content = Content("AVRO", json.dumps({"type": "record", "name": "Event", "fields": fields}))
        subject, number = f"t{index // VERSIONS}", index % VERSIONS + 1
        key, value = version_record(Version(subject, number, index + 1, content.guid(), content))
        batch = build_batch([Record(0, now_ms, key, value)], base_offset=0)
        frames.append(produce_frame("_schemas", 0, batch))
    with Client(bootstrap) as client:
        client.create_topic("_schemas")
        assert client.pump(frames, 64, "_schemas") == SCHEMAS


def _get(connection: http.client.HTTPConnection, path: str) -> None:
    connection.request("GET", path)
    response = connection.getresponse()
    body = response.read()
    assert response.status == http.client.OK, body
