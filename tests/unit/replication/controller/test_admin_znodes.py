"""Admin and notification znodes, and automatic leader rebalancing."""

import asyncio
from pathlib import Path

from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller.context import (
    ControllerContext,
    ControllerPartition,
    ControllerTopic,
    LiveBroker,
)
from kavka.replication.controller.leader_rebalance import imbalanced_partitions
from kavka.replication.controller.operations import NewTopic
from tests.unit.replication.harness import TIMEOUT_MS, Harness, registration, run

T0, T1 = TopicPartition("t", 0), TopicPartition("t", 1)


async def create(harness: Harness, *replicas: list[int]) -> None:
    topic = NewTopic("t", assignment=dict(enumerate(replicas)))
    await harness.controller.create_topics([topic], timeout_ms=TIMEOUT_MS)


async def requested(harness: Harness) -> dict[TopicPartition, tuple[int, ...]] | None:
    """Return the reassignments in ``/admin/reassign_partitions``, or None if it does not exist."""
    if await harness.store.exists(znodes.REASSIGN_PARTITIONS) is None:
        return None
    data, _ = await harness.store.get(znodes.REASSIGN_PARTITIONS)
    return znodes.decode_reassignment("", data)


def test_completed_reassignments_are_removed_from_the_znode(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, [1], [1])
        targets = {T0: (2,), T1: (3,), TopicPartition("none", 0): (1,)}
        body = znodes.encode_reassignment(targets)
        await harness.store.create(znodes.REASSIGN_PARTITIONS, body)
        await harness.settle()
        assert await requested(harness) == {T0: (2,), T1: (3,)}
        await harness.shrink_isr("t", 0, (1, 2))
        await harness.settle()
        assert await requested(harness) == {T1: (3,)}
        assert (await harness.state("t", 0)).leader == 2
        # A new controller resumes the remaining reassignment.
        await harness.store.delete(znodes.CONTROLLER)
        await harness.settle()
        assert await requested(harness) == {T1: (3,)}
        await harness.shrink_isr("t", 1, (1, 3))
        await harness.settle()
        assert await requested(harness) is None
        assert (await harness.state("t", 1)).leader == 3
        # A later request is seen too.
        await harness.store.create(
            znodes.REASSIGN_PARTITIONS, znodes.encode_reassignment({T0: (2,)})
        )
        await harness.settle()
        assert await requested(harness) is None

    run(harness, scenario, 2, 3)


def test_a_reassignment_stays_in_the_znode_while_its_target_broker_is_down(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, [1])
        body = znodes.encode_reassignment({T0: (2,)})
        await harness.store.create(znodes.REASSIGN_PARTITIONS, body)
        await harness.settle()
        await harness.kill_broker(2)
        await harness.store.delete(znodes.CONTROLLER)
        await harness.settle()
        assert await requested(harness) == {T0: (2,)}

    run(harness, scenario, 2)


def test_an_invalid_reassignment_znode_is_deleted(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await harness.store.create(znodes.REASSIGN_PARTITIONS, b"{")
        await harness.settle()
        assert await requested(harness) is None

    run(harness, scenario)


def test_a_log_directory_failure_moves_leadership_away(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, [2, 1], [1, 2])
        harness.replicas[2].broken.update((T0, T1))
        await harness.store.create(
            f"{znodes.LOG_DIR_EVENTS}/log_dir_event_",
            znodes.encode_log_dir_event(2),
            sequence=True,
        )
        await harness.settle()
        assert (await harness.state("t", 0))[:3] == (1, 1, (1,))
        assert (await harness.state("t", 1)).isr == (1,)
        assert harness.metadata.topics["t"].partitions[1].offline_replicas == (2,)
        assert await harness.store.children(znodes.LOG_DIR_EVENTS) == []

    run(harness, scenario, 2)


def make_cluster(*partitions: tuple[list[int], int, tuple[int, ...]]) -> ControllerContext:
    """Return a context with live brokers 1 to 3. Each partition is (replicas, leader, ISR)."""
    cluster = ControllerContext()
    for broker in (1, 2, 3):
        cluster.brokers[broker] = LiveBroker(broker, 1, registration(broker))
    topic = cluster.topics["t"] = ControllerTopic("t", b"0" * 16, 0)
    for index, (replicas, leader, isr) in enumerate(partitions):
        partition = topic.partitions[index] = ControllerPartition(replicas)
        partition.state = znodes.StateNode(leader, 0, isr, 1)
    return cluster


def test_rebalancing_starts_only_above_the_imbalance_threshold() -> None:
    balanced = [([1, 2], 1, (1, 2))] * 9
    assert imbalanced_partitions(make_cluster(*balanced, ([1, 2], 2, (1, 2))), 10) == []
    assert imbalanced_partitions(make_cluster(*balanced[:8], ([1, 2], 2, (1, 2))), 10) == [
        TopicPartition("t", 8)
    ]


def test_rebalancing_skips_partitions_that_cannot_be_elected() -> None:
    behind = make_cluster(([1, 2], 2, (2,)), ([4, 2], 2, (2,)))
    assert imbalanced_partitions(behind, 10) == []
    stopping = make_cluster(([1, 2], 2, (1, 2)))
    stopping.shutting_down.add(1)
    assert imbalanced_partitions(stopping, 10) == []
    moving = make_cluster(([1, 2], 2, (1, 2)), ([3, 1], 3, (3, 1)))
    moving.topics["t"].partitions[1].adding = (3,)
    assert imbalanced_partitions(moving, 10) == []
    deleting = make_cluster(([1, 2], 2, (1, 2)))
    deleting.deleting.add("t")
    assert imbalanced_partitions(deleting, 10) == []


def test_rebalancing_returns_leadership_to_a_restarted_broker(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, [2, 1])
        await harness.kill_broker(2)
        await harness.settle()
        assert (await harness.state("t")).leader == 1
        await harness.start_broker(2)
        await harness.settle()
        await harness.shrink_isr("t", 0, (1, 2))  # it has caught up
        await harness.settle()
        handlers = harness.controller._handlers
        assert handlers is not None
        handlers._controller.enqueue(handlers.rebalance.check)
        await harness.settle()
        assert (await harness.state("t")).leader == 2
        await asyncio.sleep(0)

    run(harness, scenario, 2)
