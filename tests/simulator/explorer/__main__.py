"""Run random schedules across all features, and shrink those that break a guarantee."""

import argparse
import gc
import itertools
import logging
import secrets
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

from tests.simulator.__main__ import TraceHandler
from tests.simulator.explorer.losses import LOSSES
from tests.simulator.explorer.mutants import put_back
from tests.simulator.explorer.run import ACTIONS, Result, run
from tests.simulator.explorer.schedule import Schedule
from tests.simulator.explorer.shrinking import shrink
from tests.simulator.explorer.swarm import draw


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.simulator.explorer", description=__doc__)
    add = parser.add_argument
    add("schedules", nargs="*", help="seeds or files; without any, fresh seeds")
    add("--seconds", type=float, default=60, help="CPU time for fresh seeds (default: 60)")
    add("--first", type=int, default=secrets.randbelow(10**12), help="the first fresh seed")
    add("--shrink", type=float, default=60, help="CPU seconds to shrink a failure (default: 60)")
    add("--fail-fast", action="store_true", help="stop at the first failure")
    add("--trace", action="store_true", help="print the events and the brokers' logs")
    add("--mutant", choices=LOSSES, metavar="LOSS", help="put a loss of losses.py back")
    return parser.parse_args()


def fresh_seeds(first: int, seconds: float) -> Iterator[str]:
    print(f"Seeds from {first}", flush=True)
    deadline = time.process_time() + seconds
    for seed in itertools.count(first):
        yield str(seed)
        if time.process_time() > deadline:
            return


def print_shrunk(schedule: Schedule, failure: Result, seconds: float) -> None:
    deadline = time.process_time() + seconds

    def fails(candidate: Schedule) -> bool:
        return time.process_time() < deadline and run(candidate).promise == failure.promise

    print(shrink(schedule, fails), end="\n\n", flush=True)


def prepare_process(*, trace: bool) -> None:
    sys.unraisablehook = lambda _: None  # coroutines of killed brokers fail in their cleanup
    gc.set_threshold(100_000, 3, 3)  # there is little garbage until a run ends
    logger = logging.getLogger("kavka")
    logger.setLevel(logging.INFO if trace else logging.CRITICAL + 1)
    logger.addHandler(TraceHandler())


def main() -> int:
    options = parse_arguments()
    prepare_process(trace=options.trace)
    with put_back(options.mutant) if options.mutant else nullcontext():
        return explore(options) > 0


def explore(options: argparse.Namespace) -> int:
    """Run the schedules, print the counts, and return the number of failures."""
    totals = Counter({f"step {name}": 0 for name in ACTIONS})
    runs_with: Counter[str] = Counter()
    runs = failures = 0
    for name in options.schedules or fresh_seeds(options.first, options.seconds):
        schedule = draw(int(name)) if name.isdecimal() else Schedule.parse(Path(name).read_text())
        result = run(schedule)
        runs += 1
        totals.update(result.counts)
        runs_with.update((+result.counts).keys())
        if options.trace:
            print(schedule, *result.trace, sep="\n")
        if result.problem:
            failures += 1
            print(f"# {name} ({schedule.shape}): {result.problem}", flush=True)
            if options.shrink and not options.trace:
                print_shrunk(schedule, result, options.shrink)
            if options.fail_fast:
                break
    if not options.schedules:
        print(f"{'times':>9} {'runs':>7}")
        for name, count in sorted(totals.items()):
            print(f"{count:9} {runs_with[name]:7}  {name}")
    print(f"{runs} schedules, {failures} failures, {time.process_time():.0f} s of CPU")
    return failures


if __name__ == "__main__":
    sys.exit(main())
