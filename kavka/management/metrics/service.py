"""The metrics service, which connects the sampler to the history."""

import asyncio
import os
import time
from functools import partial
from typing import TYPE_CHECKING

from kavka.config.volumes import HISTORY_FILE
from kavka.management.any_broker import AnyBroker
from kavka.management.metrics import recent
from kavka.management.metrics.group_progress import TimeLags
from kavka.management.metrics.history import History, Point
from kavka.management.metrics.live import LiveMetrics
from kavka.management.metrics.sampler import Sampler

if TYPE_CHECKING:
    from kavka.client.admin.statistics import Reading
    from kavka.management.forwarding import BrokerPool
    from kavka.management.metrics.values import Key, Values


class MetricsService:
    """Sampler and history of the management process. Create it with :meth:`start`."""

    def __init__(self, sampler: Sampler, history: History, time_lags: TimeLags) -> None:
        self.sampler = sampler
        self.time_lags = time_lags
        self.live = LiveMetrics(sampler)
        self._history = history

    @classmethod
    async def start(cls, brokers: "BrokerPool", directory: str) -> "MetricsService":
        """Start sampling, and store the history in ``directory``."""
        history = await asyncio.to_thread(History, os.path.join(directory, HISTORY_FILE))
        sampler = Sampler(brokers, AnyBroker(brokers).cluster())
        service = cls(sampler, history, TimeLags(AnyBroker(brokers).cluster()))
        now = int(time.time())
        service.live.restore(await asyncio.to_thread(history.minutes, now - recent.SECONDS, now))
        sampler.on_minute(service._record)
        sampler.start()
        await brokers.try_refresh()  # its broker may hang before the first sample
        return service

    @property
    def is_full(self) -> bool:
        """Whether there are more series than the history records."""
        return self._history.is_full

    async def points(
        self, metric: str, key: "Key", since: int, until: int, step: int | None = None
    ) -> tuple[int, list[Point]]:
        """Return the history of one series. See :meth:`History.points`."""
        may_add = self.sampler.is_plausible(metric, key)
        query = partial(self._history.points, metric, key, since, until, step, may_add=may_add)
        return await asyncio.to_thread(query)

    async def _record(self, minute: int, values: "Values", reading: "Reading") -> None:
        await asyncio.to_thread(self._history.add, minute, values)
