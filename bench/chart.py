"""Draw the workloads results as an SVG chart: ``python -m bench.chart [RESULTS [SVG]]``."""

import argparse
import math
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple
from xml.sax.saxutils import escape

from bench.brokers import Kafka
from bench.results import ResultsFile
from bench.scenarios.workloads import CPU, ROWS, THROUGHPUT
from bench.table import OURS, ratio_column

HERE: Final = Path(__file__).parent
PEER: Final = Kafka.name
WIDTH: Final = 900
MARGIN: Final = 20
BARS_LEFT: Final = 435
BARS_WIDTH: Final = 250
ROW_HEIGHT: Final = 26
BAR_HEIGHT: Final = 16
TITLE: Final = "Kavka relative to Apache Kafka 4.4"
FOOTNOTES: Final = (
    "Kavka 2.0.0 with the extra “fast”. Both brokers parse every record. "
    "Flat-out ratios are means of the rounds.",
    "Flat out, the clients compete with the broker for two cores. "
    "A lead of less than 1.5× can reverse in another run.",
    "Kafka fell behind librdkafka with 100 partitions. bench/RESULTS.md has the method.",
)
FOOTNOTE_HEIGHT: Final = 18

# The chart has its own background, because a page's theme may differ from the system's.
STYLE: Final = """
    text { font: 14px system-ui, sans-serif; fill: #1f2328 }
    .card { fill: #ffffff; stroke: #d1d9e0 }
    .title { font-size: 18px; font-weight: 600 }
    .heading, .ratio { font-weight: 600 }
    .detail { font-size: 12px; fill: #59636e }
    .ahead { fill: #0969da }
    .behind { fill: #bc4c00 }
    line { stroke: #1f2328; stroke-dasharray: 4 3 }
    @media (prefers-color-scheme: dark) {
      text { fill: #f0f6fc }
      .card { fill: #0d1117; stroke: #3d444d }
      .detail { fill: #9198a1 }
      .ahead { fill: #4493f8 }
      .behind { fill: #f0883e }
      line { stroke: #f0f6fc }
    }
"""


class Bar(NamedTuple):
    """The medians of one row, and their ratio."""

    label: str
    kavka: float
    kafka: float
    ratio: float  # from the table, which has it from the unrounded values


class Panel(NamedTuple):
    """The rows that share a measurement."""

    heading: str
    lower_is_better: bool
    bars: Sequence[Bar]


def panels(medians: Mapping[str, Mapping[str, float]]) -> list[Panel]:
    """Return CPU for the rows with a fixed rate, and throughput for the others."""

    def bars(measurement: str, fixed_rate: bool) -> list[Bar]:
        labels = [row.label for row in ROWS.values() if bool(row.load.rate) == fixed_rate]
        cells = {label: medians.get(f"{label}: {measurement}", {}) for label in labels}
        return [
            Bar(label, row[OURS], row[PEER], row[ratio_column(PEER)])
            for label, row in cells.items()
            if PEER in row
        ]

    both = (
        Panel("Broker CPU per record, µs (lower is better)", True, bars(CPU, True)),
        Panel("Records per second (higher is better)", False, bars(THROUGHPUT, False)),
    )
    return [panel for panel in both if panel.bars]


def draw(shown: Sequence[Panel]) -> str:
    """Return the SVG document."""
    elements = [_text(MARGIN, 34, TITLE, "title")]
    top = 68
    for panel in shown:
        elements += _draw_panel(panel, top)
        top += (len(panel.bars) + 1) * ROW_HEIGHT + 18
    for footnote in FOOTNOTES:
        elements.append(_text(MARGIN, top, footnote, "detail"))
        top += FOOTNOTE_HEIGHT
    height = top
    lines = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" '
        f'viewBox="0 0 {WIDTH} {height}" role="img">',
        f"<title>{TITLE}</title>",
        f"<style>{STYLE}  </style>",
        f'<rect class="card" x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6"/>',
        *elements,
    )
    return "\n  ".join(lines) + "\n</svg>\n"


def _draw_panel(panel: Panel, top: int) -> Iterator[str]:
    unit = BARS_WIDTH / max(1.25, *(bar.ratio for bar in panel.bars))
    kafka_x = round(BARS_LEFT + unit)
    ratios_x = BARS_LEFT + BARS_WIDTH + 56
    yield _text(MARGIN, top, panel.heading, "heading")
    yield _text(kafka_x, top, "Kafka = 1", "detail", "middle")
    yield _text(WIDTH - MARGIN, top, "Kavka / Kafka", "detail", "end")
    for number, bar in enumerate(panel.bars, 1):
        baseline = top + number * ROW_HEIGHT
        kind = "ahead" if (bar.ratio <= 1) == panel.lower_is_better else "behind"
        yield _text(MARGIN, baseline, bar.label, "label")
        yield (
            f'<rect class="{kind}" x="{BARS_LEFT}" y="{baseline - 13}" '
            f'width="{math.ceil(bar.ratio * unit)}" height="{BAR_HEIGHT}" rx="2"/>'
        )
        yield _text(ratios_x, baseline, f"{bar.ratio:.2f}×", "ratio", "end")
        values = f"{_number(bar.kavka)} / {_number(bar.kafka)}"
        yield _text(WIDTH - MARGIN, baseline, values, "detail", "end")
    bottom = top + len(panel.bars) * ROW_HEIGHT + 8
    yield f'<line x1="{kafka_x}" y1="{top + 6}" x2="{kafka_x}" y2="{bottom}"/>'


def _text(x: int, y: int, content: str, kind: str, anchor: str = "start") -> str:
    return f'<text class="{kind}" x="{x}" y="{y}" text-anchor="{anchor}">{escape(content)}</text>'


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 1000 else f"{value:g}"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.chart", description=__doc__)
    parser.add_argument("results", nargs="?", type=Path, default=HERE / "RESULTS.md")
    parser.add_argument("svg", nargs="?", type=Path, default=HERE / "workloads.svg")
    options = parser.parse_args()
    shown = panels(ResultsFile(options.results).medians("workloads"))
    if not shown:
        parser.error(f"{options.results} has no workloads results that include Kafka")
    options.svg.write_text(draw(shown))


if __name__ == "__main__":
    main()
