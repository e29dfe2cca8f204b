"""Pauses: how long a single task blocks the event loop, which serves all clients.

The broker monitors its own loop (``event.loop.pause.log.ms``) while a producer keeps filling small
segments. First, the broker compiles its record checks. Further loads then run one at a time and
together: a consumer of old records, compaction, retention, creating and deleting topics of 1,000
partitions, queries about 3,000 partitions and 200 groups, and another process that keeps the disk
busy. Each round starts a new broker, and takes four minutes.

A pause consists of the loop's own CPU time and of waiting for the disk or for a core. On a busy
machine, waiting for a core dominates. The code locations of the longest pauses are printed.

``state-growth`` measures the pauses of accumulated state.
"""

import contextlib
import heapq
import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from operator import itemgetter
from typing import Final, NoReturn

from bench.background import Background
from bench.brokers import BrokerFactory, Kavka, running
from bench.compiled_checks import start_compiler
from bench.disk_loads import SETTINGS, Loads
from bench.run import Run
from bench.scenarios import console
from bench.wire import Client, batch_of, paced, produce_frame
from kavka.protocol.messages.k02_list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from tests.support.broker_process import free_port

ROWS: Final = (
    "compiler",
    "producers",
    "old-records",
    "compaction",
    "retention",
    "topics",
    "queries",
    "busy-disk",
    "all-together",
)
SECONDS: Final = 25.0  # for each of the nine loads, in each round
BOUND_MS: Final = 1  # shorter pauses are not logged
LONG_MS: Final = 10
PARTITIONS: Final = 1_000
REQUESTS_PER_SECOND: Final = 200
WRITTEN: Final = 8 << 20  # bytes between two fsyncs of the busy-disk process
LOCATIONS: Final = 8
_PAUSE: Final = re.compile(r"Event loop was blocked.* ms=(\d+) cpu_ms=(\d+) at=(.*)")


class _ExtraLoads:
    """Additional loads on the broker."""

    def __init__(self, broker: Kavka, url: str) -> None:
        self._broker = broker
        self._url = url

    @contextlib.contextmanager
    def compiler(self) -> Iterator[None]:
        """Let the broker compile its record checks, which it does only once."""
        start_compiler(self._broker)
        yield

    @contextlib.contextmanager
    def topics(self) -> Iterator[None]:
        """Repeatedly create and delete a topic with many partitions."""
        with _working(self._create_and_delete):
            yield

    def _create_and_delete(self) -> NoReturn:
        with Client(self._broker.bootstrap) as client:
            while True:
                name = f"passing-{time.time_ns()}"
                client.create_topic(name, PARTITIONS)
                client.delete_topic(name)

    @contextlib.contextmanager
    def queries(self) -> Iterator[None]:
        """Scrape the metrics every 5 seconds, and query metadata and offsets of all partitions."""
        with _working(lambda: console.scrape(self._url)), _working(self._query):
            yield

    def _query(self) -> NoReturn:
        partitions = [
            ListOffsetsPartition(partition_index=index, timestamp=-1)
            for index in range(console.PARTITIONS)
        ]
        offsets = ListOffsetsRequest(topics=[ListOffsetsTopic(name="idle", partitions=partitions)])
        with Client(self._broker.bootstrap) as client:
            while True:
                client.call(MetadataRequest(topics=None), MetadataResponse, 9)
                client.call(offsets, ListOffsetsResponse, 6)
                time.sleep(0.5)  # a realistic rate, not a flood

    @contextlib.contextmanager
    def busy_disk(self) -> Iterator[None]:
        """Write and fsync continuously on the broker's disk from another process."""
        with _working(self._write):
            yield
        (self._broker.directory / "busy").unlink()

    def _write(self) -> NoReturn:
        data = os.urandom(WRITTEN)
        with (self._broker.directory / "busy").open("wb") as file:
            while True:
                file.seek(0)
                file.write(data)
                os.fsync(file.fileno())


@contextlib.contextmanager
def _working(work: Callable[[], object]) -> Iterator[None]:
    background = Background(work)
    try:
        yield
    finally:
        background.stop()


def run(run: Run) -> None:
    versions = {make.name: make for make in run.versions}
    for name in run.turns(list(versions)):
        print(f"  {name}", flush=True)
        _measure(run, versions[name])


def _measure(run: Run, make: BrokerFactory) -> None:
    address = f"127.0.0.1:{free_port()}"
    url = f"http://{address}"
    settings = {
        **SETTINGS,
        "management.listener": address,
        "event.loop.pause.log.ms": str(BOUND_MS),
    }
    with running(make, settings) as broker:
        assert isinstance(broker, Kavka)
        console.fill(broker.bootstrap, 1)
        loads = Loads(broker, run.options.scale / 2)
        background = _ExtraLoads(broker, url)
        with Client(broker.bootstrap) as client:
            client.create_topic(
                "rolling", 4, {"segment.bytes": 1 << 20, "retention.bytes": 4 << 20}
            )
        single: dict[str, list[Callable[[], AbstractContextManager[None]]]] = {
            "producers": [],
            "old-records": [loads.cold_read],
            "compaction": [loads.cleaner],
            "retention": [loads.retention],
            "topics": [background.topics],
            "queries": [background.queries],
            "busy-disk": [background.busy_disk],
        }
        together = [load for each in single.values() for load in each]
        every = {"compiler": [background.compiler], **single, "all-together": together}
        for label in (row for row in ROWS if row in (run.options.rows or ROWS)):
            print(f"  {label}", flush=True)
            mark = len(_log(broker))
            with contextlib.ExitStack() as stack:
                for load in every[label]:
                    stack.enter_context(load())
                waits = sorted(_produce(broker.bootstrap, SECONDS * run.options.scale))
            for what, wait in (("p99", waits[len(waits) * 99 // 100]), ("longest", waits[-1])):
                run.results.add(f"{label}: produce latency, {what}, ms", make.name, wait * 1000)
            _note(run, label, make.name, _log(broker)[mark:])


def _produce(bootstrap: str, seconds: float) -> list[float]:
    """Send 64 KB batches round-robin to four partitions, whose segments hold 16 of them."""
    frames = [produce_frame("rolling", index, batch_of(64 << 10)) for index in range(4)]
    with Client(bootstrap) as client:
        return paced(client, frames, int(REQUESTS_PER_SECOND * seconds), REQUESTS_PER_SECOND)


def _log(broker: Kavka) -> str:
    return (broker.directory / "log").read_text()


def _note(run: Run, label: str, name: str, log: str) -> None:
    pauses = [(int(each[2]), int(each[1]), each[3]) for each in _PAUSE.finditer(log)]
    for cpu, whole, location in heapq.nlargest(LOCATIONS, pauses, key=itemgetter(1)):
        print(f"    {cpu} ms of work in {whole} ms: {location}", flush=True)
    for what, value in (
        ("longest CPU pause, ms", max((cpu for cpu, _, _ in pauses), default=0)),
        ("longest pause, ms", max((whole for _, whole, _ in pauses), default=0)),
        (f"CPU pauses of {LONG_MS} ms or more", sum(cpu >= LONG_MS for cpu, _, _ in pauses)),
    ):
        run.results.add(f"{label}: {what}", name, value)
