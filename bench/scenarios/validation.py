"""Validation: the rows of workloads that parse the most, with and without the extra ``fast``."""

from typing import Final

from bench.brokers import Interpreted
from bench.run import Run
from bench.scenarios import workloads

ROWS: Final = (
    "java-12",
    "java-100",
    "small-flat-out",
    "compacted-flat-out",
    "lz4-flat-out",
    "zstd-flat-out",
)


def run(run: Run) -> None:
    rows = [workloads.ROWS[name] for name in run.options.rows or ROWS if name in workloads.ROWS]
    workloads.compare(run, rows, [*run.full, Interpreted])
