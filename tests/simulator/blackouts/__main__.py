"""Run cases of the power-loss matrix: APPLICATION/SHAPE/STEP/FATE/CLIENTS, with wildcards."""

import argparse
import logging
import random
import sys
from fnmatch import fnmatch
from itertools import product

from tests.simulator.blackouts.applications import APPLICATIONS
from tests.simulator.blackouts.cases import SHAPES, cases, run


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pattern", nargs="?", default="*")
    parser.add_argument("--sample", type=int, help="cases for each application and shape")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--logs", action="store_true", help="print the brokers' logs")
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO if options.logs else logging.CRITICAL)

    def matches(*parts: object) -> bool:
        return all(map(fnmatch, map(str, parts), options.pattern.split("/"), strict=False))

    has_failed = False
    for name, shape in product(APPLICATIONS, SHAPES):
        if not matches(name, shape):
            continue
        chosen = [case for case in cases(name, shape, options.seed) if matches(*case)]
        if options.sample and len(chosen) > options.sample:
            chosen = random.Random(options.seed).sample(chosen, options.sample)
        failures = 0
        for case in chosen:
            try:
                run(case, options.seed)
            except AssertionError as error:
                failures += 1
                print(f"  {case}: {str(error).splitlines()[0]}")
        print(f"{name}/{shape}: {failures} of {len(chosen)} cases failed", flush=True)
        has_failed |= failures > 0
    return int(has_failed)


sys.exit(main())
