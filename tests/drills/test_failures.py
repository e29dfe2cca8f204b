"""After any one failure, a cluster loses nothing, heals by itself and reports its state truly."""

from pathlib import Path

import pytest

from tests.drills import network
from tests.drills.links import Link
from tests.drills.network import Zones
from tests.drills.scenarios import SCENARIOS, run
from tests.support.prerequisites import require_programs
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.java, needs_zookeeper]

# One failure of each kind. `python -m tests.drills --zones` runs them all.
ACROSS_ZONES = (
    "kill",
    "controller-kill",
    "controller-silent-host-with-zookeeper-leader",
    "controller-peers-drop-both",
    "one-peer-drop-both",
    "zookeeper-link-drop",
    "zookeeper-leader-silent",
    "zookeeper-restored",
    "machine-controller-kill",
    "short-freeze",
    "rolling-restart",
    "power-loss",
    "replaced-disk",
)


def drill(name: str, directory: Path, zones: Zones | None = None) -> None:
    require_programs("ip", "nft", "curl")
    if not network.is_available(with_zones=zones is not None):
        pytest.skip("only root can create network namespaces")
    scenario = SCENARIOS[name]
    run(scenario._replace(setup=scenario.setup._replace(zones=zones)), directory)


@pytest.mark.parametrize("name", SCENARIOS)
def test_the_cluster_survives(name: str, tmp_path: Path) -> None:
    drill(name, tmp_path)


@pytest.mark.parametrize("name", ACROSS_ZONES)
def test_the_cluster_survives_across_zones(name: str, tmp_path: Path) -> None:
    drill(name, tmp_path, Zones())


def test_the_cluster_survives_across_zones_with_poor_links(tmp_path: Path) -> None:
    zones = Zones(Link(ms=2, mbit=100, loss=0.001), Link(ms=100, mbit=10, loss=0.01))
    drill("controller-kill", tmp_path, zones)
