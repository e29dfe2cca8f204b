"""The model of disks holds with today's rules, and fails with each of those that they replace."""

import pytest

from tests.models.spin import check, needs_spin

pytestmark = [pytest.mark.long, needs_spin]

LOSS = "no_record_is_lost"
RESTORED = "the disk of broker 0 is restored"
COPY_ONLY = "KINDS=COPY COMMANDS=0 STARTS=1"

# Each is the switches, the assertion that fails, and the events that tell this failure from others.
FAILURES = {
    "a snapshot brings back a conflicting log": (
        "FORGETS_FINGERPRINT KINDS=COPY INTERRUPTIONS=0 COMMANDS=1",
        "replicas_agree",
        ["uses a copy", "snapshot of", "rejoin of", "is set aside", RESTORED],
    ),
    "a second recovery reverses the first": (
        "FORGETS_CHOICE KINDS=RESTORE STARTS=1 DISK_FAULTS=0 INTERRUPTIONS=0",
        LOSS,
        ["is restored", "is acknowledged", "recover chooses", "recover chooses", "is set aside"],
    ),
    "a start on a full disk vouches for a snapshot": (
        "KEEPS_GENERATION KINDS=0 STARTS=1 DISK_FAULTS=2 INTERRUPTIONS=0",
        LOSS,
        ["snapshot of", "cannot write", f"{RESTORED}: reported=0"],
    ),
    "a failed start forgets a reported snapshot": (
        "FORGETS_SNAPSHOT KINDS=0 STARTS=1",
        LOSS,
        [f"{RESTORED}: reported=1", "ends early, after step 0"],
    ),
    "a first start against a copy makes a disk the latest": (
        f"ORDERS_GENERATIONS {COPY_ONLY} RECORDS=1",
        LOSS,
        ["gets a new disk", "uses a copy"],
    ),
    "a restored disk claims the records of its generations": (
        f"COPY_KEEPS_GENERATIONS {COPY_ONLY} RECORDS=1",
        LOSS,
        [f"{RESTORED}: reported=1", "uses a copy"],
    ),
    "a rejoin lets a restored disk lead": (
        f"REJOIN_KEEPS_ANY_LAST_LOG {COPY_ONLY} INTERRUPTIONS=0",
        LOSS,
        ["uses a copy", "rejoin of"],
    ),
    "a disk from a copy is admitted if its count is not ahead": (
        "ADMITS_UNKNOWN_DISKS KINDS=COPY COMMANDS=0 INTERRUPTIONS=0 DISK_FAULTS=2",
        "replicas_agree",
        ["uses a copy", "is acknowledged", "follows the manual"],
    ),
    "a recovery chooses the log of an unknown disk": (
        "RECOVERY_TRUSTS_UNKNOWN_DISKS KINDS=COPY INTERRUPTIONS=0 COMMANDS=1",
        LOSS,
        [RESTORED, "uses a copy", "recover chooses"],
    ),
    "a snapshot passes for the full disk that a recovery has read": (
        "RECOVERY_KEEPS_GENERATION KINDS=WIPE STARTS=1 DISK_FAULTS=2 INTERRUPTIONS=0 RECORDS=1",
        LOSS,
        ["snapshot of", "cannot write", "is wiped", "recover chooses", f"{RESTORED}: reported=0"],
    ),
}


def search(switches, **options):
    result = check("disks.pml", *switches.split(), **options)
    print(f"{switches}\n{result}")
    return result


@pytest.mark.parametrize("name", FAILURES)
def test_it_fails_with_an_earlier_rule(name) -> None:
    switches, assertion, events = FAILURES[name]
    result = search(switches, shortest=True)
    assert result.violation == f"assertion violated {assertion}"
    lines = iter(result.trace)
    assert all(any(event in line for line in lines) for event in events)


@pytest.mark.parametrize(
    "bounds",
    [
        "KINDS=0 STARTS=3 DISK_FAULTS=2",
        "KINDS=WIPE DISK_FAULTS=2",
        "KINDS=RESTORE",
        "KINDS=COPY",
        "KINDS=COPY DISK_FAULTS=2 INTERRUPTIONS=0 COMMANDS=1",
        "KINDS=COPY INTERRUPTIONS=0 RECOVERS_WITHOUT_CAUSE RECORDS=1",
        "BROKERS=3 STARTS=1 INTERRUPTIONS=0",
    ],
)
def test_it_holds_with_all_rules(bounds) -> None:
    assert search(bounds).violation is None
