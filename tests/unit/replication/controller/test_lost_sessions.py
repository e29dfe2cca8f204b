"""Admin operations when the store's session expires or the store is unreachable."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.replication import znodes
from kavka.replication.assignment import CandidateBroker
from kavka.replication.controller.operations import ElectionType, NewPartitions, NewTopic
from kavka.replication.store.base import SessionEvent, SessionExpired, StoreClosed
from kavka.replication.store.local import LocalStore
from kavka.replication.store.retrying import SessionRetryingStore
from tests.unit.replication.harness import NODE, T0, TIMEOUT_MS, Harness, code, create, run


class FlakyStore:
    """A store that simulates session expiry and outages."""

    def __init__(self, store: LocalStore) -> None:
        self._store = store
        self.ends = 0
        """The number of upcoming writes that fail with SessionExpired."""
        self.applied = False
        """Whether such a write is still applied."""
        self._held: list[Callable[[], None]] | None = None

    def go_away(self) -> None:
        """Hold all operations until ``come_back``."""
        self._held = []

    def come_back(self) -> None:
        held, self._held = self._held or [], None
        for call in held:
            call()

    def get(self, *arguments: Any) -> "asyncio.Future[Any]":
        return self._call(lambda: self._store.get(*arguments), 0)

    def set(self, *arguments: Any) -> "asyncio.Future[Any]":
        return self._write(lambda: self._store.set(*arguments))

    def create(self, *arguments: Any, **options: Any) -> "asyncio.Future[Any]":
        return self._write(lambda: self._store.create(*arguments, **options))

    def multi(self, operations: Any) -> "asyncio.Future[Any]":
        return self._write(lambda: self._store.multi(operations))

    def _write(self, call: Callable[[], Any]) -> "asyncio.Future[Any]":
        ends, self.ends = self.ends, max(self.ends - 1, 0)
        return self._call(call, ends)

    def _call(self, call: Callable[[], Any], ends: int) -> "asyncio.Future[Any]":
        outcome = asyncio.get_running_loop().create_future()

        async def run() -> None:
            error: Exception | None = None
            if not ends or self.applied:
                try:
                    result = await call()
                except Exception as failure:
                    error = failure
            if ends and error is None:
                error = SessionExpired("the session has ended")
            if outcome.done():  # cancelled meanwhile
                return
            if error is not None:
                outcome.set_exception(error)
            else:
                outcome.set_result(result)

        def begin() -> None:
            if not outcome.cancelled():  # otherwise it was cancelled before being sent
                self._running = asyncio.ensure_future(run())

        if self._held is None:
            begin()
        else:
            self._held.append(begin)
        return outcome

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)


def flaky_harness(tmp_path: Path) -> Harness:
    harness = Harness(tmp_path)
    harness.wrap = FlakyStore
    return harness


@pytest.mark.parametrize("applied", [False, True])
def test_a_topic_is_created_in_the_next_session(tmp_path: Path, applied: bool) -> None:
    harness = flaky_harness(tmp_path)

    async def scenario() -> None:
        harness.store.applied, harness.store.ends = applied, 2
        for topic in ("new", "newer"):
            new = NewTopic(topic, assignment={0: [NODE]})
            (made,) = await harness.controller.create_topics([new], timeout_ms=TIMEOUT_MS)
            assert made.error is None
            harness.store.ends = 1
        assert harness.metadata.has_leaders("newer", [0])

    run(harness, scenario)


@pytest.mark.parametrize("applied", [False, True])
def test_a_topic_is_extended_configured_and_deleted_in_the_next_session(
    tmp_path: Path, applied: bool
) -> None:
    harness = flaky_harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [NODE])
        controller, store = harness.controller, harness.store
        store.applied, store.ends = applied, 1
        new = [NewPartitions("t", 3)]
        assert await controller.create_partitions(new, timeout_ms=TIMEOUT_MS) == {"t": None}
        assert harness.metadata.has_leaders("t", range(3))
        store.ends = 1
        configs = SessionRetryingStore(store)
        path = znodes.config_path("topics", "t")
        await configs.set(path, znodes.encode_config({"segment.bytes": "2048"}))
        assert b"2048" in (await configs.get(path))[0]
        store.ends = 1
        assert await controller.delete_topics(["t"], timeout_ms=TIMEOUT_MS) == {"t": None}
        assert "t" not in harness.metadata.topics

    run(harness, scenario)


def test_a_concurrently_created_topic_is_not_mistaken_for_a_retry(tmp_path: Path) -> None:
    harness = flaky_harness(tmp_path)

    async def scenario() -> None:
        store = harness.store
        node = znodes.TopicNode(b"\1" * 16, {0: (NODE,)})
        plan = harness.controller._admin.plan(NewTopic("t"), [CandidateBroker(NODE)])
        await store.create(znodes.topic_path("t"), znodes.encode_topic(node))
        outcomes = await harness.controller._admin.create([plan])
        assert code(outcomes["t"]) is ErrorCode.TOPIC_ALREADY_EXISTS

    run(harness, scenario)


def test_session_expiry_during_a_request_returns_not_controller(tmp_path: Path) -> None:
    harness = flaky_harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [NODE])
        harness.store.ends = 1
        with pytest.raises(KafkaError) as raised:
            await harness.controller.alter_reassignments({T0: [NODE, 2]})
        assert raised.value.code is ErrorCode.NOT_CONTROLLER

    run(harness, scenario, 2)


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_resigned_controller_sends_nothing_to_a_new_broker(
    tmp_path: Path, has_begun: bool
) -> None:
    """The new broker knows no later controller epoch, and would accept the stale state."""
    harness = Harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [2, NODE])
        await harness.kill_broker(2)
        await harness.settle()
        controller, done = harness.controller, []
        active, handlers = controller._active, controller._handlers

        async def expire() -> None:
            controller._on_session(SessionEvent.EXPIRED)
            await harness.start_broker(2)

        async def look() -> None:
            if has_begun:
                await expire()
            done.append(True)
            await handlers.brokers_changed()

        if not has_begun:
            active.enqueue(expire)
        active.enqueue(look)
        await harness.settle()
        assert (active.channels, bool(done)) == ({}, has_begun)

    run(harness, scenario, 2)


def test_requests_time_out_and_are_not_applied_later(tmp_path: Path) -> None:
    harness = flaky_harness(tmp_path)

    async def scenario() -> None:
        await create(harness, "t", [NODE])
        controller, store = harness.controller, harness.store
        store.go_away()
        new = NewTopic("late", assignment={0: [NODE]})
        (made,) = await controller.create_topics([new], timeout_ms=10)
        assert code(made.error) is ErrorCode.REQUEST_TIMED_OUT
        # The first request is being processed, and the others are queued behind it.
        with pytest.raises(KafkaError) as raised:
            await controller.elect_leaders(ElectionType.PREFERRED, [T0], timeout_ms=10)
        assert raised.value.code is ErrorCode.REQUEST_TIMED_OUT
        with pytest.raises(KafkaError) as raised:
            await controller.alter_reassignments({T0: [NODE, 2]}, timeout_ms=10)
        assert raised.value.code is ErrorCode.REQUEST_TIMED_OUT
        with pytest.raises(KafkaError) as raised:
            await controller.list_reassignments(None, timeout_ms=10)
        assert raised.value.code is ErrorCode.REQUEST_TIMED_OUT
        store.come_back()
        await harness.settle()
        assert await controller.list_reassignments(None) == []
        path = znodes.topic_path("t")
        node = znodes.decode_topic(path, (await store.get(path))[0])
        assert node.partitions == {0: (NODE,)}
        assert await store.exists(znodes.topic_path("late")) is None
        assert "late" not in harness.metadata.topics

    run(harness, scenario, 2)


def test_operations_on_a_closed_store_are_not_retried(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def scenario() -> None:
        store = SessionRetryingStore(harness.store)
        assert await store.exists("/nothing") is None
        await harness.store.close()
        with pytest.raises(StoreClosed):
            await store.exists("/nothing")

    async def whole() -> None:
        await harness.start()
        await scenario()
        await harness.controller.stop()
        await harness.override_store.stop()

    asyncio.run(whole())
