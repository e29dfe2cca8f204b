"""After any one failure, a cluster loses nothing, heals by itself and reports its state truly."""

from pathlib import Path

import pytest

from tests.drills import network
from tests.drills.scenarios import SCENARIOS, run
from tests.support.prerequisites import require_programs
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.java, needs_zookeeper]


@pytest.mark.parametrize("name", SCENARIOS)
def test_the_cluster_survives(name: str, tmp_path: Path) -> None:
    require_programs("ip", "nft", "curl")
    if not network.is_available():
        pytest.skip("only root can create network namespaces")
    run(SCENARIOS[name], tmp_path)
