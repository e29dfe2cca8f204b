"""Pruning deletes old share state only while the new snapshots are sure to replace it."""

import logging
from types import SimpleNamespace

import pytest

from kavka.broker.coordination.journal import Journal
from kavka.broker.share.state.model import SharePartitionKey, ShareState
from kavka.broker.share.state.pruning import Pruner, ReplicaPrunableLog
from kavka.broker.share.state.stored import StatePartition, StoredState
from kavka.protocol.errors import ErrorCode
from kavka.protocol.records.share_state import encode_key_fields
from kavka.runtime.clock import ManualClock
from tests.unit.broker.groups.harness import MemoryLog, Timers


class Pruning:
    """A pruner of one partition, which has one old record and the states of many groups."""

    def __init__(self, groups=1):
        clock = ManualClock()
        self.timers = Timers(clock)
        self.deleted_before = []
        self.is_owner = True
        self.log = log = MemoryLog()
        log.append_records(0, [(b"old", b"state")])
        log.delete_before = lambda _, offset: self.deleted_before.append(offset)
        log.replicates = False
        journal = Journal(log, clock, 0, 1_000, logging.getLogger(__name__))
        self.pruner = Pruner(
            log, journal, clock, self.timers.call_later, lambda _: self.is_owner, lambda _: True
        )
        self.owned = StatePartition(0, 0)
        self.owned.unpruned = 1
        for number in range(groups):
            key = SharePartitionKey(f"group-{number}", b"t" * 16, 0)
            state = ShareState(1, 0, 0, 0, ())
            self.owned.states[key] = StoredState(encode_key_fields(*key), state, 0, 0)

    def begin(self):
        self.pruner.check(self.owned)
        self.timers.advance(1)

    def finish(self):
        self.log.replicates = True
        self.log.replicate()
        self.timers.advance(1)


@pytest.mark.parametrize("is_owner", [True, False])
def test_only_the_current_coordinator_finishes_a_pruning(is_owner):
    pruning = Pruning()
    pruning.begin()
    pruning.is_owner = is_owner
    pruning.finish()
    assert pruning.deleted_before == ([1] if is_owner else [])


def test_a_pruning_that_cannot_read_the_log_is_repeated():
    pruning = Pruning()
    pruning.log.read_error = ErrorCode.KAFKA_STORAGE_ERROR
    pruning.begin()
    pruning.finish()
    assert not pruning.deleted_before
    pruning.log.read_error = None
    pruning.begin()
    assert pruning.deleted_before == [1]


def test_a_state_that_is_deleted_during_a_pruning_gets_no_snapshot():
    pruning = Pruning(groups=1000)
    pruning.begin()
    del pruning.owned.states[SharePartitionKey("group-0", b"t" * 16, 0)]
    pruning.finish()
    keys = {each.key for each in pruning.log.records(0)[1:]}
    assert len(keys) == 999 and not any(b"group-0" in key for key in keys)
    assert pruning.deleted_before == [1]


@pytest.mark.parametrize(
    ("is_leader", "epoch", "flushed_to", "expected"),
    [(True, 0, 9, [5]), (True, 0, 8, []), (False, 0, 9, []), (True, 2, 9, [])],
)
def test_old_records_go_only_after_a_flush_in_the_same_epoch(
    is_leader, epoch, flushed_to, expected
):
    deleted, flushes = [], []
    log = SimpleNamespace(log_end_offset=9, recovery_point=0)
    replica = SimpleNamespace(log=log, leader_epoch=0, delete_records_before=deleted.append)
    flusher = SimpleNamespace(request=lambda _log, done, _: flushes.append(done))
    replicas = SimpleNamespace(partition=lambda *_: replica)
    ReplicaPrunableLog(replicas, SimpleNamespace(flusher=flusher)).delete_before(0, 5)
    replica.is_leader = is_leader
    replica.leader_epoch = epoch
    log.recovery_point = flushed_to
    flushes.pop()(None)
    assert deleted == expected
