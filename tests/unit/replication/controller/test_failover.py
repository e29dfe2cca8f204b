"""Leader failover with many partitions, and with ISR changes that are not yet reported."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from kavka.replication import znodes
from kavka.replication.controller.active import PARTITIONS_PER_BATCH
from kavka.replication.controller.operations import NewTopic
from kavka.replication.store.base import Operation
from kavka.replication.store.local import LocalStore
from tests.unit.replication.harness import TIMEOUT_MS, Harness, run

MANY = 3 * PARTITIONS_PER_BATCH - 20  # the last batch is not full


class Counts:
    """Counters of a store's transactions and partition state reads."""

    def __init__(self, store: LocalStore, monkeypatch: pytest.MonkeyPatch) -> None:
        self.transactions = 0
        self.reads = 0
        multi, get = store.multi, store.get

        def counted_multi(operations: Sequence[Operation]) -> Any:
            self.transactions += 1
            return multi(operations)

        def counted_get(path: str, watch: Any = None) -> Any:
            self.reads += path.endswith("/state")
            return get(path, watch)

        monkeypatch.setattr(store, "multi", counted_multi)
        monkeypatch.setattr(store, "get", counted_get)


async def create(harness: Harness, *assignment: Sequence[int]) -> None:
    topic = NewTopic("t", assignment=dict(enumerate(assignment)))
    (created,) = await harness.controller.create_topics([topic], timeout_ms=TIMEOUT_MS)
    assert created.error is None


async def write_unreported_isr(harness: Harness, partition: int, *isr: int) -> None:
    """Write an ISR as its leader does, without notifying the controller yet."""
    path = znodes.state_path("t", partition)
    data, stat = await harness.store.get(path)
    state = znodes.decode_state(path, data)
    await harness.store.set(path, znodes.encode_state(state._replace(isr=isr)), stat.version)


async def outcome(harness: Harness, partition: int) -> tuple[int, int, tuple[int, ...]]:
    """Return the leader, leader epoch and ISR, after checking that the metadata cache agrees."""
    state = await harness.state("t", partition)
    known = harness.metadata.topics["t"].partitions[partition]
    assert (known.leader, known.leader_epoch, known.isr) == state[:3]
    return state.leader, state.leader_epoch, state.isr


def test_many_leaders_are_replaced_in_few_transactions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, *([2, 1, 3] if i % 3 else [1, 2, 3] for i in range(MANY)))
        counts = Counts(harness.store, monkeypatch)
        await harness.kill_broker(2)
        await harness.settle()
        assert counts.reads == 0  # no state had to be reread
        assert counts.transactions == 2 + 1  # elections, then ISR changes where others lead
        for i in range(MANY):
            assert await outcome(harness, i) == (1, 1, (1, 3))

    run(harness, scenario, 2, 3)


def test_a_write_conflict_does_not_affect_other_elections_in_the_batch(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, *([2, 1, 3] for _ in range(MANY)))
        conflicting = (0, 7, PARTITIONS_PER_BATCH, MANY - 1)
        for i in conflicting:
            await write_unreported_isr(harness, i, 2, 3)
        await harness.kill_broker(2)
        await harness.settle()
        for i in range(MANY):
            expected = (3, 1, (3,)) if i in conflicting else (1, 1, (1, 3))
            assert await outcome(harness, i) == expected

    run(harness, scenario, 2, 3)


def test_an_unreported_isr_member_can_be_elected(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, [2, 1], [2, 1])
        await harness.controller.alter_configs(
            "topics", "t", {"unclean.leader.election.enable": "true"}
        )
        for i in (0, 1):
            await harness.shrink_isr("t", i, (2,))
        await harness.settle()
        await write_unreported_isr(harness, 0, 2, 1)
        await harness.kill_broker(2)
        await harness.settle()
        assert await outcome(harness, 0) == (1, 1, (1,))
        assert await outcome(harness, 1) == (1, 2, (1,))  # uncleanly, after its report

    run(harness, scenario, 2)


def test_an_unreported_isr_member_is_removed_when_it_dies(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, [1, 2, 3])
        await harness.shrink_isr("t", 0, (1, 3))
        await harness.settle()
        await write_unreported_isr(harness, 0, 1, 3, 2)
        await harness.kill_broker(2)
        await harness.settle()
        assert await outcome(harness, 0) == (1, 1, (1, 3))

    run(harness, scenario, 2, 3)


def test_controlled_shutdown_uses_unreported_isr_changes(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, [2, 1, 3], [3, 2, 1])
        await harness.shrink_isr("t", 0, (2,))
        await harness.shrink_isr("t", 1, (3, 1))
        await harness.settle()
        await write_unreported_isr(harness, 0, 2, 1)
        await write_unreported_isr(harness, 1, 3, 1, 2)
        assert await harness.controller.controlled_shutdown(2, -1) == []
        await harness.settle()
        assert await outcome(harness, 0) == (1, 1, (1,))
        assert await outcome(harness, 1) == (3, 1, (3, 1))

    run(harness, scenario, 2, 3)


def test_an_unreported_isr_shrink_prevents_an_election(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, [2, 1])
        await write_unreported_isr(harness, 0, 2)
        await harness.kill_broker(2)
        await harness.settle()
        assert await outcome(harness, 0) == (-1, 1, (2,))

    run(harness, scenario, 2)
