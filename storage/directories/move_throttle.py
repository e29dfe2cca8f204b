"""The limit on the rate of a broker's log directory moves.

As in Kafka, the moves share one rate, and copy one partition at a time. Side by side, each might
get less than its producers write, and none would complete.
"""

import asyncio
from typing import Final

from kavka.config.broker import BrokerConfig
from kavka.protocol.records.record import INT64_MAX
from kavka.runtime.clock import Clock

_RATE: Final = "replica.alter.log.dirs.io.max.bytes.per.second"
_RATE_CHECK_SECONDS: Final = 0.5  # within which a changed rate applies


class MoveThrottle:
    """The rate, and the queue of moves that wait for it. Without a limit, no move queues."""

    def __init__(self, config: BrokerConfig, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self._lock = asyncio.Lock()
        self._holder: object = None
        self._final_bytes = 0
        self._released_at = 0.0

    async def acquire(self, move: object) -> None:
        """Wait until ``move`` may copy. Call it before each step, as a limit may be set later."""
        if self._holder is move or self._rate == INT64_MAX:
            return
        await self._lock.acquire()
        self._holder = move
        await self.pause(self._final_bytes, self._released_at)

    def release(self, move: object, final_bytes: int) -> None:
        """Admit the next move. It waits for the ``final_bytes`` that were copied with no pause."""
        if self._holder is move:
            self._holder = None
            self._final_bytes = final_bytes
            self._released_at = self._clock.monotonic()
            self._lock.release()

    async def pause(self, size: int, began: float) -> None:
        """Wait until ``size`` bytes, whose copy started at ``began``, are within the rate."""
        owed = size - (self._clock.monotonic() - began) * self._rate
        while owed > _RATE_CHECK_SECONDS * self._rate:
            owed -= _RATE_CHECK_SECONDS * self._rate
            await asyncio.sleep(_RATE_CHECK_SECONDS)
        await asyncio.sleep(max(owed, 0) / self._rate)

    @property
    def _rate(self) -> int:
        return max(self._config.get_int(_RATE), 1)
