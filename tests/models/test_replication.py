"""The model of replication holds with today's rules, and fails without any one of them."""

import pytest

from tests.models.spin import check, needs_spin

pytestmark = [pytest.mark.long, needs_spin]

LOSS = "no_record_is_lost"


def search(switches, **options):
    result = check("replication.pml", *switches.split(), **options)
    print(f"{switches}\n{result}")
    return result


def has_in_order(trace, events):
    lines = iter(trace)
    return all(any(event in line for line in lines) for event in events)


# Each is the switches, the assertion that fails, and the events that tell this failure from others.
FAILURES = {
    "late write of a killed leader": (
        "WITHOUT_LEADER_CHECK KINDS=KILL+EVICTION ONLY_THE_LEADER",
        LOSS,
        ["is killed", "leads in epoch 1", "acknowledges", "of a dead process lands", "elects"],
    ),
    "replaced process vouches for its replacement": (
        "WITHOUT_JOINING_CHECK KINDS=REPLACEMENT+EVICTION NO_WRITE_IS_LATE ONLY_THE_LEADER",
        LOSS,
        ["replaces process 1", "process 1 fetches", "proposes", "lands", "elects broker 1"],
    ),
    "late write behind a lagging server": (
        "WITHOUT_JOINING_CHECK KINDS=REPLACEMENT+EVICTION THE_REPLACED_IS_DEAD ONLY_THE_LEADER",
        LOSS,
        ["proposes", "replaces process 1", "reports its loss", "lands", "elects broker 1"],
    ),
    "replaced process acknowledges for a member": (
        "WITHOUT_JOINED_WITH KINDS=REPLACEMENT FAULTS=1",
        LOSS,
        ["replaces process 1", "process 3 fetches", "process 1 fetches"],
    ),
    "replaced process acknowledges for an eligible replica": (
        "WITHOUT_PROTECTING_THE_ELR KINDS=REPLACEMENT+POWER_LOSS",
        LOSS,
        ["replaces process 1", "process 3 loses power", "process 1 fetches", "acknowledges"],
    ),
    "replaced process acknowledges at a restarted leader": (
        "WITHOUT_LOADING_STARTS KINDS=REPLACEMENT+KILL",
        LOSS,
        ["replaces process 1", "process 0 is killed", "process 1 fetches", "acknowledges"],
    ),
    "deposed leader stops waiting for its successor": (
        "WITHOUT_KEEPING_PENDING KINDS=HANDOVER FAULTS=1 STALE_LEADERS",
        LOSS,
        ["prefers", "was rejected", "acknowledges"],
    ),
    "leader reuses an offset within its epoch": (
        "WITHOUT_NEW_EPOCH KINDS=POWER_LOSS FAULTS=1 RECORDS=2",
        "replicas_agree",
        ["process 0 loses power and 1 unsynced", "leads in epoch 1", "appends record 2"],
    ),
    "second process outdates a registered broker": (
        "WITHOUT_REQUIRING_UNREGISTERED KINDS=SECOND_PROCESS FAULTS=1 HEAL",
        "no_broker_is_kept_out",
        ["a second process", "the failures end"],
    ),
}


@pytest.mark.parametrize("name", FAILURES)
def test_it_fails_without_a_rule(name) -> None:
    switches, assertion, events = FAILURES[name]
    result = search(switches, is_small=True)
    assert result.violation == f"assertion violated {assertion}"
    assert has_in_order(result.trace, events)


@pytest.mark.parametrize(
    "switches",
    [
        "GOAL=ELECTION_FROM_THE_ELR",
        "GOAL=RESTART_WITHIN_THE_EPOCH",
        "GOAL=REPLACEMENT_ACKNOWLEDGES KINDS=REPLACEMENT+EVICTION RECORDS=2",
    ],
)
def test_it_reaches_the_events_that_matter(switches) -> None:
    assert search(switches, is_small=True).violation == "assertion violated goal_is_missed"


@pytest.mark.parametrize(
    "bounds",
    [
        "FAULTS=2 RECORDS=1 HEAL",
        "FAULTS=3 RECORDS=1",
        "FAULTS=2 RECORDS=2",
        "FAULTS=1 RECORDS=2 STALE_LEADERS",
    ],
)
def test_it_holds_with_all_rules(bounds) -> None:
    assert search(bounds).violation is None
