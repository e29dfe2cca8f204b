"""The controller's event queue, in which failures overtake all other events."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable

from kavka.replication.store.base import StoreError
from kavka.runtime.loggers import get_logger

logger = get_logger("kavka.controller")


Event = Callable[[], Awaitable[None]]


class ControllerMoved(Exception):
    """This broker is no longer the controller."""


class EventQueue:
    """Urgent events, which handle failures, and ordinary ones. Each kind keeps its order.

    An urgent event may run between two parts of an ordinary one; see ``pacing.py``. It may remove
    brokers and change leaders and ISRs, but must leave topics and assignments as they are.
    """

    def __init__(self) -> None:
        self._urgent: deque[Event] = deque()
        self._ordinary: deque[Event] = deque()
        self._woken = asyncio.Event()

    def __len__(self) -> int:
        return len(self._urgent) + len(self._ordinary)

    def put(self, event: Event, *, urgent: bool = False) -> None:
        (self._urgent if urgent else self._ordinary).append(event)
        self._woken.set()

    async def get(self) -> Event:
        """Wait for the next event, and remove it from the queue."""
        while not self:
            await self._sleep()
        return (self._urgent or self._ordinary).popleft()

    async def run_urgent[T](self, until: asyncio.Future[T]) -> None:
        """Run the queued urgent events, and any that arrive before ``until`` is done."""
        until.add_done_callback(lambda _: self._woken.set())
        while True:
            while self._urgent:
                await run_event(self._urgent.popleft())
            if until.done():
                return
            await self._sleep()

    async def _sleep(self) -> None:
        self._woken.clear()
        await self._woken.wait()


async def run_event(event: Event) -> None:
    """Run an event. Raises ControllerMoved and StoreError, after which the controller resigns."""
    try:
        await event()
    except ControllerMoved, StoreError:
        raise
    except Exception:
        # A bug in one event must not stop the controller.
        logger.exception("Controller event failed")


class Backlog[T]:
    """Items that arrive one by one. A single event handles all that have arrived by its turn."""

    def __init__(
        self, enqueue: Callable[[Event], None], handle: Callable[[list[T]], Awaitable[None]]
    ) -> None:
        self._enqueue = enqueue
        self._handle = handle
        self._items: dict[T, None] = {}

    def add(self, item: T) -> None:
        if not self._items:
            self._enqueue(self._take)
        self._items[item] = None

    async def _take(self) -> None:
        items = list(self._items)
        self._items.clear()
        await self._handle(items)
