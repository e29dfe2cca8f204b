"""Run Apache Kafka's client integration tests against Kavka.

The run fails unless each test passes, or fails as not_passed.toml says. Many tests have time limits
of a few seconds, so a test with another result is run again by itself, and named in the summary.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests import java
from tests.upstream import runner
from tests.upstream.verdict import Listed, problems, read_list, surprise

# Some tests connect to fixed local ports and expect no server there, so the run gets a network
# namespace with only a loopback interface. The PID namespace ends all processes with the run.
_IN_NAMESPACES = [
    "unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc",
    "bash", "-c", 'ip link set lo up && "$@"; exit $?', "init",  # bash reaps orphans
]  # fmt: skip
_INSIDE = "KAVKA_UPSTREAM_INSIDE"

# These tests count in static fields, so two of them cannot run at the same time.
_STATIC_STATE = re.compile(r"Intercept|ClusterResourceListener")


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.upstream", description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="regular expression for Class.test")
    parser.add_argument("--jobs", type=int, default=4, help="tests at a time (default: 4)")
    parser.add_argument("--resume", action="store_true", help="keep earlier, expected results")
    parser.add_argument(
        "--directory",
        type=Path,
        default=java.CACHE / "upstream",
        help="for the results, and the broker logs of failed tests (default: .java/upstream)",
    )
    return parser.parse_args()


class _Results:
    """The latest result of each test, in a file that survives an interrupted run."""

    def __init__(self, path: Path, *, resume: bool) -> None:
        self._path = path
        if not (resume and path.exists()):
            path.write_text("")
        rows = map(json.loads, path.read_text().splitlines())
        self.failures: dict[str, str] = {row["test"]: row["failure"] for row in rows}

    def run(self, jvm: runner.Runner, test: str) -> None:
        started = time.monotonic()
        failure = self.failures[test] = jvm.run(test)
        with self._path.open("a") as file:
            file.write(json.dumps({"test": test, "failure": failure}) + "\n")
        outcome = failure.partition("\n")[0][:200] or "passed"
        print(f"{test} ({time.monotonic() - started:.0f} s): {outcome}\n", end="", flush=True)

    def unexpected(self, tests: Sequence[str], listed: Mapping[str, Listed]) -> list[str]:
        """Return the tests whose result is not the expected one."""
        return [test for test in tests if surprise(self.failures[test], listed.get(test))]


def _run(arguments: argparse.Namespace) -> int:
    directory = arguments.directory.resolve()
    directory.mkdir(parents=True, exist_ok=True)
    listed = read_list()
    results = _Results(directory / "results.jsonl", resume=arguments.resume)
    with runner.running(directory) as jvm:
        selected = [test for test in jvm.tests if re.search(arguments.pattern, test)]
        if not selected:
            sys.exit(f"no test matches {arguments.pattern!r}")
        new = [test for test in selected if test not in results.failures]
        parallel = [test for test in new if not _STATIC_STATE.search(test)]
        with ThreadPoolExecutor(arguments.jobs) as pool:
            list(pool.map(lambda test: results.run(jvm, test), parallel))
        for test in filter(_STATIC_STATE.search, new):
            results.run(jvm, test)
        repeated = results.unexpected(selected, listed)
        for test in repeated:
            results.run(jvm, test)

    failures = {test: results.failures[test] for test in selected}
    found = problems(jvm.tests, failures, listed)
    for test, problem in found.items():
        trace = failures.get(test, "").splitlines()[:20]
        print(f"\nFAILED {test} {problem}", *trace, sep="\n")
    print(f"\nRun again: {', '.join(repeated) or 'none'}")
    kinds = Counter(
        "unexpected" if test in found else listed[test].kind for test in failures if failures[test]
    )
    others = "".join(f"; {kind}: {count}" for kind, count in kinds.most_common())
    print(f"{len(selected) - kinds.total()} of {len(selected)} passed{others}")
    return 1 if found else 0


def main() -> int:
    arguments = _parse_arguments()
    if _INSIDE in os.environ:
        return _run(arguments)
    runner.fetch()
    command = [*_IN_NAMESPACES, sys.executable, "-m", "tests.upstream", *sys.argv[1:]]
    return subprocess.run(command, env={**os.environ, _INSIDE: "1"}).returncode


if __name__ == "__main__":
    sys.exit(main())
