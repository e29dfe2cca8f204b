"""Clients of four libraries stay open through the manual's procedures, and through losses."""

from pathlib import Path

import pytest

from tests.rehearsal.open_clients import losses
from tests.rehearsal.rehearsal import Plan, rehearse
from tests.rehearsal.steps import STEPS
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


def plan(features: str, steps: str) -> Plan:
    return Plan(1, ["only", "open-clients", *features.split()], steps.split())


PLANS = {
    "standalone": plan(
        "standalone encryption",
        "restart restart! crash recover-lost-metadata restore-files add-disk retire-disk "
        "rotate-key retire-key restore-topics restore-cluster roll-back upgrade expand",
    ),
    "maintenance": plan(
        "",
        "restart reassign-and-replicate add-machine retire-machine replace-machine add-disk "
        "retire-disk more-brokers fewer-brokers",
    ),
    "recovery": plan(
        "",
        "crash replace-disk restore-snapshot repair-damage recover-lost-zookeeper "
        "recover-outdated-zookeeper rejoin restore-files restore-topics restore-cluster",
    ),
    "upgrade": plan("previous-release", "upgrade"),
    "credentials": plan("security", "rotate-broker-password rotate-ca rotate-user-password"),
    "instance": plan("instance standalone", "expand-instance extend-instance restart-instance"),
}
MIGRATIONS = {name for name, each in STEPS.items() if each.manual.startswith("migration.md")}


def test_the_plans_cover_every_procedure() -> None:
    planned = {name for each in PLANS.values() for name in each.steps}
    assert planned >= STEPS.keys() - MIGRATIONS


@pytest.mark.long
@pytest.mark.java
@pytest.mark.parametrize("site", PLANS)
def test_open_clients_go_on_after_every_procedure(site: str, tmp_path: Path) -> None:
    assert not rehearse(PLANS[site], tmp_path).violations
