"""In-memory history of the metrics for the last 15 minutes, at a resolution of 10 seconds.

Samples arrive every 10 seconds while a user views a chart, and otherwise once a minute. At most
:data:`SERIES_MAX` series are kept. Recently viewed series have priority, and ``ranking.py``
orders the rest. Partition series are never kept.
"""

import math
from array import array
from itertools import islice
from typing import Final

from kavka.management.metrics.history import Point
from kavka.management.metrics.names import GROUP_TOPIC
from kavka.management.metrics.ranking import Ranking, Series
from kavka.management.metrics.values import Key, Values

STEP: Final = 10
SECONDS: Final = 900
SERIES_MAX: Final = 5_000
_SLOTS: Final = SECONDS // STEP + 1
# A sample is due at least once a minute, so more seconds than this between samples count as a gap.
_SILENCE_MAX: Final = 80
_UNKNOWN: Final = array("d", [math.nan] * _SLOTS)


class RecentHistory:
    """The last 15 minutes of metric values, with one ring buffer for each series.

    The event loop owns the single instance.
    """

    def __init__(self) -> None:
        self._times = [0] * _SLOTS  # the time of the sample in each slot
        self._ranking = Ranking()
        self._rings: dict[Series, array[float]] = {}
        self._viewed_at: dict[Series, int] = {}  # least recently viewed first

    def add(self, at: float, values: Values) -> None:
        """Store the metric values sampled at time ``at``.

        They replace any earlier values from the same 10-second interval.
        """
        at = int(at) - int(at) % STEP
        slot = at // STEP % _SLOTS
        self._times[slot] = at
        for (metric, key), ring in self._rings.items():
            ring[slot] = values.get(metric, {}).get(key, math.nan)
        for series in self._admit(at, values):
            metric, key = series
            ring = self._rings[series] = array("d", _UNKNOWN)
            ring[slot] = values[metric][key]

    def _admit(self, now: int, values: Values) -> list[Series]:
        """Return the series in ``values`` that should be tracked from now on but are not yet.

        If they would exceed SERIES_MAX, series with a lower priority are dropped to make room.
        """
        self._viewed_at = {s: at for s, at in self._viewed_at.items() if now - at <= SECONDS}
        viewed = [each for each in self._viewed_at if each[1] in values.get(each[0], ())]
        present = self._ranking.ranked(now, values, [GROUP_TOPIC])
        chosen = dict.fromkeys([*viewed, *islice(present, SERIES_MAX)])
        chosen = dict.fromkeys(islice(chosen, SERIES_MAX))
        new = [series for series in chosen if series not in self._rings]
        # A series without a current value stays while there is room, to show when it stopped.
        excess = max(len(self._rings) + len(new) - SERIES_MAX, 0)
        for series in [each for each in self._rings if each not in chosen][:excess]:
            del self._rings[series]
        return new

    def brokers(self) -> list[str]:
        """Return the IDs of the brokers that belonged to the cluster in the last 15 minutes."""
        found = (
            key[0]
            for (metric, key), ring in self._rings.items()
            if metric == "broker_alive" and not all(map(math.isnan, ring))
        )
        return sorted(found, key=int)

    def points(self, metric: str, key: Key, now: int, *, may_add: bool = True) -> list[Point]:
        """Return the last 15 minutes of a series as (time, value) points.

        A point with the value None marks a gap in the samples. The call also marks the series as
        recently viewed, which gives it priority when not all series can be kept. A new series is
        marked only with ``may_add``.
        """
        series = metric, key
        if may_add or series in self._rings:
            self._viewed_at.pop(series, None)
            self._viewed_at[series] = now
        if len(self._viewed_at) > SERIES_MAX:
            del self._viewed_at[next(iter(self._viewed_at))]
        ring = self._rings.get(series, _UNKNOWN)
        points: list[Point] = []
        for at, value in sorted(zip(self._times, ring, strict=True)):
            if now - SECONDS <= at <= now:
                if points and at - points[-1][0] > _SILENCE_MAX:
                    points.append((points[-1][0] + STEP, None))
                points.append((at, None if math.isnan(value) else value))
        if points and now - points[-1][0] > _SILENCE_MAX:
            points.append((now - now % STEP, None))
        return points
