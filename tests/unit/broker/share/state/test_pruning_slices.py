"""The partitions of the state topic are pruned in turn, and not all in one iteration."""

import logging

from kavka.broker.coordination.journal import Journal
from kavka.broker.share.state.model import SharePartitionKey, ShareState
from kavka.broker.share.state.pruning import Pruner
from kavka.broker.share.state.stored import StatePartition, StoredState
from kavka.protocol.records.share_state import encode_key_fields
from kavka.runtime.clock import ManualClock
from tests.unit.broker.groups.harness import MemoryLog


def test_snapshots_of_all_partitions_share_one_budget():
    log = MemoryLog()
    pruned = []
    log.delete_before = lambda partition, offset: pruned.append(partition)
    clock = ManualClock()
    due = []

    def call_later(delay, callback):
        due.append(callback)
        return callback

    journal = Journal(log, clock, 0, 1_000, logging.getLogger(__name__))
    pruner = Pruner(log, journal, clock, call_later, lambda _: True, lambda _: True)
    for index in range(10):
        owned = StatePartition(index, 0)
        owned.unpruned = 1
        for partition in range(100):
            key = SharePartitionKey(f"g{index}", b"t" * 16, partition)
            state = ShareState(1, 0, 0, 0, ())
            owned.states[key] = StoredState(encode_key_fields(*key), state, 0, 0)
        pruner.check(owned)
    while due:
        before = sum(log.ends.values())
        for _ in range(len(due)):  # one iteration of the event loop
            due.pop(0)()
        assert sum(log.ends.values()) - before <= 400
    assert sum(log.ends.values()) == 1_000
    assert pruned == list(range(10))
