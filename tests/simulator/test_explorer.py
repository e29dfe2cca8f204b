"""The explorer's fixed seeds, the schedules that it has found, and its own parts."""

from pathlib import Path

import pytest

from kavka.protocol.topics import TopicPartition
from tests.simulator.damage import segment_files
from tests.simulator.explorer import features
from tests.simulator.explorer.faults import Faults
from tests.simulator.explorer.losses import LOSSES
from tests.simulator.explorer.mutants import put_back
from tests.simulator.explorer.run import ACTIONS, run
from tests.simulator.explorer.schedule import Schedule
from tests.simulator.explorer.shrinking import shrink
from tests.simulator.explorer.swarm import draw

pytestmark = pytest.mark.simulator

FOUND = sorted(Path(__file__).parent.glob("explorer/found/*.txt"))


@pytest.mark.parametrize("seed", range(6))
def test_a_fixed_seed(seed):
    assert run(draw(seed)).problem is None


@pytest.mark.parametrize("path", FOUND, ids=lambda path: path.stem)
def test_a_schedule_that_once_failed(path):
    assert run(Schedule.parse(path.read_text())).problem is None


def standalone(topic_features, actions):
    """Return a schedule with one topic, whose power losses take that topic's unsynced writes."""
    steps = "\n".join(f"{action} a 1 0 1.5" for action in actions.split())
    return Schedule.parse(f"site standalone\ntopic a 1 {topic_features}\n{steps}")


@pytest.mark.parametrize(
    ("topic_features", "actions", "may_lose"),
    [
        ("", "produce cut-power", True),
        ("", "produce kill", False),
        ("", "produce idle-hours cut-power", False),
        ("synced", "produce cut-power", False),
    ],
)
def test_the_model_permits_only_the_losses_of_the_manual(
    topic_features, actions, may_lose, monkeypatch
):
    start = Faults.start

    def start_without_records(faults, node):
        for file in segment_files(node, TopicPartition("a", 0)):
            file.resize(0)
        start(faults, node)

    monkeypatch.setattr(Faults, "start", start_without_records)
    result = run(standalone(topic_features, actions))
    assert result.promise == (None if may_lose else "lost record")


@pytest.mark.parametrize(
    ("loss", "actions", "promise"),
    [
        ("reused-epoch", "produce cut-power", "reused epoch"),
        ("offset-beyond-end", "produce consume cut-power", "offset skips a record"),
        ("recreated-epochs", "recreate", "reused epoch"),
        ("reissued-producer-id", "produce restore", "producer id issued twice"),
        ("lost-config-change", "configure configure", "wrong config"),
    ],
)
def test_the_model_notices_a_loss_that_is_put_back(loss, actions, promise):
    schedule = standalone("", actions)
    assert run(schedule).problem is None
    with put_back(loss):
        assert run(schedule).promise == promise


@pytest.mark.parametrize("loss", LOSSES)
def test_a_mutant_still_fits_the_code_and_spares_a_healthy_broker(loss):
    with put_back(loss):
        assert run(standalone("", "")).problem is None


def test_a_schedule_runs_the_same_from_its_text():
    schedule = draw(0)._replace(steps=draw(0).steps[:12])
    assert run(Schedule.parse(str(schedule))) == run(schedule)


def test_every_action_and_feature_is_in_some_schedules_only():
    used = [set(str(draw(seed)).split()) for seed in range(200)]
    names = {*ACTIONS, *features.SHAPES, *features.SITE_FEATURES, *features.TOPIC_FEATURES}
    assert names <= set.union(*used)
    assert names & set.intersection(*used) <= {"produce"}


def test_shrinking_keeps_only_what_a_failure_needs():
    def fails(schedule):
        return {"synced", "consume", "kill"} <= set(str(schedule).split())

    schedule = standalone("compacted synced", "produce consume stop stop produce kill rewind")
    assert shrink(schedule, fails) == standalone("synced", "consume kill")
