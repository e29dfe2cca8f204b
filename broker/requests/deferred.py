"""Deferred responses: from a background task, or from a delayed operation in the purgatory.

The broker holds each task until it ends. On shutdown the dispatcher waits for the tasks, so that
requests in progress still get their responses.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

from kavka.broker.requests.request import Disconnect, Pending, RequestServices
from kavka.protocol.errors import KafkaError
from kavka.protocol.keys import api_name
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_logged

if TYPE_CHECKING:
    from kavka.broker.requests.request import Response
    from kavka.replication.partitions.purgatory import DelayedOperation, Purgatory

log = get_logger("kavka.dispatch")


def park(
    purgatory: "Purgatory",
    operation: "DelayedOperation",
    keys: Iterable[Hashable],
    timeout_ms: int,
    pending: Pending,
) -> None:
    """Put an operation that will complete ``pending`` into the purgatory.

    The operation is cancelled if the client disconnects.
    """
    pending.since = purgatory.park(operation, keys, max(timeout_ms, 0) / 1000)
    pending.on_disconnect(partial(purgatory.leave, operation))


def respond_in_task(
    broker: RequestServices,
    work: "Coroutine[Any, Any, Response | Pending]",
    pending: Pending | None = None,
) -> Pending:
    """Run ``work`` in an asyncio task, and respond with its result or its exception.

    Return a ``Pending`` (the delayed response), which the handler must return in turn. By default a
    new one is created, and the connection handles no other request until the task ends.

    A handler that already has a ``Pending`` passes it in the ``pending`` argument. To leave the
    response to other code, ``work`` can return that same object instead of a response.
    """
    if pending is None:
        pending = Pending(exclusive=True)
    run_in_background(broker, _complete(work, pending))
    return pending


def respond_after(
    broker: RequestServices, response: "Response | Pending", wait: Callable[[], Awaitable[None]]
) -> Pending:
    """Hold back a handler's ``response``: once that is complete, await ``wait()`` first."""
    held = Pending(exclusive=isinstance(response, Pending) and response.exclusive)
    finished = asyncio.Event()
    if isinstance(response, Pending) and not response.done:
        response.when_done = finished.set
        if not response.exclusive:  # it may be parked, whereas a task outlasts its client
            held.on_disconnect(response.cancel)
    else:
        finished.set()

    async def release() -> "Response | Pending":
        await finished.wait()
        await wait()
        return response

    return respond_in_task(broker, release(), held)


def run_in_background(broker: RequestServices, work: Coroutine[Any, Any, None]) -> None:
    """Run a request's ``work`` in a task that the broker waits for on shutdown."""
    tasks = broker.background_tasks
    task = start_logged(work, broker.loop)
    tasks.add(task)
    task.add_done_callback(tasks.discard)


async def _complete(work: "Coroutine[Any, Any, Response | Pending]", pending: Pending) -> None:
    try:
        response = await work
    except asyncio.CancelledError:
        if not pending.done:
            pending.fail(Disconnect("the broker is stopping"))
        raise
    except Exception as error:
        if pending.cancelled and not isinstance(error, KafkaError | Disconnect):
            name = "" if pending.request is None else api_name(pending.request.key)
            log.error("Request failed after its client disconnected api=%s", name, exc_info=error)
        pending.fail(error)
        return
    if not isinstance(response, Pending):
        pending.complete(response)
    elif response is pending:
        pass
    elif response.done:
        _copy_result(response, pending)
    else:
        response.when_done = partial(_copy_result, response, pending)


def _copy_result(response: Pending, pending: Pending) -> None:
    pending.error = response.error
    pending.complete(response.response)
