"""The geometry of line charts, which the macros in ``components.html`` render as SVG.

Lines are drawn in a box of 1000 by 100 units, which the browser stretches to fit. Axis ticks are
positioned separately, as percentages of the plot's size, so that their labels are not stretched.
"""

import math
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from itertools import groupby
from typing import Final, NamedTuple

from kavka.management.metrics.history import Point
from kavka.management.metrics.names import BYTE, BYTES_PER_SECOND, MILLISECONDS, PER_SECOND, PERCENT
from kavka.management.web import formats

_WIDTH: Final = 1000
_HEIGHT: Final = 100
_COLORS: Final = 6  # number of --series-N colors in style.css
_GRID_STEPS_MAX: Final = 4
_TIME_TICKS_MAX: Final = 4
_POINTS_MAX: Final = 240
_SPARKLINE_POINTS_MAX: Final = 30
_MINUTE: Final = 60
_HOUR: Final = 3_600
_DAY: Final = 86_400
_TIME_STEPS: Final = (
    10,
    20,
    30,
    *(count * _MINUTE for count in (1, 2, 3, 5, 10, 15, 30)),
    *(count * _HOUR for count in (1, 2, 3, 6, 12)),
    *(count * _DAY for count in (1, 2, 4, 8, 16, 64)),
)
_TIME_FORMATS: Final = {"second": "%H:%M:%S", "minute": "%H:%M", "hour": "%d %H:%M", "day": "%m-%d"}


class Series(NamedTuple):
    """Values to draw as one line. All series of a chart have the same timestamps.

    ``earlier`` optionally holds the corresponding points of the preceding period, for comparison.
    """

    label: str
    points: Sequence[Point]
    earlier: Sequence[Point] = ()


class Path(NamedTuple):
    """SVG path data for one series.

    ``stroke`` is the line, and ``area`` is the region below it. ``dots`` marks isolated values,
    which have no adjacent value to connect to.
    """

    stroke: str
    area: str
    dots: str


class Line(NamedTuple):
    """A series that is ready to draw. ``latest`` is its last value, formatted for display."""

    label: str
    color: int
    latest: str
    path: Path
    earlier: Path | None


class TimeTick(NamedTuple):
    """A tick on the time axis. ``label`` is in UTC, and the browser converts it to local time."""

    x: float
    at: int
    label: str


class Chart(NamedTuple):
    """A chart that is ready to render. It has no lines if no value is known.

    ``readings`` holds the timestamps and formatted values that appear when the user points at the
    chart.
    """

    title: str
    description: str = ""
    url: str = ""
    lines: Sequence[Line] = ()
    value_ticks: Sequence[tuple[float, str]] = ()
    time_ticks: Sequence[TimeTick] = ()
    time_format: str = ""
    readings: object = None


def format_value(value: float | None, unit: str) -> str:
    """Format a value with its unit."""
    if value is None:
        return formats.UNKNOWN
    if unit == BYTE:
        return formats.size(value)
    if unit == BYTES_PER_SECOND:
        return formats.rate(value, "bytes")
    if unit == PER_SECOND:
        return formats.rate(value)
    if unit == PERCENT:
        return formats.share(value)
    if unit == MILLISECONDS:
        return f"{value:.2g} ms" if 0 < value < 0.1 else f"{value:,.1f} ms"
    return f"{value:,.0f}" if value >= 100 else f"{value:.2f}".rstrip("0").rstrip(".")


def chart(title: str, unit: str, series: Sequence[Series]) -> Chart:
    """Lay out a line chart. Lines are interrupted where a value is unknown.

    The time axis starts at the first known value. It always ends at the last point, so that a
    series that has stopped does not look current.
    """
    columns = [[value for _, value in each.points] for each in series]
    columns += [_aligned(each.earlier, len(each.points)) for each in series]
    rows = zip(*columns, strict=True)
    start = next((index for index, row in enumerate(rows) if _known(row)), None)
    if start is None:
        return Chart(title)
    latest = [format_value(column[-1], unit) for column in columns]
    times = [at for at, _ in series[0].points[start:]]
    size = math.ceil(len(times) / _POINTS_MAX)
    times = [bucket[-1] for bucket in _buckets(times, size)]
    columns = [_means(column[start:], size) for column in columns]
    now, earlier = columns[: len(series)], columns[len(series) :]
    grid = _grid([value for column in columns for value in _known(column)], unit)
    top = grid[-1]
    time_format, time_ticks = _time_axis(times[0], times[-1])

    def formatted(column: Sequence[float | None]) -> list[str]:
        return [format_value(value, unit) for value in column]

    return Chart(
        title,
        lines=[
            Line(
                each.label,
                index % _COLORS,
                latest[index],
                _path(times, now[index], top),
                _path(times, earlier[index], top) if each.earlier else None,
            )
            for index, each in enumerate(series)
        ],
        value_ticks=[(round(100 - 100 * at / top, 1), _axis_label(at, unit)) for at in grid],
        time_ticks=time_ticks,
        time_format=time_format,
        readings={
            "times": times,
            "values": [formatted(column) for column in now],
            "earlier": [
                formatted(column) if each.earlier else None
                for each, column in zip(series, earlier, strict=True)
            ],
        },
    )


