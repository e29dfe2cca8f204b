"""Compare Kavka with other brokers in the same run: ``python -m bench [SCENARIO…]``.

Each scenario prints one table with the medians of several alternating rounds, and the ratio of
Kavka to each other broker. CPU time covers only the broker process and is read from the scheduler's
clock. Absolute numbers say more about the machine than about the broker.
"""

import argparse
import importlib
import math
import sys
import time
from pathlib import Path

from bench import machine
from bench.brokers import DATA_DIRS, BrokerFactory, Control, Kafka, Kavka, installed_for
from bench.in_memory import Kfake, Tansu
from bench.measure import warm_memory
from bench.results import ResultsFile
from bench.run import Run
from bench.scenarios import (
    SCENARIOS,
    aged,
    change,
    overload,
    pauses,
    record_commands,
    slow_disk,
    small_brokers,
    sparse,
    state_growth,
    workloads,
    zones,
)
from bench.table import INTERVAL_ROUNDS_MIN, ResultTable

PEERS = {"kafka": Kafka, "tansu": Tansu, "kfake": Kfake}
_WITH_ROWS = (
    workloads,
    sparse,
    overload,
    zones,
    record_commands,
    aged,
    slow_disk,
    state_growth,
    small_brokers,
    pauses,
    change,
)
_OTHER_ROWS = overload.ENDURANCE, change.AFTER_REFUSAL
ROWS = dict.fromkeys([*(row for each in _WITH_ROWS for row in each.ROWS), *_OTHER_ROWS])


def _parse() -> argparse.Namespace:
    listed = "\n".join(
        f"  {name.replace('_', '-'):16} {minutes:3} min  {_purpose(name)}"
        for name, minutes in SCENARIOS.items()
    )
    parser = argparse.ArgumentParser(
        prog="python -m bench",
        description=__doc__,
        epilog=f"scenarios:\n{listed}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("scenario", nargs="*", help="scenarios to run (default: all)")
    parser.add_argument(
        "--rounds",
        type=int,
        default=3,
        help=f"number of rounds; from {INTERVAL_ROUNDS_MIN}, ratios have an interval (default: 3)",
    )
    parser.add_argument(
        "--control", action="store_true", help="also measure a second Kavka, to show the noise"
    )
    parser.add_argument(
        "--peers",
        default=",".join(PEERS),
        help="other brokers to measure, if they are installed (default: %(default)s)",
    )
    parser.add_argument(
        "--before",
        type=Path,
        metavar="PYTHON",
        help="also measure the Kavka installed for this Python interpreter",
    )
    parser.add_argument(
        "--data-dirs",
        type=lambda text: [Path(each).expanduser().absolute() for each in text.split(",")],
        default=[],
        metavar="DIR,...",
        help="directories that the brokers take in turn (default: the temporary directory)",
    )
    parser.add_argument(
        "--count",
        type=int,
        default=10_000_000,
        help="number of messages in the console scenario (default: 10000000)",
    )
    parser.add_argument(
        "--scale",
        type=float,
        default=1.0,
        help="multiplier for the work in each run (default: 1.0)",
    )
    parser.add_argument(
        "--rows",
        type=lambda text: text.split(","),
        default=[],
        help=f"rows to measure, separated by commas: {', '.join(ROWS)}",
    )
    parser.add_argument(
        "--warm-up",
        type=float,
        default=240.0,
        metavar="SECONDS",
        help="limit for each warm-up; the first gets this much per JVM (default: 240)",
    )
    parser.add_argument(
        "--results",
        type=Path,
        help="Markdown file in which to replace the measured tables, e.g. bench/RESULTS.md",
    )
    options = parser.parse_args()
    known = {name.replace("_", "-"): name for name in SCENARIOS}
    unknown = [name for name in options.scenario if name not in known]
    if unknown:
        parser.error(f"unknown scenario {unknown[0]}; known: {', '.join(known)}")
    unknown = [name for name in options.rows if name not in ROWS]
    if unknown:
        parser.error(f"unknown row {unknown[0]}; known: {', '.join(ROWS)}")
    for each in options.data_dirs:
        if not each.is_dir():
            parser.error(f"--data-dirs: {each} is not a directory")
    options.scenario = [known[name] for name in options.scenario] or list(SCENARIOS)
    return options


def _purpose(name: str) -> str:
    doc = importlib.import_module(f"bench.scenarios.{name}").__doc__
    assert doc
    return doc.splitlines()[0]


def main() -> None:
    options = _parse()
    DATA_DIRS.extend(options.data_dirs)
    contenders: list[BrokerFactory] = [Kavka]
    if options.before is not None:
        contenders.append(installed_for(options.before))
    if options.control:
        contenders.append(Control)
    for name in filter(None, options.peers.split(",")):
        if PEERS[name].available():
            contenders.append(PEERS[name])
        else:
            print(f"{name} is not installed: measuring without it", file=sys.stderr)
    about = machine.description(*options.data_dirs[:1])
    print(about)
    warm_memory(math.ceil(3000 * min(options.scale, 1)))
    for name in options.scenario:
        _run_scenario(name, contenders, options, about)


def _run_scenario(
    name: str, contenders: list[BrokerFactory], options: argparse.Namespace, about: str
) -> None:
    title = name.replace("_", "-")
    print(f"\n{title}: {_purpose(name)}", flush=True)
    results = ResultTable()

    def save() -> None:
        if options.results is not None:
            ResultsFile(options.results).replace(title, _purpose(name), results.table(), about)

    began = time.monotonic()
    module = importlib.import_module(f"bench.scenarios.{name}")
    module.run(Run(contenders, options.rounds, results, options, save))
    print(f"\n{results.table()}\n\n({time.monotonic() - began:.0f} s)", flush=True)
    save()


if __name__ == "__main__":
    main()
