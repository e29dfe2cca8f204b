"""Collects measurements and formats them as a Markdown table."""

import random
import statistics
from collections.abc import Iterable, Sequence
from typing import Final

OURS: Final = "kavka"
INTERVAL_ROUNDS_MIN: Final = 10
_RESAMPLES: Final = 4000


class ResultTable:
    """The values of all runs, by measurement and by broker."""

    def __init__(self) -> None:
        self._runs: dict[str, dict[str, list[float]]] = {}
        self.notes: list[str] = []

    def add(self, label: str, broker: str, value: float) -> None:
        """Record one run's value. The label ``label`` includes the unit."""
        self._runs.setdefault(label, {}).setdefault(broker, []).append(value)

    def add_latencies(self, label: str, broker: str, seconds: list[float], *shown: str) -> None:
        """Record the statistics named in ``shown`` ("p99.9", "worst") of one run's latencies."""
        cuts = statistics.quantiles(seconds, n=1000, method="inclusive")
        for name in shown:
            value = max(seconds) if name == "worst" else cuts[round(float(name[1:]) * 10) - 1]
            self.add(f"{label} {name}, ms", broker, value * 1000)

    def note(self, text: str) -> None:
        """Add a note below the table."""
        if text not in self.notes:
            self.notes.append(text)

    def median(self, label: str, broker: str = OURS) -> float:
        """Return the median of the runs so far."""
        return statistics.median(self._runs[label][broker])

    def table(self) -> str:
        """Return a Markdown table of medians, and the ratios of Kavka to the others.

        Cells with several runs also show (minimum–maximum). A table whose columns are not brokers
        has no ratios.
        """
        columns = list(dict.fromkeys(broker for runs in self._runs.values() for broker in runs))
        columns.sort(key=lambda column: column != OURS)
        others = columns[1:] if OURS in columns else []
        rows = [["measurement", *columns, *map(ratio_column, others)]]
        for label, runs in self._runs.items():
            row = [label, *(_cell(runs.get(broker, ())) for broker in columns)]
            row += (_ratio(runs.get(OURS, ()), runs.get(broker, ())) for broker in others)
            rows.append(row)
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        lines = [_line(row, widths) for row in rows]
        lines.insert(1, "|" + "|".join("-" * (width + 2) for width in widths) + "|")
        return "\n".join([*lines, *(f"\n{note}" for note in self.notes)])


def ratio_column(broker: str) -> str:
    """Return the heading of the column that compares Kavka with another broker."""
    return f"{OURS} ÷ {broker}"


def _ratio(ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Format the ratio of the medians or, given enough rounds, the mean ratio with its interval."""
    if not ours or not theirs or not statistics.median(theirs):
        return ""
    has_enough_pairs = len(ours) == len(theirs) >= INTERVAL_ROUNDS_MIN
    if not has_enough_pairs or min(*ours, *theirs) <= 0:
        return f"{statistics.median(ours) / statistics.median(theirs):.2f}"
    # Dividing within each round cancels the changes of the machine's speed.
    ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
    low, high = _confidence_interval(ratios)
    return f"{statistics.geometric_mean(ratios):.2f} [{low:.2f}–{high:.2f}]"


def _confidence_interval(ratios: Sequence[float]) -> tuple[float, float]:
    """Return the 95 % bootstrap interval of the geometric mean."""
    rng = random.Random(0)
    samples = (rng.choices(ratios, k=len(ratios)) for _ in range(_RESAMPLES))
    cuts = statistics.quantiles(map(statistics.geometric_mean, samples), n=40)
    return cuts[0], cuts[-1]


def _cell(values: Iterable[float]) -> str:
    runs = [*values]
    if not runs:
        return ""
    middle = _short(statistics.median(runs))
    return middle if len(runs) < 2 else f"{middle} ({_short(min(runs))}–{_short(max(runs))})"


def _short(value: float) -> str:
    if abs(value) >= 1000:
        return f"{value:,.0f}"
    return f"{value:.3g}" if abs(value) < 100 else f"{value:.0f}"


def _line(row: list[str], widths: list[int]) -> str:
    return (
        "| " + " | ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) + " |"
    )
