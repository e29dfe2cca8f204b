"""Remarks on what a page's numbers mean. They change no health state, and raise no alarm."""

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final

from kavka.client.admin.statistics import Reading
from kavka.management.metrics.history import Point

_COMMIT_SECONDS: Final = 10  # twice the default auto.commit.interval.ms
_SETTLING_SECONDS: Final = 600  # twice the default leader.imbalance.check.interval.seconds


def lag_growth(lags: Sequence[Point], offsets: Sequence[Point]) -> tuple[float, int] | None:
    """Return a lag's steady growth as (messages, minutes), or None if it has none.

    The lowest lags of five periods in a row must rise in similar steps, which rules out a burst.
    They must end above all earlier peaks, which rules out a fluctuation. ``offsets`` are the
    group's committed offsets: the timing of commits alone can feign a few seconds of growth.
    """
    known = [(at // 60 - lags[-1][0] // 60, lag) for at, lag in lags if lag is not None]
    read = [(at, offset) for at, offset in offsets if offset is not None]
    rate = (read[-1][1] - read[0][1]) / (read[-1][0] - read[0][0]) if read[1:] else 0
    for minutes in (3, 2, 1):
        periods = [[lag for at, lag in known if -at // minutes == age] for age in range(4, -1, -1)]
        if all(periods) and lags[-1][1] is not None:
            lows = [min(each) for each in periods]
            growth = lows[-1] - lows[0]
            is_steady = all(after - before > growth / 10 for before, after in pairwise(lows))
            peak = max(lag for at, lag in known if -at // minutes >= 3)
            if is_steady and lows[-1] > peak and growth > rate * _COMMIT_SECONDS:
                return growth, 4 * minutes
    return None


def uneven_leaders(leaders: Mapping[int, int], reading: Reading) -> list[tuple[int, int]]:
    """Return (broker, leaders) of the least and the most loaded broker, if they differ widely."""
    # Leave out a broker that does not report, or has only just joined the others.
    started = {n: e.counted.started_ms / 1000 for n, e in reading.brokers.items() if e}
    cutoff = max(reading.at - _SETTLING_SECONDS, min(started.values(), default=0) + 60)
    settled = [each for each in leaders.items() if each[0] in started and started[each[0]] < cutoff]
    settled.sort(key=lambda each: each[1])
    return [settled[0], settled[-1]] if settled and settled[-1][1] >= 2 * settled[0][1] + 10 else []
