"""The explorer's fixed seeds, the schedules that it has found, and its own parts."""

from collections import Counter
from functools import partial
from pathlib import Path

import pytest

from kavka.broker.health.lost_records import LostRecords
from kavka.protocol.topics import TopicPartition
from tests.simulator.damage import segment_files
from tests.simulator.explorer import features
from tests.simulator.explorer.exposure import Exposure, Loss
from tests.simulator.explorer.faults import Faults
from tests.simulator.explorer.features import DAY
from tests.simulator.explorer.judge import Judge
from tests.simulator.explorer.losses import LOSSES
from tests.simulator.explorer.model import Position
from tests.simulator.explorer.mutants import put_back
from tests.simulator.explorer.run import ACTIONS, Run, run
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


def test_a_record_that_is_acknowledged_after_a_power_loss_is_promised():
    text = "site standalone\ntopic a 1\nproduce a 1 0 1\nproduce a 1 1 0\ncut-power a 1 2 0"
    started = Run(Schedule.parse(text), Counter())
    started.inspect = partial(started.site.sleep, 10)  # an inspection promises all that it finds
    started.play()
    ledger = started.model.ledgers["a"]
    retried = [w for w in ledger.writes.values() if w.sent_at <= ledger.exposed_at < w.stored_at]
    assert retried
    assert all(each.is_promised for each in retried)


def test_an_old_record_that_has_survived_a_loss_must_stay_unique():
    started = Run(standalone("compacted", "produce idle-days idle-days"), Counter())
    started.play()
    started.model.expose("a", Exposure(Loss.ANYTHING))
    started.inspect()
    writes = started.model.ledgers["a"].writes.values()
    old = [each for each in writes if each.stored_at - each.sent_at > DAY]
    assert old
    assert not any(each.may_be_duplicated(started.site.world.now) for each in old)


def test_an_earlier_alarm_does_not_excuse_a_silent_loss(monkeypatch):
    inspect = Judge.inspect

    def inspect_and_silence(judge):
        inspect(judge)
        LostRecords._report = lambda *_: None  # the observer restores it

    monkeypatch.setattr(Judge, "inspect", inspect_and_silence)
    schedule = standalone("", "produce cut-power inspect produce cut-power")
    assert run(schedule).promise == "loss without an alarm"


def test_only_offsets_from_before_a_loss_may_be_lowered():
    position = Position()
    position.begin(2, 0)
    position.lower()
    position.confirm(2, 0)
    assert position.current == {0, 1, 2}
    position.begin(5, 1)
    position.confirm(5, 1)
    assert position.current == {5}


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
