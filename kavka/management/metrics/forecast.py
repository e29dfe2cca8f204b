"""The forecast of when a disk is full, without I/O.

The usage of a disk in steady state rises and falls. Traffic follows the days of the week, and
retention deletes whole segments, which can span a week if a topic has a long retention or its own
segment settings. A straight line through the last day then says nothing. So the forecast examines
the last 16 days, and chooses what to extrapolate:

* If the usage is a *cycle*, the forecast follows its peaks. There is no estimate unless the peaks
  and the troughs both rise. Usage is a cycle if it has stayed below the limit, and space was freed
  in both halves of the history.
* If the last day of a cycle filled 30 % more space than a usual day, or went well above the earlier
  peaks, the forecast follows that day.
* For any other usage, it follows the last day or, if that shows no growth, all 16 days.

The more the traffic varies from day to day, the larger a rise must be to count.
"""

from collections.abc import Iterable, Sequence
from itertools import pairwise
from operator import attrgetter
from statistics import median
from typing import Final, NamedTuple

from kavka.management.metrics.history import Point

DAY: Final = 86_400
LOOKBACK: Final = 16 * DAY
"""The length of the history to examine. Each half holds a weekly cycle, even a late cycle."""

_YEAR: Final = 365 * DAY
_POINTS_MIN: Final = 10
_FREED_SHARE_MIN: Final = 1 / 3  # of the space that was filled, for usage to count as a cycle
_SCATTER_FACTOR: Final = 5  # times the median deviation, which makes three standard deviations
_SURGE_SHARE: Final = 0.3  # of the space that a usual day fills
_NEW_HIGH_SHARE: Final = 0.1  # of a cycle's height; a weekly cycle rises that much in 17 hours
_NOISE_SHARE: Final = 0.02  # of a cycle's height
_PEAK_MARGIN: Final = 1.0  # percentage points by which an hourly mean may understate a peak


class _Usage(NamedTuple):
    at: int
    percent: float


def seconds_until_limit(
    last_day: Sequence[Point], hours: Sequence[Point], limit: float
) -> float | None:
    """Estimate the seconds until a disk's usage reaches ``limit`` percent, if within a year.

    ``hours`` has the hourly means of the last :data:`LOOKBACK` seconds.
    """
    # A trend line that has passed the limit (0 seconds) is outdated: space has been freed since.
    by_last_day = seconds_until(last_day, limit) or None
    usage = [_Usage(at, value) for at, value in hours if value is not None]
    if not _is_cycle(usage, limit):
        return by_last_day or seconds_until(hours, limit) or _by_surge(usage, limit)
    if _surge(usage) or _is_at_new_high(usage):
        return by_last_day or _by_surge(usage, limit) or _by_peaks(usage, limit)
    return _by_peaks(usage, limit)


def _halves(usage: list[_Usage]) -> tuple[list[_Usage], list[_Usage]]:
    middle = len(usage) // 2
    return usage[: middle + 1], usage[middle:]


def _spans_days(usage: list[_Usage]) -> bool:
    return len(usage) >= _POINTS_MIN and usage[-1].at - usage[0].at >= 2 * DAY


def _is_cycle(usage: list[_Usage], limit: float) -> bool:
    """Return whether space was freed repeatedly and in time. One cleanup is not a cycle."""
    if not _spans_days(usage) or _peak(usage).percent + _PEAK_MARGIN >= limit:
        return False
    for half in _halves(usage):
        changes = [after.percent - before.percent for before, after in pairwise(half)]
        filled = sum(change for change in changes if change > 0)
        freed = filled - sum(changes)
        if freed <= filled * _FREED_SHARE_MIN:
            return False
    return True


def _filled_by_age(usage: list[_Usage]) -> dict[int, float]:
    """Return the space that each day filled, whatever it freed, by the day's age in days."""
    filled: dict[int, float] = {}
    for before, after in pairwise(usage):
        age = (usage[-1].at - after.at) // DAY
        filled[age] = filled.get(age, 0.0) + max(after.percent - before.percent, 0.0)
    return filled


