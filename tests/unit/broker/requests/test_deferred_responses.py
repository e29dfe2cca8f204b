"""A background task completes its response exactly once, however it ends."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from kavka.broker.context import Broker
from kavka.broker.requests.deferred import respond_in_task, run_in_background
from kavka.broker.requests.dispatch import Dispatcher
from kavka.broker.requests.request import Disconnect, Pending
from kavka.runtime.clock import SystemClock
from tests.unit.broker.stub_broker import stub_broker


def on_a_loop(work: Callable[[Broker], Coroutine[Any, Any, None]]) -> None:
    async def run() -> None:
        broker = stub_broker(clock=SystemClock(), loop=asyncio.get_running_loop())
        await work(broker)
        assert not broker.background_tasks

    asyncio.run(run())


async def give(result: Any) -> Any:
    await asyncio.sleep(0)
    if isinstance(result, Exception):
        raise result
    return result


def test_the_result_or_exception_of_a_coroutine_is_the_response() -> None:
    async def work(broker: Broker) -> None:
        good, bad = respond_in_task(broker, give(b"x")), respond_in_task(broker, give(ValueError()))
        assert good.exclusive
        assert not good.done
        await Dispatcher(broker).drain(5)
        assert (good.response, good.error) == (b"x", None)
        assert isinstance(bad.error, ValueError)

    on_a_loop(work)


@pytest.mark.parametrize("done", [True, False])
def test_a_coroutine_may_return_another_pending_response(done: bool) -> None:
    async def work(broker: Broker) -> None:
        inner = Pending()
        if done:
            inner.complete(b"x")
        outer = respond_in_task(broker, give(inner))
        await Dispatcher(broker).drain(5)
        if not done:
            assert not outer.done
            inner.complete(b"x")
        assert outer.response == b"x"

    on_a_loop(work)


def test_a_supplied_pending_response_may_be_completed_elsewhere() -> None:
    async def work(broker: Broker) -> None:
        pending = Pending()
        assert respond_in_task(broker, give(pending), pending) is pending
        await Dispatcher(broker).drain(5)
        assert not pending.done

    on_a_loop(work)


def test_shutdown_waits_for_tasks_until_a_timeout() -> None:
    async def work(broker: Broker) -> None:
        seen: list[str] = []

        async def note() -> None:
            await asyncio.sleep(0.01)
            seen.append("kept")

        run_in_background(broker, note())
        never = respond_in_task(broker, asyncio.Event().wait())
        await asyncio.sleep(0)  # starts the timer of note() first, even if the process then stalls
        await Dispatcher(broker).drain(0.2)
        assert seen == ["kept"]
        assert isinstance(never.error, Disconnect)

    on_a_loop(work)
