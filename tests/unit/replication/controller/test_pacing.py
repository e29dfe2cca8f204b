"""Failures during long administrative work."""

import asyncio

import pytest

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.controller import pacing
from kavka.replication.controller.operations import ElectionType, NewPartitions
from kavka.replication.store.base import Create, SetData, TooLarge
from tests.unit.replication.harness import TIMEOUT_MS, Harness, code, create, run

COUNT = pacing.ITEMS_PER_PART + 10
BULK = [TopicPartition("bulk", index) for index in range(COUNT)]


class BusyBroker:
    """Broker 2, which seems to have unfinished requests until ``done`` is set."""

    def __init__(self, harness: Harness) -> None:
        self.awaited = asyncio.Event()
        self.done = asyncio.Event()
        self.waits = 0
        harness.channels[2].settled = self._settled

    async def _settled(self) -> None:
        self.waits += 1
        self.awaited.set()
        await self.done.wait()


def move(harness, target):
    return harness.controller.alter_reassignments(dict.fromkeys(BULK, target))


async def starting(harness):
    return move(harness, [1, 2])


async def cancelling(harness):
    await move(harness, [1, 2])
    return move(harness, None)


async def completing(harness):
    await move(harness, [2])
    state = znodes.encode_state((await harness.state("bulk"))._replace(isr=(1, 2)))

    async def catch_up():
        writes = [SetData(znodes.state_path(*tp), state) for tp in BULK]
        notice = Create(f"{znodes.ISR_CHANGES}/n", znodes.encode_partitions(BULK), sequence=True)
        await harness.store.multi([notice, *writes])
        await harness.settle()
        assert not await harness.controller.list_reassignments(None)

    return catch_up()


async def creating(harness):
    return create(harness, "new", *[[3, 2]] * COUNT)


async def extending(harness):
    return harness.controller.create_partitions(
        [NewPartitions("bulk", 2 * COUNT, [[2]] * COUNT)], timeout_ms=TIMEOUT_MS
    )


async def deleting(harness):
    return harness.controller.delete_topics(["bulk"], timeout_ms=TIMEOUT_MS)


async def electing(harness):
    await create(harness, "more", *[[1]] * pacing.STATES_PER_PART)

    async def elect():
        await harness.controller.elect_leaders(ElectionType.PREFERRED, None, timeout_ms=TIMEOUT_MS)

    return elect()


def kill(harness):
    return harness.kill_broker(3)


def isolate(harness):
    return harness.store.multi([Create(znodes.ISOLATED), Create(f"{znodes.ISOLATED}/3")])


def break_disk(harness):
    harness.replicas[3].broken.add(TopicPartition("orders", 0))
    return harness.store.create(f"{znodes.LOG_DIR_EVENTS}/n", znodes.encode_log_dir_event(3))


@pytest.fixture
def harness(tmp_path, monkeypatch):
    monkeypatch.setattr(pacing, "_RESPONSE_SECONDS", 600)
    return Harness(tmp_path)


async def begin(harness, prepare):
    """Start the work that ``prepare`` returns, and return when its first part is done."""
    await create(harness, "orders", [3, 1])
    await create(harness, "bulk", *[[1]] * COUNT)
    work = await prepare(harness)
    await harness.settle()
    busy = BusyBroker(harness)
    task = asyncio.create_task(work)
    await asyncio.wait_for(busy.awaited.wait(), 10)
    return task, busy


@pytest.mark.parametrize(
    ("prepare", "fail"),
    [
        *(
            (each, kill)
            for each in (starting, cancelling, completing, creating, extending, deleting, electing)
        ),
        (starting, isolate),
        (starting, break_disk),
    ],
)
def test_a_failure_overtakes(harness, prepare, fail):
    async def scenario():
        task, busy = await begin(harness, prepare)
        await fail(harness)
        metadata = harness.metadata
        assert await metadata.wait_until(lambda: metadata.partition("orders", 0).leader == 1, 10)
        assert not task.done()
        busy.done.set()
        assert not any((await task or {}).values())

    run(harness, scenario, 2, 3)


def test_a_cancellation_does_not_pass_its_start(harness):
    async def scenario():
        task, busy = await begin(harness, starting)
        cancel = asyncio.create_task(harness.controller.alter_reassignments({BULK[-1]: None}))
        await kill(harness)
        assert await harness.metadata.wait_until(lambda: not harness.metadata.is_alive(3), 10)
        busy.done.set()
        await task
        assert await cancel == {BULK[-1]: None}
        moving = await harness.controller.list_reassignments(None)
        assert [each.partition for each in moving] == BULK[:-1]

    run(harness, scenario, 2, 3)


def test_a_new_topic_never_shows_only_some_partitions(harness):
    async def scenario():
        task, busy = await begin(harness, creating)
        assert len(harness.metadata.topics["new"].partitions) == COUNT
        busy.done.set()
        await task

    run(harness, scenario, 2, 3)


def test_a_silent_broker_is_awaited_only_once(harness, monkeypatch):
    monkeypatch.setattr(pacing, "_RESPONSE_SECONDS", 0.01)

    async def scenario():
        busy = BusyBroker(harness)
        harness.channels[2].send = lambda request, on_response: None
        await create(harness, "bulk", *[[1]] * 3 * COUNT)
        assert busy.waits == 1

    run(harness, scenario, 2)


def test_the_moves_that_fit_into_the_znode_start(harness):
    async def scenario():
        await create(harness, "bulk", [1], [1], [1])
        await create(harness, "t", [1])
        multi, path = harness.store.multi, znodes.topic_path("bulk")

        def limited(operations):
            for each in operations:
                if each.path == path and len(znodes.decode_topic(path, each.data).adding) > 2:
                    raise TooLarge(path)
            return multi(operations)

        harness.store.multi = limited
        plan = {tp: [1, 2] for tp in (*BULK[:4], TopicPartition("t", 0))}
        outcomes = await harness.controller.alter_reassignments(plan)
        assert {tp: code(error) for tp, error in outcomes.items() if error} == {
            BULK[2]: ErrorCode.POLICY_VIOLATION,
            BULK[3]: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        }
        assert len(await harness.controller.list_reassignments(None)) == 3

    run(harness, scenario, 2)


def test_a_deletion_removes_unexpected_znodes(harness):
    async def scenario():
        await create(harness, "t", [1])
        paths = ("x", "x/y", "partitions/7", "partitions/7/state", "partitions/0/state/z")
        await harness.store.multi([Create(f"/brokers/topics/t/{path}") for path in paths])
        assert await harness.controller.delete_topics(["t"], timeout_ms=TIMEOUT_MS) == {"t": None}
        assert await harness.store.children(znodes.TOPICS) == []

    run(harness, scenario)
