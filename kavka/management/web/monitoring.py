"""The monitoring page: metric charts for the instance, a broker, a topic or a group."""

import time
from functools import partial
from typing import Final

import msgspec
from starlette.responses import Response

from kavka.client.admin.statistics import Reading
from kavka.management.http.routes import Call, get
from kavka.management.http.visibility import Visibility, visibility
from kavka.management.metrics import recent
from kavka.management.metrics.history import step_for
from kavka.management.metrics.names import BROKER, GROUP, INSTANCE, METRICS, TOPIC, Metric
from kavka.management.metrics.values import Key
from kavka.management.problems import Problem
from kavka.management.web.charts import Chart, Series, chart
from kavka.management.web.metric_charts import broker_label, cluster_total, metrics_of, title_of
from kavka.management.web.page import page
from kavka.runtime.texts import tr

TABS: Final = {"instance": INSTANCE, "broker": BROKER, "topic": TOPIC, "group": GROUP}
RANGES: Final = {
    "15m": recent.SECONDS,
    "1h": 3_600,
    "6h": 21_600,
    "1d": 86_400,
    "7d": 604_800,
    "30d": 2_592_000,
}
_TOTALS: Final = ("broker_messages_in_rate", "broker_bytes_in_rate", "broker_bytes_out_rate")
_RECORDING_SECONDS: Final = 10  # time allowed for polling the brokers and storing the result


class ChartQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Query that selects the charts to show.

    ``of`` is the kind of resource: instance, broker, topic or group. Without ``broker``, all
    brokers are overlaid. If ``compare`` is true, each chart also shows the preceding time range.
    """

    of: str = "instance"
    broker: str = ""
    topic: str = ""
    group: str = ""
    range: str = "15m"
    compare: bool = False


@get("/monitoring")
async def monitoring(call: Call, query: ChartQuery) -> Response:
    """Show all charts of the selected resource."""
    if query.of not in TABS or query.range not in RANGES:
        raise Problem(404, "RESOURCE_NOT_FOUND", tr("Unknown chart type or time range"))
    reading = (await call.sample()).reading
    is_of_one = query.of in ("topic", "group")  # only brokers can be overlaid
    allowed = await visibility(call, with_unsampled=is_of_one)
    resources = _resources(allowed, query.of, reading)
    chosen = "" if query.of == "instance" else getattr(query, query.of)
    if is_of_one:
        chosen = chosen or next(iter(resources), "")
    if is_of_one and chosen and not allowed.describes({query.of: chosen}):
        raise Problem(
            404, "RESOURCE_NOT_FOUND", tr("No charts are available for %(name)s", name=chosen)
        )
    keys = _keys(query.of, chosen, resources)
    reader = _Reader(call, query)
    charts: list[tuple[str | None, Chart]] = []  # each with its metric name, for alarm rules
    shows_totals = query.of == "instance" and not allowed.hides_traffic
    if shows_totals:
        brokers = _resources(allowed, "broker", reading)
        charts = [(None, await reader.total(METRICS[name], brokers)) for name in _TOTALS]
    if keys:
        metrics = [e for e in metrics_of(TABS[query.of]) if allowed.allows(e.name, keys[0])]
        charts += [(each.name, await reader.overlaid(each, keys)) for each in metrics]
    return page(
        call,
        "monitoring",
        query=query,
        chosen=chosen,
        resources=resources,
        charts=charts,
        is_hidden=bool(keys) and not charts,
        step=reader.step,
        ranges=RANGES,
    )


def _keys(tab: str, chosen: str, resources: list[str]) -> list[Key]:
    """Return the keys of the series that each chart overlays."""
    if tab == "instance":
        return [()]
    return [(chosen,)] if chosen else [(each,) for each in resources]


def _resources(allowed: Visibility, tab: str, reading: Reading) -> list[str]:
    """Return the names of the brokers, topics or groups, with internal topics last."""
    match tab:
        case "broker":
            return [str(each) for each in sorted(reading.brokers)]
        case "topic":
            topics = reading.topics if allowed.topics is None else allowed.topics
            return sorted(topics, key=lambda name: (name.startswith("_"), name))
        case "group":
            return sorted(reading.groups if allowed.groups is None else allowed.groups)
    return []


class _Reader:
    """Source of a page's charts, which all cover the same period."""

    def __init__(self, call: Call, query: ChartQuery) -> None:
        self._metrics = call.app.metrics
        self._seconds = RANGES[query.range]
        self._compare = query.compare
        self._now = int(time.time())
        self.step: int | None = None
        """The seconds between the history's points, or None for the live metrics."""
        if self._compare:
            self.step = step_for(2 * self._seconds)
        elif self._seconds != recent.SECONDS:
            self.step = step_for(self._seconds)

    async def overlaid(self, metric: Metric, keys: list[Key]) -> Chart:
        """Return a chart of a metric, with one line for each of ``keys``."""
        return _chart(metric, [await self._series(metric, key) for key in keys])

    async def total(self, metric: Metric, brokers: list[str]) -> Chart:
        """Return a chart of a broker metric, summed over ``brokers``."""
        lines = [await self._series(metric, (each,)) for each in brokers]
        members = [await self._series(METRICS["broker_alive"], (each,)) for each in brokers]
        points = cluster_total([e.points for e in lines], [e.points for e in members])
        earlier = cluster_total([e.earlier for e in lines], [e.earlier for e in members])
        return _chart(metric, [Series(title_of(metric), points, earlier)])

    async def _series(self, metric: Metric, key: Key) -> Series:
        label = broker_label(key[0]) if metric.dimension == BROKER else title_of(metric)
        seconds = self._seconds
        step = self.step
        if step is None:
            return Series(label, self._metrics.live.points(metric.name, key, self._now))
        # End the chart at the last complete interval, because an interval's value is recorded only
        # after the interval has ended.
        until = self._now - _RECORDING_SECONDS
        until -= until % step
        read = partial(self._metrics.points, metric.name, key)
        _, points = await read(until - seconds, until, step)
        if not self._compare:
            return Series(label, points)
        _, earlier = await read(until - 2 * seconds, until - seconds, step)
        return Series(label, points, earlier)


def _chart(metric: Metric, series: list[Series]) -> Chart:
    return chart(title_of(metric), metric.unit, series)._replace(description=metric.meaning)
