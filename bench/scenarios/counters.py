"""Counters: CPU overhead of metric counters per Produce, and event loop pauses from scrapes.

One broker has its counters disabled and enabled in turn (``bench/switched.py``). The overhead is
the median over pairs of short runs. Separately, the metrics of 3,000 partitions and 200 groups are
scraped every 5 seconds.
"""

import signal
import statistics
import time
from pathlib import Path
from typing import Final

from bench.brokers import Kavka, erase, running
from bench.measure import cpu_seconds, pinned_apart, process_tree, resident_mb
from bench.run import Run
from bench.scenarios import console
from bench.wire import Client, batch_of, produce_frame, times
from kavka.protocol.messages.k30000_describe_statistics import (
    DescribeStatisticsRequest,
    DescribeStatisticsResponse,
)
from tests.support.broker_process import free_port

SIZES: Final = {"16 KB": 16 << 10, "one record": 1100}
DEPTHS: Final = (5, 1)  # requests in flight: the clients' default, and the worst case
PAIRS: Final = 100
REQUESTS: Final = 150


class Switched(Kavka):
    """A broker with the switches of ``bench/switched.py``."""

    program = ("-P", str(Path(__file__).parent.parent / "switched.py"))

    def switch(self, number: signal.Signals) -> str:
        assert self._process is not None and self._process.stdout is not None
        self._process.send_signal(number)
        response: str = self._process.stdout.readline()
        return response


def run(run: Run) -> None:
    port = free_port()
    with running(Switched, {"management.listener": f"127.0.0.1:{port}"}) as broker:
        assert isinstance(broker, Switched)
        _scrapes(run, broker, f"http://127.0.0.1:{port}/metrics")
    with running(Switched, {"management.listener": ""}) as broker, pinned_apart([broker.pid]):
        assert isinstance(broker, Switched)
        for _ in range(run.rounds):
            for label, size in SIZES.items():
                for depth in DEPTHS:
                    _overhead(run, broker, f"{label}, {depth} in flight", batch_of(size), depth)


def _overhead(run: Run, broker: Switched, label: str, batch: bytes, depth: int) -> None:
    frame = produce_frame("t", 0, batch)
    seconds: dict[bool, list[float]] = {True: [], False: []}
    with Client(broker.bootstrap) as client:
        client.create_topic("t")
        counting = True
        for enabled in (False, True, True, False) * (PAIRS // 2):  # each goes first equally often
            for _ in range(1 if enabled != counting else 2):
                broker.switch(signal.SIGUSR1)
            counting = enabled
            before = cpu_seconds(broker.pid)
            client.pump(times(frame, REQUESTS), depth, "t")
            seconds[counting].append((cpu_seconds(broker.pid) - before) / REQUESTS)
        broker.switch(signal.SIGUSR1)
        statistics_response = client.call(
            DescribeStatisticsRequest(), DescribeStatisticsResponse, 0
        )
        assert statistics_response.topics[0].partitions[0].produces == PAIRS * REQUESTS, (
            "exactly half are counted"
        )
    erase(["t"], [broker])
    for name, counting in (("kavka", True), ("uncounted", False)):
        each = statistics.median(seconds[counting])
        run.results.add(f"{label}: CPU µs per request", name, each * 1e6)
        run.results.add(f"{label}: CPU ms per MB", name, each * 1e9 / len(batch))
    ratios = [ours / bare for ours, bare in zip(seconds[True], seconds[False], strict=True)]
    run.results.add(f"{label}: overhead, %", "kavka", (statistics.median(ratios) - 1) * 100)


def _scrapes(run: Run, broker: Switched, url: str) -> None:
    console.fill(broker.bootstrap, 1)
    for number in range(run.rounds + 1):
        longest = 0.0
        for _ in range(2):  # every second scrape is served from the cache
            time.sleep(console.SCRAPE_SECONDS)  # as Prometheus does
            broker.switch(signal.SIGUSR2)
            console.get(url)
            longest = max(longest, float(broker.switch(signal.SIGUSR2)))
        label = "later scrapes" if number else "first scrape, which starts the console"
        run.results.add(f"{label}: longest loop iteration, ms", "kavka", longest * 1000)
    (process,) = process_tree(broker.pid)[1:]
    run.results.add("console process memory, MB", "kavka", resident_mb(process))
