"""A kill at any file operation loses no record, revives none, and does not block the next start."""

import itertools

import pytest

from tests.simulator.cleaning import cleaning_in_steps
from tests.simulator.healthy_disks import TP, Run
from tests.support.scale import scaled

pytestmark = pytest.mark.simulator

STALE_HIGH_WATERMARK = 129  # a seed in which it outlasts a reboot, and a kill follows
SEEDS = sorted({STALE_HIGH_WATERMARK, *range(scaled(300, default=1))})


@pytest.mark.parametrize("seed", SEEDS)
def test_random_operations(seed):
    with cleaning_in_steps():
        Run(seed).play(30)


def after_delete_records():
    run = Run(1)
    run.produce()
    run.delete_records(1)
    assert 0 < run.start < run.end
    return run


def test_a_kill_after_delete_records():
    after_delete_records().attempt(Run.kill)


@cleaning_in_steps()
def test_an_interrupted_deletion_is_no_damage_after_compaction_and_a_move():
    """Until the leader epochs are flushed, the deleted segment looks like a lost one."""
    run = Run(1)
    run.alter("segment.bytes", "2000")
    while len(run.node.log(TP).segments) < 3:
        run.produce()
    run.attempt(Run.stop)
    run.kill_at(3, "rename")
    assert not run.attempt(lambda run: run.delete_records(1000))
    assert run.node.log(TP).deleted_before < run.node.log(TP).log_start_offset
    run.alter("cleanup.policy", "compact")
    run.produce()
    run.idle()
    run.move()
    run.attempt(Run.kill)


def test_a_kill_at_each_rename_of_a_move():
    for number in itertools.count(1):
        run = after_delete_records()
        run.attempt(Run.stop)
        run.kill_at(number, "rename")
        if run.attempt(Run.move):
            break
    assert number > 2


def test_records_can_be_deleted_on_a_full_disk():
    run = after_delete_records()
    run.node.fill_disk()
    run.delete_records(1)
