"""Charts of metrics: their titles, and the charts of the last 15 minutes that pages embed."""

import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final
from urllib.parse import urlencode

from kavka.management.http.visibility import EVERYTHING, Visibility
from kavka.management.metrics.history import Point
from kavka.management.metrics.names import DIMENSIONS, SAMPLED_METRICS, TITLES, Metric
from kavka.management.web import charts
from kavka.management.web.charts import Chart, Path, Series
from kavka.management.web.remarks import lag_growth
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.management.http.state import AppState
    from kavka.management.metrics.values import Key

# Beside the broker's own charts, these must say whose they are. Notifications keep their wording.
_CHART_TITLES: Final = {
    **TITLES,
    "broker_cpu_usage": tr("Host CPU"),
    "broker_cpu_core_load": tr("Host load per core"),
    "broker_memory_usage": tr("Host memory"),
}


def metrics_of(dimension: str) -> list[Metric]:
    """Return the metrics of a dimension, such as broker or topic, in the order of ``TITLES``."""
    names = dict.fromkeys([*TITLES, *SAMPLED_METRICS])
    return [SAMPLED_METRICS[name] for name in names if SAMPLED_METRICS[name].dimension == dimension]


def title_of(metric: Metric) -> str:
    """Return the title of a metric's chart."""
    return _CHART_TITLES.get(metric.name, metric.meaning)


def broker_label(broker: str) -> str:
    """Return the label of a broker's line in a chart."""
    return tr("Broker %(id)s", id=broker)


class RecentCharts:
    """Source of the charts of the last 15 minutes that a page embeds.

    The template macros ``ui.chart`` and ``ui.sparkline`` call it while the page is rendered. That
    is possible because the values are in memory.
    """

    def __init__(self, app: "AppState", allowed: Visibility = EVERYTHING) -> None:
        self._app = app
        self._allowed = allowed
        self._now = int(time.time())

    @property
    def is_full(self) -> bool:
        """Whether a chart may be empty because there are more series than the history records."""
        return self._app.metrics.is_full

    def chart(
        self, names: str | Sequence[str], labels: Mapping[str, object], total: bool
    ) -> Chart | None:
        """Return a chart of one metric, or of several that have the same unit and dimension.

        ``labels`` selects the series, for example by topic. For a broker metric with empty
        ``labels``, the chart has one line per broker, or one line with their sum if ``total`` is
        true. Returns None if the user may not see the chart.
        """
        metrics = [SAMPLED_METRICS[name] for name in ([names] if isinstance(names, str) else names)]
        texts = {name: str(value) for name, value in labels.items()}
        if not all(self._allowed.allows_labels(each.name, texts) for each in metrics):
            return None
        first = metrics[0]
        series = [each for metric in metrics for each in self._series(metric, labels, total)]
        tab = next(iter(DIMENSIONS[first.dimension]), "instance")
        query = {"of": tab, **({tab: labels[tab]} if tab in labels else {})}
        return charts.chart(title_of(first), first.unit, series)._replace(
            description=first.meaning if len(metrics) == 1 else "",
            url=f"/monitoring?{urlencode(query)}",
        )

    def sparkline(self, name: str, labels: Mapping[str, object]) -> Path | None:
        """Return a small chart without axes for one series, or None if it has too few values."""
        return charts.sparkline(self._points(name, _key(SAMPLED_METRICS[name], labels)))

    def lag_growth(self, group: str, topic: str | None) -> tuple[float, int] | None:
        """Return the steady growth of a group's lag, in one topic or in all."""
        scope, key = ("consumer", (group,)) if topic is None else ("topic", (group, topic))
        lags = self._points(f"{scope}_messages_remained", key)
        return lag_growth(lags, self._points(f"{scope}_messages_consumed", key))

    def _series(self, metric: Metric, labels: Mapping[str, object], total: bool) -> list[Series]:
        if labels or DIMENSIONS[metric.dimension] != ("broker",):
            return [Series(title_of(metric), self._points(metric.name, _key(metric, labels)))]
        brokers = self._app.metrics.live.brokers()
        lines = [Series(broker_label(b), self._points(metric.name, (b,))) for b in brokers]
        if not total:
            return lines
        members = [self._points("broker_alive", (broker,)) for broker in brokers]
        return [Series(title_of(metric), cluster_total([line.points for line in lines], members))]

    def _points(self, name: str, key: "Key") -> list[Point]:
        if not self._allowed.allows(name, key):
            return []
        return self._app.metrics.live.points(name, key, self._now)


def _key(metric: Metric, labels: Mapping[str, object]) -> "Key":
    return tuple(str(labels[name]) for name in DIMENSIONS[metric.dimension])


def cluster_total(
    lines: Sequence[Sequence[Point]], members: Sequence[Sequence[Point]]
) -> list[Point]:
    """Add up the per-broker series in ``lines``, point by point.

    ``members`` has one series per broker, whose value is None while that broker is not part of the
    cluster. The broker is ignored at those times, so that adding or removing a broker leaves no
    gap. The sum is None wherever the value of a broker in the cluster is unknown.
    """
    total: list[Point] = []
    # Align the series at their ends, because a series that was read later may have lost its oldest
    # point.
    for index in range(-min(map(len, (*lines, *members)), default=0), 0):
        at = lines[0][index][0]
        values = [
            line[index][1]
            for line, member in zip(lines, members, strict=True)
            if member[index][1] is not None
        ]
        known = [value for value in values if value is not None]
        total.append((at, sum(known) if known and len(known) == len(values) else None))
    return total
