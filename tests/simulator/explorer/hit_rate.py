"""Put each fixed loss back, and see whether random schedules find it in a given time."""

import argparse
import itertools
import secrets
import time
from collections.abc import Callable

from tests.simulator.__main__ import PLANS
from tests.simulator.compacted import simulate_compacted
from tests.simulator.explorer.__main__ import prepare_process
from tests.simulator.explorer.losses import LOSSES
from tests.simulator.explorer.mutants import put_back
from tests.simulator.explorer.run import run
from tests.simulator.explorer.swarm import draw
from tests.simulator.outages import simulate_outages
from tests.simulator.scenario import Plan, simulate

_SEEDS_PER_LOSS = 100_003  # each loss has its own seeds, and begins with another mode
_MODES = (
    simulate_compacted,
    simulate_outages,
    *(lambda seed, plan=plan: simulate(seed, plan(seed)) for plan in (Plan.of, *PLANS.values())),
)
SEARCHES = {
    "explorer": lambda seed: run(draw(seed)).problem,
    "simulator": lambda seed: _MODES[seed % len(_MODES)](seed).problem,
}
"""Functions that return a seed's problem. The simulator's modes take turns."""


def find(loss: str, search: Callable[[int], str | None], first: int, seconds: float) -> bool:
    """Print and return whether some seed fails with the loss, and passes without it."""
    began = time.process_time()
    for seed in itertools.count(first):
        with put_back(loss):
            problem = search(seed)
        spent = time.process_time() - began
        if problem and search(seed):
            print(f"  seed {seed} also fails without a mutant, and does not count")
        elif problem:
            print(
                f"  {loss}: found after {spent:.0f} s by seed {seed}: {problem[:100]}", flush=True
            )
            return True
        if spent > seconds:
            break
    print(f"  {loss}: missed in {spent:.0f} s and {seed - first + 1} seeds", flush=True)
    return False


def main() -> None:
    parser = argparse.ArgumentParser(prog=f"python -m {__spec__.name}", description=__doc__)
    add = parser.add_argument
    add("losses", nargs="*", default=[*LOSSES], help=f"some of: {', '.join(LOSSES)}")
    add("--seconds", type=float, default=300, help="CPU time for each loss (default: 300)")
    add("--first", type=int, default=secrets.randbelow(10**12), help="the first seed")
    add("--only", choices=SEARCHES, help="measure only this search")
    options = parser.parse_args()
    if unknown := set(options.losses) - LOSSES.keys():
        parser.error(f"unknown losses: {', '.join(sorted(unknown))}")
    prepare_process(trace=False)
    for name in [options.only] if options.only else SEARCHES:
        print(f"The {name}, with seeds from {options.first}:")
        hits = [
            find(each, SEARCHES[name], options.first + index * _SEEDS_PER_LOSS, options.seconds)
            for index, each in enumerate(LOSSES)
            if each in options.losses
        ]
        print(f"The {name} found {sum(hits)} of {len(hits)}.")


if __name__ == "__main__":
    main()
