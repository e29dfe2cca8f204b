"""Console: produce latency during metric scrapes and message searches, and search speed.

A probe produces one 1 KB message 200 times per second. It runs alone, then while the metrics of
3,000 partitions and 200 groups are scraped every 5 seconds, and then while a user pages through a
search that matches none of ``--count`` messages of 100 bytes. Finally a topic's page is loaded,
alone and during such searches.
"""

import json
import time
import urllib.request
from collections.abc import Callable
from typing import Any, Final, NoReturn
from urllib.parse import urlencode

from bench.background import Background
from bench.brokers import Kavka, running
from bench.measure import cpu_seconds, process_tree, resident_mb
from bench.run import Run
from bench.wire import Client, batch_of, paced, produce_frame, times
from kavka.protocol.messages.k08_offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from tests.support.broker_process import free_port

PARTITIONS: Final = 3_000
GROUPS: Final = 200
PROBES_PER_SECOND: Final = 200
SECONDS: Final = 30.0
BATCH: Final = 32 << 10
MESSAGE: Final = 100
SCRAPE_SECONDS: Final = 5.0
PAGE_LOADS: Final = 50


def run(run: Run) -> None:
    port = free_port()
    with running(Kavka, {"management.listener": f"127.0.0.1:{port}"}) as broker:
        console = f"http://127.0.0.1:{port}"
        count = fill(broker.bootstrap, run.options.count)
        get(f"{console}/metrics")  # the first request starts the console process
        (process,) = process_tree(broker.pid)[1:]
        loads: dict[str, Callable[[], object] | None] = {
            "alone": None,
            "scrapes": lambda: scrape(console),
            "search": lambda: _search(console, count),
        }
        for label, load in loads.items():
            print(f"  {label}", flush=True)
            cpu = cpu_seconds(broker.pid)
            background = Background(load) if load else None
            taken = _probe(broker.bootstrap)
            busy = (cpu_seconds(broker.pid) - cpu) / SECONDS
            run.results.add_latencies(f"{label}: produce", "kavka", taken, "p50", "p99", "worst")
            run.results.add(f"{label}: broker's CPU, % of a core", "kavka", busy * 100)
            if label == "search":
                assert background is not None
                searched, seconds = background.result()
                run.results.add("search: messages/s", "kavka", searched / seconds)
            elif background is not None:
                background.stop()
        for label, load in (("alone", None), ("search", lambda: _keep_searching(console, count))):
            background = Background(load) if load else None
            taken = _load_page(f"{console}/topics/searched")
            run.results.add_latencies(f"{label}: page", "kavka", taken, "p50", "worst")
            if background is not None:
                background.stop()
        run.results.add("console process memory, MB", "kavka", resident_mb(process))


def fill(bootstrap: str, messages: int) -> int:
    """Create messages to search, idle partitions and groups. Return the number of messages."""
    batch = batch_of(BATCH, MESSAGE)
    per_batch = int.from_bytes(batch[57:61], "big")
    batches = -(-messages // per_batch)
    with Client(bootstrap) as client:
        client.create_topic("probe")
        client.create_topic("searched")
        client.pump(times(produce_frame("searched", 0, batch), batches), 8, "searched")
        client.create_topic("idle", PARTITIONS)
        offsets = [
            OffsetCommitRequestPartition(partition_index=index, committed_offset=0)
            for index in range(10)
        ]
        topics = [OffsetCommitRequestTopic(name="idle", partitions=offsets)]
        client.call(FindCoordinatorRequest(key="group-0"), FindCoordinatorResponse, 0)
        for number in range(GROUPS):
            request = OffsetCommitRequest(group_id=f"group-{number}", topics=topics)
            commit(client, request)
    return batches * per_batch


def commit(client: Client, request: OffsetCommitRequest) -> None:
    """Commit offsets, retrying until the coordinator is ready."""
    while True:
        response = client.call(request, OffsetCommitResponse, 7)
        if not any(each.error_code for topic in response.topics for each in topic.partitions):
            return
        time.sleep(0.1)  # leave the CPU to the loading coordinator


def _probe(bootstrap: str) -> list[float]:
    frame = produce_frame("probe", 0, batch_of(1_000))
    with Client(bootstrap) as client:
        return paced(client, [frame], int(PROBES_PER_SECOND * SECONDS), PROBES_PER_SECOND)


def _load_page(url: str) -> list[float]:
    get(url)  # the first request compiles the template
    taken = []
    for _ in range(PAGE_LOADS):
        time.sleep(0.1)  # so that a search is under way again
        began = time.monotonic()
        get(url)
        taken.append(time.monotonic() - began)
    return taken


def _keep_searching(console: str, count: int) -> NoReturn:
    while True:
        _search(console, count)


def scrape(console: str) -> NoReturn:
    while True:
        get(f"{console}/metrics")
        time.sleep(SCRAPE_SECONDS)  # as Prometheus does


def _search(console: str, count: int) -> tuple[int, float]:
    began, searched, cursor = time.monotonic(), 0, ""
    while searched < count:
        parameters = {"contains": "nowhere to be found", "limit": 1, "cursor": cursor}
        query = urlencode({name: value for name, value in parameters.items() if value})
        found: dict[str, Any] = json.loads(get(f"{console}/api/v1/topics/searched/records?{query}"))
        searched += found["searched"]
        cursor = found["cursor"]
        if not cursor:
            break
    assert searched >= count, f"{searched} of {count} messages searched"
    return searched, time.monotonic() - began


def get(url: str) -> bytes:
    with urllib.request.urlopen(url, timeout=60) as response:
        data: bytes = response.read()
    return data
