"""Metrics for the charts of the last 15 minutes, sampled every 10 seconds while they are viewed."""

import asyncio
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from kavka.management.metrics.history import Point
from kavka.management.metrics.recent import SECONDS, STEP, RecentHistory
from kavka.management.metrics.values import Key, Values, values
from kavka.protocol.errors import KafkaError
from kavka.runtime.supervision import start_restarting
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.client.admin.statistics import Reading
    from kavka.management.metrics.sampler import Sampler

_RATE_SECONDS: Final = (STEP / 2, 2 * STEP)  # the readings that a rate compares are this far apart


class LiveMetrics:
    """A collector of the last 15 minutes of metrics, which it keeps in a :class:`RecentHistory`.

    While the charts are in use, it polls the brokers every 10 seconds. Otherwise it sends no
    requests of its own, and stores only the regular per-minute samples. The event loop owns the
    single instance.
    """

    def __init__(self, sampler: "Sampler") -> None:
        self._sampler = sampler
        self._history = RecentHistory()
        self._watched_until = 0.0
        self._task: asyncio.Task[None] | None = None
        sampler.on_minute(self._on_minute)

    def restore(self, minutes: Mapping[int, Values]) -> None:
        """Fill the charts with stored values, given by the start of their minute."""
        for minute, stored in minutes.items():
            self._history.add(minute + 60, stored)  # they were read at the minute's end

    def points(self, metric: str, key: Key, now: int) -> list[Point]:
        """Return the last 15 minutes of a series."""
        self._watch()
        may_add = self._sampler.is_plausible(metric, key)
        return self._history.points(metric, key, now, may_add=may_add)

    def brokers(self) -> list[str]:
        """Return the IDs of the brokers that belonged to the cluster in the last 15 minutes."""
        self._watch()
        return self._history.brokers()

    def _watch(self) -> None:
        self._watched_until = time.monotonic() + SECONDS
        if self._task is None or self._task.done():
            if (latest := self._sampler.latest) is not None:  # so that the first page has a value
                self._history.add(latest.reading.at, latest.values)
            self._task = start_restarting(self._run)

    async def _on_minute(self, minute: int, values: Values, reading: "Reading") -> None:
        if self._task is None or self._task.done():
            self._history.add(reading.at, values)

    async def _run(self) -> None:
        previous: Reading | None = None
        while time.monotonic() < self._watched_until:
            try:
                sample = await self._sampler.poll()
            except BrokerUnavailable, KafkaError:
                self._history.add(time.time(), {})
            else:
                reading, (shortest, longest) = sample.reading, _RATE_SECONDS
                # Recompute the rates from the last two polls if possible. The rates in the sample
                # are averages over about a minute, which would hide spikes.
                if previous is not None and shortest <= reading.at - previous.at <= longest:
                    self._history.add(reading.at, values(previous, reading))
                else:
                    self._history.add(reading.at, sample.values)
                previous = reading
            await asyncio.sleep(STEP - time.time() % STEP)