def _earlier_days(usage: list[_Usage]) -> list[float]:
    """Return the space that the older days filled. Recent growth must not count as usual yet."""
    filled = _filled_by_age(usage)
    return [space for age, space in filled.items() if age >= max(filled) / 2]


def _scatter(usage: list[_Usage]) -> float:
    """Return the largest difference in usage that the daily variation of traffic explains."""
    days = _earlier_days(usage)
    return _SCATTER_FACTOR * median(abs(each - median(days)) for each in days)


def _surge(usage: list[_Usage]) -> float:
    """Return how much more space the last day filled than a usual day, or 0 if little more."""
    filled = _filled_by_age(usage)
    weekly_job = min((filled[age] for age in (7, 14) if age in filled), default=0.0)
    usual = max(median(_earlier_days(usage)), weekly_job)
    surge = filled[0] - usual
    return surge if surge > max(usual * _SURGE_SHARE, _scatter(usage)) else 0.0


def _by_surge(usage: list[_Usage], limit: float) -> float | None:
    """Extrapolate a surge, which the last day's trend line hides if retention freed space too."""
    if not _spans_days(usage):
        return None
    per_second = _surge(usage) / DAY
    rates = [
        (after.percent - before.percent) / (after.at - before.at)
        for before, after in pairwise(usage)
        if after.at > usage[-1].at - DAY
    ]
    is_sustained = median(rates) >= per_second / 2
    return _seconds_to_fill(limit - usage[-1].percent, per_second) if is_sustained else None


def _is_at_new_high(usage: list[_Usage]) -> bool:
    """Return whether the last day has left the cycle's range, as when retention has stopped."""
    before = [each for each in usage if each.at <= usage[-1].at - DAY]
    margin = max(_height(before) * _NEW_HIGH_SHARE, _scatter(usage))
    return usage[-1].percent > _peak(before).percent + margin


def _by_peaks(usage: list[_Usage], limit: float) -> float | None:
    """Extrapolate the peaks of a cycle, if its peaks and its troughs both rise."""
    earlier, later = _halves(usage)
    rates = []
    for extreme in (_peak, _trough):
        first, second = extreme(earlier), extreme(later)
        rise = second.percent - first.percent
        if rise <= max(_height(later) * _NOISE_SHARE, _scatter(usage)):
            return None
        rates.append(rise / (second.at - first.at))
    return _seconds_to_fill(limit - _peak(later).percent, min(rates))


def _peak(usage: list[_Usage]) -> _Usage:
    return max(usage, key=attrgetter("percent"))


def _trough(usage: list[_Usage]) -> _Usage:
    return min(usage, key=attrgetter("percent"))


def _height(usage: list[_Usage]) -> float:
    return _peak(usage).percent - _trough(usage).percent


def _seconds_to_fill(free: float, per_second: float) -> float | None:
    return free / per_second if 0 < free < per_second * _YEAR else None


def seconds_until(points: Iterable[Point], limit: float) -> float | None:
    """Estimate the seconds from the last point until the value reaches ``limit``.

    Uses linear regression. Return None if the value is not growing, if it would take more than a
    year, or if there are too few points.
    """
    known = [(float(at), value) for at, value in points if value is not None]
    if len(known) < _POINTS_MIN:
        return None
    last = known[-1][0]
    mean_at = sum(at for at, _ in known) / len(known)
    mean = sum(value for _, value in known) / len(known)
    spread = sum((at - mean_at) ** 2 for at, _ in known)
    slope = sum((at - mean_at) * (value - mean) for at, value in known) / spread
    if slope <= 0:
        return None
    left = (limit - mean) / slope - (last - mean_at)
    return max(left, 0.0) if left < _YEAR else None
