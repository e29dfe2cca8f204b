"""Check a model, and print its counterexample: ``python -m tests.models MODEL [SWITCH ...]``."""

import argparse
import sys

from tests.models.spin import MODELS, check


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.models")
    parser.add_argument("model", choices=sorted(path.stem for path in MODELS.glob("*.pml")))
    parser.add_argument("switches", nargs="*", help="macros of the model, as NAME or NAME=VALUE")
    parser.add_argument("--shortest", action="store_true", help="find the shortest counterexample")
    arguments = parser.parse_args()
    result = check(f"{arguments.model}.pml", *arguments.switches, shortest=arguments.shortest)
    print(result)
    return 1 if result.violation else 0


if __name__ == "__main__":
    sys.exit(main())
