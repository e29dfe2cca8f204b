"""Interrupt procedures at each of their steps, and compare every broker with the store afterwards.

A case is named SETUP/PROCEDURE/INTERRUPTION/STEP. Each part of a pattern may have wildcards, and
the last parts may be left out. The undisturbed run forks a process for each case, so that no case
repeats the steps before its interruption.
"""

import argparse
import asyncio
import gc
import logging
import os
import random
import sys
from collections import Counter
from fnmatch import fnmatchcase
from itertools import count, product

from tests.simulator.__main__ import TraceHandler
from tests.simulator.interruptions.procedures import FAULTS, PROCEDURES, RIVALS, SETUPS
from tests.simulator.interruptions.run import Run
from tests.simulator.steps import pass_time


def matches(patterns, *case):
    """Return whether a pattern matches a case, or may match a case that begins like this."""
    return any(
        all(map(fnmatchcase, case, pattern.split("/"), strict=False)) for pattern in patterns
    )


def run_cases(setup, procedure, options):
    """Run the selected cases of one procedure, and count those that passed and failed."""
    run = Run(PROCEDURES[procedure], SETUPS[setup], options.seed)
    outcomes, numbers = Counter(), count()
    sample = random.Random(f"{setup} {procedure} {options.seed}")
    own_case = None  # set in a forked process

    def on_step(broker_id, text):
        nonlocal own_case
        actor, step = run.site.names[broker_id], str(next(numbers))
        run.site.world.note(f"step {step}: {actor} {text}")
        if own_case is not None:
            return
        loop = asyncio.get_running_loop()
        task = asyncio.current_task()
        faults = dict.fromkeys(each.replace("actor", actor) for each in FAULTS)
        has_rivals = SETUPS[setup].has_rivals_at_requests or not text.startswith("applied")
        for interruption in [*faults, *RIVALS] if has_rivals else faults:
            case = setup, procedure, interruption, step
            if not matches(options.patterns, *case) or sample.randrange(options.one_in):
                continue
            if child := os.fork():
                _, status = os.waitpid(child, 0)
                outcomes["failed" if status else "passed"] += 1
                continue
            asyncio._set_running_loop(loop)  # asyncio forgets it in a fork
            if task is not None and asyncio.current_task() is None:  # since Python 3.14, that too
                asyncio._enter_task(loop, task)
            own_case = f"{'/'.join(case)} ({actor} {text})"
            run.interrupt(interruption)
            return

    try:
        problems = run.perform(on_step)
    except Exception as error:  # a violated invariant, or a check that met an impossible state
        problems = [repr(error)]
    if options.trace and (own_case or problems):
        print(run.site.ids, *run.site.world.trace, sep="\n")
    if problems:
        print(f"{own_case or f'{setup}/{procedure}'}: {'; '.join(problems)}")
    sys.stdout.flush()
    if own_case is not None:
        os._exit(bool(problems))
    run.site.world.end()
    outcomes["failed" if problems else "passed"] += 1
    return outcomes


def warm_up():
    """Import the modules and generate the codecs that each fork would otherwise need again."""
    for setup in SETUPS.values():
        run = Run(PROCEDURES["move"], setup, seed=1)
        for interruption in (*RIVALS, "lose_power:C"):
            run.interrupt(interruption)
        pass_time(run.site, 8)
        run.site.world.end()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("patterns", nargs="*", default=["*"], help="such as 'default/move/kill:*'")
    parser.add_argument("--one-in", type=int, default=1, help="run only a sample of the cases")
    parser.add_argument("--seed", type=int, default=1, help="of all delays, and of the sample")
    parser.add_argument("--trace", action="store_true", help="print each case's events and logs")
    options = parser.parse_args()
    logging.getLogger("kavka").setLevel(logging.INFO if options.trace else logging.CRITICAL + 1)
    logging.getLogger("kavka").addHandler(TraceHandler())
    sys.unraisablehook = lambda _: None  # coroutines of killed brokers fail in their cleanup
    gc.disable()  # a collection would make each fork copy all its memory
    warm_up()
    total = Counter()
    for setup, procedure in product(SETUPS, PROCEDURES):
        if procedure not in SETUPS[setup].skipped and matches(options.patterns, setup, procedure):
            outcomes = run_cases(setup, procedure, options)
            print(f"{setup}/{procedure} ran {outcomes.total()} cases", flush=True)
            total += outcomes
            gc.collect()
    print(f"{total.total()} cases, {total['failed']} with problems")
    return total["failed"] > 0 or not total


if __name__ == "__main__":
    sys.exit(main())
