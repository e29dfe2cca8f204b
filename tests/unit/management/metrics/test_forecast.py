"""The disk forecast, for disks that retention frees in steps."""

import math
import random
from collections.abc import Callable
from statistics import median

import pytest

from kavka.management.metrics.forecast import DAY, LOOKBACK, seconds_until_limit
from tests.support.scale import others_long

Usage = Callable[[float], float]  # percent by day
A_WEEK = [100 + fifth / 5 for fifth in range(36)]


def days_left(usage: Usage, today: float, since: float = 0) -> float | None:
    now = int(today * DAY)

    def points(span: int, step: int) -> list:
        times = range(now - span - now % step, now, step)
        return [(at, usage(at / DAY) if at >= since * DAY else None) for at in times]

    seconds = seconds_until_limit(points(DAY, 600), points(LOOKBACK, 3_600), 95)
    return None if seconds is None else seconds / DAY


def weekly(day: float) -> float:
    return 30 + 3 * (day % 7)


STEADY = {
    "weekly rolls": weekly,
    "late rolls": lambda day: 30 + 3 * (day % 7.4),
    "rolls by size": lambda day: 60 + 5 * (day % 2.6),
    "two topics": lambda day: weekly(day) + 2 * ((day + 3) % 7),
    "idle weekends": lambda day: 30 + 4 * min(day % 7, 5),
    "a weekly import": lambda day: 30 + 20 * (day % 7 > 3),
    "day and night": lambda day: 70 + 3 * math.sin(day * math.tau),
    "constant": lambda day: 50.0,
}


@pytest.mark.parametrize("usage", STEADY.values(), ids=STEADY)
def test_a_disk_in_steady_state_has_no_forecast(usage: Usage) -> None:
    assert [day for day in A_WEEK if days_left(usage, day)] == []


@pytest.mark.parametrize("extra", others_long(1.5, 3, 10))
def test_new_growth_shows_within_a_day_and_stays(extra: float) -> None:
    for start in A_WEEK:

        def usage(day: float, start: float = start) -> float:
            return weekly(day) + extra * max(day - start, 0)

        assert days_left(usage, start + 1) < 100 / extra
        later = [start + days for days in range(2, 20) if extra * days < 40]
        assert [day - start for day in later if not days_left(usage, day)] == []


def test_retention_that_stops_shows_within_a_day_of_the_missed_deletion() -> None:
    def usage(day: float) -> float:
        return weekly(day) if day < 98 else 30 + 3 * (day - 98)

    for day in range(106, 118):
        assert days_left(usage, day) == pytest.approx((95 - usage(day)) / 3, abs=0.1)


def test_slow_growth_beneath_a_cycle_is_projected_from_the_peaks() -> None:
    full_on = [today + days_left(lambda day: weekly(day) + 0.2 * day, today) for today in A_WEEK]
    assert median(full_on) == pytest.approx((95 - 51) / 0.2, abs=7)
    assert min(full_on) > 200


def test_one_cleanup_hides_no_growth() -> None:
    def usage(day: float) -> float:
        return 2 * day - 50 * (day > 40)

    for day in range(42, 60):
        assert days_left(usage, day) == pytest.approx(72.5 - day, abs=0.1)


def test_a_cycle_that_reaches_the_threshold_has_a_forecast() -> None:
    assert days_left(lambda day: min(weekly(day) + 50, 95), 100) == pytest.approx(3, abs=0.1)


@pytest.mark.parametrize("age", [0.1, 1, 3])
def test_a_short_history_is_extrapolated(age: float) -> None:
    assert days_left(weekly, 103, since=103 - age) == pytest.approx(50 / 3, abs=0.1)


def test_an_empty_history_has_no_forecast() -> None:
    assert days_left(weekly, 100, since=101) is None


def test_traffic_that_varies_by_day_rarely_looks_like_growth() -> None:
    generator = random.Random(1)
    rates = [generator.gauss(3, 0.6) for _ in range(200)]

    def usage(day: float) -> float:
        oldest = int(day) // 7 * 7 - 7
        return 10 + sum(rates[oldest : int(day)]) + rates[int(day)] * (day % 1)

    days = [day + 0.5 for day in range(40, 190)]
    assert sum(bool(days_left(usage, day)) for day in days) < len(days) / 10
    for start in days[::10]:
        assert days_left(lambda day, start=start: usage(day) + 6 * max(day - start, 0), start + 1)
