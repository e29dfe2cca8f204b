"""Pacing of the controller's administrative work, so that it never holds up a failover.

The work is done in parts, and failures are handled between them. No other event is, so a
cancellation never passes the reassignment that it cancels.

Brokers apply the controller's requests in order. A part therefore also waits until they have
applied the one before it. Otherwise a new leader would first have to create thousands of logs.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Final

from kavka.replication.controller.channels import BrokerChannel
from kavka.replication.controller.event_queue import EventQueue
from kavka.runtime.supervision import start_restarting

ITEMS_PER_PART: Final = 100  # if each needs a request to ZooKeeper, or a log on a broker
STATES_PER_PART: Final = 500  # if only leaders and ISRs change

_RESPONSE_SECONDS: Final = 3.0


class Pacer:
    """The pacer of one controller epoch. Only ordinary events may call it."""

    def __init__(self, events: EventQueue, channels: Mapping[int, BrokerChannel]) -> None:
        self._events = events
        self._channels = channels
        self._silent: set[int] = set()  # brokers that no part waits for until they respond again

    async def parts[T](
        self, items: Sequence[T], size: int = ITEMS_PER_PART
    ) -> AsyncIterator[Sequence[T]]:
        """Yield ``items`` in parts, and handle failures between them.

        The caller must send each part's requests before it takes the next part. By then, brokers,
        leaders and ISRs may have changed.
        """
        for start in range(0, len(items), size):
            if start:
                await self.wait_for(self._channels.keys() - self._silent, _RESPONSE_SECONDS)
            yield items[start : start + size]

    async def wait_for(self, brokers: Iterable[int], seconds: float) -> None:
        """Handle failures until these brokers have responded to all requests, or time is up."""

        async def wait() -> None:
            await asyncio.gather(*(self._settled(broker, seconds) for broker in sorted(brokers)))

        waiting = start_restarting(wait)
        try:
            await self._events.run_urgent(until=waiting)
        finally:
            waiting.cancel()

    def responded(self, broker_id: int) -> None:
        """Note that a broker has responded to a request."""
        self._silent.discard(broker_id)

    async def _settled(self, broker_id: int, seconds: float) -> None:
        if (channel := self._channels.get(broker_id)) is None:
            return
        try:
            async with asyncio.timeout(seconds):
                await channel.settled()
        except TimeoutError:
            self._silent.add(broker_id)
