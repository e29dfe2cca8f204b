"""Run failure drills, and print how long each failure interrupted the service. Needs root.

    python -m tests.drills --list
    python -m tests.drills silent-host 'controller-peers-*'
    python -m tests.drills kill --zones --client-link ms=100,mbit=10,loss=0.01

A LINK has a round-trip time, a rate and a fraction of lost packets, each of which is optional.

`leaders` and `ISRs` are the seconds until a broker reports that the victim leads no partition and
is in no ISR. For each client, the result is its longest wait: for an acknowledgement, from sending
a record to reading it, or for a whole transaction. `errors` counts the errors that clients saw.
"""

import argparse
import fnmatch
import multiprocessing
import os
import signal
import sys
import tempfile
import time
import traceback
from functools import partial
from pathlib import Path

from tests.drills.links import Link
from tests.drills.network import Zones
from tests.drills.scenarios import SCENARIOS, run
from tests.drills.servers import KAVKA


def _zones(options: argparse.Namespace) -> Zones | None:
    if not (options.zones or options.zone_link or options.client_link):
        return None
    default = Zones()
    return Zones(options.zone_link or default.between, options.client_link or default.to_clients)


def run_one(name: str, options: argparse.Namespace) -> bool:
    """Run a scenario and print its result. Return whether it passed."""
    scenario = SCENARIOS[name]
    settings = dict(each.split("=", 1) for each in options.set)
    setup = scenario.setup._replace(
        kafka=options.kafka, program=options.program, settings=settings, zones=_zones(options)
    )
    directory = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=options.directory))
    began = time.monotonic()
    try:
        results = run(scenario._replace(setup=setup), directory)
    except Exception:  # the other scenarios must still run
        print(f"{name}: FAILED, see {directory}\n{traceback.format_exc(-3)}", flush=True)
        return False
    cells = [f"{key} {round(value, 1)}" for key, value in results.items() if value is not None]
    cells.append(f"took {time.monotonic() - began:.0f} s")
    print(f"{name}: {', '.join(cells)}, load {os.getloadavg()[0]:.1f}", flush=True)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("patterns", nargs="*", default=["*"], help="names of scenarios, or globs")
    parser.add_argument("--list", action="store_true", help="print the names of the scenarios")
    parser.add_argument("--jobs", type=int, default=1, help="scenarios to run at the same time")
    parser.add_argument("--kafka", action="store_true", help="run Apache Kafka instead of Kavka")
    parser.add_argument("--program", default=KAVKA, help="the kavka command that starts brokers")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("--directory", type=Path, help="where to keep the logs and the data")
    parser.add_argument(
        "--zones", action="store_true", help="run in three zones 2 ms apart, with clients at 40 ms"
    )
    for option, ends in (("--zone-link", "two zones"), ("--client-link", "clients and a zone")):
        text = f"the link between {ends}; implies --zones"
        parser.add_argument(option, type=Link.parse, metavar="LINK", help=text)
    options = parser.parse_args()
    names = []
    for pattern in options.patterns:
        names += fnmatch.filter(SCENARIOS, pattern) or parser.error(f"no scenario is {pattern}")
    if options.list:
        print("\n".join(names))
        return 0
    options.directory = (options.directory or Path(tempfile.mkdtemp(prefix="drills-"))).resolve()
    options.directory.mkdir(parents=True, exist_ok=True)
    print(f"Logs and data: {options.directory}", flush=True)
    # The workers inherit this handler, so they remove their namespaces and mounts too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with multiprocessing.get_context("fork").Pool(options.jobs) as pool:
        passed = pool.map(partial(run_one, options=options), names, chunksize=1)
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
