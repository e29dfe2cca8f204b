"""Answers that a coroutine finds: work that waits for threads, the disk, or other brokers.

The tasks are the broker's: they are kept until they end, and the dispatcher awaits them when it
drains, so that a broker that stops loses no answer it has begun to work for.
"""

import asyncio
from collections.abc import Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from kavka.broker.requests.request import Disconnect, Pending
from kavka.loggers import get_logger
from kavka.protocol.errors import KafkaError
from kavka.protocol.keys import api_name

if TYPE_CHECKING:
    from kavka.broker.requests.request import Response

log = get_logger("kavka.dispatch")


class Busy(Protocol):
    """Who works for answers: a broker."""

    loop: asyncio.AbstractEventLoop
    answering: set[asyncio.Task[None]]


def answer_later(
    broker: Busy,
    answering: "Coroutine[Any, Any, Response | Pending]",
    pending: Pending | None = None,
) -> Pending:
    """Run ``answering``; what it returns is the answer, what it raises ends the request as if the
    handler had raised it.

    Without ``pending`` the connection serves nothing else meanwhile. A handler that has one
    already passes it; ``answering`` may return it, too, when somebody else is to complete it.
    """
    if pending is None:
        pending = Pending(exclusive=True)
    keep(broker, _answer(answering, pending))
    return pending


def keep(broker: Busy, work: Coroutine[Any, Any, None]) -> None:
    """Run ``work`` that belongs to a request, and let the broker wait for it when it stops."""
    tasks = broker.answering
    task = broker.loop.create_task(work)
    tasks.add(task)
    task.add_done_callback(tasks.discard)


async def _answer(answering: "Coroutine[Any, Any, Response | Pending]", pending: Pending) -> None:
    try:
        answer = await answering
    except asyncio.CancelledError:
        if not pending.done:
            pending.fail(Disconnect("the broker is stopping"))
        raise
    except Exception as error:
        if pending.cancelled and not isinstance(error, KafkaError | Disconnect):
            name = "" if pending.request is None else api_name(pending.request.key)
            log.error("request failed after its client had gone api=%s", name, exc_info=error)
        pending.fail(error)
        return
    if not isinstance(answer, Pending):
        pending.complete(answer)
    elif answer is pending:
        pass
    elif answer.done:
        _forward(answer, pending)
    else:
        answer.when_done = partial(_forward, answer, pending)


def _forward(answer: Pending, pending: Pending) -> None:
    pending.error = answer.error
    pending.complete(answer.response)
