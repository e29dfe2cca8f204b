"""The parts of the long tests, which ``--long --part=NAME`` runs one at a time."""

import re

# A test belongs to the first part whose pattern matches the start of its id below tests/.
PARTS = {
    "drills-zones": "drills/.*(across_zones|test_links)",
    "drills-1": r"drills/.*\[[a-c]",
    "drills-2": r"drills/.*\[[d-p]",
    "drills-3": "drills/",
    "rehearsal-seeds": "rehearsal/.*seed",
    "rehearsal-losses": "rehearsal/test_open_clients.*(loss|commit)",
    "rehearsal-clients": "rehearsal/test_open_clients",
    "rehearsal-machines": r"rehearsal/.*\[machines",
    "rehearsal": "rehearsal/",
    "upstream": "upstream/",
    "containers": "containers/",
    "platforms": "platforms/|simulated_os/",
    "cluster": "cluster/",
    "soak": "soak/",
    "retention": "year/test_retention",
    "year": "year/",
    "alarms": "alarms/",
    "interruptions": "simulator/test_interruptions",
    "blackouts": "simulator/test_blackouts",
    "simulator": "simulator/",
    "models": "models/",
    "differential": "differential/",
    "clients": "clients/|copying/|fixture/",
    "console": "chromium/|console/|instances/",
    "upgrade": "upgrade/",
    "other": "",
}


def part_of(test_id: str) -> str:
    """Return the name of the part that a long test belongs to."""
    below_tests = test_id.removeprefix("tests/")
    return next(name for name, pattern in PARTS.items() if re.match(pattern, below_tests))
