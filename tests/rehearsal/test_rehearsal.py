"""The manual's procedures keep their promises on a cluster that uses every feature."""

import os
import random
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.manual.blocks import ROOT, anchors
from tests.rehearsal.allowed import ALLOWED
from tests.rehearsal.rehearsal import Plan, rehearse
from tests.rehearsal.site import Site
from tests.rehearsal.step import by_hand
from tests.rehearsal.steps import STEPS
from tests.rehearsal.steps.kafka import NOT_IN_KAFKA_2_3
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

EVERY_STEP = {
    "cluster": Plan(1, ["all", "previous-release"], length=2 * len(STEPS)),
    "instance": Plan(2, ["all", "instance", "standalone", "previous-release"], length=len(STEPS)),
    "standalone": Plan(3, ["all", "standalone"], length=2 * len(STEPS), last="expand"),
    "machines": Plan(
        5,
        ["all", "several-brokers", "full-budget", "no-full-volumes", "no-time-base"],
        length=2 * len(STEPS),
        last="fewer-brokers",
    ),
    "disks": Plan(7, ["all"], ["add-disk", "retire-disk"]),
    "old-addresses": Plan(
        8, ["only", "previous-release", "security", "public-access"], ["upgrade", "replace-machine"]
    ),
    "upgrade": Plan(9, ["all", "previous-release"], ["upgrade"]),
    "upgrade-instance": Plan(10, ["all", "instance", "previous-release"], ["upgrade"]),
    "interrupted": Plan(
        6, ["all"], ["retire-key!", "recover-lost-zookeeper!", "recover-outdated-zookeeper!"]
    ),
    "kafka": Plan(
        4, ["all", *(f"no-{each}" for each in NOT_IN_KAFKA_2_3)], ["hand-to-kafka-and-take-over"]
    ),
}
FOR_OTHER_SITES = {
    "expand",
    "expand-instance",
    "extend-instance",
    "restart-instance",
    "recover-lost-metadata",
    "rejoin",  # needs room on the disks
    "retire-disk",  # a seed may retire the machine with the added disk first
    "hand-to-kafka-and-take-over",
}
BY_HAND_ONLY = {name for name, each in STEPS.items() if by_hand in each.conditions}


def test_steps_and_exceptions_name_existing_sections_of_the_manual() -> None:
    for each in (*STEPS.values(), *ALLOWED):
        page, _, section = each.manual.partition("#")
        assert section in anchors(ROOT / "docs" / page), each.manual


def test_the_check_finds_a_log_that_is_assigned_elsewhere(tmp_path: Path) -> None:
    for broker_id, directory in ((1, tmp_path), (101, tmp_path / ".brokers/101")):
        for name in ("t-0", "t-1", "t-2.0123-delete"):
            (directory / name).mkdir(parents=True)
        (directory / "meta.properties").write_text(f"broker.id={broker_id}\n")
    site = SimpleNamespace(log_dirs=[tmp_path], assignment=lambda: {("t", 0): [1], ("t", 1): [101]})
    found = list(Site.leftover_logs(site))
    assert found == ["broker 1 keeps a log of t-1", "broker 101 keeps a log of t-0"]


@pytest.mark.long
def test_a_machine_joins_a_cluster_in_use(tmp_path: Path) -> None:
    features = "only security barred-user=command encryption=cluster old-records=topic transactions"
    features += " quotas=users emptied classic-groups"
    result = rehearse(Plan(1, features.split(), ["add-machine"]), tmp_path)
    assert not result.violations
    assert result.steps == ["set-up", "add-machine"]
    assert 'Group "billing" coordinator is' in (tmp_path / "the-group-billing.log").read_text()


@pytest.mark.long
@pytest.mark.java
@pytest.mark.parametrize("site", EVERY_STEP)
def test_every_procedure_works_with_every_feature(site: str, tmp_path: Path) -> None:
    plan = EVERY_STEP[site]
    result = rehearse(plan, tmp_path)
    assert not result.violations
    ran = {each.removesuffix("!") for each in result.steps}
    assert ran >= {each.removesuffix("!") for each in plan.steps}
    if site == "cluster":
        assert ran >= STEPS.keys() - FOR_OTHER_SITES
    if site == "instance":
        assert ran >= STEPS.keys() - BY_HAND_ONLY


@pytest.mark.long
@pytest.mark.java
@pytest.mark.parametrize("number", range(10))
def test_the_features_and_procedures_of_a_seed_work(number: int, tmp_path: Path) -> None:
    seed = number if os.environ.get("CI") else random.randrange(10**6)
    assert not rehearse(Plan(seed), tmp_path).violations
