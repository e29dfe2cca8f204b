"""An unclean election risks only the partitions that were offline when it was requested."""

import asyncio

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication import znodes
from kavka.replication.controller.active import ActiveController
from kavka.replication.controller.operations import ElectionType
from tests.unit.replication.harness import TIMEOUT_MS, Harness, create, run


async def request_election(harness):
    election = harness.controller.elect_leaders(ElectionType.UNCLEAN, None, timeout_ms=TIMEOUT_MS)
    task = asyncio.create_task(election)
    await asyncio.sleep(0)
    return task


def test_a_topic_that_starts_and_fails_while_the_election_waits_is_spared(tmp_path):
    harness = Harness(tmp_path)

    async def earlier_work():
        election = await request_election(harness)
        node = znodes.TopicNode(b"1" * 16, {0: [2, 1]})
        await harness.store.create(znodes.topic_path("t"), znodes.encode_topic(node))
        await harness.controller._handlers.topics_changed()
        await harness.shrink_isr("t", 0, (2,))
        await harness.kill_broker(2)
        return election

    async def scenario():
        election = await harness.controller._run_as_event(earlier_work)
        await election
        assert (await harness.state("t")).isr == (2,)

    run(harness, scenario, 2)


def test_a_controller_that_has_not_read_the_leaders_yet_refuses(tmp_path, monkeypatch):
    harness = Harness(tmp_path)
    elections = asyncio.Queue()

    async def read_slowly(controller, partitions):
        monkeypatch.undo()
        election = await request_election(harness)
        await harness.kill_broker(2)
        elections.put_nowait(election)
        await controller.read_states(partitions)

    async def scenario():
        await create(harness, "t", [2, 1])
        await harness.shrink_isr("t", 0, (2,))
        await harness.settle()
        monkeypatch.setattr(ActiveController, "read_states", read_slowly)
        await harness.store.delete(znodes.CONTROLLER)
        election = await elections.get()
        await harness.settle()
        assert (await harness.state("t")).isr == (2,)
        with pytest.raises(KafkaError) as refusal:
            await election
        assert refusal.value.code is ErrorCode.NOT_CONTROLLER

    run(harness, scenario, 2)
