"""The metrics sampler, which polls the brokers every minute and on demand.

Rates are averaged over about a minute, so they are smooth and match the history. On-demand samples
are cached for :data:`FRESH_SECONDS`, and concurrent callers share one poll.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.client.admin.statistics import Reading, read
from kavka.management.metrics.values import (
    Key,
    Values,
    deleted_lags,
    lower_bounds,
    uncommitted_sums,
    values,
)
from kavka.protocol.errors import KafkaError
from kavka.runtime.loggers import get_logger
from kavka.runtime.name_cache import is_long
from kavka.runtime.supervision import start_logged, start_restarting
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.client.connection import ClusterClient
    from kavka.management.forwarding import BrokerPool

log = get_logger("kavka.management")

FRESH_SECONDS: Final = 10.0
PERIOD_SECONDS: Final = 60
_RECENT_SECONDS: Final = 2 * PERIOD_SECONDS
_RATE_SECONDS_MIN: Final = 5.0  # minimum interval for computing a rate
_REMOVED_AFTER_SECONDS: Final = 24 * 3600.0
"""Time after which an unreachable broker without replicas counts as removed instead of down."""
_RATE_SECONDS_PREFERRED: Final = 30.0  # for a shorter interval, prefer an older reading

OnMinute = Callable[[int, Values, Reading], Awaitable[None]]
"""Callback that runs every minute.

