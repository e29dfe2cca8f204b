"""Random faults. For an hour: ``python -m tests.cluster.faults --seconds 3600``."""

import os
import random
from pathlib import Path

import pytest

from tests.cluster.faults import run
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]


@pytest.mark.long
def test_random_faults_lose_no_acknowledged_record(tmp_path: Path) -> None:
    seconds = float(os.environ.get("KAVKA_FAULT_SECONDS", 20))
    any_seed = 1 if os.environ.get("CI") else random.randrange(1 << 30)
    seed = int(os.environ.get("KAVKA_FAULT_SEED", any_seed))
    with running_zookeeper(tmp_path / "zookeeper") as zookeeper:
        print(run(zookeeper, tmp_path, seconds, seed))
