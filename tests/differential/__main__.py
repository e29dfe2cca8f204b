"""Run a range of differential sequences: ``python -m tests.differential FIRST COUNT``."""

import argparse
import sys
import tempfile
from pathlib import Path

from tests import java
from tests.differential import runner
from tests.differential.brokers import running_brokers


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.differential", description=__doc__)
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("count", type=int, help="the number of seeds")
    parser.add_argument("--history", action="store_true", help="print the steps before a finding")
    arguments = parser.parse_args()
    seeds = range(arguments.first, arguments.first + arguments.count)
    try:
        with tempfile.TemporaryDirectory() as directory, running_brokers(Path(directory)) as ports:
            runner.prepare(ports)
            outcome = runner.run(ports, seeds)
    finally:
        java.close_tools()
    print(runner.summary(outcome.findings, arguments.history))
    print(
        f"{len(seeds)} sequences ({outcome.completed} to their end), "
        f"{outcome.requests} requests compared, {len(outcome.findings)} findings"
    )
    return 1 if outcome.findings else 0


if __name__ == "__main__":
    sys.exit(main())
