"""Simulated clusters keep their invariants under faults.

For more seeds, run ``KAVKA_SIMULATOR_SEEDS=1000 pytest --long`` on this file. To see one seed's
event trace, run ``python -m tests.simulator SEED``.
"""

import os
import subprocess
import sys
from unittest import mock

import pytest

from kavka.storage.log.savepoint import BATCH_COST
from kavka.storage.log.segment import Segment
from kavka.storage.maintenance import scheduler
from kavka.storage.maintenance.savepoints import SavepointScheduler
from tests.simulator.mutants import SCRIPTED
from tests.simulator.scenario import SCHEDULES, Plan, simulate
from tests.support.scale import scaled

pytestmark = pytest.mark.simulator

SEEDS = int(os.environ.get("KAVKA_SIMULATOR_SEEDS", scaled(6, default=3)))


@pytest.mark.parametrize("seed", range(SEEDS))
def test_invariants_hold_under_random_faults(seed: int) -> None:
    result = simulate(seed, Plan.of(seed)._replace(schedules=scaled(SCHEDULES, default=2)))
    assert result.problem is None, "\n".join(result.trace[-80:])
    assert result.acknowledged > 5 * result.schedules  # a schedule can be over within a second


@pytest.mark.long
@pytest.mark.parametrize("seed", range(scaled(SEEDS, default=1)))
@pytest.mark.parametrize("together", [False, True])
def test_crashes_with_a_checkpoint_every_few_batches(seed: int, together, monkeypatch) -> None:
    if together:
        monkeypatch.setattr(SavepointScheduler, "broker_limit", 0)
    monkeypatch.setattr(SavepointScheduler, "log_limit", 3 * BATCH_COST)
    monkeypatch.setattr(scheduler, "FLUSH_CHECK", 0.1)
    plan = Plan.of(seed)._replace(
        min_isr=2, faults=("power", "last"), schedules=scaled(6, default=3)
    )
    with mock.patch.object(Segment, "rewind", autospec=True, side_effect=Segment.rewind) as rewind:
        result = simulate(seed, plan)
    assert result.problem is None, "\n".join(result.trace[-80:])
    assert rewind.called or seed, "no recovery started at a checkpoint"


@pytest.mark.parametrize("plan", SCRIPTED, ids=["one", "three"])
@pytest.mark.parametrize("seed", range(scaled(2)))
def test_no_record_is_lost_while_the_last_complete_replica_is_down(plan: Plan, seed: int) -> None:
    result = simulate(seed, plan)
    assert result.problem is None, "\n".join(result.trace[-80:])


def test_a_seed_gives_the_same_run_in_every_process() -> None:
    script = (
        "from tests.simulator.scenario import Plan, simulate; "
        "f = simulate(1, Plan.of(1)._replace(schedules=3)); "
        "print(hash(0), len(f.trace), f.acknowledged, f.messages); print(*f.trace, sep='\\n')"
    )
    runs = {
        subprocess.run(
            [sys.executable, "-c", script],
            capture_output=True,
            text=True,
            check=True,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
        ).stdout
        for hash_seed in ("1", "2")
    }
    assert len(runs) == 1
