"""A broker that may have lost records leaves its ISRs at startup."""

import asyncio
import json
from pathlib import Path

import pytest

from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.membership.registration import prepare_store
from kavka.replication.stale_disks.unclean_start import leave_isrs, state_after_loss
from kavka.replication.store.local import LocalStore
from kavka.replication.znodes import StateNode, TopicNode
from kavka.runtime.clock import ManualClock
from kavka.storage.directories.log_directories import DataLoss

ME = 1


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (StateNode(2, 5, (1, 2, 3), 7), StateNode(2, 5, (2, 3), 7)),
        (StateNode(1, 5, (1, 2), 7), StateNode(-1, 6, (2,), 7)),
        (StateNode(-1, 5, (2, 1), 7), StateNode(-1, 5, (2,), 7)),
        (StateNode(1, 5, (1,), 7), StateNode(-1, 6, (), 7, (), (1,))),
        (StateNode(2, 5, (2, 3), 7), None),
        (StateNode(1, 5, (1,), 7, (2, 3)), StateNode(-1, 6, (2, 3), 7)),
        (StateNode(2, 5, (2,), 7, (1, 3)), StateNode(2, 5, (2,), 7, (3,))),
    ],
    ids=[
        "follows",
        "leads",
        "no leader",
        "alone",
        "not in sync",
        "others are eligible",
        "is eligible",
    ],
)
def test_a_replica_that_lost_records_leaves_the_isr_and_elr(
    before: StateNode, after: StateNode | None
) -> None:
    assert state_after_loss(before, ME, DataLoss.TAIL) == after


def test_only_partitions_with_losses_are_left_and_the_controller_is_notified(
    tmp_path: Path,
) -> None:
    async def run() -> None:
        store = await LocalStore.open(str(tmp_path / "metadata.db"), ManualClock())
        await prepare_store(store)
        node = TopicNode(b"0" * 16, {0: (1, 2), 1: (1, 2), 2: (2, 3), 3: (1, 2)})
        await store.create(znodes.topic_path("t"), znodes.encode_topic(node))
        await store.create(znodes.topic_path("odd"), b"not JSON")
        await store.create(znodes.partitions_path("t"))
        for index in range(3):  # partition 3 has no state yet
            await store.create(znodes.partition_path("t", index))
            isr = (2, 3) if index == 2 else (1, 2)
            state = znodes.encode_state(StateNode(2, 0, isr, 1))
            await store.create(znodes.state_path("t", index), state)
        assert await leave_isrs(store, ME, lambda _: DataLoss.NONE) == []
        left = await leave_isrs(
            store, ME, lambda tp: DataLoss.UNACKNOWLEDGED if tp.partition == 1 else DataLoss.TAIL
        )
        assert left == [TopicPartition("t", 0), TopicPartition("t", 1)]
        isrs = []
        for index in range(3):
            path = znodes.state_path("t", index)
            isrs.append(znodes.decode_state(path, (await store.get(path))[0]).isr)
        assert isrs == [(2,), (2,), (2, 3)]
        [notice] = await store.children(znodes.ISR_CHANGES)
        path = f"{znodes.ISR_CHANGES}/{notice}"
        assert znodes.decode_partitions(path, (await store.get(path))[0]) == left
        left = await leave_isrs(store, ME, lambda _: DataLoss.TAIL)
        assert left == [TopicPartition("t", 1)]
        await store.close()

    asyncio.run(run())


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (StateNode(1, 5, (1, 2), 7), StateNode(-1, 6, (2,), 7, (1,))),
        (StateNode(2, 5, (1, 2), 7), StateNode(2, 5, (2,), 7, (1,))),
        (StateNode(1, 5, (1,), 7, (2,)), StateNode(-1, 6, (2,), 7, (1,))),
        (StateNode(1, 5, (1,), 7), StateNode(-1, 6, (1,), 7)),
        (StateNode(2, 5, (2,), 7, (1,)), None),
    ],
    ids=["leads", "follows", "others are eligible", "alone", "is eligible"],
)
def test_a_replica_that_syncs_stays_eligible_but_yields_to_the_others(before, after) -> None:
    assert state_after_loss(before, ME, DataLoss.UNACKNOWLEDGED) == after


@pytest.mark.parametrize(
    ("losses", "listed"),
    [
        ([DataLoss.TAIL], [ME]),
        ([DataLoss.EMPTY], [ME]),
        ([DataLoss.WIPED], []),
        ([DataLoss.WIPED, DataLoss.EMPTY], []),
        ([DataLoss.WIPED, DataLoss.TAIL], [ME]),
    ],
    ids=["power loss", "no records", "new disk", "new disk and power loss", "old disk is back"],
)
def test_an_older_controller_may_elect_the_last_replica_unless_it_was_wiped(losses, listed) -> None:
    state = StateNode(ME, 5, (ME,), 7)
    for loss in losses:
        state = state_after_loss(state, ME, loss)
    node = znodes.encode_state(state)
    assert json.loads(node)["isr"] == listed
    assert znodes.decode_state("", node) == state
    assert (state.complete, state.last_known) == ((), (ME,))
