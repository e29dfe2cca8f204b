"""Replicas of a compacted topic stay equal through clean elections, even if a copy leads.

To see one seed's event trace, run ``python -m tests.simulator --outages SEED``.
"""

import errno

import pytest

from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from kavka.replication.fetching import hidden_epochs
from kavka.storage.log.flush import FlushJob
from kavka.storage.log.log import Log
from tests.simulator.cleaning import cleaning_in_steps
from tests.simulator.compacted_steps import compacted, miss_tombstone, was_replaced
from tests.simulator.outages import Outages, simulate_outages, used_epochs
from tests.simulator.steps import pass_time, start
from tests.support.scale import scaled

pytestmark = pytest.mark.simulator


@pytest.fixture
def run():
    with cleaning_in_steps():
        outages = Outages()
        with outages.watching():
            outages.commit(b"account")
            yield outages


def compact(run):
    run.supersede(7)
    pass_time(run.cluster, 2)


def hide_an_epoch(run):
    """Stop broker 1 in a leader epoch of which the others then keep no batch."""
    run.stop(1)
    run.rejoin(1)
    run.supersede(5)
    pass_time(run.cluster, 2)
    run.stop(1)
    run.stop(2)
    run.rejoin(2)
    compact(run)
    assert run.leader() == 3


def wipe(run, number):
    run.kill(number)
    run.nodes[number].replace_disk()


def let_a_copy_lead(run):
    wipe(run, 2)
    run.rejoin(2)
    run.stop(3)
    assert run.leader() == 2


def test_a_former_leader_drops_its_unreplicated_tombstone(run):
    run.kill_leader_with_tombstone(b"account")
    compact(run)
    let_a_copy_lead(run)
    assert run.judge() == []


def test_a_stopped_follower_keeps_its_log(run):
    hide_an_epoch(run)
    let_a_copy_lead(run)
    assert run.judge() == []


def test_a_copy_from_an_older_release_raises_no_alarm(run, monkeypatch):
    hide_an_epoch(run)
    with monkeypatch.context() as older_release:
        older_release.setattr("kavka.broker.fetch.reader.encode_epochs", lambda *_: [])
        let_a_copy_lead(run)
    problems = run.judge()
    assert "committed records were truncated" in problems
    assert "the replicas' values differ" not in problems
    assert not any(each.process.broker.logs.truncated.alarms() for each in run.nodes.values())


def test_a_copy_gets_the_epochs_beyond_an_outdated_high_watermark(run, monkeypatch):
    hide_an_epoch(run)
    wipe(run, 2)
    monkeypatch.setattr(Log, "advance_high_watermark", lambda *_: None)
    run.cluster.log(3).high_watermark = 0
    run.rejoin(2)
    assert used_epochs(run.cluster.log(3)) == used_epochs(run.cluster.log(2))


def test_no_record_is_stored_before_its_hidden_epochs(run, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "no room")

    hide_an_epoch(run)
    wipe(run, 2)
    with monkeypatch.context() as full_disk:
        full_disk.setattr(FlushJob, "_write_epochs", fail)
        start(run.cluster, 2)
        run.kill(2)
    assert run.judge() == []


def test_a_replaced_log_gets_the_hidden_epochs():
    with cleaning_in_steps():
        cluster = compacted()
        miss_tombstone(cluster, 1)
        start(cluster, 1)
        cluster.wait(lambda: 1 in cluster.isr())
        assert was_replaced(cluster, 1)
        assert used_epochs(cluster.log(1)) == used_epochs(cluster.log(2))


def test_only_replicas_get_epochs_and_only_the_newest(run, monkeypatch):
    def sent_to(replica_id):
        wanted = FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1)
        topics = [FetchTopic(topic="t", partitions=[wanted])]
        request = FetchRequest(replica_id=replica_id, topics=topics)
        response = run.cluster.call(3, request, FetchResponse, 11)
        return hidden_epochs.source_epochs(response.responses[0].partitions[0])

    hide_an_epoch(run)
    monkeypatch.setattr(hidden_epochs, "EPOCHS_MAX", 2)
    _, *newest = used_epochs(run.cluster.log(2))
    assert sent_to(1) == newest
    assert sent_to(-1) == []


@pytest.mark.parametrize("seed", range(scaled(200, default=1)))
def test_overlapping_outages_leave_equal_replicas(seed):
    assert simulate_outages(seed).problem is None