def sparkline(points: Sequence[Point]) -> Path | None:
    """Lay out a line without axes. Return None if fewer than two values are known."""
    known = [index for index, (_, value) in enumerate(points) if value is not None]
    if len(known) < 2:
        return None
    points = points[known[0] :]
    size = math.ceil(len(points) / _SPARKLINE_POINTS_MAX)
    times = [bucket[-1] for bucket in _buckets([at for at, _ in points], size)]
    values = _means([value for _, value in points], size)
    return _path(times, values, max(_known(values)) or 1)


def _known(values: Sequence[float | None]) -> list[float]:
    return [value for value in values if value is not None]


def _aligned(points: Sequence[Point], length: int) -> list[float | None]:
    """Return the last ``length`` values of ``points``, padded at the start with None if needed."""
    values = [None] * length + [value for _, value in points]
    return values[len(values) - length :]


def _buckets[T](values: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    return (values[start : start + size] for start in range(0, len(values), size))


def _means(values: Sequence[float | None], size: int) -> list[float | None]:
    """Split ``values`` into groups of ``size``, and return each group's mean, ignoring None."""
    buckets = map(_known, _buckets(values, size))
    return [sum(known) / len(known) if known else None for known in buckets]


def _path(times: Sequence[int], values: Sequence[float | None], top: float) -> Path:
    span = times[-1] - times[0]
    places = [
        None
        if value is None
        else (
            f"{_WIDTH * (at - times[0]) / span if span else _WIDTH:.0f}",
            f"{_HEIGHT - _HEIGHT * value / top:.1f}",
        )
        for at, value in zip(times, values, strict=True)
    ]
    stroke = area = dots = ""
    for _, group in groupby(places, key=bool):
        run = [place for place in group if place]
        data = "M" + "L".join(f"{x} {y}" for x, y in run)
        if len(run) == 1:
            dots += f"{data}h0"
        elif run:
            stroke += data
            area += f"{data}V{_HEIGHT}H{run[0][0]}Z"
    return Path(stroke, area, dots)


def _grid(values: Sequence[float], unit: str) -> list[float]:
    """Return the values of the horizontal grid lines.

    They are round numbers that start at 0 and reach at least the largest of ``values``.
    """
    least = max(values) / _GRID_STEPS_MAX
    if unit in (BYTE, BYTES_PER_SECOND):
        step = 2.0 ** math.ceil(math.log2(max(least, 1)))
    else:
        is_coarse = unit == PERCENT or all(value % 1 == 0 for value in values)
        least = max(least, 1 if is_coarse else 0.1)
        power = 10.0 ** math.floor(math.log10(least))
        factors = (1, 2, 2.5, 5, 10) if power == 10 else (1, 2, 5, 10)
        step = next(factor * power for factor in factors if factor * power >= least)
    return [step * index for index in range(max(math.ceil(max(values) / step), 1) + 1)]


def _axis_label(value: float, unit: str) -> str:
    """Format a grid line's value in the few characters that fit beside the plot."""
    if unit in (BYTE, BYTES_PER_SECOND):
        return format_value(value, unit).replace(".0 ", " ")
    suffix = {PER_SECOND: "/s", PERCENT: " %", MILLISECONDS: " ms"}.get(unit, "")
    for size, prefix in ((1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k")):
        if value >= size:
            return f"{value / size:g}{prefix}{suffix}"
    return f"{value:g}{suffix}"


def _time_axis(first: int, last: int) -> tuple[str, list[TimeTick]]:
    """Return the name of the time format (a key of ``_TIME_FORMATS``) and the axis ticks.

    The ticks are at round times between ``first`` and ``last``.
    """
    span = last - first
    step = next((each for each in _TIME_STEPS if span <= each * _TIME_TICKS_MAX), _TIME_STEPS[-1])
    if step < _MINUTE:
        name = "second"
    elif step >= _DAY:
        name = "day"
    else:
        name = "minute" if span <= _DAY else "hour"
    ticks = [
        TimeTick(
            round(100 * (at - first) / span, 1),
            at,
            f"{datetime.fromtimestamp(at, UTC):{_TIME_FORMATS[name]}}",
        )
        for at in range(first + -first % step, last, step)
    ]
    # Drop ticks near the right edge, because their labels would overflow the chart.
    return name, [tick for tick in ticks if tick.x <= 96]
