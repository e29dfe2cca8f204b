"""Supervision of background work, so that no failure goes unnoticed.

asyncio reports a task's exception only when the task is garbage collected, and so never while its
owner holds it. Every background task therefore starts here, with one of three answers to an
unexpected exception. Each answer includes logging it with its traceback.

* :func:`start_restarting` runs the work again. It suits work that is safe to repeat.
* :func:`start_essential` shuts the broker down. It suits work that would leave unknown state.
* :func:`start_logged` does nothing more. It suits work whose failure leaves nothing stuck.

Exceptions go to the event loop's exception handler, as those of plain callbacks do.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, Final

from kavka.runtime.backoff import backoff

_RESTART_SECONDS: Final = 0.1
_RESTART_SECONDS_MAX: Final = 5.0


class FatalError(Exception):
    """The broker cannot continue. The message names the cause."""


_fatal_handlers: dict[asyncio.AbstractEventLoop, list[Callable[[FatalError], None]]] = {}


@contextmanager
def handling_fatal_errors(handler: Callable[[FatalError], None]) -> Iterator[None]:
    """Pass the fatal errors of the running event loop to ``handler``, which stops the broker."""
    loop = asyncio.get_running_loop()
    handlers = _fatal_handlers.setdefault(loop, [])
    handlers.append(handler)
    try:
        yield
    finally:
        handlers.remove(handler)
        if not handlers:
            del _fatal_handlers[loop]


def report(message: str, error: BaseException) -> None:
    """Log an unexpected exception with its traceback. Call this on the event loop."""
    asyncio.get_running_loop().call_exception_handler({"message": message, "exception": error})


def report_fatal(message: str, error: BaseException | None = None) -> None:
    """Shut the broker down because of ``message``. Call this on the event loop."""
    if error is not None:
        report(message, error)
        message = f"{message}: {error!r}"
    fatal = FatalError(message)
    fatal.__cause__ = error
    for handler in _fatal_handlers.get(asyncio.get_running_loop(), ()):
        handler(fatal)


def start_restarting[T](
    work: Callable[[], Awaitable[T]], loop: asyncio.AbstractEventLoop | None = None
) -> "asyncio.Task[T]":
    """Run ``work()`` in a task, and again after each failure until it returns or is cancelled."""
    loop = loop or asyncio.get_running_loop()
    return loop.create_task(restart_on_failure(work), name=_name(work))


async def restart_on_failure[T](work: Callable[[], Awaitable[T]]) -> T:
    """Return the result of ``work()``, calling it again with backoff after each failure."""
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None
    failures = 0
    while True:
        began = loop.time()
        try:
            return await work()
        except (Exception, asyncio.CancelledError) as error:
            if task.cancelling():
                if isinstance(error, Exception):
                    report(f"A background task failed while stopping task={_name(work)}", error)
                raise
            # A CancelledError here came from awaiting a cancelled future, and is a failure too.
            report(f"A background task failed and will restart task={_name(work)}", error)
        failures = 1 if loop.time() - began > _RESTART_SECONDS_MAX else failures + 1
        await asyncio.sleep(backoff(failures, _RESTART_SECONDS, _RESTART_SECONDS_MAX))


def start_essential[T](
    work: Coroutine[Any, Any, T], loop: asyncio.AbstractEventLoop | None = None
) -> "asyncio.Task[T]":
    """Run ``work`` in a task, and shut the broker down if it fails."""
    task = (loop or asyncio.get_running_loop()).create_task(work, name=_name(work))
    task.add_done_callback(_essential_ended)
    return task


def start_logged[T](
    work: Coroutine[Any, Any, T], loop: asyncio.AbstractEventLoop | None = None
) -> "asyncio.Task[T]":
    """Run ``work`` in a task, and log its failure."""
    task = (loop or asyncio.get_running_loop()).create_task(work, name=_name(work))
    task.add_done_callback(_logged_ended)
    return task


def _essential_ended(task: "asyncio.Task[Any]") -> None:
    try:
        task.result()
    except (Exception, asyncio.CancelledError) as error:
        if not (task.cancelled() and task.cancelling()):
            report_fatal(f"The essential task {task.get_name()} failed", error)


def _logged_ended(task: "asyncio.Task[Any]") -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        report(f"A background task failed task={task.get_name()}", error)


def _name(work: object) -> str:
    """Return the name of a function, a ``partial`` or a coroutine."""
    return str(getattr(getattr(work, "func", work), "__qualname__", work))
