"""Rehearse the manual's procedures on a cluster that uses many features."""

import argparse
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import rsa

from tests.rehearsal.features import FEATURES
from tests.rehearsal.rehearsal import Plan, rehearse
from tests.rehearsal.steps import STEPS
from tests.support import rsa_keys


def _names(text: str) -> list[str]:
    return text.split(",")


def _parser() -> argparse.ArgumentParser:
    features = [f"  {name:30}{' '.join(each.homes)}" for name, each in FEATURES.items()]
    steps = [f"  {name:30}{each.manual}" for name, each in STEPS.items()]
    parser = argparse.ArgumentParser(
        prog="python -m tests.rehearsal",
        description=__doc__,
        epilog="\n".join(["features and their homes:", *features, "", "steps:", *steps]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        argument_default=argparse.SUPPRESS,
    )
    add = parser.add_argument
    add("seeds", type=int, nargs="+")
    add("--features", type=_names, help="NAME, NAME=HOME or no-NAME; all or only for the others")
    add("--steps", type=_names, help="steps in order; NAME! interrupts one")
    add("--length", type=int, help=f"number of steps that a seed chooses (default {Plan.length})")
    add("--keep-going", action="store_true", help="go on after a step with violations")
    add("--commit", help="rehearse this commit instead of the checkout")
    add("--previous", help="the commit to upgrade from")
    return parser


def main() -> int:
    parser = _parser()
    options = vars(parser.parse_args())
    if unknown := {each.removesuffix("!") for each in options.get("steps", ())} - set(STEPS):
        parser.error(f"unknown steps: {', '.join(sorted(unknown))}")
    rsa.generate_private_key = rsa_keys.generate_private_key
    for number in (signal.SIGINT, signal.SIGTERM):  # stop the brokers and unmount their disks
        signal.signal(number, signal.default_int_handler)
    status = 0
    for seed in options.pop("seeds"):
        directory = Path(tempfile.mkdtemp(prefix=f"rehearsal-{seed}-"))
        if rehearse(Plan(seed, **options), directory).violations:
            print(f"Seed {seed} failed. Its logs are in {directory}", flush=True)
            status = 1
        else:
            print(f"Seed {seed} passed", flush=True)
            shutil.rmtree(directory)
    return status


if __name__ == "__main__":
    sys.exit(main())
