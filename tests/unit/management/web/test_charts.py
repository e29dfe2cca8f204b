"""The geometry of the console's charts."""

import pytest

from kavka.management.web.charts import Series, chart, sparkline


def drawn(*values, unit="Count", step=10, earlier=()):
    points = [(step * index, value) for index, value in enumerate(values)]
    return chart("x", unit, [Series("x", points, earlier)])


@pytest.mark.parametrize(
    ("value", "unit", "labels"),
    [
        (0, "Byte/s", "0 B/s, 1 B/s"),
        (3500, "Byte", "0 B, 1 KiB, 2 KiB, 3 KiB, 4 KiB"),
        (5, "Count", "0, 2, 4, 6"),
        (100, "Count", "0, 25, 50, 75, 100"),
        (1_700_000, "Count/s", "0/s, 500k/s, 1M/s, 1.5M/s, 2M/s"),
        (0.25, "ms", "0 ms, 0.1 ms, 0.2 ms, 0.3 ms"),
    ],
)
def test_the_axis_has_round_distinct_labels(value, unit, labels):
    assert ", ".join(label for _, label in drawn(value, value, unit=unit).value_ticks) == labels


def test_the_comparison_series_is_drawn_without_current_values():
    (line,) = drawn(None, None, earlier=[(-20, 1.0), (-10, 2.0)]).lines
    assert line.earlier.stroke and not line.path.stroke


def test_an_unknown_value_is_a_gap_and_a_single_value_is_a_dot():
    (line,) = drawn(4, 4, None, 2, None).lines
    assert (line.path.stroke, line.path.dots) == ("M0 0.0L250 0.0", "M750 50.0h0")


def test_the_time_axis_starts_at_the_first_value():
    result = drawn(*[None] * 55, 1, 2, 3, 4, 5, step=60)
    assert result.readings["times"] == [3300, 3360, 3420, 3480, 3540]
    assert [tick.label for tick in result.time_ticks] == ["00:55", "00:56", "00:57", "00:58"]


def test_a_series_that_stopped_has_no_latest_value():
    result = drawn(7, 7, None)
    assert result.lines[0].latest == "–"
    assert result.readings["values"] == [["7", "7", "–"]]


def test_a_chart_without_values_has_no_lines():
    assert not drawn(None, None).lines and not drawn().lines and not chart("x", "%", []).lines


def test_long_ranges_are_reduced_and_keep_their_gaps():
    result = drawn(*[1] * 600, *[None] * 240, *[3] * 600, step=60)
    assert result.readings["values"] == [["1"] * 100 + ["–"] * 40 + ["3"] * 100]


def test_a_sparkline_needs_two_values():
    assert sparkline([(0, None), (10, 5)]) is None
    assert sparkline([(0, None), (10, 0), (20, 0)]).stroke == "M0 100.0L1000 100.0"
