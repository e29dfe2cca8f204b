"""Tasks that keep working after the host program has called ``nest_asyncio.apply()``.

That library replaces asyncio's task class with one that ``asyncio.current_task()`` does not see, so
that ``asyncio.timeout`` fails in all threads.
"""

from _asyncio import Task
from asyncio import AbstractEventLoop
from typing import Any


def use_native_tasks(loop: AbstractEventLoop) -> None:
    """Make a loop create Python's own tasks, unless it has a task factory already."""
    if loop.get_task_factory() is None:
        loop.set_task_factory(_create_task)


def _create_task(loop: AbstractEventLoop, coroutine: Any, /, **options: Any) -> Task[Any]:
    return Task(coroutine, loop=loop, **options)
