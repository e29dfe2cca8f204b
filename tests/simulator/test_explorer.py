"""The explorer's fixed seeds, the schedules that it has found, and its own parts."""

from collections import Counter
from functools import partial
from pathlib import Path

import pytest

from kavka.broker.health.lost_records import LostRecords
from kavka.broker.requests.sender_fence import SenderFence
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import TopicPartition
from kavka.replication.membership.fenced_store import FencedStore
from kavka.replication.partitions.partition import Partition
from kavka.storage.producers.state import ProducerState
from tests.simulator.damage import segment_files
from tests.simulator.explorer import features
from tests.simulator.explorer.exposure import Exposure, Loss
from tests.simulator.explorer.faults import Faults
from tests.simulator.explorer.features import DAY
from tests.simulator.explorer.judge import Judge
from tests.simulator.explorer.losses import LOSSES
from tests.simulator.explorer.model import BrokenPromise, Position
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


def test_requests_and_jobs_overlap():
    steps = "\n".join(f"{each} a 1 {n} 0.01" for n in range(8) for each in ("produce", "consume"))
    result = run(Schedule.parse(f"site standalone\ntopic a 1 synced\n{steps}\nheal a 1 0 1"))
    assert result.problem is None
    assert result.counts["event append on the Produce fast path"]
    assert result.counts["event waiting fetch of a consumer"]
    assert result.counts["event append during a flush"]


@pytest.mark.parametrize("aim", [name for name in ACTIONS if name.startswith("at-")])
def test_a_step_reaches_the_state_that_it_aims_at(aim):
    text = f"site three-hosts long-lag\ntopic a 3\n{aim} a leader 1 0\nkill a leader 0 1"
    result = run(Schedule.parse(text))
    assert result.problem is None
    assert result.counts[f"step {aim}"]


def test_a_failed_sync_takes_no_record_of_a_synced_topic():
    text = "site standalone busy\ntopic a 1 synced\nproduce a 1 0 1\n" + "".join(
        f"fail-syncs a 1 {n} 0\nproduce a 1 {n} 9\ncut-power a 1 {n} 2\n" for n in range(3)
    )
    result = run(Schedule.parse(text))
    assert result.problem is None
    assert result.counts["event failed write-back"]


@pytest.mark.parametrize(
    ("action", "code"),
    [
        ("produce", ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        ("commit-transaction", ErrorCode.INVALID_PRODUCER_EPOCH),
    ],
)
def test_a_fatal_error_needs_a_cause(action, code, monkeypatch):
    append = Partition.append_as_leader

    def reject(partition, *arguments):
        if partition.topic == "a":
            raise KafkaError(code, "for no reason")
        return append(partition, *arguments)

    monkeypatch.setattr(Partition, "append_as_leader", reject)
    assert run(standalone("", action)).promise == "unexpected error"


def test_the_expiry_of_a_transactional_producer_alone_excuses_no_error(monkeypatch):
    check = ProducerState._check_client

    def reject_unknown(state, entry, header):
        if entry is None and header.base_sequence > 0:
            raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, "unknown producer")
        return check(state, entry, header)

    schedule = standalone("", "commit-transaction idle-days commit-transaction")
    assert run(schedule).problem is None
    monkeypatch.setattr(ProducerState, "_check_client", reject_unknown)
    assert run(schedule).promise == "unexpected error"


@pytest.mark.parametrize(("fault", "void"), [("fail-disk", 0), ("cut-power", 1)])
def test_an_exposure_voids_a_transaction_only_if_something_is_lost(fault, void):
    result = run(standalone("", f"commit-transaction {fault}"))
    assert result.problem is None
    assert result.counts["transactions exposed"] == 1
    assert result.counts["transactions whose checks are void"] == void


@pytest.mark.parametrize(
    ("action", "seen", "promise"),
    [("consume", "consumed", "consumer skipped"), ("share-consume", "processed", "share group")],
)
def test_a_loss_excuses_no_skip_of_later_offsets(action, seen, promise):
    started = Run(standalone("", f"produce {action}"), Counter())
    with started.observer.watching():
        started.play()
        started.model.expose("a", Exposure(Loss.ANYTHING))
        started.restart_clients()
        started.inspect()
        ledger = started.model.ledgers["a"]
        getattr(ledger, seen).clear()  # as if the group had skipped everything
        with pytest.raises(BrokenPromise, match=promise):
            started.inspect()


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


@pytest.mark.parametrize(
    ("fence", "victim"),
    [((FencedStore, "set_start"), "leader"), ((SenderFence, "check"), "transactions")],
    ids=["ISR write", "marker"],
)
def test_a_dead_process_does_harm_only_without_a_fence(fence, victim, monkeypatch):
    def schedule(topic, seed):
        start = f"site three-hosts min-isr-2\ntopic {topic} 3\ncommit-transaction {topic} 1 0 1\n"
        return Schedule.parse(f"{start}dead-process {topic} {victim} {seed} 1")

    # A marker can be late only if the topic's leader, which its name decides, is not the victim.
    schedules = (schedule(topic, seed) for seed in range(60) for topic in "ab")
    with monkeypatch.context() as unfenced:
        unfenced.setattr(*fence, lambda *_: None)
        harmful = next(each for each in schedules if run(each).problem)
    assert run(harmful).problem is None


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