It receives the start of the minute in Unix seconds, the metric values for that minute, and the
broker statistics that were read at the end of that minute.
"""


class Sample(NamedTuple):
    """The result of polling the brokers once.

    ``reading`` holds the raw counters, and ``values`` the metrics that were computed from them.
    Rates are computed by comparison with the ``earlier`` reading. If a sum is incomplete because
    some partitions or groups were unavailable, it is in ``lower_bounds`` instead of ``values``.
    """

    reading: Reading
    values: Values
    earlier: Reading | None = None
    lower_bounds: Mapping[str, Mapping[Key, float]] = MappingProxyType({})
    uncommitted: Collection[tuple[str, Key]] = frozenset()  # see uncommitted_sums
    deleted_lags: Mapping[Key, int] = MappingProxyType({})

    def lags(self, metric: str) -> tuple[dict[Key, float], dict[Key, float]]:
        """Return the sums of a lag metric that are exact, and those that are only lower bounds."""
        exact, bounds = {}, dict(self.lower_bounds.get(metric, {}))
        for key, value in self.values.get(metric, {}).items():
            if (metric, key) in self.uncommitted:
                bounds[key] = value
            else:
                exact[key] = value
        return exact, bounds


def sample_of(earlier: Reading | None, reading: Reading) -> Sample:
    """Compute a sample. It has no rates if ``earlier`` is None."""
    return Sample(
        reading,
        values(earlier, reading),
        earlier,
        lower_bounds(reading),
        uncommitted_sums(reading),
        deleted_lags(reading),
    )


class Sampler:
    """Poller and cache of broker statistics. The event loop owns the single instance."""

    def __init__(self, brokers: "BrokerPool", cluster: "ClusterClient") -> None:
        self._brokers = brokers
        self._cluster = cluster
        self._seen: dict[int, float] = {}  # time of each broker's last response
        # last two per-minute readings; initially the first reading
        self._minutes: list[Reading] = []
        self._latest: Sample | None = None
        self._poll_task: asyncio.Task[Sample] | None = None
        self._on_minute: dict[OnMinute, asyncio.Task[None] | None] = {}  # with its last run
        self._running: asyncio.Task[None] | None = None

    def on_minute(self, callback: OnMinute) -> None:
        """Register a callback to run after each per-minute sample."""
        self._on_minute[callback] = None

    def start(self) -> None:
        """Start sampling every minute."""
        self._running = start_restarting(self._run)

    @property
    def latest(self) -> Sample | None:
        """The result of the last poll, however old."""
        return self._latest

    def is_plausible(self, metric: str, key: Key) -> bool:
        """Return whether a history may remember a series that a query names.

        A query can name anything, so a long name must be in the latest sample.
        """
        if not any(map(is_long, key)):
            return True
        return self._latest is not None and key in self._latest.values.get(metric, ())

    async def sample(self) -> Sample:
        """Return a sample at most FRESH_SECONDS old. Raises BrokerUnavailable and KafkaError."""
        latest = self._latest
        if latest is not None and time.time() - latest.reading.at < FRESH_SECONDS:
            return latest
        return await self._refresh()

    async def recent(self) -> Sample:
        """Return a sample that is up to two minutes old, to avoid waiting for slow brokers.

        If the sample is older than FRESH_SECONDS, a new poll also starts in the background.
        """
        latest = self._latest
        if latest is None or time.time() - latest.reading.at > _RECENT_SECONDS:
            return await self.sample()
        if time.time() - latest.reading.at >= FRESH_SECONDS:
            self._start_poll()
        return latest

    def missing(self) -> list[int]:
        """Return the brokers that host replicas but did not respond to the last poll.

        If any broker did not respond and that poll is older than FRESH_SECONDS, a new poll starts
        in the background.
        """
        if self._latest is None or all(self._latest.reading.brokers.values()):
            return []
        reading = self._latest.reading
        if time.time() - reading.at >= FRESH_SECONDS:
            self._start_poll()
        needed = {n for t in reading.topics.values() for p in t.partitions for n in p.replicas}
        return [
            node for node, result in reading.brokers.items() if result is None and node in needed
        ]

    def lacks_groups(self) -> bool:
        """Return whether some groups were unavailable in the last poll of the brokers.

        If so, and that poll is no longer fresh, start a new poll in the background.
        """
        if self._latest is None or self._latest.reading.has_all_groups:
            return False
        if time.time() - self._latest.reading.at >= FRESH_SECONDS:
            self._start_poll()
        return True

    async def poll(self) -> Sample:
        """Return a sample whose data was all read after this call began.

        Raises the same errors as :meth:`sample`.
        """
        if self._poll_task is not None:
            await asyncio.wait([self._poll_task])
        return await self._refresh()

    async def _refresh(self) -> Sample:
        """Start a poll, or join the one that is in progress."""
        return await asyncio.shield(self._start_poll())

    def _start_poll(self) -> asyncio.Task[Sample]:
        if self._poll_task is None:
            self._poll_task = asyncio.get_running_loop().create_task(self._poll())
            # Retrieve the exception, or asyncio logs it when a background refresh fails.
            self._poll_task.add_done_callback(lambda task: task.cancelled() or task.exception())
        return self._poll_task

    async def _poll(self) -> Sample:
        try:
            oldest = time.time() - _REMOVED_AFTER_SECONDS
            known = [broker for broker, at in self._seen.items() if at > oldest]
            reading = await read(self._brokers, self._cluster, known)
            self._seen |= {each: reading.at for each, result in reading.brokers.items() if result}
            self._latest = sample_of(self._baseline(reading), reading)
            if not self._minutes:
                self._minutes.append(reading)
            return self._latest
        finally:
            self._poll_task = None

    def _baseline(self, reading: Reading) -> Reading | None:
        """Return the earlier reading to compare the given reading with when computing rates.

        Prefer a reading about a minute old, and otherwise use the oldest one. Return None if even
        the oldest reading is too recent to give a meaningful rate.
        """
        old = [each for each in self._minutes if reading.at - each.at >= _RATE_SECONDS_MIN]
        preferred = [each for each in old if reading.at - each.at >= _RATE_SECONDS_PREFERRED]
        return preferred[-1] if preferred else old[0] if old else None

    async def _run(self) -> None:
        while True:
            now = time.time()
            await asyncio.sleep(PERIOD_SECONDS - now % PERIOD_SECONDS)
            try:
                sample = await self._refresh()
            except (BrokerUnavailable, KafkaError) as error:
                log.warning("Failed to collect this minute's metrics: %s", error)
                continue
            minute = round(sample.reading.at / PERIOD_SECONDS - 1) * PERIOD_SECONDS
            self._minutes = [*self._minutes[-1:], sample.reading]
            # Each has its own task, so that the history's hung disk does not stop the alarms.
            for callback, last in self._on_minute.items():
                if last is None or last.done():
                    self._on_minute[callback] = start_logged(_process(callback, minute, sample))
                else:
                    log.warning(
                        "Skipped this minute's metrics because a step is still busy step=%s",
                        callback.__qualname__,
                    )


async def _process(callback: OnMinute, minute: int, sample: Sample) -> None:
    await callback(minute, sample.values, sample.reading)
