"""State growth: pauses, CPU and memory for each kind of state, at a usual size and ten times that.

Each kind and size gets a new broker, with an authorizer and a running console. The first table has
the longest pause and the CPU time of each occasion, and the second has the cost per item and the
garbage collections. The stacks of long pauses are printed. It runs once, whatever ``--rounds``
says.
"""

import compileall
import contextlib
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from bench.measure import private_mb
from bench.run import Run
from bench.state.acls import Acls
from bench.state.groups import Groups, Offsets, Topics
from bench.state.kind import Kind
from bench.state.producers import ProducerIds, TransactionalIds
from bench.state.sessions import FetchSessions
from bench.state.shares import SharePartitions
from bench.state.site import Reading, Site
from bench.table import OURS, ResultTable
from kavka.runtime.platform import raise_open_file_limit

ROWS: Final[dict[str, type[Kind]]] = {
    "transactional-ids": TransactionalIds,
    "producer-ids": ProducerIds,
    "acls": Acls,
    "topics": Topics,
    "groups": Groups,
    "offsets": Offsets,
    "share-partitions": SharePartitions,
    "fetch-sessions": FetchSessions,
}
SIZES: Final = {"1×": 0.1, "10×": 1.0}  # as parts of a kind's tenfold size
IDLE_SECONDS: Final = 11  # includes a check for transaction timeouts, and outdates the last scrape
LONG_SECONDS: Final = 0.025  # the stacks of longer pauses are printed
# By default, these checks run after five minutes to an hour.
FREQUENT_CHECKS: Final = {
    "log.retention.check.interval.ms": "10000",
    "offsets.retention.check.interval.ms": "10000",
    "producer.id.expiration.check.interval.ms": "10000",
    "share.coordinator.state.topic.prune.interval.ms": "10000",
    "transaction.remove.expired.transaction.cleanup.interval.ms": "10000",
}


def run(run: Run) -> None:
    raise_open_file_limit()
    _compile_source()
    per_item = ResultTable()
    kinds = [ROWS[name] for name in run.options.rows or ROWS if name in ROWS]
    for kind in kinds:
        for make in run.versions:
            for column, part in SIZES.items():
                size = max(round(kind.tenfold * part * run.options.scale), 1)
                print(f"  {size:,} {kind.label}: {make.name}", flush=True)
                with contextlib.closing(Site(make)) as site:
                    site.start()
                    _Measurement(kind(site, size), column, run.results, per_item).run()
    run.results.note(per_item.table())


def _compile_source() -> None:
    """Write the bytecode, as pip does. Otherwise a module's first use would be a long pause."""
    for package in ("kavka", "broker", "config", "protocol", "replication", "storage"):
        compileall.compile_dir(Path(__file__).parents[2] / package, quiet=1)


class _Measurement:
    """The measurement of one kind of state at one size."""

    def __init__(
        self, kind: Kind, column: str, per_occasion: ResultTable, per_item: ResultTable
    ) -> None:
        self._kind = kind
        self._site = kind.site
        self._column = column
        self._per_occasion = per_occasion
        self._per_item = per_item
        name = kind.site.broker.name
        self._label = kind.label if name == OURS else f"{kind.label} ({name})"
        self._longest_collection = 0.0

    def run(self) -> None:
        idle = partial(time.sleep, IDLE_SECONDS)
        self._build()
        self._measure("idle", idle)
        self._measure("a scrape", self._site.scrape)
        for occasion, action in self._kind.occasions().items():
            self._measure(occasion, action)
        if self._kind.is_stored:
            self._restart()
            self._measure("expiry checks", idle)
        self._add("longest GC, ms", self._longest_collection * 1000)

    def _build(self) -> None:
        site = self._site
        site.settle()
        before = private_mb(site.broker.pid)
        numbers = range(self._kind.preload(), self._kind.size)
        site.settle()
        reading = self._measure("created", partial(self._kind.build, numbers))
        grown = private_mb(site.broker.pid) - before
        self._add("items", self._kind.size)
        self._add("KB per item", grown * 1024 / self._kind.size)
        self._add("CPU µs per item", reading.cpu * 1e6 / len(numbers))
        self._add("full GC, ms", site.read(collect=True).collection * 1000)

    def _restart(self) -> None:
        """Record the CPU time of a whole start, and the pauses after the broker became ready."""
        site = self._site
        site.restart(FREQUENT_CHECKS)
        until_ready = site.read()
        self._kind.await_loaded()
        loading = site.read()
        self._record("a restart", loading._replace(cpu=until_ready.cpu + loading.cpu))
        site.start_console()
        site.settle()

    def _measure(self, occasion: str, action: Callable[[], object]) -> Reading:
        self._site.read()
        action()
        self._site.settle()
        reading = self._site.read()
        self._record(occasion, reading)
        return reading

    def _record(self, occasion: str, reading: Reading) -> None:
        self._longest_collection = max(self._longest_collection, reading.collection)
        label = f"{self._label}: {occasion}"
        self._per_occasion.add(label, f"pause {self._column}, ms", round(reading.pause * 1000))
        self._per_occasion.add(label, f"CPU {self._column}, ms", round(reading.cpu * 1000))
        stack = f" at {reading.stack}" if reading.pause > LONG_SECONDS else ""
        pause = f"{reading.pause * 1000:.0f} ms{stack}"
        print(f"    {occasion}: {reading.cpu:.2f} s of CPU, longest pause {pause}", flush=True)

    def _add(self, column: str, value: float) -> None:
        self._per_item.add(f"{self._label}, {self._column}", column, value)
