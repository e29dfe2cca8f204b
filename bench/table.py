"""Collects measurements and formats them as a Markdown table."""

import statistics
from collections.abc import Iterable
from typing import Final

OURS: Final = "kavka"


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
        """Return a Markdown table of medians, and the ratios of Kavka's medians to the others.

        Cells with several runs also show (minimum–maximum). A table whose columns are not brokers
        has no ratios.
        """
        columns = list(dict.fromkeys(broker for runs in self._runs.values() for broker in runs))
        columns.sort(key=lambda column: column != OURS)
        others = columns[1:] if OURS in columns else []
        rows = [["measurement", *columns, *map(ratio_column, others)]]
        for label, runs in self._runs.items():
            row = [label, *(_cell(runs.get(broker, ())) for broker in columns)]
            for broker in others:
                both = OURS in runs and broker in runs and statistics.median(runs[broker])
                ratio = self.median(label) / self.median(label, broker) if both else 0
                row.append(f"{ratio:.2f}" if both else "")
            rows.append(row)
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        lines = [_line(row, widths) for row in rows]
        lines.insert(1, "|" + "|".join("-" * (width + 2) for width in widths) + "|")
        return "\n".join([*lines, *(f"\n{note}" for note in self.notes)])


def ratio_column(broker: str) -> str:
    """Return the heading of the column that compares Kavka with another broker."""
    return f"{OURS} ÷ {broker}"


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
